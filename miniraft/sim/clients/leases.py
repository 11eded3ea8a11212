"""Clients that grant leases, attach keys and renew them for a while, and the checker for these guarantees:

- a lease that is not revoked lasts for its TTL, counted from when the client sent the grant or the last
  acknowledged renewal;
- a leader renews no lease once another leader has committed an entry;
- the log holds no checkpoint from before an acknowledged renewal, by which the next leader would shorten it;
- the members have the leases and checkpoints of the log, without what deposed leaders proposed;
- a lease is reported as not found only if it does not exist;
- a lease that was granted with the id of a revoked one lasts for its own TTL;
- a lease expires neither while its renewal waits, nor too late (`checkers/lease_times.py`).

The model checks that exactly the keys of a lease are deleted with it, in one revision.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

from miniraft.member.auth.simple_tokens import index_of
from miniraft.member.commands import RequestKind
from miniraft.member.proposals import decode_proposal
from miniraft.pb.log_pb2 import ProposalHeader
from miniraft.pb.rpc_pb2 import (
    DeleteRangeRequest,
    LeaseCheckpointRequest,
    LeaseGrantRequest,
    LeaseKeepAliveRequest,
    LeaseKeepAliveResponse,
    LeaseRevokeRequest,
    LeaseTimeToLiveRequest,
    PutRequest,
    RequestOp,
    TxnRequest,
)
from miniraft.raft.entry import EntryKind
from miniraft.sim.checkers.lease_times import LeaseTimeChecker
from miniraft.sim.world import Observer, Violation

if TYPE_CHECKING:
    from miniraft.member.effects import Effects
    from miniraft.member.member import Member
    from miniraft.raft.entry import Entry
    from miniraft.sim.checkers.model import Model
    from miniraft.sim.clients.client import Clients
    from miniraft.sim.cluster.server import SimServer
    from miniraft.sim.world import World

_PAUSE_US = (20_000, 400_000)  # between two leases of one client
_TIMEOUTS_US = (1_500_000, 10_000_000)  # of a renewal at one server
_RETRY_US = (1, 50_000)
_HOLDER_TTL_SECONDS = 3
_REVOKED_SHARE = 0.2  # share of leases that their client revokes
REUSED_IDS = range(-4, 0)
_REUSED_TTL_US = 2_000_000
_KEEP_ALIVE = "/etcdserverpb.Lease/LeaseKeepAlive"


@dataclass(slots=True)
class _Lease:
    """The state of a lease according to its client and to the log."""

    ttl_us: int
    until_us: int = 0  # the earliest time at which it may expire
    may_be_revoked: bool = False  # a client has sent a revocation
    exists: bool = False
    ended_us: int | None = None
    checkpoint_seconds: int = 0  # the remaining TTL in the log; 0: all of it
    checkpoint_us: int = 0  # when that was committed


class LeaseChecker(Observer):
    """Tracks all leases of a run. An entry takes effect when the first server applies it."""

    def __init__(self, world: World, model: Model) -> None:
        self.expired_count = 0
        self.times = LeaseTimeChecker(world)
        self._world = world
        self._model = model
        self._leases: dict[int, _Lease] = {}
        self._changed: set[int] = set()  # leases that entries have named since the last comparison
        self._term = 0  # of the last committed entry
        self._reused_us: dict[int, int] = {}  # when each existing lease with a reused id was granted

    # Reports from clients ---------------------------------------------------------------------
    def granting(self, lease_id: int, ttl_seconds: int) -> None:
        """Records that a client requests a lease with a new id."""
        self._leases[lease_id] = _Lease(ttl_seconds * 1_000_000)

    def acknowledged(self, lease_id: int, started_us: int) -> None:
        """Records that a grant or renewal, sent at `started_us`, was acknowledged."""
        lease = self._leases[lease_id]
        lease.until_us = max(lease.until_us, started_us + lease.ttl_us)
        if lease.exists and lease.checkpoint_seconds and lease.checkpoint_us < started_us:
            raise Violation(
                f"lease {lease_id} ends early under another leader: it is renewed, but the log still gives it"
                f" {lease.checkpoint_seconds} s"
            )
        self._check_end(lease_id, lease)

    def promised_until_us(self, lease_id: int) -> int:
        """Returns the earliest time at which a lease may expire, by the fastest clock; 0 if unknown."""
        lease = self._leases.get(lease_id, _Lease(0))
        return lease.until_us - int(lease.ttl_us * self._world.options.clock_drift)

    def deposed_term(self, server: SimServer) -> int:
        """Returns the server's term if it believes that it leads but a later term has committed; else 0."""
        term = server.member.raft.term if server.member is not None and server.leads else 0
        return term if term < self._term else 0

    def not_found(self, lease_id: int) -> None:
        """Checks that a lease that was reported as not found does not exist."""
        if self._leases[lease_id].exists:
            raise Violation(
                f"lease {lease_id} is reported as not found, but it was granted and has not ended"
            )

    def revoking(self, lease_id: int) -> None:
        """Records that a client is about to revoke the lease."""
        self._leases[lease_id].may_be_revoked = True

    @property
    def alive(self) -> list[int]:
        """The leases that exist."""
        return [lease_id for lease_id, lease in self._leases.items() if lease.exists]

    def follow(self, entry: Entry) -> None:
        """Tracks the lease grant, revocation or checkpoint in a committed entry that the model has applied.

        Raises Violation if a lease ends too early.
        """
        self._term = entry.term
        if entry.kind != EntryKind.NORMAL or not entry.data:
            return
        _, kind, header, request = decode_proposal(entry.data)
        if kind in (RequestKind.LEASE_GRANT, RequestKind.LEASE_REVOKE):
            self._follow_reused(is_expiry=bool(ProposalHeader.FromString(header).leader_term))
        if kind == RequestKind.LEASE_GRANT:
            lease_id = LeaseGrantRequest.FromString(request).ID
            if lease_id in self._leases and lease_id in self._model.leases:  # not of a program under test
                self._leases[lease_id].exists = True
                self.times.granted(lease_id, self._leases[lease_id].ttl_us)
        elif kind == RequestKind.LEASE_REVOKE:
            lease_id = LeaseRevokeRequest.FromString(request).ID
            lease = self._leases.get(lease_id)
            self._changed.add(lease_id)
            if lease is not None and lease.exists and lease_id not in self._model.leases:
                lease.exists = False
                lease.ended_us = self._world.scheduler.now_us
                has_expired = bool(ProposalHeader.FromString(header).leader_term)
                self.expired_count += has_expired
                self._check_end(lease_id, lease)
                self.times.ended(lease_id, has_expired=has_expired)
        elif kind == RequestKind.LEASE_CHECKPOINT:
            is_valid = ProposalHeader.FromString(header).leader_term == entry.term
            for checkpoint in LeaseCheckpointRequest.FromString(request).checkpoints:
                self._changed.add(checkpoint.ID)
                if is_valid and (lease := self._leases.get(checkpoint.ID)):
                    lease.checkpoint_seconds = checkpoint.remaining_TTL
                    lease.checkpoint_us = self._world.scheduler.now_us

    def _follow_reused(self, *, is_expiry: bool) -> None:
        now_us = self._world.scheduler.now_us
        for lease_id in REUSED_IDS:
            if lease_id in self._model.leases:
                self._reused_us.setdefault(lease_id, now_us)
            elif (granted_us := self._reused_us.pop(lease_id, None)) is not None:
                age_us = now_us - granted_us
                if is_expiry and age_us < _REUSED_TTL_US * (1 - self._world.options.clock_drift):
                    raise Violation(f"lease {lease_id} ends early: {age_us / 1e6:.3f} s after its grant")

    def drained(self, server: SimServer, member: Member, effects: Effects) -> None:  # noqa: ARG002
        """Checks the TTLs of recently changed leases against the log, on a member that has applied it all."""
        self.times.stepped(server)
        if not self._changed or server.applied_index != self._model.last_index:
            return
        changed, self._changed = self._changed, set()
        for lease_id in sorted(changed & self._leases.keys()):
            lease, found = self._leases[lease_id], member.keyspace.leases.find(lease_id)
            expected = (lease.checkpoint_seconds or lease.ttl_us // 1_000_000) if lease.exists else None
            seconds = None if found is None else found.seconds_left
            if seconds != expected:
                raise Violation(f"{server.name} gives lease {lease_id} {seconds} s, the log {expected} s")

    def _check_end(self, lease_id: int, lease: _Lease) -> None:
        if lease.ended_us is None or lease.may_be_revoked:
            return
        earliest_us = self.promised_until_us(lease_id)
        if lease.ended_us < earliest_us:
            raise Violation(
                f"lease {lease_id} ends early: at {lease.ended_us / 1e6:.3f} s, acknowledged until"
                f" {earliest_us / 1e6:.3f} s at least"
            )


class LeaseClients:
    """Concurrent clients, each holding one lease at a time."""

    def __init__(self, clients: Clients, checker: LeaseChecker) -> None:
        self._clients = clients
        self._random = clients.random
        self._checker = checker
        self._last_id = 0

    def start(self) -> None:
        """Starts the clients."""
        world = self._clients.world
        if world.options.lease_clients or world.options.lease_holders:
            self._checker.times.start()
        if world.options.lease_holders and world.servers:
            server = self._random.choice(world.servers)
            for _ in range(world.options.lease_holders):
                self._clients.start(self._keep_lease(server))
            self._clients.start(self._write_at_length())
        for _ in range(self._clients.world.options.lease_clients):
            self._clients.start(self._hold_leases())
        for lease_id in REUSED_IDS[: self._clients.world.options.lease_clients]:
            self._clients.start(self._reuse(lease_id))

    async def _reuse(self, lease_id: int) -> None:
        """Repeatedly revokes a lease at about its expiry, and at once grants a new one with the same id."""
        clients, grant = self._clients, LeaseGrantRequest(ID=lease_id, TTL=_REUSED_TTL_US // 1_000_000)
        await clients.ask(grant)
        while await clients.pause(_REUSED_TTL_US, _REUSED_TTL_US + 600_000) and clients.world.servers:
            server = self._random.choice(clients.world.servers)
            clients.start(clients.ask(LeaseRevokeRequest(ID=lease_id), server))
            await clients.ask(grant, server)

    async def grant(self, ttl_seconds: int) -> int:
        """Requests a new lease, and returns its id; 0 if the grant was not acknowledged."""
        self._last_id += 1
        lease_id = self._last_id
        self._checker.granting(lease_id, ttl_seconds)
        started_us = self._clients.world.scheduler.now_us
        answer = await self._clients.ask(LeaseGrantRequest(ID=lease_id, TTL=ttl_seconds))
        if answer.error is not None:
            return 0
        self._checker.acknowledged(lease_id, started_us)
        return lease_id

    async def _hold_leases(self) -> None:
        clients, random = self._clients, self._random
        while await clients.pause(*_PAUSE_US):
            ttl_seconds = random.randint(2, 5)
            lease_id = await self.grant(ttl_seconds)
            if lease_id:
                for number in range(random.randrange(4)):
                    await clients.ask(PutRequest(key=b"lease %d key %d" % (lease_id, number), lease=lease_id))
                await self._renew_for_a_while(lease_id, ttl_seconds)
                if random.random() < _REVOKED_SHARE and not clients.is_stopping:
                    self._checker.revoking(lease_id)
                    await clients.ask(LeaseRevokeRequest(ID=lease_id))

    async def _write_at_length(self) -> None:
        """Keeps sending large writes, which a member may take seconds to apply, so that renewals wait."""
        puts = [RequestOp(request_put=PutRequest(key=b"long %d" % number)) for number in range(60)]
        while await self._clients.pause(2_000_000, 4_000_000):
            await self._clients.ask(TxnRequest(success=puts))
            await self._clients.ask(DeleteRangeRequest(key=b"long ", range_end=b"long!"))

    async def _keep_lease(self, server: SimServer) -> None:
        """Grants a lease and renews it after each third of its TTL, like a session of etcd's client."""
        clients, lease_id = self._clients, 0
        while await clients.pause(_HOLDER_TTL_SECONDS * 250_000, _HOLDER_TTL_SECONDS * 333_000):
            started_us = clients.world.scheduler.now_us
            if not lease_id:
                lease_id = await self.grant(_HOLDER_TTL_SECONDS)
            elif (response := await self.renew(lease_id, server)) is not None:
                if not response.TTL:
                    self._checker.not_found(lease_id)
                    return
                self._checker.acknowledged(lease_id, started_us)

    async def _renew_for_a_while(self, lease_id: int, ttl_seconds: int) -> None:
        server = self._random.choice(self._clients.world.servers)
        renewals = self._random.choice((0, 1, 3, 10))
        while renewals and await self._clients.pause(ttl_seconds * 100_000, ttl_seconds * 600_000):
            started_us = self._clients.world.scheduler.now_us
            while (response := await self.renew(lease_id, server)) is None:
                if not await self._clients.pause(*_RETRY_US):
                    return
                server = self._random.choice(self._clients.world.servers)
                started_us = self._clients.world.scheduler.now_us
            if not response.TTL:
                self._checker.not_found(lease_id)
                return
            self._checker.acknowledged(lease_id, started_us)
            renewals -= 1
            if self._random.random() < 0.2:
                await self._check_time_to_live(lease_id)

    async def renew(self, lease_id: int, server: SimServer) -> LeaseKeepAliveResponse | None:
        """Renews a lease once. Returns the response, or None after an error or a timeout."""
        deposed_term = self._checker.deposed_term(server)
        stream = self._clients.open(_KEEP_ALIVE, server)
        stream.send(LeaseKeepAliveRequest(ID=lease_id))
        self._clients.world.scheduler.after(self._random.choice(_TIMEOUTS_US), stream.close)
        # A member does nothing for a client before it has applied that client's login.
        login_index = index_of(self._clients.metadata("root").get(b"token", b"").decode()) or 0
        deadline_us = self._checker.promised_until_us(lease_id) if login_index <= server.applied_index else 0
        with self._checker.times.renewing(lease_id, server, deadline_us) as renewal:
            response: LeaseKeepAliveResponse | None = await stream.read()
            renewal.is_acknowledged = response is not None and response.TTL > 0
        stream.close()
        if response is not None and deposed_term and self._checker.deposed_term(server) == deposed_term:
            raise Violation(f"{server.name} answers the renewal of lease {lease_id} as a deposed leader")
        return response

    async def _check_time_to_live(self, lease_id: int) -> None:
        answer = await self._clients.ask(LeaseTimeToLiveRequest(ID=lease_id, keys=True))
        if answer.error is None and answer.response.TTL < 0:
            self._checker.not_found(lease_id)
