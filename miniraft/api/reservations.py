"""How much memory requests for keys reserve for their responses: see `memory.py`.

Reads reserve as they go. A write cannot be undone once it is applied, so it measures beforehand what it would
return now. So does a read that sorts by value, which holds all pairs before it has the first of its result.
"""

from __future__ import annotations

from contextlib import closing
from typing import TYPE_CHECKING, TypeVar

from miniraft.errors import EtcdError
from miniraft.pb.rpc_pb2 import DeleteRangeRequest, PutRequest, RangeRequest, TxnRequest
from miniraft.storage.keyspace.results import RangeResult
from miniraft.storage.steps import PAUSE, SMALL_RESPONSE_BYTES, STEP_BYTES, STEP_KEYS, Pace

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from miniraft.api.call import Call
    from miniraft.member.auth.authorization import Authorization
    from miniraft.member.auth.users import Caller
    from miniraft.storage.keyspace.keyspace import Keyspace
    from miniraft.storage.keyspace.results import TxnResult
    from miniraft.storage.steps import Steps

Result = TypeVar("Result")
Write = TypeVar("Write", PutRequest, DeleteRangeRequest, TxnRequest)

_PAIRS_AND_RESPONSE = 2  # copies of a result that is encoded only when it is complete
_FEW_KEYS = 16
_BUSY_BYTES = 8 * STEP_BYTES


def reserving(call: Call, read: Steps[Result], *, keeps_pairs: bool = False) -> Steps[Result]:
    """Runs a read, and reserves memory for the pairs that it yields. Raises NoRoomError.

    `keeps_pairs`: they are encoded only when the read is complete, not step by step.
    """
    size_bytes = read_bytes = 0
    with closing(read):
        if call.context.memory.used_bytes > _BUSY_BYTES:
            yield PAUSE  # the first steps of many reads that arrive together would block the member
        try:
            while True:
                if pairs := next(read):
                    step_bytes = sum(map(len, pairs))
                    read_bytes += step_bytes
                    size_bytes += call.memory_for(step_bytes, len(pairs))
                    if size_bytes > SMALL_RESPONSE_BYTES:  # the response, and the pairs that it is made of
                        call.reserve(size_bytes + (read_bytes if keeps_pairs else step_bytes))
                yield pairs
        except StopIteration as end:
            result: Result = end.value
            return result


def reserve_for_encoding(call: Call, result: TxnResult) -> None:
    """Reserves memory for the response to a read-only transaction. Raises NoRoomError."""
    pairs = [one.kvs for one in result.responses if isinstance(one, RangeResult)]
    if sum(map(len, pairs)) <= STEP_KEYS:  # more were read in steps, and have their memory
        size_bytes = sum(len(pair) for kvs in pairs for pair in kvs)
        if size_bytes > SMALL_RESPONSE_BYTES:
            call.reserve(size_bytes + call.memory_for(size_bytes))


async def reserve_for_sorting(call: Call, request: RangeRequest | TxnRequest) -> None:
    """Reserves memory for the ranges of a read that are sorted by value. Raises NoRoomError."""
    ranges = [one for one in _ranges(request) if one.sort_target == RangeRequest.VALUE]
    if ranges:
        call.reserve(await _measure(call, ranges))


async def reserve_for_write(
    call: Call, request: Write, authorize: Callable[[Authorization, Caller, Write], None]
) -> None:
    """Reserves memory for the pairs that a write may return. Raises NoRoomError."""
    ranges, authorization = list(_ranges(request)), call.service.authorization
    if not ranges:
        return
    if authorization.enabled:
        caller = await call.caller()
        try:
            authorize(authorization, caller, request)
        except EtcdError:
            return  # nothing is read for this caller; the verdict that counts is that of the entry's apply
    if call.claim is None and _are_small_gets(call.service.member.keyspace, ranges):
        return
    size_bytes = await _measure(call, ranges)
    if size_bytes > _PAIRS_AND_RESPONSE * SMALL_RESPONSE_BYTES or call.claim is not None:
        call.reserve(size_bytes)
        call.context.memory.settle(call, size_bytes)  # other calls need not wait for the commit


def _are_small_gets(keyspace: Keyspace, ranges: Sequence[RangeRequest]) -> bool:
    """Whether the ranges are a few single keys whose response needs no reservation, even as JSON."""
    keys = [one.key for one in ranges if not (one.range_end or one.revision)]
    return len(keys) == len(ranges) <= _FEW_KEYS and not keyspace.gets_more_than(
        keys, SMALL_RESPONSE_BYTES // 2
    )


def _ranges(request: RangeRequest | PutRequest | DeleteRangeRequest | TxnRequest) -> Iterator[RangeRequest]:
    """Yields the ranges whose pairs a request holds or returns; for a transaction, those of both branches."""
    if isinstance(request, TxnRequest):
        for operation in request.success[:] + request.failure[:]:
            if kind := operation.WhichOneof("request"):
                yield from _ranges(getattr(operation, kind))
    elif isinstance(request, RangeRequest):
        if not request.count_only:
            yield request
    elif request.prev_kv:
        yield RangeRequest(key=request.key, range_end=getattr(request, "range_end", b""))


async def _measure(call: Call, ranges: Sequence[RangeRequest]) -> int:
    size_bytes, pairs = await call.service.read_in_turns(lambda keyspace: _sizes(keyspace, ranges))
    return _PAIRS_AND_RESPONSE * call.memory_for(size_bytes, pairs)


def _sizes(keyspace: Keyspace, ranges: Sequence[RangeRequest]) -> Steps[tuple[int, int]]:
    """Returns the size and the number of the pairs in the ranges."""
    size_bytes, count, pace = 0, 0, Pace()
    for request in ranges:
        with closing(keyspace.preview_in_steps(_as_held(request))) as steps:
            for pairs in steps:
                read_bytes = sum(map(len, pairs))
                size_bytes, count = size_bytes + read_bytes, count + len(pairs)
                if not pairs or pace.ends_step(len(pairs), read_bytes):
                    yield PAUSE
        if pace.ends_step(1):
            yield PAUSE
    return size_bytes, count


def _as_held(request: RangeRequest) -> RangeRequest:
    """Returns a request for the pairs that are in memory at some time while `request` is served."""
    if request.sort_target != RangeRequest.VALUE:
        return request
    return RangeRequest(key=request.key, range_end=request.range_end, revision=request.revision)
