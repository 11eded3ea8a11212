"""Members on simulated servers, with the same interface as the processes of `miniraft cluster`."""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from pathlib import Path
from random import Random
from typing import TYPE_CHECKING

from miniraft.cluster.events import moment, to_event
from miniraft.cluster.layout import ClusterError, plan
from miniraft.cluster.member_process import DONE, check_command
from miniraft.cluster.view import Answer, ClusterView, Event, MemberView
from miniraft.cluster.web.members import exchange
from miniraft.sim.client_network import ClientNetwork
from miniraft.sim.network import Network
from miniraft.sim.options import CALM
from miniraft.sim.server import Servers
from miniraft.sim.world import Observer, Scheduler, Trace, World
from miniraft.tasks import Future

if TYPE_CHECKING:
    from miniraft.cluster.layout import MemberLayout
    from miniraft.cluster.web.requests import KeyAnswer, KeyRequest
    from miniraft.playground.pace import Pace
    from miniraft.raft.narration import Line
    from miniraft.sim.server import SimServer

NODES = 3
_OPTIONS = replace(CALM, nodes=NODES, segment_bytes=1 << 16, snapshot_count=10_000, catchup_entries=5_000)
_HAND_OVER_US = 1_000_000  # an election timeout, as in the server


class _Shown:
    """The state of a member's simulated process. Times are in seconds."""

    def __init__(self, server: SimServer) -> None:
        self.server = server
        self.state = "stopped"
        self.started_at = 0.0
        self.changed_at = 0.0


class TabCluster(Observer):
    """The simulated members. `events` are the events that the page has not received yet."""

    def __init__(self, scheduler: Scheduler, pace: Pace, seed: int) -> None:
        self.layout = plan(Path("/"), NODES, None, tls=False)
        self.events: list[Event] = []
        self.world = World(
            scheduler, Network(scheduler, Random(f"{seed} network"), _OPTIONS), Trace(scheduler), _OPTIONS
        )
        self._pace = pace
        Servers(self.world, seed)
        self._shown = {server.name: _Shown(server) for server in self.world.servers}
        self._network = ClientNetwork(self.world, Random(f"{seed} page"))
        self.world.observers.append(self)
        for shown in self._shown.values():
            self._start(shown)

    # State ------------------------------------------------------------------------------------
    @property
    def _now(self) -> float:
        """The current time in seconds since the epoch."""
        return self._pace.shown_ms / 1000

    def view(self) -> ClusterView:
        """Returns the current state of the cluster."""
        return ClusterView("", tuple(map(self._member_view, self.layout.members)))

    def _member_view(self, member: MemberLayout) -> MemberView:
        shown = self._shown[member.name]
        server = shown.server
        answer = None
        if shown.state == "running" and server.member is not None:
            status = server.member.status()
            answer = Answer(
                member_id=server.member_id,
                leader_id=status.leader,
                term=status.term,
                revision=server.member.keyspace.revision,
                applied_index=status.applied_index,
                database_bytes=status.db_size_bytes,
                errors=tuple(status.errors),
                commit_index=status.commit_index,
                learner=status.is_learner,
            )
        return MemberView(
            member.number,
            member.name,
            self.layout.client_url(member),
            server.incarnation if server.member is not None else None,
            shown.state,
            answer,
            self.world.names.get(answer.leader_id, "") if answer else "",
            shown.started_at,
            self._now,
            shown.changed_at,
        )

    def narrated(self, server: SimServer, line: Line) -> None:
        fields = {name.replace("_", "-"): value for name, value in line.fields.items()}
        entry = {
            "level": line.level, "ts": moment(self._now), "logger": "raft", "msg": line.message, **fields
        }  # fmt: skip
        event = to_event(server.name, entry)
        if event is not None:
            self.events.append(event)

    def crashed(self, server: SimServer) -> None:
        self._change(self._shown[server.name], "exited 0")  # `execute` replaces this after a command

    # Commands ---------------------------------------------------------------------------------
    async def execute(self, command: str, name: str) -> str:
        """Carries out a command of the supervisor. Returns a text with the result. Raises ClusterError."""
        check_command(command)
        shown = self._shown[self.layout.member(name).name]
        server = shown.server
        name = server.name
        if command != "restart" and server.member is None:
            raise ClusterError(f"{name} is not running ({shown.state}); restart {name}")
        if command == "kill":
            server.crash(power_loss=False, reason="kill -9")
            self._change(shown, "killed")
        elif command == "pause":
            server.pause()
            self._change(shown, "paused")
        elif command == "resume":
            server.resume()
            self._change(shown, "running")
        else:
            if server.member is not None:
                await self._stop(shown)
            if command == "restart":
                self._start(shown)
        done = DONE[command]
        self.events.append(Event(moment(shown.changed_at), name, done, "action"))
        return f"{name} {done}"

    def _start(self, shown: _Shown) -> None:
        shown.server.start()
        if shown.server.member is not None:
            self._change(shown, "running")
            shown.started_at = shown.changed_at

    async def _stop(self, shown: _Shown) -> None:
        """Stops a member as SIGTERM does: a leader first transfers its leadership."""
        server = shown.server
        server.resume()
        if server.process is not None:
            handed_over: Future[None] = Future()
            leadership = server.process.api.service.hand_over()
            leadership.when_done(partial(handed_over.resolve, None))
            self.world.scheduler.after(_HAND_OVER_US, partial(handed_over.resolve, None))
            await handed_over
        server.stop()
        self._change(shown, "stopped")

    def _change(self, shown: _Shown, state: str) -> None:
        shown.state, shown.changed_at = state, self._now

    # Requests ---------------------------------------------------------------------------------
    async def exchange(
        self, member: MemberView, request: KeyRequest, _dial_timeout_seconds: float | None
    ) -> KeyAnswer:
        """See `Exchange` in cluster/web/members.py."""
        return await exchange(self._network, f"http://{member.name}", member.name, request)
