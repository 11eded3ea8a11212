"""How much memory requests for keys reserve for their responses: see `memory.py`.

Reads reserve as they go. A write cannot be undone once it is applied, so it first asks the index for the size
of what it would return now. So does a read that sorts by value, which holds all pairs before it has the first
of its result.

A response is one message, which the member holds as a whole. One that would exceed --max-response-bytes is
refused by the same estimate, before anything is read or written.

A write exceeds its reservation if other writes enlarge its pairs meanwhile. One whose result outgrows the
limit stops collecting it, and continues as on a member whose client does not wait, so the limit may differ
between members.

The estimate also counts the values that `ignore_value` copies. A sort by value with a limit of 500 or more
counts the whole range.

The estimate counts both branches of a transaction, and for a range sorted by anything but the key, the
largest values.
"""

from __future__ import annotations

from contextlib import closing
from typing import TYPE_CHECKING, TypeVar

from miniraft.errors import Code, EtcdError
from miniraft.pb.rpc_pb2 import DeleteRangeRequest, PutRequest, RangeRequest, TxnRequest
from miniraft.storage.keyspace.results import RangeResult
from miniraft.storage.steps import PAUSE, SMALL_RESPONSE_BYTES, STEP_BYTES, STEP_KEYS

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from miniraft.api.call import Call
    from miniraft.member.auth.authorization import Authorization
    from miniraft.member.auth.users import AuthenticatedUser
    from miniraft.member.member import Member
    from miniraft.member.validation import Returning
    from miniraft.storage.keyspace.results import TxnResult
    from miniraft.storage.steps import Steps

Result = TypeVar("Result")
Write = TypeVar("Write", PutRequest, DeleteRangeRequest, TxnRequest)

_PAIRS_AND_RESPONSE = 2  # copies of a result that is encoded only when it is complete
_BY_VALUE = RangeRequest.VALUE
_BUSY_BYTES = 8 * STEP_BYTES
_UNSTORED_COPIES = 2  # changes that the store's size does not include: pending ones, and those of a commit


def reserving(call: Call, read: Steps[Result], *, keeps_pairs: bool = False) -> Steps[Result]:
    """Runs a read, and reserves memory for the pairs that it yields. Raises ResponseMemoryExhausted.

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
    """Reserves memory for the response to a read-only transaction. Raises ResponseMemoryExhausted."""
    if result.size_bytes > SMALL_RESPONSE_BYTES and not result.is_too_large:
        count = sum(len(response.kvs) for response in result.responses if isinstance(response, RangeResult))
        if count <= STEP_KEYS:  # more were read in steps, and have their memory
            call.reserve(result.size_bytes + call.memory_for(result.size_bytes))


async def reserve_for_read(call: Call, returning: Sequence[Returning]) -> None:
    """Refuses a read that is too large, and reserves memory for its ranges that are sorted by value.

    Raises RESOURCE_EXHAUSTED, ResponseMemoryExhausted.
    `returning` are the request's operations that return key-value pairs.
    """
    ranges = [*map(_range_of, returning)]
    if _may_be_too_large(call.service.member, ranges):
        await _measure(call, ranges)
    if by_value := [request for request in ranges if request.sort_target == _BY_VALUE]:
        call.reserve(_PAIRS_AND_RESPONSE * call.memory_for(*await _measure(call, by_value)))


def _may_be_too_large(member: Member, ranges: Sequence[RangeRequest]) -> bool:
    """A quick test of whether these ranges could exceed --max-response-bytes.

    It spares most reads the search of the index: the whole keyspace is small enough, or their limit is.
    """
    max_bytes = member.keyspace.max_response_bytes
    all_bytes = member.store.uncompressed_bytes() + _UNSTORED_COPIES * member.limits.max_unstored_bytes
    return len(ranges) * all_bytes > max_bytes and member.keyspace.preview(ranges, max_bytes) is None


async def reserve_for_write(
    call: Call,
    request: Write,
    returning: Sequence[Returning],
    authorize: Callable[[Authorization, AuthenticatedUser, Write], None],
) -> None:
    """Reserves memory for the pairs that a write may return, in either branch.

    Raises RESOURCE_EXHAUSTED if they are too large, ResponseMemoryExhausted.
    `returning` are the request's operations that return pairs. A caller whom `authorize` refuses gets that
    error, and learns nothing about their size.
    """
    service = call.route.context.service
    if service.authorization.enabled:
        await call.permit_write(authorize, request)
    ranges = [*map(_range_of, returning)]
    size = service.member.keyspace.preview(ranges, SMALL_RESPONSE_BYTES // 2)
    size_bytes = _PAIRS_AND_RESPONSE * call.memory_for(*(size or await _measure(call, ranges)))
    if size_bytes > _PAIRS_AND_RESPONSE * SMALL_RESPONSE_BYTES or call.claim is not None:
        call.reserve(size_bytes)
        call.context.memory.settle(call, size_bytes)  # other calls need not wait for the commit


def _range_of(request: Returning) -> RangeRequest:
    """Returns a range request that covers all pairs which serving `request` may hold in memory."""
    if not isinstance(request, RangeRequest):
        return RangeRequest(key=request.key, range_end=getattr(request, "range_end", b""))
    if request.sort_target != _BY_VALUE:
        return request
    kept = RangeRequest()
    kept.CopyFrom(request)
    kept.keys_only = False
    if request.limit >= STEP_KEYS:
        kept.limit = 0  # with a small limit, the sort drops the other pairs at once
    return kept


async def _measure(call: Call, ranges: Sequence[RangeRequest]) -> tuple[int, int]:
    """Returns about the size and the number of the pairs. Raises RESOURCE_EXHAUSTED if they are too large."""
    size_bytes, count = await call.service.read_in_turns(lambda keyspace: keyspace.preview_in_steps(ranges))
    if size_bytes > call.service.member.keyspace.max_response_bytes:
        raise too_large(call, f"the request reads about {size_bytes} bytes at once")
    return size_bytes, count


def too_large(call: Call, what: str, code: Code = Code.RESOURCE_EXHAUSTED) -> EtcdError:
    """Returns the error for a response beyond --max-response-bytes. `what` begins its message."""
    return EtcdError(
        code,
        f"etcdserver: {what}, and --max-response-bytes is {call.service.member.keyspace.max_response_bytes}: "
        "ask for fewer keys (--limit), or without values (--keys-only, no --prev-kv), or raise that flag",
    )
