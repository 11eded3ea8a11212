"""Carries out the user's commands for a local cluster, and reports its processes' states to the view."""

from __future__ import annotations

import asyncio
import os
import shlex
import time
from typing import TYPE_CHECKING

from miniraft.certs import client_certificate
from miniraft.client.transport.certificates import TlsFiles, make_context
from miniraft.common.background import keep_running
from miniraft.learn.cluster.changes import ProcessOwner
from miniraft.learn.cluster.directory import cluster_command, data_dir_option
from miniraft.local.layout import as_typed
from miniraft.local.logs import MemberLog
from miniraft.local.membership import Change
from miniraft.local.state import CHANGES, COMMANDS, DONE, ClusterError, ProcessState
from miniraft.view.cutter import ViewCutter
from miniraft.view.model.events import moment
from miniraft.view.model.state import ViewEvent, quorum_words
from miniraft.view.sources.caller import Access
from miniraft.view.sources.live import LiveSource
from miniraft.view.sources.source import Offer

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterable, Sequence
    from pathlib import Path

    from miniraft.learn.cluster.extension import Running
    from miniraft.local.cluster import LocalCluster
    from miniraft.local.layout import MemberLayout
    from miniraft.local.process import Process
    from miniraft.view.model.records import Record
    from miniraft.view.model.state import MemberView

POLL_SECONDS = 0.05
ELECTION_SECONDS = 20.0  # to wait for a leader, even on a busy machine
LOG_SECONDS = 0.15
START_SECONDS = 5.0  # to wait for a start to succeed or fail, even on a busy machine
START_POLL_SECONDS = 0.01
_SIGNALS = {"kill": "9", "stop": "TERM", "pause": "STOP", "resume": "CONT"}  # as options of `kill`


class Supervisor:
    """Runs the processes of a local `cluster`, carries out commands on them, and feeds the view's `source`.

    `line` prints a line of an extension, if the output is plain.
    """

    def __init__(self, cluster: LocalCluster, extensions: Sequence[Running] = ()) -> None:
        layout = cluster.layout
        files = client_certificate(layout.certificates) if layout.tls else (None, None, None)
        self.cluster = cluster
        self.extensions = extensions
        self.source = LiveSource(
            Access(TlsFiles(files, make_context)), self._offer(), _remedy(layout.directory)
        )
        self.line: Callable[[str], None] = lambda _text: None
        self._model = self.source.model
        self._processes = cluster.processes
        self._logs: dict[str, MemberLog] = {}
        self._problems: dict[str, str] = {}  # the last in the log of each member's latest process
        self._exits_told: dict[str, float] = {}  # by when the process had started
        self._reading: asyncio.Task[None] | None = None
        self._locks = {member.name: asyncio.Lock() for member in (*layout.places(), *layout.members)}
        self._changing = asyncio.Lock()
        self._change: asyncio.Future[str] | None = None
        self._is_stopping = False
        self._can_start = True  # until the fork server exits
        ViewCutter(self.source).attach()
        for member in layout.members:
            self._show(member)
        self._model.names_by_peer_url = {layout.peer_url(member): member.name for member in layout.places()}

    def _offer(self) -> Offer:
        directory = self.cluster.layout.directory
        arguments = data_dir_option(directory)
        words = dict.fromkeys((*COMMANDS, *CHANGES), " {name}") | {"partition": " {groups}", "heal": ""}
        offer = Offer(
            kind="cluster",
            can=(*COMMANDS, *CHANGES, "partition", "key", "writer"),
            execute=self.execute,
            commands={name: f"miniraft cluster {name}{rest}{arguments}" for name, rest in words.items()},
            directory=as_typed(directory),
            facts={"folder": str(directory), "arguments": arguments},
            start_line=self.start_line,
            lines=lambda: [line for extension in self.extensions for line in extension.lines()],
            opening_lines=self._member_lines,
        )
        for extension in self.extensions:
            offer.files |= extension.files
            offer.modules += extension.modules
            offer.posts |= extension.posts
        return offer

    # Start and end ---------------------------------------------------------------------------
    async def start(self) -> None:
        """Starts all members and the monitoring."""
        loop, layout = asyncio.get_running_loop(), self.cluster.layout
        loop.add_reader(self.cluster.forks.ended, self._check_exits)
        for member in layout.members:
            self._processes[member.name].start()
            self.source.tracker.follow(layout.client_url(member))
        self._reading = keep_running("reading the members' logs", self._read_logs_regularly)
        await self.source.start()

    async def start_extensions(self) -> None:
        """Starts the extensions' processes, such as a Kubernetes control plane."""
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
            await self.source.shut_down()
            if self._reading:
                self._reading.cancel()
            for group in groups:
                stops = (process.carry_out("stop") for process in group if process.state.is_alive)
                await asyncio.gather(*stops, return_exceptions=True)
            asyncio.get_running_loop().remove_reader(self.cluster.forks.ended)
            self._read_logs()
            self.source.advance()

    def kill_all(self) -> None:
        """Kills all processes that still run, which ends a slow shutdown."""
        for extension in self.extensions:
            extension.kill_all()
        for process in self._processes.values():
            if process.state.is_alive:
                process.kill()

    # Members that come and go ----------------------------------------------------------------
    def take_in(self, member: MemberLayout, initial_cluster: str) -> None:
        """Adds a new member to the local cluster's layout and to the view, without starting it."""
        self.cluster.take_in(member, initial_cluster)
        self._show(member)
        self.source.tracker.follow(self.cluster.layout.client_url(member))

    async def drop(self, name: str) -> None:
        """Stops a member and takes it out of the layout, if it is there. Raises ClusterError."""
        if name not in self._processes:
            return
        async with self._locks[name]:
            if self._processes[name].state.is_alive:
                await self._processes[name].carry_out("stop")
            self.source.advance()
            layout = self.cluster.layout
            self.cluster.drop(name)
            self.source.tracker.unfollow(layout.client_url(layout.member(name)))
            del self._logs[name]
            self._model.forget(name)

    def _show(self, member: MemberLayout) -> None:
        layout, process = self.cluster.layout, self._processes[member.name]
        self._logs[member.name] = MemberLog(process.log_file)
        self._model.expect(member.name, layout.client_url(member), layout.peer_url(member), member.number)
        process.on_change = self._tell_model

    # Commands --------------------------------------------------------------------------------
    async def change(self, command: str, text: str, report: Callable[[str], None]) -> str:
        """Adds, removes or replaces (`command`) the member named by `text`, and returns a result message.

        Only one change runs at a time. `report` is called with each step.
        """
        async with self._changing:
            self._change = change = asyncio.ensure_future(self._change_members(command, text, report))
            if self._is_stopping:
                change.cancel()
            await asyncio.wait({change})
            if change.cancelled():
                raise ClusterError("the cluster is stopping; after its next start, add finishes a join")
            return change.result()

    async def _change_members(self, command: str, text: str, report: Callable[[str], None]) -> str:
        await self.source.check_admitted()
        if command == "add":
            name = next(
                (place.name for place in self.cluster.layout.places() if str(place.number) == text), text
            )
        else:
            name = await self._find(text)
        result = await Change(ProcessOwner(self, report), report).execute(command, name)
        if command != "replace":
            report('the endpoints have changed: eval "$(miniraft cluster env)"')
        return result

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
            return await self._execute(command, await self._find(name))
        results = await for_each(
            (
                self._execute(command, process.name)
                for process in group
                if process.state.is_changed_by(command)
            )
            for group in self._leader_last()
        )
        if command == "restart" and not results:
            return "nothing to restart: all members are running. To restart one of them, give its name"
        return results or f"nothing to {command}"

    async def _find(self, text: str) -> str:
        return (await self.find_leader() if text == "leader" else self.source.view().member(text)).name

    async def find_leader(self) -> MemberView:
        """Returns the leader, and first waits for an election in progress. Raises ClusterError."""
        until = time.monotonic() + ELECTION_SECONDS
        while (leader := (view := self.source.view()).leader) is None:
            running = [member for member in view.members if member.is_voter and member.state == "running"]
            if not view.refusing and (len(running) < view.quorum or time.monotonic() > until):
                raise ClusterError(f"there is no leader ({quorum_words(view)}); give the name of a member")
            await self.source.check_admitted()
            await asyncio.sleep(POLL_SECONDS)
        return leader

    def _leader_last(self) -> tuple[list[Process], list[Process]]:
        """Returns the processes of the other members and that of the leader, to be stopped in this order.

        If the leader stopped first, it would transfer its leadership to a member that is stopping too, and
        wait.
        """
        leader = self.source.view().leader
        last = [process for process in self._processes.values() if leader and process.name == leader.name]
        return [process for process in self._processes.values() if process not in last], last

    async def _execute(self, command: str, name: str) -> str:
        async with self._locks.get(name, asyncio.Lock()):
            if (process := self._processes.get(name)) is None:
                raise ClusterError(
                    f"{name} was not started by this command; if it has never run, this starts it: "
                    f"miniraft cluster add {name}"
                )
            layout, pid = self.cluster.layout, process.pid
            had_data = layout.data_directory(layout.member(name)).exists()
            await process.carry_out(command)
        how = f"pid {process.pid}" if command == "restart" else f"kill -{_SIGNALS[command]} {pid}"
        done = f"{DONE[command]}: {how}"
        self._model.note(ViewEvent(moment(process.changed_at), name, done, "action"))
        if command == "restart":
            self._problems.pop(name, None)
        self.source.advance()
        if command == "restart":
            await self._check_start(process, had_data=had_data)
        return f"{name} {done}"

    async def _check_start(self, process: Process, *, had_data: bool) -> None:
        """Waits until Raft runs in a restarted process. Raises ClusterError if the process has exited.

        A member without data must also find a leader, since its peers may still reject it as wiped.
        """
        name = process.name
        pid = process.pid
        log = self._logs[process.name]
        self._read_logs()
        before, until = log.raft_lines, time.monotonic() + (START_SECONDS if had_data else ELECTION_SECONDS)
        while process.pid == pid and not (had_data and log.raft_lines > before) and time.monotonic() < until:
            if (state := self._model.state_of(name)) and state.leader:
                break
            if any(
                member.name == name for member in self.source.view().refusing
            ):  # so it has the cluster's users
                break
            await asyncio.sleep(START_POLL_SECONDS)
            self._read_logs()
        if process.state is ProcessState.EXITED:
            raise ClusterError(
                f"{name} {process.state_text} immediately: {self.why_exited(name)}{self._advice(name)}"
            )

    def why_exited(self, name: str) -> str:
        """Returns the last error in a member's log, with the path of the log."""
        self._read_logs()
        why = self._problems.get(name, "no reason was logged")
        return f"{why} (its log: {as_typed(self._processes[name].log_file)})"

    def _advice(self, name: str) -> str:
        """Returns sentences with the commands that bring back a member that has exited, or ""."""
        if self._model.members and all(member.name != name for member in self._model.members):
            return f". The cluster no longer lists it: miniraft cluster add {name}, or remove {name}"
        if self._changing.locked() or self.has_failed:
            return ""
        directory = self.cluster.layout.directory
        start = cluster_command(directory, "start", name)
        if self._processes[name].was_stopped:
            return f". Its data is kept. To start it again: {start}"
        advice = f". Correct the cause that its log names, and run `{start}`"
        if any(process.state.is_alive for process in self._processes.values()):
            advice += f". Only if its data is lost or damaged: {cluster_command(directory, 'replace', name)}"
        return advice

    # State -----------------------------------------------------------------------------------
    def record(self, record: Record) -> None:
        """Adds an extension's record to the web UI's history, with the current time."""
        self._model.history.add({"time": self.source.now_ms()} | record)

    def start_line(self, name: str) -> str:
        """Returns the shell line that runs a member; empty if it does not run here."""
        return shlex.join(("miniraft", *self.cluster.flags(name))) if name in self._processes else ""

    def _member_lines(self) -> list[str]:
        layout = self.cluster.layout
        return [
            f"member name={member.name} pid={self._processes[member.name].pid} "
            f"client={layout.client_url(member)} peer={layout.peer_url(member)}"
            for member in layout.members
        ]

    @property
    def all_exited(self) -> bool:
        """Whether every member has exited on its own."""
        return all(process.state is ProcessState.EXITED for process in self._processes.values())

    @property
    def has_failed(self) -> bool:
        """Whether every member has exited, and none was merely stopped and could be started again."""
        is_any_stopped = any(process.was_stopped for process in self._processes.values())
        return self.all_exited and not (is_any_stopped and self._can_start)

    def _tell_model(self, process: Process) -> None:
        times_ms = (round(seconds * 1000, 3) for seconds in (process.started_at, process.changed_at))
        self._model.process(process.name, process.state_text, process.pid, *times_ms)

    def _check_exits(self) -> None:
        """Checks which processes have exited."""
        if not os.read(self.cluster.forks.ended, 4096):  # closed: the fork server has exited
            self._can_start = False
            asyncio.get_running_loop().remove_reader(self.cluster.forks.ended)
        self.cluster.poll()

    async def _read_logs_regularly(self) -> None:
        while True:
            self._read_logs()
            for name, process in self._processes.items():
                is_new = (
                    process.state is ProcessState.EXITED and self._exits_told.get(name) != process.started_at
                )
                if is_new and not self._changing.locked():
                    self._exits_told[name] = process.started_at
                    self.source.say(name, f"{process.state_text}{self._advice(name)}", "problem")
            await asyncio.sleep(LOG_SECONDS)

    def _read_logs(self) -> None:
        for name, log in self._logs.items():
            for remark in log.read():
                # A change of members expects refusals: it tries too early, and a member calls once removed.
                if not (self._changing.locked() and "refused" in remark.text):
                    self._model.note(ViewEvent(moment(remark.time), name, remark.text, remark.kind))
                if remark.kind == "problem" and remark.time >= self._processes[name].started_at:
                    self._problems[name] = remark.text


async def for_each(groups: Iterable[Iterable[Awaitable[str]]]) -> str:
    """Runs the groups in order, each group's commands concurrently, and returns their results as lines.

    If a command raises ClusterError, the others still run, and one ClusterError with all lines is raised.
    """
    results: list[str | BaseException] = []
    for group in groups:
        results += await asyncio.gather(*group, return_exceptions=True)
    failures = [result for result in results if isinstance(result, BaseException)]
    for failure in failures:
        if not isinstance(failure, ClusterError):
            raise failure
    text = "\n".join(map(str, results))
    if failures:
        raise ClusterError(text)
    return text


def env_command(directory: Path) -> str:
    """Returns the shell line that points a new terminal's etcdctl at the cluster."""
    return f'eval "$({cluster_command(directory, "env")})"'


def _remedy(directory: Path) -> str:
    """Returns the advice to show when the members refuse the viewer because authentication is on.

    `miniraft cluster` takes no password, so it cannot log in itself.
    """
    return (
        f"authentication is on. After `{env_command(directory)}`, watch "
        "with `miniraft view --user root`, or turn it off with `etcdctl-py --user root auth disable`"
    )
