"""A terminal for the lines that the web UI shows, also those for Compose, and a local cluster for them."""

import contextlib
import os
import re
import signal
import subprocess
import sys
from pathlib import Path

from miniraft.learn.cluster.control import ask
from tests.support.free_ports import free_ports
from tests.support.local_cluster import ENVIRONMENT, miniraft, running, status
from tests.support.patience import PATIENCE_SECONDS

# Makes Compose's command lines act on the local cluster.
_DOCKER = """
resize() {
    miniraft cluster heal
    for number in 4 5; do
        if [ $number -le $1 ]; then miniraft cluster add n$number; else miniraft cluster remove n$number; fi
    done
    true
}
docker() {
    case "$2 $3" in
        "-f docker-compose.yml") case "$5" in *four*) resize 4;; *) resize 5;; esac;;
        "up -d") resize 3;;
        "exec -e") env "$4" "${@:6}";;
        "exec view") "${@:4}";;
        exec*) eval "$(miniraft cluster env "$3")"; "${@:4}";;
        unpause*) miniraft cluster resume "$3";;
        *) miniraft cluster "$2" "$3";;
    esac
}
"""
# The states of a container in which Docker refuses a command.
_REFUSED = {
    "start": ("paused",),
    "pause": ("paused", "down"),
    "unpause": ("running", "down"),
    "exec": ("paused", "down"),
}


@contextlib.contextmanager
def cluster_with_two_pages(directory):
    """Three members with two web UIs in `urls`: their own, and one that takes them for containers."""
    with running(directory, "--nodes=3", "--no-tls", f"--base-port={free_ports(15)[0] + 1}") as cluster:
        cluster.urls = {"local": cluster.wait_for("^web url=").partition("=")[2]}
        cluster.wait_for("^ready ")
        endpoints = ",".join(member["client_url"] for member in status(directory)["members"])
        words = ("--compose", f"--endpoints={endpoints}", "--listen=0")
        with running(directory, *words, command="view") as viewer:
            cluster.urls["compose"] = viewer.wait_for("^web url=").partition("=")[2]
            yield cluster
        assert cluster.stop() == 0


class Terminal:
    def __init__(self, directory):
        self._directory = directory
        self._options = {
            "cwd": directory,
            "env": ENVIRONMENT | {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"},
        }
        self._data = Path(status(directory)["folder"])
        self._loop = None
        self._prelude = _DOCKER + miniraft(directory, "env").stdout

    def states(self):
        """Returns whether each member is running, paused or down."""
        members = ask(self._data, "status")["status"]["members"]
        return {
            member["name"]: member["state"] if member["state"] in ("running", "paused") else "down"
            for member in members
            if member["listed"]
        }

    def type(self, line):
        """Returns the finished process, which may have failed; None for a loop, which runs until "Ctrl-C"."""
        if line == "Ctrl-C":
            return self.close()
        if "while sleep" in line:
            self.close()
            self._loop = subprocess.Popen(self._command(line), start_new_session=True, **self._options)
            return None
        return subprocess.run(
            self._command(line), timeout=PATIENCE_SECONDS, capture_output=True, text=True, **self._options
        )

    def _command(self, line):
        if found := re.match(r"docker compose (\w+) (n\d)", line):
            word, state = found[1], self.states()[found[2]]
            if state in _REFUSED.get(word, ()):
                return ["false"]
            if (word, state) == ("start", "running"):
                return ["true"]
        return ["bash", "-c", f"{self._prelude}\n{line}"]

    def close(self):
        if self._loop:
            os.killpg(self._loop.pid, signal.SIGKILL)
            self._loop.wait()
            self._loop = None
