"""The end of a run, without faults: there is soon a leader, and everything comes to rest.

Every member serves, has applied the same, has told its watches all; leases end. Where the doors
stand open, members that were removed and do not know it go on calling meanwhile: with pre-vote
they must not depose a leader. Then the doors close, and they end.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from miniraft.errors import DeadlineExceeded
from miniraft.pb.rpc_pb2 import PutRequest, RangeRequest
from miniraft.raft.quorum import majority
from miniraft.sim.answers import UNCERTAIN
from miniraft.sim.network import LATEST_US
from miniraft.sim.world import Observer, Violation

if TYPE_CHECKING:
    from collections.abc import Iterable

    from miniraft.raft.state import SnapshotMetadata
    from miniraft.sim.server import SimServer
    from miniraft.sim.simulation import Simulation

_WRITERS = 3  # at each member
_BEFORE_US, _AFTER_US = 50_000, 100_000  # how long they write, around the leader's end
_LONGEST_WRITE_US = 20_000_000
_FAILED = frozenset((DeadlineExceeded.message, *UNCERTAIN))
_STEP_US = 200_000
_LIMIT_US = 60_000_000  # to elect, commit, catch up: some election timeouts
_RECALL_US = 10_000_000  # of which that ought to be over without members that have left
_CALM_US = 5_000_000  # in which a leader must not be deposed


class Settling:
    """Runs the liveness phase."""

    def __init__(self, simulation: Simulation) -> None:
        self._simulation = simulation
        self._world = simulation.world
        self._unserved: dict[SimServer, str] = {}  # members that have not done everything for a client yet

    def run(self) -> None:
        """Raises Violation when something does not come to rest."""
        if not self._world.options.pre_vote:
            self._world.network.knows_members = True
        self._run_until_rest(with_removed=False)
        if self._removed and not self._simulation.has_lost_too_many:
            if not self._world.network.knows_members:
                self._check_leader_stays()
                self._world.network.knows_members = True
            self._run_until_rest(with_removed=True)

    def _run_until_rest(self, *, with_removed: bool) -> None:
        scheduler = self._world.scheduler
        begun_us = scheduler.now_us
        while unrest := self._unrest() + (self._still_running() if with_removed else []):
            if self._simulation.has_lost_too_many:
                return
            if scheduler.now_us >= begun_us + _LIMIT_US:
                raise Violation(
                    f"liveness: {_LIMIT_US // 1_000_000} s after all faults ended, {'; '.join(unrest)};"
                    f" {self._standing()}"
                )
            self._supervise()
            if scheduler.now_us >= begun_us + _RECALL_US:
                self._recall_removed()
            scheduler.run_until(scheduler.now_us + _STEP_US)

    def _supervise(self) -> None:
        """Starts what should run, where the others look for it."""
        simulation = self._simulation
        self._clear({url for known in simulation.membership.newest.members.values() for url in known.urls})
        simulation.servers.start_all()
        simulation.operators.move_all()

    def _recall_removed(self) -> None:
        """Without a leader, those who left too soon for some are started again: their votes count there."""
        members = [server for server in self._simulation.members if server.member is not None]
        applied = min((server.applied_index for server in members), default=0)
        if not any(server.leads for server in members):
            for member_id, removal in self._simulation.membership.removed.items():
                server = self._world.all_servers[member_id]
                if removal.index > applied and server.member is None:
                    self._clear({removal.urls[0]})
                    server.recall(removal.urls[0])

    def _clear(self, urls: Iterable[str]) -> None:
        """Ends those for good who were removed, and still listen where others are expected."""
        for server in self._removed:
            if server.url in urls:
                server.dismiss("its address is needed", for_good=True)

    # What is not at rest yet ------------------------------------------------------------------
    def _unrest(self) -> list[str]:
        simulation, members = self._simulation, self._simulation.members
        found = [f"{server.name} is down" for server in members if server.member is None]
        for server in members:
            if server not in self._unserved:
                self._unserved[server] = "has not served a client"
                simulation.clients.start(self._be_served(server))
        found += [f"{server.name} {missing}" for server in members if (missing := self._unserved[server])]
        if not any(server.leads for server in members):
            found.append("nobody leads")
        if simulation.operators.asking:
            found.append("an operator waits")
        if simulation.leases.alive:
            found.append(f"leases that have not ended: {simulation.leases.alive}")
        running = [server.member for server in members if server.member is not None]
        applied = {server.applied_index for server in members}
        waiting = sum(member.status().pending_proposals for member in running)
        if len(applied) > 1 or waiting:
            found.append(f"applied are {sorted(applied)}, {waiting} proposals wait")
        elif not found:
            found += simulation.watch_clients.behind(members)
        return found

    async def _be_served(self, server: SimServer) -> None:
        """A client puts and reads at one member, until both have gone well. Learners only read."""
        clients, membership = self._simulation.clients, self._simulation.membership
        for request in (PutRequest(key=b"key0", value=server.name.encode()), RangeRequest(key=b"key0")):
            while (await clients.ask(request, server)).error is not None:
                await clients.pause(_STEP_US // 2, _STEP_US)
                if server.member_id in membership.newest.config.learners:
                    request = RangeRequest(key=b"key0", serializable=True)  # noqa: PLW2901
        self._unserved[server] = ""

    # Those who were removed -------------------------------------------------------------------
    @property
    def _removed(self) -> list[SimServer]:
        """The servers in use whose member was removed."""
        removed = self._simulation.membership.removed
        return [server for server in self._world.servers if server.member_id in removed]

    def _still_running(self) -> list[str]:
        """Returns which of them have not ended, though somebody they know could tell them."""
        there = {(server.member_id, server.url) for server in self._simulation.members}
        return [
            f"{server.name} was removed and runs"
            for server in self._removed
            if server.process is not None
            and any(
                (peer, url) in there
                for peer, urls in server.process.connections.peers.items()
                for url in urls
            )
        ]

    def _check_leader_stays(self) -> None:
        scheduler = self._world.scheduler
        # What was sent during the faults arrives first: a leader may have asked another one to take over.
        scheduler.run_until(scheduler.now_us + LATEST_US)
        before = self._leadership()
        scheduler.run_until(scheduler.now_us + _CALM_US)
        if self._leadership() != before:
            raise Violation(
                f"stability: without faults {before} became {self._leadership()};"
                f" removed and still running: {[server.name for server in self._removed]}"
            )

    def _leadership(self) -> set[tuple[int, int]]:
        """Returns term and leader as the members know them."""
        members = [server.member for server in self._simulation.members if server.member is not None]
        return {(member.raft.term, member.raft.leader) for member in members}

    def _standing(self) -> str:
        running = {server.name: server.member.raft for server in self._world.servers if server.member}
        return "; ".join(
            f"{name} {raft.role} in term {raft.term}, applied {raft.applied} of {raft.last_index}"
            for name, raft in running.items()
        )


class LeaderLoss(Observer):
    """At the end of a run, with nothing else wrong, leaders die under load: no write may fail for it.

    Who dies takes along the writes that it was asked for itself. What the others have accepted, they
    answer: they give it to the next leader, unless a snapshot keeps from them whether it is done.
    """

    def __init__(self, simulation: Simulation) -> None:
        self._simulation = simulation
        self._scheduler = simulation.world.scheduler
        self._snapshots: dict[SimServer, SnapshotMetadata] = {}  # installed meanwhile
        self._writing = 0
        self._until_us = 0

    def run(self) -> None:
        """Raises Violation when a write fails at a member that lives on."""
        simulation, scheduler = self._simulation, self._scheduler
        leader = next((server for server in simulation.members if server.leads), None)
        voters = simulation.membership.newest.voters
        remaining = sum(server.member_id in voters for server in simulation.members) - 1
        if leader is None or remaining < majority(len(voters)):
            return  # nobody could lead afterwards
        simulation.world.observers.append(self)
        random = simulation.clients.random
        self._until_us = scheduler.now_us + _BEFORE_US + _AFTER_US
        for server in simulation.members:
            if server is not leader:
                for _ in range(_WRITERS):
                    simulation.clients.start(self._write(server))
        scheduler.run_until(scheduler.now_us + random.randint(0, _BEFORE_US))
        leader.crash(power=random.random() < 0.5, reason="the leader is to be missed")
        scheduler.run_until(self._until_us)
        while self._writing:
            if scheduler.now_us > self._until_us + _LONGEST_WRITE_US:
                raise Violation(f"{self._writing} clients still wait for an answer after their leader's end")
            scheduler.run_until(scheduler.now_us + _BEFORE_US)
        simulation.world.observers.remove(self)

    def installed(self, server: SimServer, snapshot: SnapshotMetadata) -> None:
        self._snapshots[server] = snapshot

    async def _write(self, server: SimServer) -> None:
        self._writing += 1
        clients = self._simulation.clients
        while self._scheduler.now_us < self._until_us:
            put = PutRequest(key=b"key0", value=b"at %d" % self._scheduler.now_us)
            error = (await clients.ask(put, server, patience_us=_LONGEST_WRITE_US)).error
            if error is not None and error.message in _FAILED and server not in self._snapshots:
                raise Violation(f"{server.name} lives on, and a write fails there with its leader: {error}")
            await clients.pause(1_000, 20_000)
        self._writing -= 1
