"""The Docker container that is the cluster's only node, as with kind: for volumes that tests can spoil."""

import shutil
import subprocess

from tests.chart.namespace import POD_PATIENCE_SECONDS
from tests.support.environment import for_downloads

_VOLUMES = 8


class Node:
    """Gives a namespace a storage class of its name, whose volumes have 300 MiB of the node's memory."""

    def __init__(self, container, namespace):
        self._container = container
        self._namespace = namespace
        self.storage_class = namespace.name
        self._directory = f"/var/lib/{namespace.name}"

    def __enter__(self):
        name = self._namespace.name
        script = 'for one; do mkdir -p "$one"; mount -t tmpfs -o size=300m,mode=755 tmpfs "$one"; done'
        self.run("sh", "-ec", script, "sh", *(f"{self._directory}/{name}-{n}" for n in range(_VOLUMES)))
        anywhere = {"matchExpressions": [{"key": "kubernetes.io/os", "operator": "Exists"}]}
        self._namespace.apply(
            *(
                {
                    "apiVersion": "v1",
                    "kind": "PersistentVolume",
                    "metadata": {"name": f"{name}-{number}", "labels": {"miniraft-test": name}},
                    "spec": {
                        "storageClassName": name,
                        "capacity": {"storage": "2Gi"},
                        "accessModes": ["ReadWriteOnce"],
                        "local": {"path": f"{self._directory}/{name}-{number}"},
                        "nodeAffinity": {"required": {"nodeSelectorTerms": [anywhere]}},
                    },
                }
                for number in range(_VOLUMES)
            )
        )
        return self

    def __exit__(self, *_):
        namespace = self._namespace
        namespace.kubectl("delete", "statefulsets,deployments,cronjobs,jobs", "--all")
        namespace.kubectl("delete", "pv,nodes", f"--selector=miniraft-test={namespace.name}", "--wait=false")
        namespace.kubectl("delete", "pods", "--all", "--grace-period=1")
        self.run("sh", "-c", 'umount --quiet --lazy "$0"/*; rm -r "$0"', self._directory)

    def run(self, *command, stdin=None):
        """Returns the output of a command in the node, which must succeed."""
        done = subprocess.run(
            ["docker", "exec", "--interactive", self._container, *command],
            stdin=stdin or subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=POD_PATIENCE_SECONDS,
        )
        assert done.returncode == 0, f"{command}\n{done.stderr}"
        return done.stdout

    def volume(self, claim, namespace=None):
        """Returns the directory of a claim, once it has one."""
        namespace = namespace or self._namespace
        name = namespace.until(lambda: namespace.get("pvc", claim)["spec"].get("volumeName"), "a volume")
        return f"{self._directory}/{name}"

    def build_image(self, source, image):
        """Loads an image that is the tested one with other source files, which needs no download."""
        steps = "USER 0\nRUN rm -r /source\nCOPY . /source\nRUN python -m compileall -q /source\nUSER 10001"
        self._build(source, image, steps)

    def build_etcd_image(self, programs, image):
        """Loads an image in which these programs come first on the PATH."""
        source = self._namespace.home / "etcd-image"
        source.mkdir()
        for program in programs:
            shutil.copy(program, source)
        directory = "/opt/bitnami/etcd/bin"
        self._build(source, image, f"COPY etcd* {directory}/\nENV PATH={directory}:$PATH\nWORKDIR /")

    def _build(self, source, image, steps):
        if f"/{image}\n" in self.run("ctr", "--namespace=k8s.io", "images", "list", "--quiet"):
            return  # from an earlier test
        (source / "Dockerfile").write_text(f"FROM {self._namespace.image}\n{steps}\n")
        subprocess.run(
            ["docker", "build", "--quiet", "--tag", image, source], env=for_downloads(), check=True
        )
        with subprocess.Popen(["docker", "save", image], stdout=subprocess.PIPE) as saving:
            self.run("ctr", "--namespace=k8s.io", "images", "import", "-", stdin=saving.stdout)
        subprocess.run(["docker", "rmi", "--no-prune", image], check=True)
