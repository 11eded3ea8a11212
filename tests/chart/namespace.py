"""kubectl and Helm, bound to one namespace of the cluster that the environment names."""

import json
import os
import subprocess
import time
from pathlib import Path

CHART = Path(__file__).parents[2] / "chart"
# Pods start slowly on a busy machine, and the kubelet pauses between the restarts of a container.
POD_PATIENCE_SECONDS = 300


class Namespace:
    """`image` is miniraft's, as REPOSITORY:TAG; the cluster's nodes have it or can pull it."""

    def __init__(self, name, kubeconfig, image, home):
        self.name = name
        self.image = image
        self.home = home  # where the programs run
        # With its own home, neither program reads the user's settings or writes to the user's caches.
        self._environment = os.environ | {
            "KUBECONFIG": str(kubeconfig),
            "KUBECACHEDIR": str(home / "kubectl"),
        }
        self._environment = {k: v for k, v in self._environment.items() if not k.startswith("HELM_")}
        self._environment |= {f"HELM_{kind}_HOME": str(home / "helm") for kind in ("CACHE", "CONFIG", "DATA")}

    def run(self, program, *arguments, stdin=""):
        """Runs kubectl or helm, and returns the finished process, whatever its exit code."""
        return self._run([program, "--namespace", self.name, *map(str, arguments)], stdin)

    def paste(self, line):
        """Runs a line in a shell whose current namespace is another one. Returns the finished process."""
        return self._run(["bash", "-c", line], "")

    def _run(self, command, stdin):
        return subprocess.run(
            command,
            input=stdin,
            cwd=self.home,
            env=self._environment,
            capture_output=True,
            text=True,
            timeout=POD_PATIENCE_SECONDS + 60,
        )

    def kubectl(self, *arguments, stdin=""):
        """Returns the output of a command that must succeed."""
        return self._output(self.run("kubectl", *arguments, stdin=stdin))

    def helm(self, *arguments, stdin=""):
        """Returns the output of a command that must succeed."""
        return self._output(self.run("helm", *arguments, stdin=stdin))

    def get(self, *arguments):
        """Returns what `kubectl get` finds, decoded."""
        return json.loads(self.kubectl("get", *arguments, "--output=json"))

    def apply(self, *objects):
        """Creates or changes objects, given as dictionaries."""
        self.kubectl("apply", "-f-", stdin=json.dumps({"apiVersion": "v1", "kind": "List", "items": objects}))

    def create_claim(self, name, storage_class=None):
        spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
        spec |= {"storageClassName": storage_class} if storage_class else {}
        self.apply(
            {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name}, "spec": spec}
        )

    def until(self, condition, what):
        """Like `waiting.until`, for conditions that start a program; a failure shows the pods' logs."""
        deadline = time.monotonic() + POD_PATIENCE_SECONDS
        while not (value := condition()):
            assert time.monotonic() < deadline, f"still waiting for {what}\n{self.describe()}"
            time.sleep(1)
        return value

    def describe(self):
        """Returns the pods, the claims, the latest events, and the end of each log."""
        parts = [self.run("kubectl", "get", "pods,pvc", "--output=wide").stdout]
        parts += self.run("kubectl", "events").stdout.splitlines()[-20:]
        for pod in self.run("kubectl", "get", "pods", "--output=name").stdout.split():
            for which in ("--previous=true", "--previous=false"):
                if log := self.run("kubectl", "logs", pod, "--tail=30", which).stdout:
                    parts += [f"--- {pod} {which}", log]
        return "\n".join(parts)

    def _output(self, done):
        assert done.returncode == 0, f"{done.args}\n{done.stdout}{done.stderr}\n{self.describe()}"
        return done.stdout
