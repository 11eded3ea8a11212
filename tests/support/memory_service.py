"""An in-memory single member for testing the client API: the real keyspace, but no log or peers.

Writes are applied immediately by the real commands, and answered through futures as in a real member.
Tests can simulate a lost leader, a learner, writes that never finish, delays, alarms and a full quota.
"""

from __future__ import annotations

import asyncio
import time
from functools import partial
from random import Random
from types import SimpleNamespace

from miniraft.api.operations import COMMANDS
from miniraft.common.tasks import InlineFuture
from miniraft.errors import NotLeader
from miniraft.member.apply import Applied, StateMachine
from miniraft.member.auth.authorization import Authorization
from miniraft.member.auth.credentials import CredentialSettings
from miniraft.member.commands import RequestKind
from miniraft.member.config import Limits
from miniraft.member.leases.deadlines import LeaseTimes
from miniraft.member.leases.primary_lessor import LeaseCounters
from miniraft.member.maintenance.alarms import alarm_request
from miniraft.member.member import MemberStatus
from miniraft.member.membership.member_list import Cluster, MemberInfo
from miniraft.member.monitoring.counters import MemberMetrics
from miniraft.member.proposals import encode_proposal
from miniraft.member.service import Service, ServiceSettings
from miniraft.member.stalls import Stalls
from miniraft.pb.rpc_pb2 import LeaseGrantRequest
from miniraft.raft.entry import Entry
from miniraft.server.bridge import resolve_with
from miniraft.storage.keyspace.keyspace import Keyspace
from miniraft.storage.memory_store import MemoryStore
from miniraft.storage.steps import begin
from miniraft.storage.watch.hub import WatchHub

CLUSTER_ID = 14841639068965178418
MEMBER_ID = 10276657743932975437


def resolved(result):
    future = InlineFuture()
    future.resolve(result)
    return future


class LoopHost:
    """`Host` over the running event loop, with nothing to wake."""

    def __init__(self):
        self.random = Random(1)
        self.defragmented = 0

    def now_ms(self):
        return int(time.monotonic() * 1000)

    def unix_seconds(self):
        return 1_700_000_000.0

    def wake(self):
        pass

    def call_later(self, delay_ms, callback):
        asyncio.get_running_loop().call_later(delay_ms / 1000, callback)

    def sleep(self, delay_ms):
        future = InlineFuture()
        self.call_later(delay_ms, lambda: future.resolve(None))
        return future

    def in_thread(self, function, *arguments):
        future = InlineFuture()
        resolve_with(future, asyncio.get_running_loop().run_in_executor(None, function, *arguments))
        return future

    def log(self, level, message, **fields):
        pass

    def connected_since_ms(self, member_id):
        return None

    def defragment(self):
        self.defragmented += 1
        return resolved(None)

    def hash_store(self):
        return resolved(4711)

    def open_snapshot(self):
        pieces = iter([(b"first", 4), (b"last", 0), (b"h" * 32, 0)])
        return SimpleNamespace(next=lambda: resolved(next(pieces, None)), close=lambda: None)


class VirtualHost(LoopHost):
    """A `Host` without an event loop: time advances only in `pass_time`."""

    def __init__(self):
        super().__init__()
        self._now_ms = 0
        self.timers = []

    def now_ms(self):
        return self._now_ms

    def call_later(self, delay_ms, callback):
        self.timers.append((self._now_ms + delay_ms, callback))

    def pass_time(self, duration_ms):
        until_ms = self._now_ms + duration_ms
        while due := [timer for timer in self.timers if timer[0] <= until_ms]:
            timer = min(due, key=lambda timer: timer[0])
            self.timers.remove(timer)
            self._now_ms = timer[0]
            timer[1]()
        self._now_ms = until_ms


class MemoryChanges:
    """Changes the member list directly, without consensus."""

    def __init__(self, member):
        self._member = member

    async def add(self, peer_urls, confirm, *, is_learner):
        await confirm()
        added = MemberInfo(77, "", tuple(peer_urls), (), is_learner)
        self._member.infos = sorted([*self._member.infos, added])
        return added, self._member.infos

    async def remove(self, member_id, confirm):
        await confirm()
        self._member.infos = [listed for listed in self._member.infos if listed.id != member_id]
        return self._member.infos

    def _replace(self, member_id, **changes):
        self._member.infos = [
            listed._replace(**changes) if listed.id == member_id else listed for listed in self._member.infos
        ]
        return self._member.infos

    async def update(self, member_id, peer_urls):
        return self._replace(member_id, peer_urls=tuple(peer_urls))

    async def promote(self, member_id, confirm):
        await confirm()
        return self._replace(member_id, is_learner=False)


class MemoryMember:
    """The parts of a `Member` that the API uses."""

    is_full = False
    is_bump_due = False

    def __init__(self, limits, commands, clock=time.perf_counter):
        self.cluster_id = CLUSTER_ID
        self.member_id = MEMBER_ID
        self.limits = limits or Limits()
        self.metrics = MemberMetrics(clock)
        store = MemoryStore()
        self.store = store
        self.authorization = Authorization(store, token_ttl_ms=300_000)
        self.machine = StateMachine(
            store,
            Keyspace(store),
            Cluster(store),
            self.authorization,
            commands,
            self.metrics.operations,
        )
        self.keyspace.max_response_bytes = self.limits.effective_max_response_bytes
        self.watches = WatchHub(self.machine.keyspace)
        self.raft = SimpleNamespace(leader=MEMBER_ID, term=3)
        self.stalls = Stalls()
        self.is_learner = False
        self.cluster = SimpleNamespace(
            version="3.7.0", members=lambda: self.infos, is_removed=lambda _id: False
        )
        self.applied_index = 10
        self.pending = 0
        self.withdrawn = []  # proposals
        self.requests = SimpleNamespace(
            writes=SimpleNamespace(withdraw=self.withdrawn.append, check_change=None),
            lessor=SimpleNamespace(counters=LeaseCounters()),
        )
        self.infos = [
            MemberInfo(MEMBER_ID, "one", ("http://127.0.0.1:2380",), ("http://127.0.0.1:2379",), False)
        ]

    @property
    def keyspace(self):
        return self.machine.keyspace

    @property
    def alarms(self):
        return self.machine.alarms

    @property
    def applied_snapshot(self):
        return SimpleNamespace(index=self.applied_index)

    def leases(self):
        return enumerate([lease.id for lease in self.keyspace.leases])

    def status(self):
        return MemberStatus(
            leader=self.raft.leader,
            term=self.raft.term,
            commit_index=self.applied_index,
            applied_index=self.applied_index,
            db_size_bytes=20480,
            db_size_in_use_bytes=16384,
            is_learner=self.is_learner,
            errors=(),
            pending_proposals=self.pending,
        )


class MemoryService(Service):
    """The real service, with fakes for everything that needs the log or other members."""

    def __init__(self, limits=None, commands=COMMANDS, host=None):
        settings = ServiceSettings(CredentialSettings(bcrypt_cost=4))
        # In virtual time, how fast the test runs must not decide whether a request is queued.
        clock = (lambda: host.now_ms() / 1000) if isinstance(host, VirtualHost) else time.perf_counter
        super().__init__(MemoryMember(limits, commands, clock), host or LoopHost(), settings)
        self.changes = MemoryChanges(self.member)
        self.member.watches.on_replay_due = self._plan_replay
        self.has_space = True
        self.delay_ms = 0
        self.renewal_delay_ms = 0  # of leases
        self.hold_writes = False  # writes then wait in `held` for ever
        self.held = []
        self.writes_take_turns = False  # one step per turn; the test must not overlap writes then
        self.granted_leases = 0
        self.transferred_to = []
        self.read_index_rounds = 0
        self.read_error = None  # what a read index fails with

    def lose_leader(self):
        """Simulates having had no leader for too long."""
        self.member.raft.leader = 0
        for callback in self.when_leaderless:
            callback()

    def raise_alarm(self, member_id, alarm):
        self.propose(RequestKind.ALARM, alarm_request(member_id, alarm))

    def fail_reads_with(self, error):
        """Makes every read of the keyspace raise `error`: an unexpected exception or an etcd error."""

        def fail(_request):
            raise error

        self.member.keyspace.range_if_small = self.member.keyspace.get = fail

    # Requests
    def propose(self, kind, request, header=b""):
        future = InlineFuture()
        if self.hold_writes:
            self.held.append(future)
        elif self.delay_ms:
            self.host.call_later(self.delay_ms, lambda: self._apply(future, kind, request, header))
        else:
            self._apply(future, kind, request, header)
        return future

    def _apply(self, future, kind, request, header):
        member = self.member
        member.applied_index += 1
        entry = Entry(member.raft.term, member.applied_index, 0, encode_proposal(1, kind, request, header))
        self._finish(future, member.machine.apply(entry))

    def _finish(self, future, applied):
        while not isinstance(applied, Applied):
            applied = begin(applied)
            if self.writes_take_turns:
                self.host.call_later(0, partial(self._finish, future, applied))
                return
        if applied.error is None:
            future.resolve(applied.result)
        else:
            future.fail(applied.error)

    def read_index(self):
        self.read_index_rounds += 1
        if self.read_error is not None:
            future = InlineFuture()
            future.fail(self.read_error)
            return future
        return resolved(None)

    def grant_lease(self, lease_id, ttl_seconds, header=b""):
        self.granted_leases += not lease_id
        lease_id = lease_id or 0x1000 + self.granted_leases
        request = LeaseGrantRequest(ID=lease_id, TTL=max(ttl_seconds, 2))
        return self.propose(RequestKind.LEASE_GRANT, request.SerializeToString(), header)

    async def renew_leases(self, lease_ids):
        """Answers after `renewal_delay_ms`. Leases never expire here."""
        await self.host.sleep(self.renewal_delay_ms)
        return [await self.lease_time_to_live(lease_id) for lease_id in lease_ids]

    def renew_leases_at_once(self, lease_ids, _prepare):
        return self.renew_leases(lease_ids)

    async def lease_time_to_live(self, lease_id):
        lease = self.member.keyspace.leases.find(lease_id)
        if lease is None:
            return None
        return LeaseTimes(lease.ttl_seconds, lease.ttl_seconds)

    def transfer_leadership(self, target):
        if self.leads:
            self.transferred_to.append(target)
            return resolved(None)
        future = InlineFuture()
        future.fail(NotLeader())
        return future

    def has_space_for(self, cost_bytes):
        return self.has_space

    def _plan_replay(self):
        self.host.call_later(0, self._replay)

    def _replay(self):
        if self.member.watches.replay_step():
            self._plan_replay()
