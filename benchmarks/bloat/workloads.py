"""Workloads that age a database: generated from a seed, or one of a few named ones. No I/O."""

from __future__ import annotations

import math
from collections import deque
from itertools import count
from random import Random
from typing import TYPE_CHECKING, NamedTuple

from benchmarks import objects
from miniraft.pb.rpc_pb2 import (
    DeleteRangeRequest,
    LeaseGrantRequest,
    LeaseRevokeRequest,
    PutRequest,
    RequestOp,
    TxnRequest,
)

if TYPE_CHECKING:
    from collections.abc import Iterator

    from google.protobuf.message import Message

_PAIR_BYTES = 70  # about what a pair takes without its value
_MAX_VALUE_BYTES = 700_000
_TXN_OPERATIONS, _TXN_BYTES = 120, 300_000
_FOLDER_KEYS = 40  # a range deletion removes one folder
_LEASE_KEYS = 20
_HOT_WRITES = 0.8  # the share of rewrites that goes to the hot keys, if there are any
_SIZE_STEP = 1.02  # of values like Kubernetes's, since each new size is slow to make


class Mix(NamedTuple):
    """How often each kind of write is chosen."""

    rewrites: int = 0
    new_keys: int = 0  # which stay
    queue: int = 0  # a message is added, and the oldest is deleted
    leases: int = 0  # a key with a lease, which ends together with its keys
    range_deletions: int = 0  # a folder is deleted and filled with new keys


class Workload(NamedTuple):
    """A first fill, and rounds of writes with a compaction after each."""

    name: str
    keys: int
    smallest_bytes: int  # of a value
    largest_bytes: int
    content: str  # "random", "objects" (like Kubernetes's) or "repetitive"
    mix: Mix
    hot_share: float = 0.0  # of the keys
    churn: float = 0.4  # the writes of one round, as a share of the keys
    rounds: int = 4
    keeps_a_round: bool = False  # of history, as Kubernetes does

    @property
    def text(self) -> str:
        """The workload in words."""
        total = sum(self.mix)
        kinds = [
            f"{weight / total:.0%} {kind.replace('_', ' ')}"
            for kind, weight in self.mix._asdict().items()
            if weight
        ]
        if self.hot_share and self.mix.rewrites:
            kinds.append(f"{self.hot_share:.0%} of the keys hot")
        if self.keeps_a_round:
            kinds.append("a round of history kept")
        return (
            f"{self.keys:,} keys, {self.content}, {self.smallest_bytes:,} to {self.largest_bytes:,} bytes; "
            f"{self.rounds} rounds of {self.churn:.2f} writes a key: {', '.join(kinds)}"
        )


NAMED = {
    workload.name: workload
    for workload in (
        Workload("kubernetes", 30_000, 2900, 6000, "objects", Mix(rewrites=1), rounds=10),
        Workload("registry", 250_000, 100, 400, "random", Mix(rewrites=1)),
        Workload("queue", 80_000, 500, 1500, "random", Mix(queue=1), churn=0.5),
    )
}


def generate(seed: int, megabytes: float) -> Workload:
    """Generates a workload from a seed. Its keys and history take about `megabytes` or more uncompacted."""
    random = Random(seed)
    smallest_bytes = round(_log_uniform(random, 20, random.choice((3000, 10_000, 200_000))))
    largest_bytes = min(_MAX_VALUE_BYTES, round(smallest_bytes * random.choice((1, 1.2, 2, 4, 30))))
    weights = [random.choice((0, 0, 1, 3)) for _ in Mix._fields]
    weights[random.choice((0, 0, 2, 3, 4))] += 3
    churn = round(_log_uniform(random, 0.05, 3), 2)
    mean_bytes = (smallest_bytes + largest_bytes) / 2
    if largest_bytes > smallest_bytes:
        mean_bytes = (largest_bytes - smallest_bytes) / math.log(largest_bytes / smallest_bytes)
    return Workload(
        name=str(seed),
        keys=max(10, round(megabytes * 1e6 / (mean_bytes + _PAIR_BYTES) / (1 + churn))),
        smallest_bytes=smallest_bytes,
        largest_bytes=largest_bytes,
        content=random.choice(("random", "random", "objects", "repetitive")),
        mix=Mix(*weights),
        hot_share=random.choice((0, 0, 0.01, 0.1, 0.3)),
        churn=churn,
        rounds=min(12, max(4, round(1.5 / churn))),
        keeps_a_round=random.random() < 0.3,
    )


def _log_uniform(random: Random, low: float, high: float) -> float:
    return math.exp(random.uniform(math.log(low), math.log(high)))


class Writer:
    """Makes the requests of a workload. Both systems get the same ones."""

    def __init__(self, workload: Workload) -> None:
        self._workload = workload
        self._random = Random(workload.name)
        self._numbers = count(1)
        self._keys: list[bytes] = []  # those that are rewritten
        self._messages: deque[bytes] = deque()
        self._leases: deque[int] = deque()
        self._leased_keys = 0
        self._folders: list[bytes] = []
        self._is_filled = False

    def next_round(self) -> list[Message]:
        """Returns the requests of the next round of writes. The first call returns the initial fill."""
        workload = self._workload
        writes = round(workload.keys * workload.churn) if self._is_filled else workload.keys
        requests = list(_in_transactions(self._writes(max(1, writes))))
        self._is_filled = True
        return requests

    def _writes(self, writes: int) -> Iterator[Message]:
        kinds = (self._rewrite, self._new_key, self._enqueue, self._with_lease, self._replace_folder)
        weights = [*self._workload.mix[:-1], self._workload.mix.range_deletions / _FOLDER_KEYS]
        while writes > 0:
            for request in self._random.choices(kinds, weights)[0]():
                writes -= isinstance(request, PutRequest)
                yield request

    def _rewrite(self) -> Iterator[Message]:
        if not (self._is_filled and self._keys):
            self._keys.append(self._new_name(b"/objects/"))
            yield self._put(self._keys[-1])
            return
        among = len(self._keys)
        if self._workload.hot_share and self._random.random() < _HOT_WRITES:
            among = math.ceil(among * self._workload.hot_share)
        yield self._put(self._keys[self._random.randrange(among)])

    def _new_key(self) -> Iterator[Message]:
        yield self._put(self._new_name(b"/kept/"))

    def _enqueue(self) -> Iterator[Message]:
        self._messages.append(b"/queue/%012d" % next(self._numbers))
        yield self._put(self._messages[-1])
        if self._is_filled:
            yield DeleteRangeRequest(key=self._messages.popleft())

    def _with_lease(self) -> Iterator[Message]:
        """Yields a put of a new key with a lease. Periodically it first grants a new lease.

        After the initial fill it then also revokes the oldest lease, in place of waiting for its expiry.
        """
        if self._leased_keys % _LEASE_KEYS == 0:
            if self._is_filled and self._leases:
                yield LeaseRevokeRequest(ID=self._leases.popleft())
            self._leases.append(self._random.getrandbits(62) + 1)
            yield LeaseGrantRequest(ID=self._leases[-1], TTL=3600)
        self._leased_keys += 1
        yield self._put(self._new_name(b"/events/"), self._leases[-1])

    def _replace_folder(self) -> Iterator[Message]:
        if self._is_filled and self._folders:
            old = self._folders.pop(self._random.randrange(len(self._folders)))
            yield DeleteRangeRequest(key=old + b"/", range_end=old + b"0")
        self._folders.append(self._new_name(b"/jobs/"))
        for number in range(_FOLDER_KEYS):
            yield self._put(b"%b/%d" % (self._folders[-1], number))

    def _new_name(self, prefix: bytes) -> bytes:
        return b"%b%08x-%d" % (prefix, self._random.getrandbits(32), next(self._numbers))

    def _put(self, key: bytes, lease: int = 0) -> PutRequest:
        workload, random = self._workload, self._random
        size_bytes = round(_log_uniform(random, workload.smallest_bytes, workload.largest_bytes))
        if workload.content == "objects":
            rounded_bytes = math.ceil(_SIZE_STEP ** math.ceil(math.log(size_bytes, _SIZE_STEP)))
            value = objects.value(next(self._numbers), rounded_bytes)[:size_bytes]
        elif workload.content == "repetitive":
            value = (random.randbytes(size_bytes // 10 + 1) * 10)[:size_bytes]
        else:
            value = random.randbytes(size_bytes)
        return PutRequest(key=key, value=value, lease=lease)


def _in_transactions(requests: Iterator[Message]) -> Iterator[Message]:
    """Batches consecutive puts and single-key deletes into transactions, which load faster.

    Other requests pass through. A repeated key starts a new transaction, since none may write a key twice.
    """
    operations: list[RequestOp] = []
    keys: set[bytes] = set()
    size_bytes = 0
    for request in requests:
        operation, is_full = None, len(operations) == _TXN_OPERATIONS or size_bytes >= _TXN_BYTES
        if isinstance(request, PutRequest):
            operation, is_full = RequestOp(request_put=request), is_full or request.key in keys
        elif isinstance(request, DeleteRangeRequest) and not request.range_end:
            operation, is_full = RequestOp(request_delete_range=request), is_full or request.key in keys
        if operations and (operation is None or is_full):
            yield TxnRequest(success=operations)
            operations, keys, size_bytes = [], set(), 0
        if operation is None:
            yield request
        else:
            operations.append(operation)
            keys.add(operation.request_put.key or operation.request_delete_range.key)
            size_bytes += operation.ByteSize()
    if operations:
        yield TxnRequest(success=operations)
