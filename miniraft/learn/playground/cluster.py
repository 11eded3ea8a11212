"""Members on simulated servers, as a source of the view.

The view's model gets each observation at the simulated moment when it happens, never at a time that depends
on the browser. Requests use the model's member list, so the model must be deterministic too.
"""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from random import Random
from typing import TYPE_CHECKING

from miniraft.client.keyspace import to_pair
from miniraft.common.tasks import InlineFuture
from miniraft.learn.playground.membership import SimulatedOwner
from miniraft.learn.playground.network import TabNetwork, message_record
from miniraft.local.membership import Change
from miniraft.local.state import CHANGES, COMMANDS, DONE, ClusterError, ProcessState
from miniraft.member.monitoring.report import Report, election_timer
from miniraft.pb.kv_pb2 import KeyValue
from miniraft.sim.cluster.server import Servers
from miniraft.sim.options import CALM
from miniraft.sim.programs.client_network import ClientNetwork
from miniraft.sim.world import Observer, Trace, World
from miniraft.view.model.model import Model
from miniraft.view.model.requests import get_answer, refused_answer
from miniraft.view.sources.members import exchange
from miniraft.view.sources.source import Offer, Source

if TYPE_CHECKING:
    from miniraft.learn.playground.network import Flight
    from miniraft.local.partitions import Links
    from miniraft.member.effects import Effects
    from miniraft.member.member import Member
    from miniraft.member.service import Service
    from miniraft.sim.cluster.server import SimServer
    from miniraft.sim.world import Scheduler
    from miniraft.view.model.records import Record
    from miniraft.view.model.requests import KeyAnswer, KeyRequest
    from miniraft.view.model.state import MemberView

_OPTIONS = replace(
    CALM,
    delay_us=(20_000, 28_000),  # as between two regions, so that messages can be seen on their way
    probe_interval_us=(800_000, 1_200_000),  # more would be a third of the work of going back
    clock_drift=0.0,
    strict_share=1.0,
    segment_bytes=1 << 16,
    snapshot_count=10_000,
    catchup_entries=5_000,
)
_HAND_OVER_US = 1_000_000  # an election timeout, as in the server
_ADVANCE_US = 250_000
_PULSE_US = 250_000


class _Shown:
    """A member's simulated server, and the state that has been reported to the view."""

    def __init__(self, server: SimServer) -> None:
        self.server = server
        self.state = ProcessState.STOPPED
        self.started_ms = 0.0
        self.report: Report | None = None
        self.is_told = False  # whether the model has its state since the process last changed
        self.next_pulse_us = 0


class TabCluster(Observer):
    """The simulated members, and the `source` of their view. `start_ms` is the web UI's time at time 0."""

    def __init__(self, scheduler: Scheduler, seed: int, members: int, start_ms: float) -> None:
        offer = Offer(
            kind="playground",
            can=(*COMMANDS, *CHANGES, "partition", "key", "writer", "hold"),
            execute=self._execute,
            cut=self._cut,
            facts={"folder": "in this tab", "etcdctl": "etcdctl"},
        )
        self.model = Model(hold_ms=0, interval_ms=0)
        self.source = Source(self.model, self.now_ms, self._exchange, offer)
        options = replace(_OPTIONS, nodes=members)
        self.network = TabNetwork(scheduler, Random(f"{seed} network"), options)
        self.network.changed = self._message_changed
        self.world = World(scheduler, self.network, Trace(scheduler), options)
        self.servers = Servers(self.world, seed)
        self.client = ClientNetwork(self.world, Random(f"{seed} page"))
        # Pulses and messages, which the model does not keep. None are made before `quiet_until_us`.
        self.passing: list[Record] = []
        self.quiet_until_us = 0
        self._start_ms = start_ms
        self._shown: dict[str, _Shown] = {}
        self._is_changing = False
        self.world.observers.append(self)
        first = list(self.world.servers)
        for server in first:
            self.take_in(server)
        for server in first:
            self.start(server.name)
        self._advance_regularly()

    def now_ms(self) -> float:
        """Returns the simulated time as the web UI shows it, in milliseconds since the epoch."""
        return self._start_ms + self.world.scheduler.now_us / 1000

    def sleep(self, duration_us: int) -> InlineFuture[None]:
        """Returns a future that is resolved after this much of the cluster's time."""
        future: InlineFuture[None] = InlineFuture()
        self.world.scheduler.after(duration_us, partial(future.resolve, None))
        return future

    # What the members report -------------------------------------------------------------------
    def drained(self, server: SimServer, member: Member, effects: Effects) -> None:  # noqa: ARG002
        shown = self._shown[server.name]
        if shown.report is None or server.process is None:
            return
        if shown.report.has_news or not shown.is_told:
            shown.is_told = True
            self.model.observed(shown.report.next(), self.now_ms(), server.name)
            self.source.advance()
        elif self.world.scheduler.now_us >= max(self.quiet_until_us, shown.next_pulse_us):
            shown.next_pulse_us = self.world.scheduler.now_us + _PULSE_US
            self.passing.append(self._pulse(server.name, server.process.api.service))

    def _pulse(self, name: str, service: Service) -> Record:
        """Returns a member's `pulse` record (timer, silences, match indexes), without a full report."""
        clock_ms, name_of = service.host.now_ms(), self.model.name_of
        timer = election_timer(service, clock_ms)
        return {
            "kind": "pulse",
            "time": self.now_ms(),
            "member": name,
            "timer": timer and {"remainingMs": timer.remaining_ms, "lengthMs": timer.length_ms},
            "silenceMs": {
                name_of(peer): clock_ms - at_ms for peer, at_ms in service.history.heard_ms.items()
            },
            "match": {name_of(peer.member_id): peer.match for peer in service.member.raft.progress()},
        }

    def look_up(self, request: KeyRequest) -> KeyAnswer:
        """Answers a get from a member's own data, without a message and without any time passing."""
        name, server = request.member, self.server(request.member)
        if server is None or server.member is None:
            return refused_answer(name, f"{name} is not running; start it, or use another member")
        keyspace = server.member.keyspace
        pair = keyspace.get(request.key.encode())
        return get_answer(name, keyspace.revision, to_pair(KeyValue.FromString(pair)) if pair else None)

    def record_of(self, flight: Flight) -> Record:
        """Returns the web UI's record of a Raft message in flight."""
        return message_record(flight, self.world.names, self._start_ms)

    def _message_changed(self, flight: Flight) -> None:
        if self.world.scheduler.now_us >= self.quiet_until_us:
            self.passing.append(self.record_of(flight))

    def _advance_regularly(self) -> None:
        self.world.scheduler.after(_ADVANCE_US, self._advance_regularly)
        self.source.advance()

    def crashed(self, server: SimServer) -> None:
        if self._shown[server.name].state.is_alive:  # not by a command: it was removed
            self._change(server.name, ProcessState.EXITED)

    # Processes ---------------------------------------------------------------------------------
    def server(self, name: str) -> SimServer | None:
        """Returns a member's server, if it has one."""
        return self._shown[name].server if name in self._shown else None

    def states(self) -> dict[str, ProcessState]:
        """Returns each member's process state, such as running or paused, by name."""
        return {name: shown.state for name, shown in self._shown.items()}

    def take_in(self, server: SimServer) -> None:
        """Registers a new server with the view, without starting it."""
        self._shown[server.name] = _Shown(server)
        digits = server.name.removeprefix("n")
        self.model.expect(server.name, server.name, server.url, int(digits) if digits.isdecimal() else 0)

    def retire(self, name: str) -> None:
        """Destroys the server of a member that was removed."""
        self._shown[name].server.destroy("removed")
        del self._shown[name]
        self.model.forget(name)
        self.source.advance()

    def start(self, name: str) -> None:
        """Starts a member that is down. Raises ClusterError."""
        shown = self._shown[name]
        shown.server.start()
        if shown.server.process is None:
            raise ClusterError(f"{name} cannot start: it reaches no member that lists it; heal, or remove it")
        shown.report = Report(shown.server.process.api.service)
        shown.started_ms = self.now_ms()
        self._change(name, ProcessState.RUNNING)

    def _change(self, name: str, state: ProcessState) -> None:
        shown = self._shown[name]
        shown.state = state
        shown.is_told = False
        pid = shown.server.incarnation if state.is_alive else None
        self.model.process(name, state.text(0), pid, shown.started_ms, self.now_ms())

    async def _stop(self, shown: _Shown) -> None:
        """Stops a member as SIGTERM does: a leader first transfers its leadership."""
        server, process = shown.server, shown.server.process
        if process is None:
            return
        server.resume()
        handed_over = self.sleep(_HAND_OVER_US)
        process.api.service.hand_over().when_done(partial(handed_over.resolve, None))
        await handed_over
        await self.sleep(0)  # not within the member's own step
        if server.process is not process:
            raise ClusterError(f"{server.name} has ended meanwhile; try again")
        server.resume()
        server.stop()
        self._change(server.name, ProcessState.STOPPED)

    # Commands ----------------------------------------------------------------------------------
    async def _execute(self, command: str, name: str) -> str:
        if command in CHANGES:
            return await self._change_members(command, name)
        if command not in COMMANDS:
            raise ClusterError(
                f"there is no command {command!r}; use one of {', '.join([*COMMANDS, *CHANGES])}"
            )
        name = self.source.view().member(name).name
        if name not in self._shown:  # added with etcdctl
            if command != "restart":
                raise ClusterError(f"{name} has not been started; restart {name}")
            return await self._change_members("add", name)
        shown = self._shown[name]
        if command != "restart" and shown.server.member is None:
            raise ClusterError(f"{name} is not running ({shown.state.text(0)}); restart {name}")
        if command == "kill":
            self._change(name, ProcessState.KILLED)
            shown.server.crash(power_loss=False, reason="kill -9")
        elif command == "pause":
            shown.server.pause()
            self._change(name, ProcessState.PAUSED)
        elif command == "resume":
            shown.server.resume()
            self._change(name, ProcessState.RUNNING)
        else:
            await self._stop(shown)
            if command == "restart":
                self.start(name)
        self.source.say(name, DONE[command], "action")
        self.source.advance()
        return f"{name} {DONE[command]}"

    async def _change_members(self, command: str, name: str) -> str:
        if self._is_changing:
            raise ClusterError("the members are being changed already; let time run until that has ended")
        self._is_changing = True
        try:
            name = name if command == "add" else self.source.view().member(name).name
            steps: list[str] = []
            result = await Change(SimulatedOwner(self), steps.append).execute(command, name)
            return "\n".join((*steps, result))
        finally:
            self._is_changing = False

    async def _cut(self, links: Links) -> None:
        self.model.cut(links, self.now_ms())
        self.cut_as_shown()
        self.source.advance()

    def cut_as_shown(self) -> None:
        """Makes the simulated network's cut links match those in the view's model."""
        ids = {name: shown.server.member_id for name, shown in self._shown.items()}
        pairs = {(ids[one], ids[other]) for one, other in self.model.links if one in ids and other in ids}
        self.network.set_cut(pairs | {(other, one) for one, other in pairs})

    async def _exchange(
        self, member: MemberView, request: KeyRequest, _dial_timeout_seconds: float | None
    ) -> KeyAnswer:
        return await exchange(self.client, f"http://{member.name}", member.name, request)
