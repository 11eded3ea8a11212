"""Executes the operations that share one revision, for transactions and for other requests.

All conditions, including those of nested transactions, are evaluated before the transaction writes anything.
(Loops over repeated fields use a slice, `[:]`, because that is faster.)
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, TypeAlias

from miniraft.errors import Compacted, FutureRevision, KeyNotFound, LeaseNotFound
from miniraft.pb.kv_pb2 import KeyValue
from miniraft.storage.keyspace.conditions import (
    holds_for_entries,
    holds_for_entry,
    holds_for_missing,
    holds_for_pair,
    holds_for_pairs,
    is_in_index,
)
from miniraft.storage.keyspace.key_index import KeyCursor, only_places
from miniraft.storage.keyspace.key_ranges import upper_bound
from miniraft.storage.keyspace.plain_puts import plain_puts
from miniraft.storage.keyspace.ranges import read_pairs, with_pairs
from miniraft.storage.keyspace.results import Change, DeleteRangeResult, PutResult, RangeResult, TxnResult
from miniraft.storage.steps import PAUSE, Pace, batches

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from miniraft.pb.rpc_pb2 import Compare, DeleteRangeRequest, PutRequest, TxnRequest
    from miniraft.storage.keyspace.pairs import Pairs
    from miniraft.storage.keyspace.plain_puts import PlainPut
    from miniraft.storage.steps import Steps

# The name of the field that is set in a RequestOp, and its message. A nested transaction has its Branch
# instead, and a batch its plain puts. Validation refuses a RequestOp without a field.
Operation: TypeAlias = tuple[str, Any]
Branch: TypeAlias = tuple[bool, list[Operation]]  # whether the conditions hold, and what is to be done
Responses: TypeAlias = list[RangeResult | PutResult | DeleteRangeResult | TxnResult]


class Transaction:
    """Reads and writes based on the keyspace at `revision - 1`.

    The caller must prevent other writes until the transaction is complete, and must then increment the
    keyspace's revision if anything has changed.
    """

    def __init__(
        self,
        pairs: Pairs,
        revision: int,
        compact_revision: int,
        is_watched: bool,
        is_awaited: bool,
        max_response_bytes: int,
    ) -> None:
        """Begins a transaction whose changes get `revision`. They are kept in `changes` if `is_watched`.

        Unless `is_awaited`, results have no pairs and no responses; the changes are the same. The same
        applies once the results exceed `max_response_bytes`, which may therefore differ between members.
        """
        self.revision = revision
        self.change_count = 0
        self.changes: list[Change] | None = [] if is_watched else None  # also None if there are too many
        self._pairs = pairs
        self._compact_revision = compact_revision
        self._is_awaited = is_awaited
        self._max_bytes = max_response_bytes
        self._returned_bytes = 0
        self._thresholds = pairs.thresholds
        self._pace = Pace(pairs.thresholds.step_keys, pairs.thresholds.step_bytes)

    @property
    def seen_revision(self) -> int:
        """The current revision for reads in the transaction: its own, once it has changed something."""
        return self.revision if self.change_count else self.revision - 1

    def run(self, request: TxnRequest) -> Steps[TxnResult]:
        """Evaluates the conditions, then runs the selected branch.

        Raises the errors of the branch's operations before anything is written.
        """
        counters = self._pairs.counters
        begun = counters.ranges
        try:
            succeeded, operations = yield from self._choose(request)
            self._check(operations)
        finally:
            if counters.ranges - begun > 1:
                counters.transactions += 1
        begun = counters.operations
        responses = yield from self._run_all(operations)
        if counters.operations - begun > 1:
            counters.transactions += 1
        size_bytes = self._returned_bytes
        return TxnResult(self.seen_revision, succeeded, responses, size_bytes > self._max_bytes, size_bytes)

    def read(self, request: TxnRequest) -> Steps[TxnResult]:
        """Evaluates the conditions and runs the selected branch of a transaction that has only ranges.

        Raises Compacted, FutureRevision. Raises ValueError for any other transaction.
        """
        for operation in request.success[:] + request.failure[:]:
            if not operation.HasField("request_range"):
                raise ValueError("a transaction that may write must be replicated: propose it")
        counters = self._pairs.counters
        begun = counters.operations
        try:
            succeeded, operations = yield from self._choose(request)
            self._check(operations)
            responses = yield from self._run_all(operations)
        finally:
            if counters.operations - begun > 1:
                counters.transactions += 1
        size_bytes = self._returned_bytes
        return TxnResult(self.seen_revision, succeeded, responses, size_bytes > self._max_bytes, size_bytes)

    # Conditions and checks --------------------------------------------------------------------
    def _choose(self, request: TxnRequest) -> Steps[Branch]:
        """Evaluates the conditions; returns the selected branch, with those of nested transactions."""
        pairs, succeeded = self._pairs, True
        for compare in request.compare[:]:
            pairs.counters.ranges += 1
            read_bytes = 0
            if compare.range_end:
                holds: bool | None = yield from self._holds_for_all(compare)
            else:
                entry = pairs.index.find(compare.key, self.revision - 1)
                holds = holds_for_entry(compare, entry)
                if holds is None and entry is not None:
                    pair = pairs.read(entry)
                    holds, read_bytes = holds_for_pair(compare, pair), len(pair)
            if self._pace.ends_step(1, read_bytes):
                yield PAUSE
            if not holds:
                succeeded = False
                break
        unions = (request.success if succeeded else request.failure)[:]
        may_be_batch = (
            succeeded and len(unions) >= self._thresholds.batch_puts and unions[0].HasField("request_put")
        )
        if may_be_batch and (puts := plain_puts(request)):
            return True, [("batch", puts)]
        operations: list[Operation] = []
        for union in unions:
            if kind := union.WhichOneof("request"):
                message = getattr(union, kind)
                if kind == "request_txn":
                    message = yield from self._choose(message)
                operations.append((kind, message))
        return succeeded, operations

    def _holds_for_all(self, compare: Compare) -> Steps[bool]:
        """Returns whether a condition holds for every pair of a range."""
        pairs, key = self._pairs, compare.key
        keys = KeyCursor(pairs.index, key, upper_bound(key, compare.range_end), self.revision - 1)
        _, entries = yield from keys.take(self._thresholds.step_keys)
        if not entries:
            return holds_for_missing(compare)
        while entries:
            if is_in_index(compare) and not only_places(entries):
                if not holds_for_entries(compare, entries):
                    return False
                if self._pace.ends_step(len(entries)):
                    yield PAUSE
            else:
                for batch in read_pairs(pairs.store, entries):
                    if not holds_for_pairs(compare, batch):
                        return False
                    if self._pace.ends_step(len(batch), sum(map(len, batch))):
                        yield PAUSE
            _, entries = yield from keys.take(self._thresholds.step_keys)
        return True

    def _check(self, operations: list[Operation]) -> None:
        """Raises the first error that an operation would raise."""
        for kind, request in operations:
            if kind == "request_put":
                # As in etcd, the order of these checks is the reverse of that for a single put.
                if request.ignore_value or request.ignore_lease:
                    self.check_exists(request.key)
                    self._pairs.counters.ranges += 1
                if (lease := request.lease) and not self._pairs.leases.exists(lease):
                    raise LeaseNotFound
            elif kind == "request_range":
                if revision := request.revision:
                    self._check_revision(revision)
            elif kind == "request_txn":
                self._check(request[1])

    def check_exists(self, key: bytes) -> None:
        """Raises KeyNotFound if the key is missing. For a put that keeps the previous value or lease."""
        if self._pairs.index.find(key, self.revision - 1) is None:
            self._pairs.counters.ranges += 1
            raise KeyNotFound

    def _check_revision(self, revision: int) -> None:
        """Raises FutureRevision or Compacted if a revision cannot be read.

        Unlike in a single range request, a negative revision counts as compacted.
        """
        if revision > self.revision - 1:
            raise FutureRevision
        if revision < self._compact_revision:
            raise Compacted

    # Operations -------------------------------------------------------------------------------
    def _run_all(self, operations: list[Operation]) -> Steps[Responses]:
        responses: Responses = []
        got: list[bytes] = []  # by short reads, in this step
        pairs, ends_step = self._pairs, self._pace.ends_step
        for kind, request in operations:
            keys, read_bytes = 1, 0  # of an operation that has no steps of its own
            if kind == "request_put":
                if (previous := self.put(request)) is not None:
                    read_bytes = len(previous)
                    previous = previous if request.prev_kv else None
                    self._count_returned(len(previous or b""))
                if self._is_awaited:
                    responses.append(PutResult(self.revision, previous))
            elif kind == "request_range":
                if not self._is_awaited:
                    pairs.counters.ranges += 1
                else:
                    current, requested = self.seen_revision, request.revision
                    revision = requested if requested > 0 else current
                    found = pairs.short_range(request, revision, current)
                    if found is None:
                        steps = pairs.range(request, revision, current)
                        found = yield from with_pairs(steps, self._max_bytes - self._returned_bytes)
                        self._count_returned(sum(map(len, found.kvs)))
                    else:
                        pairs.counters.ranges += 1
                        got += found.kvs
                        self._count_returned(read_bytes := sum(map(len, found.kvs)))
                        if request.range_end or requested or request.keys_only:
                            keys, read_bytes = pairs.work_of(request, found.count, read_bytes)
                    responses.append(found)
            elif kind == "request_delete_range":
                responses.append((yield from self.delete_range(request)))
            elif kind == "request_txn":
                # etcd leaves the revision in a nested transaction's header unset.
                responses.append(TxnResult(0, request[0], (yield from self._run_all(request[1]))))
            else:
                yield from self._put_all(request)
                responses += [PutResult(self.revision, None)] * len(request)
            if ends_step(keys, read_bytes):
                yield got
                got = []
        return responses if self._is_awaited else []

    def _count_returned(self, size_bytes: int) -> None:
        self._returned_bytes += size_bytes
        if self._returned_bytes > self._max_bytes:
            self._is_awaited = False

    def put(self, request: PutRequest) -> bytes | None:
        """Writes one key. Returns its previous pair if that exists and an option needed it, else None."""
        pairs = self._pairs
        key = request.key
        value = request.value
        lease = request.lease
        previous: bytes | None = None
        if request.ignore_value or request.ignore_lease:
            # The key existed before the transaction. It is missing only if an open-ended delete in the same
            # transaction removed it, which releases up to 0.11.10 do not refuse. Then both are empty.
            previous = pairs.get(key, self.revision)
            kept = KeyValue.FromString(previous or b"")
            value = kept.value if request.ignore_value else value
            lease = kept.lease if request.ignore_lease else lease
        elif request.prev_kv:
            previous = pairs.previous(key, self.revision, self._is_awaited)
        self._add(key, pairs.put(key, value, lease, self.revision, self.change_count), False)
        return previous

    def _put_all(self, puts: Sequence[PlainPut]) -> Steps[None]:
        for first in range(0, len(puts), self._thresholds.step_keys):
            batch = puts[first : first + self._thresholds.step_keys]
            pairs = self._pairs.put_all(batch, self.revision, self.change_count)
            self._add_all((put[0] for put in batch), pairs, False)
            if self._pace.ends_step(len(batch)):
                yield PAUSE

    def delete_range(self, request: DeleteRangeRequest) -> Steps[DeleteRangeResult]:
        """Deletes the keys of a range."""
        pairs = self._pairs
        find = pairs.index.find
        key, range_end = request.key, request.range_end
        end = upper_bound(key, range_end)
        previous: list[bytes] = []
        if request.prev_kv:
            pairs.counters.ranges += 1
        before = self.change_count
        if range_end:
            keys = pairs.index.keys(key, end, self._thresholds.step_keys)
        else:
            keys = [key] if find(key, self.revision) else []
        while keys:
            if request.prev_kv and self._is_awaited:
                entries = [entry for name in keys if (entry := find(name, self.revision))]
                for batch in read_pairs(pairs.store, entries):
                    previous += batch
                    self._count_returned(size_bytes := sum(map(len, batch)))
                    if self._returned_bytes > self._max_bytes:
                        previous = []
                        break
                    if self._pace.ends_step(len(batch), size_bytes):
                        yield PAUSE
            self._delete(keys)
            if range_end:
                yield PAUSE
            keys = (
                pairs.index.keys(key, end, self._thresholds.step_keys)
                if len(keys) == self._thresholds.step_keys
                else []
            )
        pairs.counters.deletes += 1
        return DeleteRangeResult(
            self.seen_revision,
            self.change_count - before,
            previous if request.prev_kv else (),
            self._returned_bytes > self._max_bytes,
        )

    def delete_keys(self, keys: Iterable[bytes]) -> Steps[DeleteRangeResult]:
        """Deletes the given keys in their order. Keys that do not exist are ignored."""
        find = self._pairs.index.find
        # A copy, because a deleted key is removed from those of its lease
        for batch in batches(list(keys), self._thresholds.step_keys):
            self._delete([key for key in batch if find(key, self.revision)])
            if self._pace.ends_step(len(batch)):
                yield PAUSE
        self._pairs.counters.deletes += self.change_count
        if self.change_count > 1:
            self._pairs.counters.transactions += 1
        return DeleteRangeResult(self.seen_revision, self.change_count, ())

    def _delete(self, keys: Sequence[bytes]) -> None:
        if keys:
            self._add_all(keys, self._pairs.delete(keys, self.revision, self.change_count), True)

    def _add_all(self, keys: Iterable[bytes], pairs: Sequence[bytes], is_delete: bool) -> None:
        self.change_count += len(pairs)
        if self.change_count > self._thresholds.kept_changes:
            self.changes = None
        if self.changes is not None:
            self.changes += [Change(key, pair, is_delete) for key, pair in zip(keys, pairs, strict=True)]

    def _add(self, key: bytes, pair: bytes, is_delete: bool) -> None:
        self.change_count += 1
        if self.changes is not None:
            self.changes.append(Change(key, pair, is_delete))
            if self.change_count > self._thresholds.kept_changes:
                self.changes = None
