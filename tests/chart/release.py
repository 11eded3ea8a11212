"""A release of the chart with a client that keeps writing to it, and what must hold after each change."""

import json
from pathlib import Path

from tests.chart.namespace import CHART, POD_PATIENCE_SECONDS

_WRITER = Path(__file__).with_name("writer.py")


class Release:
    """`values` are those of the next install or upgrade."""

    def __init__(self, namespace, name, **values):
        self.namespace = namespace
        self.name = name
        repository, _, tag = namespace.image.rpartition(":")
        self.values = {
            "replicas": 3,
            "image": {"repository": repository, "tag": tag},
            "persistence": {"size": "1Gi"},
        } | values
        self.ids = {}  # of the members, by name, when they last settled
        self._writer = f"writer-of-{name}"
        self._inherited = set()

    def command(self, verb, *flags):
        """Returns Helm's arguments, which expect the values on standard input."""
        return verb, self.name, CHART, "--values=-", f"--timeout={POD_PATIENCE_SECONDS}s", *flags

    def helm(self, verb, *flags, **changes):
        """Installs or upgrades, and returns Helm's output."""
        self.values |= changes
        return self.namespace.helm(*self.command(verb, *flags), stdin=json.dumps(self.values))

    def refusal(self, verb, **changes):
        """Returns the error of an install or upgrade that must fail."""
        done = self.namespace.run("helm", *self.command(verb), stdin=json.dumps(self.values | changes))
        assert done.returncode != 0, done.stdout
        return done.stderr

    def pods(self):
        """Returns the members' pods by name, those that are stopping too."""
        selector = f"app.kubernetes.io/instance={self.name},app.kubernetes.io/component=member"
        return {pod["metadata"]["name"]: pod for pod in self.namespace.get("pods", "-l", selector)["items"]}

    def containers(self):
        """Returns, by pod, an id that changes with each restart."""
        return {
            name: pod["status"]["containerStatuses"][0]["containerID"] for name, pod in self.pods().items()
        }

    def exec(self, pod, *command):
        """Runs a command in a member's pod, and returns the finished process."""
        return self.namespace.run("kubectl", "exec", pod, "--", *command)

    def ask(self, pod, *arguments):
        """Waits until the member in a pod answers a read of etcdctl-py, and returns the output."""

        def answer():
            done = self.exec(pod, "etcdctl-py", *arguments)
            return done.returncode == 0 and [done.stdout]

        return self.namespace.until(answer, f"{pod} to answer {' '.join(arguments)}")[0]

    def start_writer(self, inherited=()):
        """Starts the client, at the Service. `inherited` are keys that the cluster must have already."""
        self._inherited = set(inherited)
        template = self.namespace.get("statefulset", self.name)["spec"]["template"]["spec"]
        files = {"CACERT": "ca.crt", "CERT": "tls.crt", "KEY": "tls.key"}
        variables = {name: f"/certs/{file}" for name, file in files.items()}
        variables["ENDPOINTS"] = f"https://{self.name}:2379"
        container = {
            "name": "writer",
            "image": self.namespace.image,
            "imagePullPolicy": "IfNotPresent",
            "command": ["python", "-c", _WRITER.read_text()],
            "env": [{"name": f"ETCDCTL_{name}", "value": value} for name, value in variables.items()],
            "resources": {"requests": {"cpu": "50m"}},  # or a busy node would give it no time
            "volumeMounts": [{"name": "certs", "mountPath": "/certs"}],
            "securityContext": template["containers"][0]["securityContext"],
        }
        spec = {
            "containers": [container],
            "volumes": [{"name": "certs", "secret": {"secretName": f"{self.name}-client"}}],
            "securityContext": template["securityContext"],
            "restartPolicy": "Never",  # its log is the record of acknowledged writes
            "terminationGracePeriodSeconds": 1,
        }
        self.namespace.apply(
            {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": self._writer}, "spec": spec}
        )
        self.namespace.kubectl(
            "wait", "--for=condition=Ready", f"pod/{self._writer}", f"--timeout={POD_PATIENCE_SECONDS}s"
        )

    def stop_writer(self):
        self.namespace.kubectl("delete", "pod", self._writer, "--wait=false")

    def acknowledged(self):
        """Returns the keys that the cluster must have."""
        lines = self.namespace.kubectl("logs", self._writer).splitlines()
        return self._inherited | {line for line in lines if line.startswith("written/")}

    def settle(self, replicas):
        """Waits until the members are the pods and take writes; each must have all acknowledged ones.

        Returns the members' ids by name.
        """
        until, names = self.namespace.until, [f"{self.name}-{number}" for number in range(replicas)]
        until(lambda: self._are_ready(names), f"{names} to be ready, and the only pods")
        self.ids = until(lambda: self._voters_if(names), f"{names} to be voters, and the only members")
        earlier = self.acknowledged()
        until(lambda: self.acknowledged() > earlier, "a write")
        acknowledged = self.acknowledged()
        for name in names:
            stored = self.ask(name, "get", "written/", "--prefix", "--keys-only").split()
            assert acknowledged - set(stored) == set(), f"lost in {name}\n{self.namespace.describe()}"
        return self.ids

    def _are_ready(self, names):
        statefulset = self.namespace.get("statefulset", self.name)
        status, pods = statefulset["status"], self.pods()
        return (
            status.get("observedGeneration") == statefulset["metadata"]["generation"]
            and sorted(pods) == names
            and all(_is_ready(pod, status["updateRevision"]) for pod in pods.values())
        )

    def _voters_if(self, names):
        members = json.loads(self.ask(names[0], "member", "list", "--write-out=json"))["members"]
        ids = {one.get("name", ""): one["ID"] for one in members if not one.get("isLearner")}
        return len(members) == len(names) and sorted(ids) == names and ids


def _is_ready(pod, revision):
    metadata = pod["metadata"]
    return (
        "deletionTimestamp" not in metadata
        and metadata["labels"]["controller-revision-hash"] == revision
        and any(
            one["type"] == "Ready" and one["status"] == "True" for one in pod["status"].get("conditions", ())
        )
    )
