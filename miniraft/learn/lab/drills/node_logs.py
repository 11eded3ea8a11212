"""Writes a node's /var/log as a kubelet and its container runtime do, from the logs in the private directory.

pods/kube-system_POD_ID/CONTAINER/N.log   what a container wrote in its run N, each line after a time
containers/POD_kube-system_….log          a link to the last of these
syslog                                    the kubelet's own lines, which stand for its journal
"""

from __future__ import annotations

import contextlib
import hashlib
import os
import shutil
import time
from datetime import UTC, datetime
from typing import TYPE_CHECKING

from miniraft.learn.lab.drills.control import NOTE

if TYPE_CHECKING:
    from pathlib import Path

    from miniraft.learn.lab.drills.site import EtcdNode, Site

KEPT_RUNS = 5  # a real node keeps two, but its containers fail less often
MAX_FILE_BYTES = 10 << 20  # a larger file is renamed, in place of the one that was renamed before
LINE_MARK = " stderr F "  # between the time and the text


def journal_file(node: EtcdNode) -> Path:
    """Returns the file with the kubelet's lines."""
    return node.root / "var/log/syslog"


def run_file(node: EtcdNode, program: str, pod_id: str, run: int) -> Path:
    """Returns the log of one run of a container."""
    return node.root / f"var/log/pods/kube-system_{program}-{node.name}_{pod_id}/{program}/{run}.log"


def container_id(pod_id: str, run: int) -> str:
    """Returns the id of one run of a container."""
    return hashlib.sha256(f"{pod_id}/{run}".encode()).hexdigest()


class PodLogs:
    """Writes one static pod's logs under /var/log. The learner may delete them, so errors are ignored."""

    def __init__(self, site: Site, node: EtcdNode, program: str) -> None:
        self.pod_id = ""
        self.created_at = 0.0
        self.runs: list[tuple[int, float]] = []  # number and start
        self._node = node
        self._program = program
        self._name = f"{program}-{node.name}"
        self._source = site.log_file(node.container(program))
        self._scratch = str(site.scratch(node.container(program)))
        self._copied_bytes = 0

    def set_pod(self, pod_id: str) -> None:
        """Switches to the pod with this id (empty: none), and deletes the previous pod's logs."""
        if pod_id != self.pod_id:
            self.pod_id = pod_id
            self.created_at = time.time()
            self.runs = []
            self._remove_link()
            for directory in self._node.root.glob(f"var/log/pods/kube-system_{self._name}_*"):
                shutil.rmtree(directory, ignore_errors=True)

    def begin_run(self) -> None:
        """Starts a new log file for the container's next run, and deletes the oldest."""
        self.copy()
        run = self.runs[-1][0] + 1 if self.runs else 0
        self.runs = [*self.runs, (run, time.time())][-KEPT_RUNS:]
        self._copied_bytes = 0
        with contextlib.suppress(OSError):
            self._copied_bytes = self._source.stat().st_size
        self._append(self._file(run), "")
        self._remove_link()
        name = f"{self._name}_kube-system_{self._program}-{container_id(self.pod_id, run)}.log"
        link = self._node.root / "var/log/containers" / name
        with contextlib.suppress(OSError):
            link.parent.mkdir(exist_ok=True)
            link.symlink_to(self._file(run))
            for old in self._file(run).parent.glob(f"{run - KEPT_RUNS}.log*"):
                old.unlink()

    def copy(self) -> None:
        """Appends the container's new complete output lines to the log file of its current run."""
        if not self.runs:
            return
        with contextlib.suppress(OSError), self._source.open("rb") as source:
            source.seek(self._copied_bytes)
            content = source.read()
            content = content[: content.rfind(b"\n") + 1]
            self._copied_bytes += len(content)
            lines = content.decode(errors="replace").replace(self._scratch, "").split("\n")[:-1]
            start = f"{datetime.now(UTC):%Y-%m-%dT%H:%M:%S.%fZ}{LINE_MARK}"
            if text := "".join(f"{start}{line}\n" for line in lines if f'"msg": "{NOTE}' not in line):
                self._append(self._file(self.runs[-1][0]), text)

    def add_to_journal(self, text: str, *, is_error: bool) -> None:
        """Writes a line of the kubelet's about this pod."""
        start = f"{time.strftime('%b %d %H:%M:%S')} {self._node.name} kubelet[{os.getpid()}]:"
        kind = "error in" if is_error else "static"
        self._append(journal_file(self._node), f"{start} {kind} pod kube-system/{self._name}: {text}\n")

    def _file(self, run: int) -> Path:
        return run_file(self._node, self._program, self.pod_id, run)

    def _remove_link(self) -> None:
        with contextlib.suppress(OSError):
            for link in self._node.root.glob(f"var/log/containers/{self._name}_*"):
                link.unlink()

    def _append(self, file: Path, text: str) -> None:
        with contextlib.suppress(OSError):
            if self._node.root.is_dir():  # a lost node stays lost
                file.parent.mkdir(parents=True, exist_ok=True)
                if file.exists() and file.stat().st_size > MAX_FILE_BYTES:
                    file.replace(file.with_name(f"{file.name}.1"))
                with file.open("a", encoding="utf-8") as log:
                    log.write(text)
