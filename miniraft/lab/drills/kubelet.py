"""A stand-in for the kubelet: one background process that runs the static pods of all nodes of a drill.

Like the real one, it reads every file in a manifests folder whose name does not begin with a dot, starts the
pod again when its meaning changes or the member exits, and stops it when the file is gone or invalid. It runs
no probes. It also keeps Kubernetes' own programs running, which have no manifest here.

`control.py` is the other end.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import shutil
import signal
import time
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Any

from miniraft import system
from miniraft.lab.drills import control
from miniraft.lab.drills.control import ContainerStatus
from miniraft.lab.drills.pod import MAX_MANIFEST_BYTES, ManifestError, Pod, data_inode, read_pod
from miniraft.lab.drills.site import load
from miniraft.local.control import ADDRESS_FILE, serving
from miniraft.local.fork_server import MINIRAFT, ForkServer
from miniraft.local.process import Process, RestartPolicy
from miniraft.local.state import ClusterError, ProcessState

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from miniraft.lab.drills.site import EtcdNode, Site

ROUND_SECONDS = 0.1
RESTART = RestartPolicy(1.0, 8.0)  # the real kubelet waits up to five minutes
MAX_MANIFESTS = 20  # in one folder


class Container:
    """Keeps one process running with the command that `want` gave last."""

    def __init__(
        self, site: Site, name: str, forks: ForkServer, environment: Mapping[str, str] | None = None
    ) -> None:
        self.site = site
        self.name = name
        self.process = Process(
            name, self._next_command, site.log_file(name), forks, environment=environment, policy=RESTART
        )
        self._spec: str | None = None  # None: nothing is to run
        self._command: Sequence[str] = ()
        self._exits = 0
        self._error = ""

    def want(self, spec: str | None, command: Sequence[str] = ()) -> None:
        """Sets what is to run. A process that was started from another `spec` is stopped first."""
        self._command = command
        if spec != self._spec:
            self._spec, self._exits, self._error = spec, 0, ""
            self.restart()

    def restart(self) -> None:
        """Stops the process, if there is one, and starts the next without delay."""
        process = self.process
        if process.state.is_changed_by("stop") and not process.is_ending:
            if process.state.is_alive:
                self.note("stopping the container")
            process.stop()

    def retry(self) -> None:
        """Ends the wait after a failure."""
        if self.process.state is ProcessState.RESTARTING:
            self.process.schedule()

    def step(self) -> None:
        """Notices an exit, and starts or kills the process when that is due."""
        failure = self.process.poll()
        if self._spec is not None and self.process.state in (ProcessState.STOPPED, ProcessState.KILLED):
            self.process.schedule()
            failure = self.process.poll()
        if failure:
            code, error, delay_seconds = failure
            if code is None:
                self._error = f"cannot start: {error}"
            else:
                self._error = f"was killed by signal {-code}" if code < 0 else f"exited with code {code}"
            self._exits += 1
            self.note(f"the container {self._error}; next attempt in {delay_seconds:g} s")

    def status(self) -> ContainerStatus:
        """Returns the state, in the words of `kubectl get pods`."""
        if self.process.state.is_alive:
            state = control.CHANGING if self.process.is_ending else control.RUNNING
        else:
            state = control.ABSENT if self._spec is None else control.FAILING
        return ContainerStatus(state, self.process.pid, self._exits, self._error)

    def note(self, text: str) -> None:
        """Adds a line of the kubelet's to the container's log."""
        line = {"level": "info", "ts": datetime.now(UTC).isoformat(), "msg": f"{control.NOTE}{text}"}
        with contextlib.suppress(OSError), self.site.log_file(self.name).open("a") as log:
            log.write(json.dumps(line) + "\n")

    def _set_up(self) -> None:
        """Prepares the files for a start."""

    def _next_command(self) -> Sequence[str]:
        try:
            self._set_up()
        except (OSError, ManifestError) as error:
            raise ClusterError(str(error)) from None
        self.note("starting the container")
        return self._command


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
        if self._pod and self.process.pid and not self._data_inode:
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
        self.want(*((self._pod.spec, [*MINIRAFT, *self._pod.arguments]) if self._pod else (None, ())))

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

    def __init__(self, site: Site, forks: ForkServer) -> None:
        self._site = site
        self._forks = forks
        self._containers: dict[str, Container] = {
            node.name: StaticPod(site, node, forks) for node in site.nodes
        }
        self._address_file = site.private / ADDRESS_FILE
        self._round = asyncio.Event()  # set for a moment after each

    async def run(self) -> None:
        """Returns at the end; the processes end with the fork server."""
        stop = asyncio.Event()
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stop.set)
        async with serving(self._site.private, self._answer):
            while not stop.is_set() and self._is_wanted():
                for container in self._containers.values():
                    container.step()
                self._round.set()
                self._round.clear()
                await asyncio.sleep(ROUND_SECONDS)

    def _is_wanted(self) -> bool:
        try:
            return time.time() - self._address_file.stat().st_mtime < control.IDLE_SECONDS
        except OSError:
            return False

    async def _answer(self, request: dict[str, Any], _report: Callable[[str], None]) -> dict[str, Any]:
        os.utime(self._address_file)
        for name, (environment, *command) in control.read_programs(self._site).items():
            if name not in self._containers:
                self._containers[name] = Container(self._site, name, self._forks, json.loads(environment))
                self._containers[name].want(name, command)
        for name, container in self._containers.items():
            if name in request["restart"]:
                container.restart()
            elif request["retry"]:
                container.retry()
        while True:
            await self._round.wait()
            found = {name: container.status() for name, container in self._containers.items()}
            if all(one.state != control.CHANGING for one in found.values()):
                return {"containers": {name: one._asdict() for name, one in found.items()}}


def main(folder: str) -> None:
    """Runs the kubelet of the drill in a folder."""
    system.set_title(("miniraft drill: kubelet of", folder))
    with contextlib.closing(ForkServer()) as forks:
        asyncio.run(Kubelet(load(Path(folder)), forks).run())
