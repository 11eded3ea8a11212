"""Runs a short transaction in one step. Those of Kubernetes, locks and elections are short.

`transaction.py` can pause anywhere and report any error, and pays for that in every request. This module
first makes sure that neither is needed, and otherwise declines before it has changed anything. Both use the
same rules: those of `conditions.py` and `pairs.py`.

Nothing is cached between requests: looking up a plan by the shape of a write costs more than reading the few
options of the branch that is taken.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from miniraft.storage.keyspace.conditions import holds_for_entry, holds_for_pair
from miniraft.storage.keyspace.ranges import with_pairs
from miniraft.storage.keyspace.results import Change, DeleteRangeResult, PutResult, RangeResult, TxnResult
from miniraft.storage.steps import run

if TYPE_CHECKING:
    from miniraft.pb.rpc_pb2 import RangeRequest, RequestOp, TxnRequest
    from miniraft.storage.keyspace.pairs import Pairs

_PUT, _DELETE, _GET, _RANGE = range(4)  # a GET has only a key
_KEY_FIELD_BYTES: Final = 3  # a key's tag and length take two or three, and any other field at least two
_NUMBERS_BYTES: Final = 64  # a stored pair exceeds its request by less than this
_new: Final = tuple.__new__  # builds a NamedTuple in half the time of its constructor

_Operation = tuple[int, Any, bool]  # its kind, its message (of a GET, the key), and its prev_kv


def run_if_short(
    pairs: Pairs,
    request: TxnRequest,
    request_bytes: int,
    current: int,
    max_response_bytes: int,
    changes: list[Change] | None,
    is_read: bool,
) -> TxnResult | None:
    """Runs a transaction on the keyspace at revision `current`. Returns None if it may fail or need steps.

    `request_bytes` is its serialized size. `max_response_bytes` is 0 if nobody awaits the response. The
    changes are added to `changes`, unless that is None. `is_read` marks a read-only one that is not from the
    log, for the metrics.
    """
    thresholds = pairs.thresholds
    succeeded = True
    compared = read_bytes = 0
    for compare in request.compare[:]:
        compared += 1
        if compare.range_end or compared >= thresholds.short_operations or read_bytes > thresholds.step_bytes:
            return None
        entry = pairs.index.find(compare.key, current)
        holds = holds_for_entry(compare, entry)
        if holds is None and entry is not None:
            pair = pairs.read(entry)
            read_bytes += len(pair)
            holds = holds_for_pair(compare, pair)
        if not holds:
            succeeded = False
            break

    branch = request.success if succeeded else request.failure
    count = len(branch)
    if count >= thresholds.short_operations:
        return None
    if count >= thresholds.batch_puts and all(branch[end].HasField("request_put") for end in (0, -1)):
        return None  # probably a bulk load, which `plain_puts.py` writes without decoding it
    operations = _checked(pairs, branch[:], request_bytes, max_response_bytes)
    if operations is None:
        return None

    counters = pairs.counters
    counters.ranges += compared
    if is_read:
        if compared + count > 1:
            counters.transactions += 1
    else:  # see `OperationCounters`; a write with prev_kv is two operations
        if compared > 1:
            counters.transactions += 1
        has_several_operations = operations[0][2] if count == 1 else count > 1
        if has_several_operations:
            counters.transactions += 1
    return _run(pairs, operations, succeeded, current, max_response_bytes > 0, changes)


def _checked(
    pairs: Pairs, branch: list[RequestOp], request_bytes: int, max_response_bytes: int
) -> list[_Operation] | None:
    """Returns the operations of a branch; None if one may fail or their results may exceed one step.

    `request_bytes` is the transaction's size. `max_response_bytes` is 0 if nobody awaits the response.
    """
    operations: list[_Operation] = []
    returned_keys = 0
    for union in branch:
        name = union.WhichOneof("request")
        if name == "request_put":
            put = union.request_put
            lease = put.lease
            if put.ignore_value or put.ignore_lease or (lease and not pairs.leases.exists(lease)):
                return None
            operations.append((_PUT, put, prev_kv := put.prev_kv))
            returned_keys += prev_kv
        elif name == "request_range":
            read = union.request_range
            if max_response_bytes and read.ByteSize() <= len(key := read.key) + _KEY_FIELD_BYTES:
                operations.append((_GET, key, False))
                returned_keys += 1
                continue
            if read.revision:
                return None
            if max_response_bytes:  # each earlier operation may put a key into the range
                returned_keys += pairs.keys_in(read) + len(operations) if read.range_end else 1
            operations.append((_RANGE, read, False))
        elif name == "request_delete_range" and not (delete := union.request_delete_range).range_end:
            operations.append((_DELETE, delete, prev_kv := delete.prev_kv))
            returned_keys += prev_kv
        else:
            return None
    returns_pairs = returned_keys and max_response_bytes
    fits = not returns_pairs or _fits(pairs, returned_keys, request_bytes, max_response_bytes)
    return operations if fits else None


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
    """Executes the operations of the chosen branch, and returns the transaction's result.

    `seen` is the current revision; after the first change, reads see the next one. Without `is_awaited`, the
    result has no responses. The changes are added to `changes`, unless that is None.
    """
    revision = seen + 1
    change_count = size_bytes = 0
    responses: list[Any] = []
    for kind, message, prev_kv in operations:
        if kind == _GET:
            pair = pairs.get(message, seen)
            size_bytes += len(pair or b"")
            responses.append(_new(RangeResult, (seen, (pair,), False, 1) if pair else (seen, (), False, 0)))
        elif kind == _RANGE and is_awaited:
            found = _read(pairs, message, seen)
            size_bytes += sum(map(len, found.kvs))
            responses.append(found)
        elif kind == _RANGE:
            pairs.counters.ranges += 1
        else:
            key = message.key
            previous = pairs.previous(key, revision, is_awaited) if prev_kv else None
            if kind == _PUT:
                pair = pairs.put(key, message.value, message.lease, revision, change_count)
            else:
                pairs.counters.deletes += 1
                pair = pairs.index.find(key, revision) and pairs.delete((key,), revision, change_count)[0]
            if pair is not None:
                seen = revision
                change_count += 1
                if changes is not None:
                    changes.append(_new(Change, (key, pair, kind == _DELETE)))
            if is_awaited:
                size_bytes += len(previous or b"")
                responses.append(
                    _new(PutResult, (revision, previous))
                    if kind == _PUT
                    else DeleteRangeResult(seen, int(pair is not None), [previous] if previous else ())
                )
    return TxnResult(seen, succeeded, responses, False, size_bytes)


def _read(pairs: Pairs, request: RangeRequest, revision: int) -> RangeResult:
    found = pairs.short_range(request, revision, revision)
    if found is None:
        return run(with_pairs(pairs.range(request, revision, revision)))
    pairs.counters.ranges += 1
    return found
