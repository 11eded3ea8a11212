"""A release of the chart with a client that keeps writing to it, and what must hold after each change."""

import json
import secrets
from datetime import datetime
from itertools import pairwise
from pathlib import Path

from tests.chart.namespace import CHART, POD_PATIENCE_SECONDS

_WRITER = Path(__file__).with_name("writer.py")
_SIGNAL = """
import os, pathlib, signal, sys
for file in pathlib.Path("/proc").glob("[0-9]*/cmdline"):
    if any(word.startswith(b"--statefulset=") for word in file.read_bytes().split(bytes(1))):
        os.kill(int(file.parent.name), signal.Signals[sys.argv[1]])
"""
_JSON_CLIENT = Path(__file__).with_name("json_client.py")


class Release:
    """`values` are those of the next install or upgrade."""

    def __init__(self, namespace, name, **values):
        self.namespace = namespace
        self.name = self.helm_name = name  # of the StatefulSet, and of the release
        self.chart = CHART
        repository, _, tag = namespace.image.rpartition(":")
        self.values = {
            "replicas": 3,
            "image": {"repository": repository, "tag": tag},
            "persistence": {"size": "1Gi"},
        } | values
        self.ids = {}  # of the members, by name, when they last settled
        self._writer = None
        self._inherited = set()

    def command(self, verb, *flags):
        """Returns Helm's arguments, which expect the values on standard input."""
        return verb, self.helm_name, self.chart, "--values=-", f"--timeout={POD_PATIENCE_SECONDS}s", *flags

    def helm(self, verb, *flags, **changes):
        """Installs or upgrades, and returns Helm's output."""
        self.values |= changes
        return self.namespace.helm(*self.command(verb, *flags), stdin=json.dumps(self.values))

    def save_values(self):
        """Writes the values.yaml of the manual's commands."""
        (self.namespace.home / "values.yaml").write_text(json.dumps(self.values))

    def refusal(self, verb, *flags, **changes):
        """Returns the error of an install or upgrade that must fail."""
        done = self.namespace.run(
            "helm", *self.command(verb, *flags), stdin=json.dumps(self.values | changes)
        )
        assert done.returncode != 0, done.stdout
        return done.stderr

    def pods(self):
        """Returns the members' pods by name, those that are stopping too."""
        selector = f"app.kubernetes.io/instance={self.name},app.kubernetes.io/component=member"
        return {pod["metadata"]["name"]: pod for pod in self.namespace.get("pods", "-l", selector)["items"]}

    def containers(self, *names):
        """Returns, for these pods or all, an id that changes with each restart; None if it does not run."""
        pods = self.pods()
        statuses = {name: pods[name]["status"]["containerStatuses"][0] for name in names or pods}
        return {
            name: status["containerID"] if "running" in status["state"] else None
            for name, status in statuses.items()
        }

    def are_updated(self, *names):
        """Whether these pods are ready, and from the latest template."""
        statefulset = self.namespace.get("statefulset", self.name)
        status, pods = statefulset["status"], self.pods()
        return status.get("observedGeneration") == statefulset["metadata"]["generation"] and all(
            name in pods and _is_ready(pods[name], status["updateRevision"]) for name in names
        )

    def wait_for_state(self, pod, reason):
        """Waits until Kubernetes gives this reason for a container that does not run."""
        self.namespace.until(lambda: f"'{reason}'" in str(self.pods().get(pod)), f"{pod} to be in {reason}")

    def wait_for_line(self, pod, words, or_in=None):
        """Returns the first line with these words in the log of a pod."""

        def line():
            logs = [self.namespace.run("kubectl", "logs", name).stdout for name in filter(None, (pod, or_in))]
            return next((line for line in "".join(logs).splitlines() if words in line), None)

        return self.namespace.until(line, f"{pod} to log {words!r}")

    def signal(self, pod, name):
        """Sends a signal to the member in a pod."""
        self.exec(pod, "python", "-c", _SIGNAL, f"SIG{name}")

    def log_in(self, url, user, password):
        """Runs json_client.py in the first pod, and returns the finished process."""
        return self.exec(f"{self.name}-0", "python", "-c", _JSON_CLIENT.read_text(), url, user, password)

    def exec(self, pod, *command):
        """Runs a command in a member's pod, and returns the finished process."""
        return self.namespace.run("kubectl", "exec", pod, "--", *command)

    def ask(self, pod, *arguments):
        """Waits until the member in a pod answers a read of etcdctl-py, and returns the output."""

        def answer():
            done = self.exec(pod, "etcdctl-py", *arguments)
            return done.returncode == 0 and [done.stdout]

        return self.namespace.until(answer, f"{pod} to answer {' '.join(arguments)}")[0]

    def start_writer(self, inherited=(), login=""):
        """Starts the client, at the Service. `inherited` are keys that the cluster must have already.

        With a `login`, as USER:PASSWORD, it uses no TLS.
        """
        self._inherited, self._writer = set(inherited), f"writer-{secrets.token_hex(3)}"
        template = self.namespace.get("statefulset", self.name)["spec"]["template"]["spec"]
        files = {"CACERT": "ca.crt", "CERT": "tls.crt", "KEY": "tls.key"}
        variables = {name: f"/certs/{file}" for name, file in files.items()}
        variables["ENDPOINTS"] = f"https://{self.name}:{self.values.get('service', {}).get('port', 2379)}"
        if login:
            variables = {"ENDPOINTS": f"http://{self.name}:2379", "USER": login}
        container = {
            "name": "writer",
            "image": self.namespace.image,
            "imagePullPolicy": "IfNotPresent",
            "command": ["python", "-c", _WRITER.read_text()],
            "env": [{"name": f"ETCDCTL_{name}", "value": value} for name, value in variables.items()],
            # Without a request, a busy node would give it no time.
            "resources": {"requests": {"cpu": "50m"}, "limits": {"memory": "128Mi"}},
            "volumeMounts": [{"name": "certs", "mountPath": "/certs"}],
            "securityContext": template["containers"][0]["securityContext"],
        }
        spec = {
            "containers": [container],
            "volumes": [
                {"name": "certs", "secret": {"secretName": f"{self.name}-client", "optional": bool(login)}}
            ],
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
        self._inherited = self.acknowledged()
        self.namespace.kubectl("delete", "pod", self._writer, "--wait=false")
        self._writer = None

    def acknowledged(self):
        """Returns the keys that the cluster must have."""
        lines = self.namespace.kubectl("logs", self._writer).splitlines() if self._writer else ()
        return self._inherited | {line for line in lines if line.startswith("written/")}

    def longest_pause_seconds(self):
        """Returns the longest time between two acknowledged writes of the present client."""
        lines = self.namespace.kubectl("logs", "--timestamps", self._writer).splitlines()
        times = [datetime.fromisoformat(line.split()[0]) for line in lines if " written/" in line]
        return max((later - earlier).total_seconds() for earlier, later in pairwise(times))

    def wait_for_write(self):
        earlier = self.acknowledged()
        self.namespace.until(lambda: self.acknowledged() > earlier, "a write")

    def settle(self, replicas):
        """Waits until the members are the pods and take writes; each must have all acknowledged ones.

        Returns the members' ids by name.
        """
        until, names = self.namespace.until, [f"{self.name}-{number}" for number in range(replicas)]
        until(lambda: sorted(self.pods()) == names and self.are_updated(*names), f"only {names}, and ready")
        self.ids = until(lambda: self._voters_if(names), f"{names} to be voters, and the only members")
        self.wait_for_write()
        acknowledged = self.acknowledged()
        for name in names:
            stored = self.ask(name, "get", "written/", "--prefix", "--keys-only").split()
            assert acknowledged - set(stored) == set(), f"lost in {name}\n{self.namespace.describe()}"
        return self.ids

    def _voters_if(self, names):
        members = json.loads(self.ask(names[0], "member", "list", "--write-out=json"))["members"]
        ids = {member.get("name", ""): member["ID"] for member in members if not member.get("isLearner")}
        return len(members) == len(names) and sorted(ids) == names and ids


def _is_ready(pod, revision):
    metadata = pod["metadata"]
    return (
        "deletionTimestamp" not in metadata
        and metadata["labels"]["controller-revision-hash"] == revision
        and any(
            condition["type"] == "Ready" and condition["status"] == "True"
            for condition in pod["status"].get("conditions", ())
        )
    )
