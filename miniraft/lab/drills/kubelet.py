"""A stand-in for the kubelet: one background process that runs the static pods of all nodes of a drill.

Like the real one, it reads every file in a manifests folder whose name does not begin with a dot, starts the
pod again when its meaning changes or the member exits, and stops it when the file is gone or invalid. It runs
no probes. It also keeps Kubernetes' own programs running, which have no manifest here.

`control.py` is the other end, and describes the files through which the two talk.
"""

from __future__ import annotations

import contextlib
import json
import shutil
import signal
import sys
import time
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Any

from miniraft import system
from miniraft.cluster.fork_server import ForkServer
from miniraft.cluster.layout import ClusterError
from miniraft.lab import launch
from miniraft.lab.drills import control
from miniraft.lab.drills.control import ContainerStatus
from miniraft.lab.drills.pod import MAX_MANIFEST_BYTES, ManifestError, Pod, data_inode, read_pod
from miniraft.lab.drills.site import load, write_json

if TYPE_CHECKING:
    from collections.abc import Sequence

    from miniraft.lab.drills.site import EtcdNode, Site

ROUND_SECONDS = 0.1
GRACE_SECONDS = 10.0  # after which a process that does not stop is killed
MAX_BACK_OFF_SECONDS = 8.0  # the real kubelet waits up to five minutes
MAX_MANIFESTS = 20  # in one folder


class Container:
    """Keeps one process running with the arguments that `want` gave last."""

    def __init__(self, site: Site, name: str, forks: ForkServer) -> None:
        self.site = site
        self.name = name
        self._forks = forks
        self._spec: str | None = None  # None: nothing is to run
        self._arguments: Sequence[str] = ()
        self._pid: int | None = None
        self._kill_at: float | None = None  # set while it is being stopped
        self._start_at = 0.0
        self._exits = 0
        self._error = ""

    def want(self, spec: str | None, arguments: Sequence[str] = ()) -> None:
        """Sets what is to run. A process that was started from another `spec` is stopped first."""
        self._arguments = arguments
        if spec != self._spec:
            self._spec, self._exits, self._error = spec, 0, ""
            self.restart()

    def restart(self) -> None:
        """Stops the process, if there is one, and starts the next without delay."""
        self.retry()
        if self._pid is not None and self._kill_at is None:
            self.note("stopping the container")
            self._kill_at = time.monotonic() + GRACE_SECONDS
            self._forks.send(self._pid, signal.SIGTERM)

    def retry(self) -> None:
        """Ends the wait after a failure."""
        self._start_at = 0.0

    def step(self) -> None:
        """Notices an exit, and starts or kills the process when that is due."""
        if self._pid is not None:
            if (code := self._forks.exit_code(self._pid)) is not None:
                if self._kill_at is None:
                    self._fail(f"was killed by signal {-code}" if code < 0 else f"exited with code {code}")
                self._pid = self._kill_at = None
            elif self._kill_at is not None and time.monotonic() > self._kill_at:
                self._forks.send(self._pid, signal.SIGKILL)
        if self._pid is None and self._spec is not None and time.monotonic() >= self._start_at:
            try:
                self._set_up()
                self.note("starting the container")
                self._pid = self._forks.start(self._arguments, self.site.log_file(self.name))
            except (OSError, ClusterError, ManifestError) as error:
                self._fail(f"cannot start: {error}")

    def status(self) -> ContainerStatus:
        """Returns the state, in the words of `kubectl get pods`."""
        if self._pid is not None:
            state = control.RUNNING if self._kill_at is None else control.CHANGING
        else:
            state = control.ABSENT if self._spec is None else control.FAILING
        return ContainerStatus(state, self._pid, self._exits, self._error)

    def note(self, text: str) -> None:
        """Adds a line of the kubelet's to the container's log."""
        line = {"level": "info", "ts": datetime.now(UTC).isoformat(), "msg": f"{control.NOTE}{text}"}
        with contextlib.suppress(OSError), self.site.log_file(self.name).open("a") as log:
            log.write(json.dumps(line) + "\n")

    def _set_up(self) -> None:
        """Prepares the files for a start."""

    def _fail(self, error: str) -> None:
        delay_seconds = min(2 ** min(self._exits, 10), MAX_BACK_OFF_SECONDS)
        self._exits += 1
        self._error = error
        self._start_at = time.monotonic() + delay_seconds
        self.note(f"the container {error}; next attempt in {delay_seconds:g} s")


class StaticPod(Container):
    """The member of a node, as the manifests in its folder describe it."""

    def __init__(self, site: Site, node: EtcdNode, forks: ForkServer) -> None:
        super().__init__(site, node.name, forks)
        self._folder = node.manifest.parent
        self._seen: dict[str, bytes | str] = {}  # for each file, its content or why it is unreadable
        self._applied = self._seen
        self._pod: Pod | None = None
        self._file = self._hidden = ""
        self._warnings: list[str] = []
        self._data_inode = 0

    def step(self) -> None:
        files = self._read()
        if files == self._seen != self._applied:  # unchanged for a round, so no editor is writing it
            self._apply(files)
        self._seen = files
        super().step()
        if self._pod and self._pid and not self._data_inode:
            self._data_inode = data_inode(self._pod)

    def status(self) -> ContainerStatus:
        status = (
            super()
            .status()
            ._replace(
                manifest=self._file, hidden=self._hidden, warnings=self._warnings, data_inode=self._data_inode
            )
        )
        return status if self._seen == self._applied else status._replace(state=control.CHANGING)

    def _read(self) -> dict[str, bytes | str]:
        files: dict[str, bytes | str] = {}
        with contextlib.suppress(OSError):  # no folder, no pods
            paths = [path for path in self._folder.iterdir() if path.name[0] != "." and path.is_file()]
            for path in sorted(paths)[:MAX_MANIFESTS]:
                try:
                    with path.open("rb") as file:
                        files[path.name] = file.read(MAX_MANIFEST_BYTES + 1)
                except OSError as error:
                    files[path.name] = f"cannot be read: {error.strerror}"
        return files

    def _apply(self, files: dict[str, bytes | str]) -> None:
        self._applied, self._pod, self._warnings = files, None, []
        self._file = self._hidden = ""
        for name, content in files.items():
            try:
                if isinstance(content, str):
                    self._warnings.append(f"{name} {content}")
                    continue
                pod = read_pod(content, self.site.folder, self.site.scratch(self.name))
            except ManifestError as error:
                self._warnings.append(f"{name} is ignored: {error}")
                continue
            if self._file:
                self._warnings.append(
                    f"{name} is used in place of {self._file}: the kubelet reads every file in the manifests "
                    "folder, so keep copies elsewhere"
                )
            self._pod, self._file, self._hidden = pod, name, self._file
        if self._pod:
            self._warnings += [
                f"--{flag}={self._pod.flags[flag]} is in no volume: the container does not see the host's "
                "files there, and what it writes there is lost at its next start"
                for flag in self._pod.unmounted
            ]
        for warning in self._warnings:
            self.note(warning)
        self.want(*((self._pod.spec, self._pod.arguments) if self._pod else (None, ())))

    def _set_up(self) -> None:
        if self._pod is None:
            raise RuntimeError("a start without a manifest")
        scratch = self.site.scratch(self.name)
        shutil.rmtree(scratch, ignore_errors=True)
        for mount in self._pod.mounts:
            if not mount.host.exists():
                if mount.must_exist:
                    raise ManifestError(
                        f"the hostPath {mount.host} of the volume {mount.name} does not exist"
                    )
                mount.host.mkdir(mode=0o700, parents=True)
        self._data_inode = 0


class Kubelet:
    """Runs the containers of a drill until it is told to end, or nobody has asked for a long time."""

    def __init__(self, site: Site) -> None:
        self._site = site
        self._members = ForkServer()
        self._others: ForkServer | None = None
        self._containers: dict[str, Container] = {
            node.name: StaticPod(site, node, self._members) for node in site.nodes
        }
        self._request_id = ""
        self._published: dict[str, Any] = {}

    def run(self) -> None:
        """Blocks until the end, and then kills all processes."""
        try:
            while (request := control.read_request(self._site)) is not None:
                if request.id != self._request_id:
                    self._serve(request)
                for container in self._containers.values():
                    container.step()
                self._publish()
                time.sleep(ROUND_SECONDS)
        finally:
            for forks in filter(None, (self._others, self._members)):
                forks.close()

    def _serve(self, request: control.Request) -> None:
        self._request_id = request.id
        for name, command in control.read_programs(self._site).items():
            if name not in self._containers:
                self._others = self._others or ForkServer(launch.__name__)
                self._containers[name] = Container(self._site, name, self._others)
                self._containers[name].want(name, command)
        for name, container in self._containers.items():
            if name in request.restart:
                container.restart()
            elif request.retry:
                container.retry()

    def _publish(self) -> None:
        containers = {name: container.status()._asdict() for name, container in self._containers.items()}
        report = {"request": self._request_id, "containers": containers}
        if report != self._published:
            with contextlib.suppress(OSError):  # a full disk, or the folder is being deleted
                write_json(self._site.private / control.REPORT_FILE, report)
                self._published = report


def main(folder: str) -> None:
    """Runs the kubelet of the drill in a folder."""
    system.set_title(("miniraft drill: kubelet of", folder))
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    Kubelet(load(Path(folder))).run()
