"""Executes the operations that share one revision, for transactions and for other requests."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from miniraft.errors import Compacted, FutureRevision, KeyNotFound, LeaseNotFound
from miniraft.pb.kv_pb2 import KeyValue
from miniraft.storage.keyspace.conditions import (
    choose_branch,
    holds_for_missing,
    holds_for_numbers,
    holds_for_pair,
    reads_pair,
)
from miniraft.storage.keyspace.key_index import KeyCursor, numbers_of
from miniraft.storage.keyspace.key_ranges import upper_bound
from miniraft.storage.keyspace.ranges import has_bounds, read_pairs, with_pairs
from miniraft.storage.keyspace.results import Change, DeleteRangeResult, PutResult, RangeResult, TxnResult
from miniraft.storage.steps import PAUSE, STEP_KEYS, Pace, batches

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from miniraft.pb.rpc_pb2 import Compare, DeleteRangeRequest, PutRequest, RangeRequest, TxnRequest
    from miniraft.storage.keyspace.conditions import Branch
    from miniraft.storage.keyspace.pairs import Pairs
    from miniraft.storage.keyspace.plain_puts import PlainPut
    from miniraft.storage.steps import Steps

MAX_CHANGES: Final = 2000  # kept for the listener; if there are more, it reads them from the history


class Transaction:
    """Reads and writes based on the keyspace at `revision - 1`.

    The caller must prevent other writes until the transaction is complete, and must then increment the
    keyspace's revision if anything has changed.
    """

    def __init__(self, pairs: Pairs, revision: int, compact_revision: int) -> None:
        """`revision` is the revision of the changes."""
        self.revision = revision
        self.change_count = 0
        self.changes: list[Change] | None = []  # None: more than MAX_CHANGES
        self._pairs = pairs
        self._compact_revision = compact_revision
        self._pace = Pace()

    @property
    def seen_revision(self) -> int:
        """The current revision for reads in the transaction: its own, once it has changed something."""
        return self.revision if self.change_count else self.revision - 1

    def run(self, request: TxnRequest) -> Steps[TxnResult]:
        """Evaluates the conditions, then runs the selected branch.

        Raises the errors of the branch's operations before anything is written.
        """
        counters = self._pairs.counters
        begun = counters.operations
        try:
            branch = yield from choose_branch(request, self._all_hold)
            self._check(branch)
        finally:
            begun = counters.end_transaction(begun)
        responses = yield from self._run_branch(branch)
        counters.end_transaction(begun)
        return TxnResult(self.seen_revision, branch.succeeded, responses)

    def read(self, request: TxnRequest) -> Steps[TxnResult]:
        """Like `run`, for a transaction whose branches contain only ranges.

        Raises Compacted, FutureRevision. Raises ValueError for any other transaction.
        """
        for operation in request.success[:] + request.failure[:]:
            if not operation.HasField("request_range"):
                raise ValueError("a transaction that may write must be replicated: propose it")
        counters = self._pairs.counters
        begun = counters.operations
        try:
            branch = yield from choose_branch(request, self._all_hold)
            self._check(branch)
            responses = yield from self._run_branch(branch)
        finally:
            counters.end_transaction(begun)
        return TxnResult(self.seen_revision, branch.succeeded, responses)

    # Conditions and checks --------------------------------------------------------------------
    def _all_hold(self, compares: list[Compare]) -> Steps[bool]:
        pairs = self._pairs
        for compare in compares:
            pairs.counters.ranges += 1
            if compare.range_end:
                is_true = yield from self._holds_for_all(compare)
            else:
                is_true = holds(compare, pairs, self.revision - 1)
                if self._pace.ends_step(1, pairs.largest_bytes if reads_pair(compare) else 0):
                    yield PAUSE
            if not is_true:
                return False
        return True

    def _holds_for_all(self, compare: Compare) -> Steps[bool]:
        """Returns whether a condition holds for every pair of a range."""
        pairs, key = self._pairs, compare.key
        keys = KeyCursor(pairs.index, key, upper_bound(key, compare.range_end), self.revision - 1)
        _, entries = yield from keys.take(STEP_KEYS)
        if not entries:
            return holds_for_missing(compare)
        while entries:
            for batch in read_pairs(pairs.store, entries):
                if not all(holds_for_pair(compare, pair) for pair in batch):
                    return False
                yield PAUSE
            _, entries = yield from keys.take(STEP_KEYS)
        return True

    def _check(self, branch: Branch) -> None:
        """Raises the first error that an operation of the branch would raise."""
        for kind, request in branch.operations:
            if kind == "request_put":
                # As in etcd, the order of these checks is the reverse of that for a single put.
                self._pairs.counters.ranges += self.check_previous(request)
                self.check_lease(request)
            elif kind == "request_range":
                self._check_revision(request.revision)
            elif kind == "request_txn":
                self._check(request)

    def check_lease(self, request: PutRequest) -> None:
        """Raises LeaseNotFound."""
        if request.lease and not self._pairs.leases.exists(request.lease):
            raise LeaseNotFound

    def check_previous(self, request: PutRequest) -> bool:
        """Returns whether the put keeps the previous value or lease. Raises KeyNotFound."""
        if not (request.ignore_value or request.ignore_lease):
            return False
        if self._pairs.index.find(request.key, self.revision - 1) is None:
            self._pairs.counters.ranges += 1
            raise KeyNotFound
        return True

    def _check_revision(self, revision: int) -> None:
        """Unlike in a single range request, a negative revision counts as compacted."""
        if revision > self.revision - 1:
            raise FutureRevision
        if revision and revision < self._compact_revision:
            raise Compacted

    # Operations -------------------------------------------------------------------------------
    def _run_branch(
        self, branch: Branch
    ) -> Steps[list[RangeResult | PutResult | DeleteRangeResult | TxnResult]]:
        responses: list[RangeResult | PutResult | DeleteRangeResult | TxnResult] = []
        got: list[bytes] = []  # by gets, in this step
        for kind, request in branch.operations:
            read_bytes = 0  # by an operation that has no steps of its own
            if kind == "request_put":
                responses.append(put := self.put(request))
                read_bytes = self._pairs.largest_bytes if request.ignore_value else len(put.previous or b"")
            elif kind == "request_range" and is_get(request):
                responses.append(found := self._get(request))
                read_bytes = sum(map(len, found.kvs))
                got += found.kvs
            elif kind == "request_range":
                responses.append((yield from self._range(request)))
            elif kind == "request_delete_range":
                responses.append((yield from self.delete_range(request)))
            elif kind == "request_txn":
                # etcd leaves the revision in a nested transaction's header unset.
                nested = yield from self._run_branch(request)
                responses.append(TxnResult(0, request.succeeded, nested))
            if self._pace.ends_step(1, read_bytes):
                yield got
                got = []
        return responses

    def _get(self, request: RangeRequest) -> RangeResult:
        current = self.seen_revision
        pair = self._pairs.get(request.key, current)
        return RangeResult(current, () if pair is None else (pair,), False, int(pair is not None))

    def _range(self, request: RangeRequest) -> Steps[RangeResult]:
        current = self.seen_revision
        revision = request.revision if request.revision > 0 else current
        return (yield from with_pairs(self._pairs.range(request, revision, current)))

    def put(self, request: PutRequest) -> PutResult:
        """Writes one key."""
        key, value, lease = request.key, request.value, request.lease
        previous: bytes | None = None
        if request.prev_kv or request.ignore_value or request.ignore_lease:
            previous = self._pairs.get(key, self.revision)
            if request.ignore_value or request.ignore_lease:
                # The key existed before the transaction. It is missing only if an open-ended delete in the
                # same transaction removed it, which the validation of overlaps does not detect. Then both are
                # empty.
                kept = KeyValue.FromString(previous or b"")
                value = kept.value if request.ignore_value else value
                lease = kept.lease if request.ignore_lease else lease
        pair = self._pairs.put(key, value, lease, self.revision, self.change_count)
        self._add(Change(key, pair, is_delete=False))
        return PutResult(self.revision, previous if request.prev_kv else None)

    def put_all(self, puts: Sequence[PlainPut]) -> Steps[TxnResult]:
        """Executes a transaction that consists only of plain puts."""
        for first in range(0, len(puts), STEP_KEYS):
            batch = puts[first : first + STEP_KEYS]
            pairs = self._pairs.put_all(batch, self.revision, first)
            self.change_count += len(batch)
            if self.changes is not None and len(puts) <= MAX_CHANGES:
                self.changes += [
                    Change(put[0], pair, is_delete=False) for put, pair in zip(batch, pairs, strict=True)
                ]
            if first + STEP_KEYS < len(puts):
                yield PAUSE
        if len(puts) > MAX_CHANGES:
            self.changes = None
        self._pairs.counters.transactions += len(puts) > 1
        return TxnResult(self.revision, True, [PutResult(self.revision, None)] * len(puts))

    def delete_range(self, request: DeleteRangeRequest) -> Steps[DeleteRangeResult]:
        """Deletes the keys of a range."""
        pairs = self._pairs
        find = pairs.index.find
        key, end = request.key, upper_bound(request.key, request.range_end)
        previous: list[bytes] = []
        pairs.counters.ranges += request.prev_kv
        before = self.change_count
        while keys := pairs.index.keys(key, end, STEP_KEYS):
            if request.prev_kv:
                entries = [entry for name in keys if (entry := find(name, self.revision))]
                for batch in read_pairs(pairs.store, entries):
                    previous += batch
                    yield PAUSE
            self._delete(keys)
            yield PAUSE
        pairs.counters.deletes += 1
        return DeleteRangeResult(
            self.seen_revision, self.change_count - before, previous if request.prev_kv else ()
        )

    def delete_keys(self, keys: Iterable[bytes]) -> Steps[DeleteRangeResult]:
        """Deletes the given keys in their order. Keys that do not exist are ignored."""
        find = self._pairs.index.find
        for batch in batches(list(keys)):  # a copy, because a deleted key is removed from those of its lease
            self._delete([key for key in batch if find(key, self.revision)])
            yield PAUSE
        self._pairs.counters.deletes += self.change_count
        self._pairs.counters.transactions += self.change_count > 1
        return DeleteRangeResult(self.seen_revision, self.change_count, ())

    def _delete(self, keys: Iterable[bytes]) -> None:
        for key in keys:
            pair = self._pairs.delete(key, self.revision, self.change_count)
            self._add(Change(key, pair, is_delete=True))

    def _add(self, change: Change) -> None:
        self.change_count += 1
        if self.changes is not None:
            self.changes.append(change)
            if self.change_count > MAX_CHANGES:
                self.changes = None


def holds(compare: Compare, pairs: Pairs, revision: int) -> bool:
    """Returns whether a condition on one key holds as of a revision."""
    entry = pairs.index.find(compare.key, revision)
    if entry is None:
        return holds_for_missing(compare)
    numbers = numbers_of(entry)
    known = None if numbers is None else holds_for_numbers(compare, numbers)
    return holds_for_pair(compare, pairs.read(entry)) if known is None else known


def is_get(request: RangeRequest) -> bool:
    """Returns whether the request reads the current pair of one key, without other options."""
    return not (
        request.range_end
        or request.revision
        or request.count_only
        or request.keys_only
        or has_bounds(request)
    )
