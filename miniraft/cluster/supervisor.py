"""Runs the members of a local cluster, as a source for its view."""

from __future__ import annotations

import asyncio
import os
import shlex
import time
from pathlib import Path
from typing import TYPE_CHECKING, Any

from miniraft.certs import client_certificate
from miniraft.client.certificates import TlsFiles, make_context
from miniraft.cluster import layout as layouts
from miniraft.cluster.events import LogTail
from miniraft.cluster.layout import as_typed
from miniraft.cluster.member_process import CHANGES, COMMANDS, DONE, STOP_TIMEOUT_SECONDS, MemberProcess
from miniraft.cluster.membership import Change
from miniraft.view.model.events import moment
from miniraft.view.model.state import ClusterError, ViewEvent, quorum_words
from miniraft.view.sources.caller import Access
from miniraft.view.sources.live import LiveSource

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from miniraft.cluster.extension import Running
    from miniraft.cluster.fork_server import ForkServer
    from miniraft.cluster.layout import ClusterLayout, MemberLayout
    from miniraft.view.model.records import Record
    from miniraft.view.model.state import ClusterView, MemberView

POLL_SECONDS = 0.05
ELECTION_SECONDS = 20.0  # to wait for a leader, even on a busy machine
LOG_SECONDS = 0.15
START_SECONDS = 5.0  # to wait for a start to succeed or fail, even on a busy machine
EXIT_POLL_SECONDS = 0.01  # between checks whether a member has exited
MAX_LOG_BYTES = 16 << 20  # a log larger than this is renamed at the start


class Supervisor(LiveSource):
    """The members' processes. `layout` changes as members are added and removed.

    `line` prints a line of an extension, if the output is plain.
    """

    kind = "cluster"
    can = (*COMMANDS, *CHANGES, "partition", "key", "writer")

    def __init__(self, layout: ClusterLayout, forks: ForkServer, extensions: Sequence[Running] = ()) -> None:
        files = client_certificate(layout.certificates) if layout.tls else (None, None, None)
        super().__init__(Access(TlsFiles(files, make_context)))
        self.layout = layout
        self.extensions = extensions
        self.processes: dict[str, MemberProcess] = {}
        self.line: Callable[[str], None] = lambda _text: None
        self._forks = forks
        self._tails: dict[str, LogTail] = {}
        self._problems: dict[str, str] = {}  # the last in the log of each member's latest process
        self._exits_told: dict[str, float] = {}  # by when the process had started
        self._reading: asyncio.Task[None] | None = None
        self._locks = {member.name: asyncio.Lock() for member in (*layout.places(), *layout.members)}
        self._changing = asyncio.Lock()
        self._change: asyncio.Future[str] | None = None
        self._is_stopping = False
        for member in layout.members:
            self._declare(member)
        self.model.names_by_peer_url = {layout.peer_url(member): member.name for member in layout.places()}
        arguments = _arguments(layout.folder)
        self.commands = {
            name: f"miniraft cluster {name} {{name}}{arguments}" for name in (*COMMANDS, *CHANGES)
        }
        self.commands["partition"] = f"miniraft cluster partition {{groups}}{arguments}"
        self.commands["heal"] = f"miniraft cluster heal{arguments}"
        for extension in extensions:
            self.files |= extension.files
            self.modules += extension.modules
            self.posts |= extension.posts

    # Start and end ---------------------------------------------------------------------------
    async def start(self) -> None:
        """Starts all members and the monitoring."""
        loop = asyncio.get_running_loop()
        loop.add_reader(self._forks.ended, self._check_exits)
        for member in self.layout.members:
            self.processes[member.name].start()
            self.tracker.follow(self.layout.client_url(member))
        self._reading = loop.create_task(self._read_logs_regularly())
        await super().start()

    async def start_extensions(self) -> None:
        """Starts what runs with the cluster."""
        for extension in self.extensions:
            await extension.start(self)

    async def shut_down(self) -> None:
        """Stops the extensions, all members and the monitoring. A member that takes too long is killed."""
        self._is_stopping = True
        if self._change:  # it would take the stop for a failed join, which it could no longer undo
            self._change.cancel()
        try:
            for extension in self.extensions:
                await extension.shut_down()
        finally:
            groups = self._leader_last()
            await super().shut_down()
            if self._reading:
                self._reading.cancel()
            for group in groups:
                alive = [process for member in group if (process := self.processes[member.name]).alive]
                await asyncio.gather(*map(_stop, alive), return_exceptions=True)
            asyncio.get_running_loop().remove_reader(self._forks.ended)
            self._read_logs()
            self.advance()

    def kill_all(self) -> None:
        """Kills all processes that still run, which ends a slow shutdown."""
        for extension in self.extensions:
            extension.kill_all()
        for process in self.processes.values():
            if process.alive:
                process.kill()

    # Members that come and go ----------------------------------------------------------------
    def take_in(self, member: MemberLayout, initial_cluster: str) -> MemberProcess:
        """Adds a member to the layout, and returns its process, not yet started. Raises ClusterError."""
        self._save(self.layout.with_member(member))
        self._declare(member, initial_cluster)
        self.tracker.follow(self.layout.client_url(member))
        return self.processes[member.name]

    async def drop(self, name: str) -> None:
        """Stops a member and takes it out of the layout, if it is there. Raises ClusterError."""
        if name not in self.processes:
            return
        async with self._locks[name]:
            if self.processes[name].alive:
                await _stop(self.processes[name])
            self.advance()
            url = self.layout.client_url(self.layout.member(name))
            self._save(self.layout.without(name))
            self.tracker.unfollow(url)
            del self.processes[name], self._tails[name]
            self.model.forget(name)

    def _save(self, layout: ClusterLayout) -> None:
        layouts.save(layout)
        self.layout = layout
        for member in layout.members:
            if member.name in self.processes:
                self.processes[member.name].flags = self._flags(member)

    def _flags(self, member: MemberLayout, initial_cluster: str = "") -> list[str]:
        return [*self.layout.member_flags(member, initial_cluster), "--allow-partitions"]

    def _declare(self, member: MemberLayout, initial_cluster: str = "") -> None:
        layout, name = self.layout, member.name
        log_file = layout.log_file(member)
        if log_file.exists() and log_file.stat().st_size > MAX_LOG_BYTES:
            log_file.replace(log_file.with_suffix(".log.old"))
        self._tails[name] = LogTail(name, log_file)
        self.processes[name] = MemberProcess(
            name, self._flags(member, initial_cluster), log_file, self._forks
        )
        self.model.expect(name, layout.client_url(member), layout.peer_url(member), member.number)

    # Commands --------------------------------------------------------------------------------
    async def change(self, command: str, text: str, report: Callable[[str], None]) -> str:
        """Carries out one of CHANGES, see `Change`. One runs at a time."""
        async with self._changing:
            self._change = change = asyncio.ensure_future(Change(self, report).execute(command, text))
            if self._is_stopping:
                change.cancel()
            await asyncio.wait({change})
            if change.cancelled():
                raise ClusterError("the cluster is stopping; after its next start, add finishes a join")
            return change.result()

    async def execute(self, command: str, name: str) -> str:
        """Carries out a command for a member or an extension, and returns the result. Raises ClusterError.

        `name` is a member's name or number, `leader`, or `all`, which skips members that are already in the
        requested state.
        """
        for extension in self.extensions:
            if extension.owns(command, name):
                return await extension.execute(command, name)
        if command in CHANGES:
            steps: list[str] = []
            result = await self.change(command, name, steps.append)
            return "\n".join((*steps, result))
        if command not in COMMANDS:
            known = ", ".join((*COMMANDS, *CHANGES, "partition", "heal"))
            raise ClusterError(f"there is no command {command!r}; use one of {known}")
        if name != "all":
            member = await self.find_leader() if name == "leader" else self.view().member(name)
            return await self._execute(command, member.name)
        done: list[str | ClusterError] = []
        for group in self._leader_last():
            able = [member for member in group if _applies(command, self.processes[member.name])]
            done += await asyncio.gather(*(self._attempt(command, member.name) for member in able))
        results = "\n".join(map(str, done))
        if any(isinstance(result, ClusterError) for result in done):
            raise ClusterError(results)
        if command == "restart" and not done:
            return "nothing to restart: all members are running. To restart one of them, give its name"
        return results or f"nothing to {command}"

    async def find_leader(self) -> MemberView:
        """Returns the leader, and first waits for an election in progress. Raises ClusterError."""
        until = time.monotonic() + ELECTION_SECONDS
        while (leader := (view := self.view()).leader) is None:
            running = [member for member in view.members if member.is_voter and member.state == "running"]
            if len(running) < view.quorum or time.monotonic() > until:
                raise ClusterError(f"there is no leader ({quorum_words(view)}); give the name of a member")
            await asyncio.sleep(POLL_SECONDS)
        return leader

    def _leader_last(self) -> tuple[list[MemberLayout], list[MemberLayout]]:
        """Returns the members in two groups, to be stopped one after the other.

        If the leader stopped first, it would transfer its leadership to a member that is stopping too, and
        wait.
        """
        leader = self.view().leader
        last = [member for member in self.layout.members if leader and member.name == leader.name]
        return [member for member in self.layout.members if member not in last], last

    async def _attempt(self, command: str, name: str) -> str | ClusterError:
        """Returns the error instead of raising it, so that the command continues with the other members."""
        try:
            return await self._execute(command, name)
        except ClusterError as error:
            return error

    async def _execute(self, command: str, name: str) -> str:
        async with self._locks.get(name, asyncio.Lock()):
            if (process := self.processes.get(name)) is None:
                raise ClusterError(
                    f"{name} was not started by this command; if it has never run, this starts it: "
                    f"miniraft cluster add {name}"
                )
            had_data = self.layout.data_folder(self.layout.member(name)).exists()
            done = f"{DONE[command]}: {await _do(command, process)}"
        self.model.note(ViewEvent(moment(process.changed_at), name, done, "action"))
        if command == "restart":
            self._problems.pop(name, None)
        self.advance()
        if command == "restart":
            await self._check_start(process, had_data=had_data)
        return f"{name} {done}"

    async def _check_start(self, process: MemberProcess, *, had_data: bool) -> None:
        """Waits until Raft runs in the new process. Raises ClusterError if the process has exited.

        Without data, it may yet learn from the others that it was wiped, so it must have found a leader.
        """
        name, pid, tail = process.name, process.pid, self._tails[process.name]
        self._read_logs()
        before, until = tail.raft_lines, time.monotonic() + (START_SECONDS if had_data else ELECTION_SECONDS)
        while process.pid == pid and not (had_data and tail.raft_lines > before) and time.monotonic() < until:
            if (state := self.model.state_of(name)) and state.leader:
                break
            await asyncio.sleep(EXIT_POLL_SECONDS)
            self._read_logs()
        if process.state.startswith("exited"):
            raise ClusterError(
                f"{name} {process.state} immediately: {self.why_exited(name)}{self._advice(name)}"
            )

    def why_exited(self, name: str) -> str:
        """Returns the last error in a member's log, and where that is."""
        self._read_logs()
        why = self._problems.get(name, "no reason was logged")
        return f"{why} (its log: {as_typed(self._tails[name].file)})"

    def _advice(self, name: str) -> str:
        """A member's own advice, to remove it and add it again, is one command here."""
        if self.model.members and all(member.name != name for member in self.model.members):
            return f". The cluster no longer lists it: miniraft cluster add {name}, or remove {name}"
        if self._changing.locked() or not any(one.alive for one in self.processes.values()):
            return ""
        return f". If its data is lost or damaged: miniraft cluster replace {name}"

    # State -----------------------------------------------------------------------------------
    def view(self) -> ClusterView:
        self._tell_processes()
        return super().view()._replace(folder=as_typed(self.layout.folder))

    def advance(self) -> None:
        self._tell_processes()
        super().advance()

    def record(self, record: Record) -> None:
        """Adds a record of an extension for the page. The latest of each kind is kept for later pages."""
        self.model.history.add({"time": self.now_ms()} | record)

    def facts(self) -> dict[str, Any]:
        return {"folder": str(self.layout.folder), "arguments": _arguments(self.layout.folder)}

    def start_line(self, name: str) -> str:
        return shlex.join(("miniraft", *self.processes[name].flags)) if name in self.processes else ""

    def lines(self) -> list[str]:
        return [line for extension in self.extensions for line in extension.lines()]

    def opening_lines(self) -> list[str]:
        layout = self.layout
        return [
            f"member name={member.name} pid={self.processes[member.name].pid} "
            f"client={layout.client_url(member)} peer={layout.peer_url(member)}"
            for member in layout.members
        ]

    @property
    def all_exited(self) -> bool:
        """Whether every member has exited on its own."""
        return all(process.state.startswith("exited") for process in self.processes.values())

    def _tell_processes(self) -> None:
        for name, process in self.processes.items():
            times_ms = (round(seconds * 1000, 3) for seconds in (process.started_at, process.changed_at))
            self.model.process(name, process.state, process.pid, *times_ms)

    def _check_exits(self) -> None:
        """Checks which processes have exited."""
        if not os.read(self._forks.ended, 4096):  # closed: the fork server has exited
            asyncio.get_running_loop().remove_reader(self._forks.ended)
        for process in self.processes.values():
            process.check_exit()

    async def _read_logs_regularly(self) -> None:
        while True:
            self._read_logs()
            for name, process in self.processes.items():
                is_new = (
                    process.state.startswith("exited") and self._exits_told.get(name) != process.started_at
                )
                if is_new and not self._changing.locked():
                    self._exits_told[name] = process.started_at
                    self.say(name, f"{process.state}{self._advice(name)}", "problem")
            await asyncio.sleep(LOG_SECONDS)

    def _read_logs(self) -> None:
        for name, tail in self._tails.items():
            for event in tail.read():
                self.model.note(event)
                if event.kind == "problem" and event.time >= moment(self.processes[name].started_at):
                    self._problems[name] = event.text


def _arguments(folder: Path) -> str:
    """Returns the --data-dir option that commands such as `miniraft cluster kill n1` need, if any."""
    is_default = folder == Path(layouts.DEFAULT_FOLDER).absolute()
    return "" if is_default else f" --data-dir {shlex.quote(str(folder))}"


async def _do(command: str, process: MemberProcess) -> str:
    """Carries out one of COMMANDS. Returns the equivalent `kill` command, or the new process id."""
    pid = process.pid
    if command == "kill":
        process.kill()
        await _wait_for_exit(process)
        return f"kill -9 {pid}"
    if command == "stop":
        await _stop(process)
        return f"kill -TERM {pid}"
    if command == "pause":
        process.pause()
        return f"kill -STOP {pid}"
    if command == "resume":
        process.resume()
        return f"kill -CONT {pid}"
    if process.alive:
        await _stop(process)
    process.start()
    return f"pid {process.pid}"


async def _stop(process: MemberProcess) -> None:
    """Stops a member, and kills it if that takes too long."""
    process.stop()
    try:
        async with asyncio.timeout(STOP_TIMEOUT_SECONDS):
            await _wait_for_exit(process)
    except TimeoutError:
        process.kill()
        await _wait_for_exit(process)


async def _wait_for_exit(process: MemberProcess) -> None:
    while process.alive:
        await asyncio.sleep(EXIT_POLL_SECONDS)
        process.check_exit()


def _applies(command: str, process: MemberProcess) -> bool:
    """Returns whether a command for all members applies to this one."""
    if command == "restart":
        return process.state != "running"
    if command == "resume":
        return process.state == "paused"
    return process.alive and not (command == "pause" and process.state == "paused")
