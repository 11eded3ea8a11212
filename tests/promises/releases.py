"""Takes earlier releases from the history of the repository, to run them beside today's code."""

import subprocess
import sys
from pathlib import Path

from tests.support.free_ports import free_ports
from tests.support.local_cluster import ENVIRONMENT, running, status
from tests.support.patience import PATIENCE_SECONDS
from tests.support.requirements import require
from tests.support.waiting import until

ROOT = Path(__file__).parents[2]
_LINES = Path(__file__).with_name("releases.txt").read_text().splitlines()
RELEASES = [tuple(line.split()[:2]) for line in _LINES if not line.startswith("#")]  # (version, commit)
LAST_VERSION, LAST_RELEASE = RELEASES[-1]


def export(commit, directory):
    """Writes the files of a release into a new directory, and returns it. Skips without git's history."""
    is_there = (ROOT / ".git").exists()
    archive = is_there and subprocess.run(["git", "archive", commit], cwd=ROOT, capture_output=True).stdout
    require(bool(archive), f"the release {commit}", "run the tests in a git clone with its whole history")
    directory.mkdir()
    subprocess.run(["tar", "-x", "-C", directory], input=archive, check=True)
    return directory


def launcher(release, python=sys.executable):
    """Returns the command for a Python that imports an exported release instead of today's code."""
    return ("env", f"PYTHONPATH={release}", str(python), "-P")


def assert_local_cluster_continues(old, directory):
    """Runs `miniraft cluster` of the release that `old` launches, and then today's on the same directory."""
    base_port = free_ports(6)[0]
    certificates = directory / "cluster-data" / "certs"
    etcdctl = [sys.executable, "-m", "etcdctl_py", f"--endpoints=https://127.0.0.1:{base_port}"]
    etcdctl += [f"--cacert={certificates}/ca.crt", f"--cert={certificates}/client.crt"]
    etcdctl += [f"--key={certificates}/client.key"]

    def answer(*words):
        return subprocess.run([*etcdctl, *words], capture_output=True, env=ENVIRONMENT).stdout

    command = [*old, "-m", "miniraft", "cluster", f"--base-port={base_port}", "--no-web"]
    with subprocess.Popen(
        command, cwd=directory, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL
    ) as process:
        try:
            until(lambda: answer("put", "greeting", "hello") == b"OK\n", "the earlier release")
        finally:
            process.terminate()
            process.wait(PATIENCE_SECONDS)
    with running(directory, "--no-web") as cluster:
        until(lambda: answer("get", "greeting") == b"greeting\nhello\n", cluster.output.read_text)
        until(
            lambda: all(member["leader"] for member in status(directory)["members"]), cluster.output.read_text
        )
        assert cluster.stop() == 0
