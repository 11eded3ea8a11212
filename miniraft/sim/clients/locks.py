"""Clients that use locks and elections, and the checker for these guarantees:

- only the first key in the queue of a name acquires the lock or wins the election;
- a Leader request returns the current leader;
- an observer sees the leaders in order, and every value that each of them proclaims.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from miniraft.pb.election_pb2 import (
    CampaignRequest,
    LeaderRequest,
    LeaderResponse,
    ProclaimRequest,
    ResignRequest,
)
from miniraft.pb.lock_pb2 import LockRequest, UnlockRequest
from miniraft.sim.world import Violation

if TYPE_CHECKING:
    from collections.abc import Sequence

    from miniraft.pb.kv_pb2 import KeyValue
    from miniraft.sim.checkers.model import Model
    from miniraft.sim.clients.client import Clients
    from miniraft.sim.clients.leases import LeaseClients

_OBSERVE = "/v3electionpb.Election/Observe"
_LOCK, _ELECTION = b"lock", b"election"
_TTL_SECONDS = (2, 8)
_PAUSE_US = (10_000, 500_000)
_HOLD_US = (1_000, 600_000)
_OBSERVE_US = (500_000, 3_000_000)
_TIMEOUT_US = 5_000_000


class LockChecker:
    """Checks locks and elections against the model's queue at each revision."""

    def __init__(self, model: Model) -> None:
        self.acquisitions = 0
        self.observations = 0
        self._model = model

    def first(self, name: bytes, revision: int) -> KeyValue | None:
        """Returns the head of the queue of `name`: the key that was created first."""
        queue = self._model.pairs(name + b"/", name + b"0", revision)
        return min(queue, key=lambda pair: pair.create_revision, default=None)

    def check_acquired(self, name: bytes, key: bytes, revisions: Sequence[int]) -> None:
        """Checks that `key`, which won a lock or an election, was first at one of these revisions."""
        self.acquisitions += 1
        firsts = [self.first(name, revision) for revision in revisions]
        if not any(first is not None and first.key == key for first in firsts):
            raise Violation(
                f"{name.decode()} is acquired by {key.decode()} at revision {revisions[-1]}, where"
                f" the first in the queue is {firsts[-1]}"
            )

    def check_leader(self, name: bytes, response: LeaderResponse) -> None:
        """Checks that a response names the leader as of its revision."""
        first = self.first(name, response.header.revision)
        if first != response.kv:
            raise Violation(
                f"the leader of {name.decode()} is reported as {response.kv} at revision"
                f" {response.header.revision}, where it is {first}"
            )

    def check_observed(self, name: bytes, before: LeaderResponse | None, response: LeaderResponse) -> None:
        """Checks a response to Observe. `before`: the previous response on the same stream."""
        self.observations += 1
        self.check_leader(name, response)
        if before is None:
            return
        revision, last = response.header.revision, before.header.revision
        if revision <= last:
            raise Violation(f"{name.decode()} is observed at revision {revision} after {last}")
        is_same = response.kv.create_revision == before.kv.create_revision
        missed = self._model.pair(response.kv.key, response.kv.mod_revision - 1)
        if is_same and missed != before.kv:
            raise Violation(f"an observer of {name.decode()} receives {response.kv} but missed {missed}")

    def revision_at(self, index: int) -> int:
        """Returns the revision after an entry."""
        return self._model.state(index).revision


class LockClients:
    """Clients that acquire a lock, campaign in an election, or observe it."""

    def __init__(self, clients: Clients, leases: LeaseClients, checker: LockChecker) -> None:
        self._clients = clients
        self._leases = leases
        self._checker = checker

    def start(self) -> None:
        """Starts the clients."""
        count = self._clients.world.options.lock_clients
        for _ in range(count):
            self._clients.start(self._take_locks())
            self._clients.start(self._campaign())
        if count:
            self._clients.start(self._observe())

    async def _take_locks(self) -> None:
        ask = self._clients.ask
        while await self._clients.pause(*_PAUSE_US):
            lease_id = await self._leases.grant(self._clients.random.randint(*_TTL_SECONDS))
            if not lease_id:
                continue
            answer = await ask(LockRequest(name=_LOCK, lease=lease_id), timeout_us=_TIMEOUT_US)
            if answer.error is None:
                response = answer.response
                self._checker.check_acquired(_LOCK, response.key, [response.header.revision])
                await self._clients.pause(*_HOLD_US)
                await ask(UnlockRequest(key=response.key))

    async def _campaign(self) -> None:
        ask, random = self._clients.ask, self._clients.random
        while await self._clients.pause(*_PAUSE_US):
            lease_id = await self._leases.grant(random.randint(*_TTL_SECONDS))
            if not lease_id:
                continue
            request = CampaignRequest(name=_ELECTION, lease=lease_id, value=b"elected")
            answer = await ask(request, timeout_us=_TIMEOUT_US)
            if answer.error is not None:
                continue
            leader, revision = answer.response.leader, answer.response.header.revision
            self._checker.check_acquired(
                _ELECTION, leader.key, [revision, self._checker.revision_at(answer.applied_index)]
            )
            for number in range(random.randrange(4)):
                await self._clients.pause(*_HOLD_US)
                await ask(ProclaimRequest(leader=leader, value=b"proclaimed %d" % number))
            if random.random() < 0.8:
                await ask(ResignRequest(leader=leader))

    async def _observe(self) -> None:
        """Observes the election at random servers, with a Leader request after each stream."""
        clients = self._clients
        while await clients.pause(*_PAUSE_US):
            stream = clients.open(_OBSERVE, clients.random.choice(clients.world.servers))
            stream.send(LeaderRequest(name=_ELECTION))
            clients.world.scheduler.after(clients.random.randint(*_OBSERVE_US), stream.close)
            before = None
            while (response := await stream.read()) is not None:
                self._checker.check_observed(_ELECTION, before, response)
                before = response
            answer = await clients.ask(LeaderRequest(name=_ELECTION))
            if answer.error is None:
                self._checker.check_leader(_ELECTION, answer.response)
