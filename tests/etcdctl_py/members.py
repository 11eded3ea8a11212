"""Members that restart or lose their quorum while a command runs."""

import contextlib

from miniraft.testing import EtcdCluster
from tests.support.etcdctl import run_ours
from tests.support.free_ports import free_port
from tests.support.patience import PATIENCE_SECONDS
from tests.support.processes import launch
from tests.support.waiting import until


class RestartableMember:
    """A member that keeps its address and data across restarts."""

    def __init__(self, directory, program):
        self.address = f"127.0.0.1:{free_port()}"
        self.environment = {"ETCDCTL_USER": "root:secret"}
        self._directory = directory
        client, peer = f"http://{self.address}", f"http://127.0.0.1:{free_port()}"
        self._command = (
            *program,
            *("--name", "m1", "--data-dir", str(directory / "data"), "--log-level", "warn"),
            *("--listen-client-urls", client, "--advertise-client-urls", client),
            *("--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer),
            *("--initial-cluster", f"m1={peer}", "--bcrypt-cost", "4"),
        )

    def run(self, *words):
        return run_ours("--endpoints", self.address, *words, environment=self.environment)

    @contextlib.contextmanager
    def serving(self):
        process = launch(self._command, self._directory / "log")
        try:
            until(lambda: self.run("get", "x").code == 0)
            yield
        finally:
            process.kill()
            process.wait(PATIENCE_SECONDS)


@contextlib.contextmanager
def without_quorum(program=None):
    """Yields a cluster of two members, of which only n1 runs."""
    with EtcdCluster(2, "--election-timeout=300", program=program) as cluster:
        cluster.client.put("a", "b")
        survivor = cluster.client.at(cluster.endpoint("n1"))
        survivor.get("a")
        cluster.kill("n2")
        until(lambda: not survivor.maintenance.status().leader, "the loss of the leader")
        yield cluster
