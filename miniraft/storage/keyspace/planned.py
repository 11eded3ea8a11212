"""Executes a prepared transaction (`plans.py`) in one step.

`transaction.py` can pause anywhere and report any error, and pays for that in every request. This module
first makes sure that neither is needed, and otherwise declines before it has changed anything. Both use the
same rules: those of `conditions.py` and `pairs.py`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from miniraft.storage.keyspace.conditions import holds_for_pair
from miniraft.storage.keyspace.plans import DELETE, GET, PUT
from miniraft.storage.keyspace.ranges import with_pairs
from miniraft.storage.keyspace.results import Change, DeleteRangeResult, PutResult, RangeResult, TxnResult
from miniraft.storage.steps import run

if TYPE_CHECKING:
    from miniraft.pb.rpc_pb2 import TxnRequest
    from miniraft.storage.keyspace.pairs import Pairs
    from miniraft.storage.keyspace.plans import Plan

_NUMBERS_BYTES: Final = 64  # a stored pair exceeds its request by less than this
_new: Final = tuple.__new__  # builds a NamedTuple in half the time of its constructor

_Operation = tuple[int, Any, bool]  # its kind, its message, and whether it returns pairs


def run_plan(
    pairs: Pairs,
    plan: Plan,
    request: TxnRequest,
    request_bytes: int,
    current: int,
    max_response_bytes: int,
    changes: list[Change] | None,
) -> TxnResult | None:
    """Runs a transaction at the revision `current`. Returns None if it needs `Transaction`.

    `max_response_bytes` is 0 if nobody awaits the response. The changes are added to `changes`.
    """
    succeeded = True
    compared = read_keys = 0
    for position, condition in plan.conditions:
        compare = request.compare[position]
        if compare.range_end:
            return None
        compared += 1
        entry = pairs.index.find(compare.key, current)
        holds = condition(compare, entry)
        if holds is None and entry is not None:
            if read_keys * pairs.largest_bytes > pairs.thresholds.step_bytes:
                return None
            read_keys += 1
            holds = holds_for_pair(compare, pairs.read(entry))
        if not holds:
            succeeded = False
            break

    branch, unions = (plan.success, request.success) if succeeded else (plan.failure, request.failure)
    operations: list[_Operation] = []
    returned_keys = 0
    for position, kind, message_of, returns_pairs in branch.actions:
        message = message_of(unions[position])
        if kind == PUT:
            if (lease := message.lease) and not pairs.leases.exists(lease):
                return None
        elif message.range_end:
            if kind == DELETE:
                return None
            returned_keys += pairs.keys_in(message) + branch.write_count if max_response_bytes else 0
        returned_keys += returns_pairs
        operations.append((kind, message, returns_pairs))
    if (
        returned_keys
        and max_response_bytes
        and not _fits(pairs, returned_keys, request_bytes, max_response_bytes)
    ):
        return None

    counters = pairs.counters
    counters.ranges += compared
    operation_count = branch.counted_operations
    counters.transactions += (
        (compared > 1) + (operation_count > 1) if plan.may_write else compared + operation_count > 1
    )
    return _run(pairs, operations, succeeded, current, max_response_bytes > 0, changes)


def _fits(pairs: Pairs, key_count: int, request_bytes: int, max_response_bytes: int) -> bool:
    """Whether so many pairs, stored or in the request, certainly fit into one step and into the response."""
    size_bytes = key_count * max(pairs.largest_bytes, request_bytes + _NUMBERS_BYTES)
    thresholds = pairs.thresholds
    return key_count <= thresholds.step_keys and size_bytes <= min(thresholds.step_bytes, max_response_bytes)


def _run(
    pairs: Pairs,
    operations: list[_Operation],
    succeeded: bool,
    seen: int,
    is_awaited: bool,
    changes: list[Change] | None,
) -> TxnResult:
    """`seen`: the revision that reads see, which is the transaction's own after its first change."""
    revision = seen + 1
    change_count = size_bytes = 0
    responses: list[Any] = []
    for kind, message, returns_pairs in operations:
        if kind > DELETE:
            pairs.counters.ranges += 1
            if is_awaited:
                found = _read(pairs, kind, message, seen)
                size_bytes += sum(map(len, found.kvs))
                responses.append(found)
            continue
        key = message.key
        previous = pairs.previous(key, revision, is_awaited) if returns_pairs else None
        if kind == PUT:
            pair: bytes | None = pairs.put(key, message.value, message.lease, revision, change_count)
        else:
            pairs.counters.deletes += 1
            pair = pairs.index.find(key, revision) and pairs.delete(key, revision, change_count)
        if pair is not None:
            seen = revision
            change_count += 1
            if changes is not None:
                changes.append(_new(Change, (key, pair, kind == DELETE)))
        if is_awaited:
            size_bytes += len(previous or b"")
            if kind == PUT:
                responses.append(_new(PutResult, (revision, previous)))
            else:
                responses.append(
                    DeleteRangeResult(seen, int(pair is not None), [previous] if previous else ())
                )
    return TxnResult(seen, succeeded, responses, False, size_bytes)


def _read(pairs: Pairs, kind: int, message: Any, revision: int) -> RangeResult:
    if kind == GET and not message.range_end:
        entry = pairs.index.find(message.key, revision)
        found = () if entry is None else (pairs.read(entry),)
        return _new(RangeResult, (revision, found, False, len(found)))
    return pairs.short_range(message, revision, revision) or run(
        with_pairs(pairs.range(message, revision, revision))
    )
