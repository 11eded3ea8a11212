"""Liveness while one member stays half broken: one of its connections or disks fails, and the rest works.

The other members are a healthy majority. So writes have to resume, and an abandoned lease has to expire,
within the bounds of `docs/reference/reliability.md`.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from miniraft.errors import NoSpace
from miniraft.pb.rpc_pb2 import MoveLeaderRequest, PutRequest
from miniraft.raft.quorum import majority
from miniraft.sim.cluster.connection_faults import ConnectionFault, Direction
from miniraft.sim.world import Violation

if TYPE_CHECKING:
    from miniraft.sim.cluster.server import SimServer
    from miniraft.sim.simulation import Simulation

_STEP_US = 100_000
_TTL_SECONDS = 2
_EXPIRY_US = 5_000_000  # the TTL, an election timeout and a second, on a slow clock
_FAILOVER_US = 10_000_000  # a quorum check and a few elections
_HANDOVER_US = 2_500_000  # the first; each one before it makes that four times as long
_WRITE_TIMEOUT_US = 1_000_000
_TRANSFER_AFTER_US = 1_900_000  # so that the lease expires while the leader accepts no proposals
_PING_TIMEOUT_US = 5_000_000  # of `PEER_HTTP2`
_MTU_BYTES = 400
_LEADER_SHARE = 0.6


class HalfBroken:
    """Breaks a part of one member of a healthy cluster, and repairs it at the end."""

    def __init__(self, simulation: Simulation) -> None:
        self._simulation = simulation
        self._world = simulation.world
        self._clients = simulation.clients
        self._random = simulation.clients.random
        self._lease_id: int | None = None  # 0: the grant has failed
        self._unserved: set[SimServer] = set()
        self._since_us = 0  # only later writes count

    def run(self) -> None:
        """Breaks part of a member, waits for writes to resume and a lease to expire, then repairs it.

        Raises Violation if either takes too long. Does nothing unless the cluster can tolerate the fault.
        """
        simulation, scheduler = self._simulation, self._world.scheduler
        voter_ids = simulation.membership.newest.voters
        voters = [server for server in simulation.members if server.member_id in voter_ids]
        if len(voters) <= majority(len(voter_ids)) or not all(map(_is_whole, voters)):
            return
        self._clients.start(self._grant())
        while self._lease_id is None:
            scheduler.run_until(scheduler.now_us + _STEP_US // 10)
        leader = next((server for server in voters if server.leads), None)
        if leader is None:
            return
        victim = leader if self._random.random() < _LEADER_SHARE else self._random.choice(voters)
        handovers = max(server.member.raft.liveness.handover_count for server in voters if server.member)
        self._since_us = scheduler.now_us + _STEP_US
        if victim is not leader:
            self._since_us += _TRANSFER_AFTER_US
            scheduler.after(_TRANSFER_AFTER_US, partial(self._transfer, leader, victim))
        writes_by_us = self._since_us + _FAILOVER_US + _HANDOVER_US * 4**handovers
        fault, writers = self._break(victim, voters)
        self._world.trace.add("faults", fault)
        self._unserved = set(writers)
        self._clients.start(self._clients.ask(PutRequest(key=b"key0", value=bytes(_MTU_BYTES)), leader))
        for server in writers:
            self._clients.start(self._write(server))
        while self._unserved or self._lease_id in simulation.leases.alive:
            if self._unserved and scheduler.now_us > writes_by_us:
                names = sorted(server.name for server in self._unserved)
                raise Violation(f"liveness: {fault}, and writes at {names} do not resume")
            if scheduler.now_us > writes_by_us + _EXPIRY_US:
                raise Violation(
                    f"liveness: {fault}, and the abandoned lease {self._lease_id} does not expire"
                )
            scheduler.run_until(scheduler.now_us + _STEP_US)
        self._world.network.heal()
        for server in voters:
            server.persistence.end_hangs()

    def _break(self, victim: SimServer, voters: list[SimServer]) -> tuple[str, list[SimServer]]:
        """Breaks a random disk or connection of `victim`, or hangs the keyspace disks of all voters.

        Returns a description of the fault, and the members at which writes have to resume.
        """
        options, random = self._world.options, self._random
        healthy = [server for server in voters if server is not victim]
        # Raft itself needs these two options to get past a member that only sends, or only receives.
        has_both = options.pre_vote and options.check_quorum
        part = random.choice(("WAL", "keyspace", "bulk", "bulk", "bulk", *["control"] * 2 * has_both))
        if part == "WAL":
            victim.persistence.hang(is_wal=True)
            return f"the WAL of {victim.name} hangs", healthy
        if part == "keyspace":  # a commit needs only the WAL, so there need not even be a healthy majority
            for server in voters:
                server.persistence.hang(is_wal=False)
            return "the keyspace disks hang", voters
        is_bulk = part == "bulk"
        faults = [ConnectionFault(), ConnectionFault(stalls=True), *[ConnectionFault(_MTU_BYTES)] * is_bulk]
        fault = random.choice(faults)
        way = random.choice(("from", "to", "from and to") if options.pre_vote else ("from",))
        for other in self._world.all_servers.keys() - {victim.member_id}:
            if "from" in way:
                self._world.network.break_connection(Direction(victim.member_id, other, is_bulk), fault)
            if "to" in way:
                self._world.network.break_connection(Direction(other, victim.member_id, is_bulk), fault)
        if not is_bulk and "from" in way:
            self._world.scheduler.after(_PING_TIMEOUT_US, partial(self._close_links, victim))
        return f"each {part} connection {way} {victim.name} {fault}", healthy

    def _close_links(self, victim: SimServer) -> None:
        """Ends the bulk connections too, as a real link does when its control connection is silent.

        Plain writes have to resume without that. But a login needs a read index, and so heartbeats.
        """
        if self._unserved and victim.member and victim.member.authorization.enabled:
            for other in self._world.all_servers.keys() - {victim.member_id}:
                direction = Direction(victim.member_id, other, is_bulk=True)
                self._world.network.break_connection(direction, ConnectionFault())

    def _transfer(self, leader: SimServer, victim: SimServer) -> None:
        if self._unserved:
            self._clients.start(self._clients.ask(MoveLeaderRequest(targetID=victim.member_id), leader))

    async def _grant(self) -> None:
        self._lease_id = await self._simulation.lease_clients.grant(_TTL_SECONDS)

    async def _write(self, server: SimServer) -> None:
        while server in self._unserved:
            counts = self._world.scheduler.now_us >= self._since_us
            put = PutRequest(key=b"key0", value=server.name.encode())
            # A login at the broken member could use up the time in which writes have to resume.
            answer = await self._clients.ask(put, server, timeout_us=_WRITE_TIMEOUT_US, login_server=server)
            if counts and (answer.error is None or isinstance(answer.error, NoSpace)):
                self._unserved.remove(server)
            await self._clients.pause(_STEP_US, 3 * _STEP_US)


def _is_whole(server: SimServer) -> bool:
    return server.is_serving and not server.lacks_data
