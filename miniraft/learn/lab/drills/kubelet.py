"""A stand-in for the kubelet: one background process that runs the static pods of all nodes of a drill.

Like the real one, it reads every file in a manifests directory whose name does not begin with a dot, starts
the pod again when its meaning changes or the program exits, and stops it when the file is gone or invalid. No
probe restarts a pod. It also keeps the programs running that have no manifest, such as the load balancer.

`reporter.py` tells the API server about all this, and `control.py` is this process's client.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import shutil
import signal
import socket
import time
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Any

from miniraft.common import system
from miniraft.learn.lab.drills import control
from miniraft.learn.lab.drills.api_objects import static_pod_id
from miniraft.learn.lab.drills.component_pod import CAN_RESERVE_PORTS, check_balancer, read_static_pod
from miniraft.learn.lab.drills.control import ContainerStatus
from miniraft.learn.lab.drills.node_logs import PodLogs
from miniraft.learn.lab.drills.pod import MAX_MANIFEST_BYTES, ManifestError, Pod, data_inode, program_of
from miniraft.learn.lab.drills.site import API_SERVER, BALANCER, COMPONENTS, ETCD, load
from miniraft.local.control import ADDRESS_FILE, serving
from miniraft.local.fork_server import MINIRAFT, ForkServer
from miniraft.local.layout import HOST
from miniraft.local.process import Process, RestartPolicy
from miniraft.local.state import ClusterError, ProcessState

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping, Sequence

    from miniraft.learn.lab.drills.site import EtcdNode, Site

ROUND_SECONDS = 0.1
RESTART = RestartPolicy(1.0, 8.0)  # the real kubelet waits up to five minutes
# For a component to stop. An API server that waits for etcd, or has watchers, takes until it is killed.
GRACE_SECONDS = 1.0
MAX_MANIFESTS = 20  # in one directory
_START_ERROR_CODE = 128  # the exit code that containerd reports for a program that does not exist
Files = dict[str, bytes | str]  # for each name, the content or why it is unreadable


class Container:
    """Keeps one process running, with the command last passed to `set_command`."""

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
        self._error = self._reason = ""
        self.last_run: tuple[int, float, float] | None = None  # of a failure: exit code, start and end

    def set_command(self, spec: str | None, command: Sequence[str] = ()) -> None:
        """Sets the command to run. `spec` identifies its manifest; None means that nothing is to run.

        A process that was started from another `spec` is stopped first.
        """
        self._command = command
        if spec != self._spec:
            self._spec = spec
            self._exits = 0
            self._error = ""
            self._reason = ""
            self.last_run = None
            self.restart()

    def restart(self) -> None:
        """Stops the process, if there is one, and starts the next without delay."""
        process = self.process
        if process.state.is_changed_by("stop") and not process.is_ending:
            if process.state.is_alive:
                self.note("stopping the container")
            process.stop()

    def retry(self) -> None:
        """Skips the back-off after a failure, so that the process starts again at once."""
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
                self.last_run = (code, self.process.started_at, time.time())
            self._exits += 1
            self.note(f"the container {self._error}; next attempt in {delay_seconds:g} s", is_error=True)

    def status(self) -> ContainerStatus:
        """Returns the container's state (in the words of `kubectl get pods`), pid and last failure."""
        if self.process.state.is_alive:
            state = control.CHANGING if self.process.is_ending else control.RUNNING
        else:
            state = control.ABSENT if self._spec is None else control.FAILING
        status = ContainerStatus(state, self.process.pid, self._exits, self._error)
        return status._replace(reason=self._reason, started_at=self.process.started_at)

    def note(self, text: str, *, is_error: bool = False) -> None:
        """Adds a line of the kubelet's to the container's log."""
        level = "error" if is_error else "info"
        line = {"level": level, "ts": datetime.now(UTC).isoformat(), "msg": f"{control.NOTE}{text}"}
        with contextlib.suppress(OSError), self.site.log_file(self.name).open("a") as log:
            log.write(json.dumps(line) + "\n")

    def _set_up(self) -> None:
        """Prepares the files for a start."""

    def _next_command(self) -> Sequence[str]:
        self._reason = ""
        try:
            self._set_up()
        except (OSError, ManifestError) as error:
            raise ClusterError(str(error)) from None
        self.note("starting the container")
        return self._command


class Balancer(Container):
    """HAProxy. Its command ends with its configuration file, which the learner edits."""

    def _set_up(self) -> None:
        check_balancer(Path(self._command[-1]).read_text(errors="replace"), self.site.ports)


def read_manifests(directory: Path) -> Files:
    """Reads the files in a manifests directory, except hidden ones; returns each content or error by name."""
    files: Files = {}
    with contextlib.suppress(OSError):  # no directory, no pods
        paths = [path for path in directory.iterdir() if path.name[0] != "." and path.is_file()]
        for path in sorted(paths)[:MAX_MANIFESTS]:
            try:
                with path.open("rb") as file:
                    files[path.name] = file.read(MAX_MANIFEST_BYTES + 1)
            except OSError as error:
                files[path.name] = f"cannot be read: {error.strerror}"
    return files


class StaticPod(Container):
    """One program of a node, as the manifests in its directory describe it."""

    def __init__(self, site: Site, node: EtcdNode, program: str, forks: ForkServer) -> None:
        environment = None if program == ETCD else {"HOME": str(site.scratch(node.container(program)))}
        super().__init__(site, node.container(program), forks, environment)
        self.node = node
        self.program = program
        self.pod: Pod | None = None
        self._components = COMPONENTS if node in site.control_plane_nodes else ()
        self._seen: Files = {}
        self._applied = self._seen
        self._file = self._hidden = ""
        self._warnings: list[str] = []
        self._data_inode = 0
        self._logs = PodLogs(site, node, program)

    def see(self, all_files: Files) -> None:
        """Picks this pod's manifests from the node's files, and applies them if they have changed.

        A change takes effect only once two calls in a row have seen it, so that no half-written file is used.
        """
        files = {
            name: content
            for name, content in all_files.items()
            if program_of(name, content, self._components) == self.program
        }
        is_settled = files == self._seen  # unchanged for a round, so no editor is writing it
        if is_settled and files != self._applied:
            self._apply(files)
        self._seen = files

    def step(self) -> None:
        process = self.process
        if self.program != ETCD and process.is_ending and time.time() > process.changed_at + GRACE_SECONDS:
            process.kill()
        super().step()
        self._logs.copy()
        if self.program == ETCD and self.pod and self.process.pid and not self._data_inode:
            self._data_inode = data_inode(self.pod)

    def status(self) -> ContainerStatus:
        logs, status = self._logs, super().status()
        status = status._replace(
            manifest=self._file, hidden=self._hidden, warnings=self._warnings, data_inode=self._data_inode
        )
        status = status._replace(pod_id=logs.pod_id, pod_created_at=logs.created_at, runs=logs.runs)
        return status if self._seen == self._applied else status._replace(state=control.CHANGING)

    def note(self, text: str, *, is_error: bool = False) -> None:
        super().note(text, is_error=is_error)
        self._logs.add_to_journal(text, is_error=is_error)

    def _apply(self, files: Files) -> None:
        self._applied = files
        self.pod = None
        self._warnings = []
        self._file = self._hidden = ""
        for name, content in files.items():
            try:
                if isinstance(content, str):
                    self._warnings.append(f"{name} {content}")
                    continue
                pod = read_static_pod(content, self.site, self.node, self.program)
            except ManifestError as error:
                self._warnings.append(f"{name} is ignored: {error}")
                continue
            if self._file:
                self._warnings.append(
                    f"{name} is used in place of {self._file}: the kubelet reads every file in the manifests "
                    "directory, so keep copies elsewhere"
                )
            self.pod, self._file, self._hidden = pod, name, self._file
        if self.pod:
            self._warnings += [
                f"--{flag}={self.pod.flags[flag]} is in no volume: the container does not see the host's "
                "files there, and what it writes there is lost at its next start"
                for flag in self.pod.unmounted
            ]
        for warning in self._warnings:
            self.note(warning, is_error=True)
        self._logs.set_pod(static_pod_id(self.pod.spec, self.node.name) if self.pod else "")
        program = MINIRAFT if self.program == ETCD else (str(self.site.private / "programs" / self.program),)
        self.set_command(*((self.pod.spec, [*program, *self.pod.arguments]) if self.pod else (None, ())))

    def _set_up(self) -> None:
        if self.pod is None:
            raise RuntimeError("a start without a manifest")
        scratch = self.site.scratch(self.name)
        shutil.rmtree(scratch, ignore_errors=True)
        for mount in self.pod.mounts:
            is_file = mount.kind.startswith("File")
            if not mount.host.exists() and mount.kind.endswith("OrCreate"):
                if is_file:
                    mount.host.touch()
                else:
                    mount.host.mkdir(mode=0o700, parents=True)
            has_right_type = mount.host.is_file() if is_file else mount.host.is_dir()
            if not has_right_type:
                self._reason = "ContainerCreating"
                problem = (
                    f"is no {'file' if is_file else 'directory'}" if mount.host.exists() else "does not exist"
                )
                raise ManifestError(f"the hostPath {mount.host} of the volume {mount.name} {problem}")
        if self.pod.obstacle:
            self._reason, message = self.pod.obstacle
            if self._reason == "RunContainerError":  # the container exists, with an empty log
                self._logs.begin_run()
                self.last_run = (_START_ERROR_CODE, time.time(), time.time())
            raise ManifestError(message)
        for link, target in self.pod.links.items():
            if not any(above in self.pod.links for above in link.parents):
                link.parent.mkdir(parents=True, exist_ok=True)
                link.symlink_to(target)
        self._data_inode = 0
        self._logs.begin_run()


class Kubelet:
    """Runs the containers of a drill until it is stopped, or has had no request for two hours."""

    def __init__(self, site: Site, forks: ForkServer) -> None:
        self._site = site
        self._forks = forks
        self._pods = [StaticPod(site, node, program, forks) for node, program in site.containers.values()]
        self._containers: dict[str, Container] = {pod.name: pod for pod in self._pods}
        self._address_file = site.private / ADDRESS_FILE
        self._round = asyncio.Event()  # set for a moment after each

    async def run(self) -> None:
        """Runs the pods until SIGTERM or the end of the drill. Their processes end with the fork server."""
        stop = asyncio.Event()
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stop.set)
        async with serving(self._site.private, self._answer), contextlib.AsyncExitStack() as stack:
            if self._site.version:
                from miniraft.learn.lab.drills.reporter import reporting

                for port in _often_unused_ports(self._site):
                    stack.enter_context(_reserved(port))
                await stack.enter_async_context(reporting(self._site, self._pods))
            while not stop.is_set() and self._should_run():
                files = {node: read_manifests(node.manifest.parent) for node in self._site.nodes}
                for pod in self._pods:
                    pod.see(files[pod.node])
                for container in self._containers.values():
                    container.step()
                self._round.set()
                self._round.clear()
                await asyncio.sleep(ROUND_SECONDS)

    def _should_run(self) -> bool:
        try:
            return time.time() - self._address_file.stat().st_mtime < control.IDLE_SECONDS
        except OSError:
            return False

    async def _answer(self, request: dict[str, Any], _report: Callable[[str], None]) -> dict[str, Any]:
        os.utime(self._address_file)
        for name, (environment, *command) in control.read_programs(self._site).items():
            if name not in self._containers:
                kind = Balancer if name == BALANCER else Container
                self._containers[name] = kind(self._site, name, self._forks, json.loads(environment))
                self._containers[name].set_command(name, command)
        for name, container in self._containers.items():
            if name in request["restart"]:
                container.restart()
            elif request["retry"]:
                container.retry()
        while True:
            await self._round.wait()
            found = {name: container.status() for name, container in self._containers.items()}
            if all(container.state != control.CHANGING for container in found.values()):
                return {"containers": {name: container._asdict() for name, container in found.items()}}


def _often_unused_ports(site: Site) -> list[int]:
    return [*(site.port(node, API_SERVER) for node in site.control_plane_nodes), site.balancer_port]


@contextlib.contextmanager
def _reserved(port: int) -> Iterator[None]:
    """Keeps other servers off a port while the drill's own is down. Connections are refused meanwhile."""
    with socket.socket() as holder:
        if CAN_RESERVE_PORTS:
            holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)  # as API server and HAProxy do
            for passes_lingering in (False, True):  # the connections of an earlier server
                holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, passes_lingering)
                with contextlib.suppress(OSError):
                    holder.bind((HOST, port))
                    break
            holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, False)  # or others could pass it too
        yield


def main(directory: str) -> None:
    """Runs the kubelet of the drill in a directory."""
    system.set_title(("miniraft drill: kubelet of", directory))
    with contextlib.closing(ForkServer()) as forks:
        asyncio.run(Kubelet(load(Path(directory)), forks).run())
