"""The KV service: reads and writes of keys, transactions and compaction."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, TypeVar

from miniraft.api.memory import NoRoomError
from miniraft.api.operation import replicated, stream, unary
from miniraft.api.pieces import enclosed
from miniraft.api.reservations import reserve_for_encoding, reserve_for_sorting, reserve_for_write, reserving
from miniraft.api.responses import (
    delete_range_response,
    long_range_response,
    put_response,
    range_response,
    range_response_while_reading,
    txn_response,
    update_response,
)
from miniraft.errors import Code, KnownError, LearnerUnsupported
from miniraft.member.auth.authorization import Authorization
from miniraft.member.commands import RequestKind
from miniraft.member.validation import (
    check_delete_range,
    check_put,
    check_range,
    check_txn,
    is_serializable,
    put_cost,
    txn_cost,
)
from miniraft.pb import rpc_pb2 as rpc
from miniraft.pb.kv_pb2 import KeyValue
from miniraft.storage.keyspace.plain_puts import conditional_puts, is_plain_get, key_of_plain_get, plain_put
from miniraft.storage.keyspace.ranges import has_bounds, with_pairs
from miniraft.storage.keyspace.results import RangeResult
from miniraft.storage.steps import SMALL_RESPONSE_BYTES, Pace, begin, run

if TYPE_CHECKING:
    from collections.abc import Coroutine

    from miniraft.api.call import Call, StreamCall
    from miniraft.api.operation import Answer
    from miniraft.member.apply import StateMachine
    from miniraft.storage.keyspace.keyspace import Keyspace
    from miniraft.storage.keyspace.results import CompactionResult, DeleteRangeResult, PutResult, TxnResult
    from miniraft.storage.steps import Steps

Result = TypeVar("Result")

_KV = "/etcdserverpb.KV/"


# Reading --------------------------------------------------------------------------------------
_KEY = 0x0A  # RangeRequest.key: field 1, its length in one byte if that is below 128
_READ = "read-only range"  # the operation's name in the log if it is slow
_SERIALIZABLE = b"\x38\x01"  # RangeRequest.serializable: field 7, true


def _serve_get(call: Call, raw: bytes) -> bytes | Coroutine[Any, None, bytes] | None:
    """Fast path for a Range of a single key without options, recognised by its bytes."""
    service = call.route.context.service
    if len(raw) < 3 or raw[0] != _KEY or not 0 < raw[1] < 128:
        return None
    call.is_read = True
    if raw[1] == len(raw) - 2 and not service.member.is_learner:
        return _get_linearizable(call, raw[2:])
    if raw[1] == len(raw) - 4 and raw.endswith(_SERIALIZABLE) and not service.authorization.enabled:
        applies = service.member.figures.applies
        began = applies.clock()
        response = _get(call, raw[2:-2])
        applies.read(_READ, began)
        return response
    return None


async def _get_linearizable(call: Call, key: bytes) -> bytes:
    service = call.route.context.service
    applies = service.member.figures.applies
    began = applies.clock()
    try:
        await service.read_index()
        if service.authorization.enabled:
            await call.require_read(key)
        return _get(call, key)
    finally:
        applies.read(_READ, began)  # includes the read index round


def _get(call: Call, key: bytes) -> bytes:
    context = call.route.context
    result = context.service.member.keyspace.get(key)
    return range_response(context.headers.field(result.revision), result)


@unary(_KV + "Range", json="kv/range", on_learner=True, quick=_serve_get)
async def range_(call: Call, request: rpc.RangeRequest) -> bytes | list[bytes]:
    """Reads keys. A linearizable read needs a read index round; a serializable one is answered at once."""
    context = call.route.context
    service = context.service
    applies = service.member.figures.applies
    began = applies.clock()
    call.is_read = True
    try:
        check_range(request)
        if not request.serializable and not call.is_repeated:
            if service.member.is_learner:
                raise LearnerUnsupported
            await service.read_index()
        if service.authorization.enabled:
            await call.require_read(request.key, request.range_end)
        keyspace = service.member.keyspace
        if request.range_end and not keyspace.is_small(request):
            return await _read_in_steps(call, request)
        result = keyspace.range(request)
    finally:
        applies.read(_READ, began)
    return range_response(context.headers.field(result.revision), result)


async def _read_in_steps(call: Call, request: rpc.RangeRequest) -> list[bytes]:
    """Reads many or large keys in steps, with other work in between. Returns the response in pieces."""
    await reserve_for_sorting(call, request)
    return await call.service.read_in_turns(
        lambda keyspace: range_response_while_reading(
            call.context.headers, reserving(call, keyspace.range_in_steps(request))
        )
    )


# Writing --------------------------------------------------------------------------------------
def _serve_plain_put(call: Call, raw: bytes) -> Coroutine[Any, None, bytes] | None:
    """Fast path for a plain put, recognised by its bytes; it needs no validation."""
    return _propose_put(call) if plain_put(raw) is not None and _has_space(call) else None


async def _propose_put(call: Call) -> bytes:
    result = await call.propose(RequestKind.PUT, call.raw)
    return put_response(call.header_field(result.revision), result)


def _has_space(call: Call) -> bool:
    """Whether the quota has room for a request of any size."""
    service = call.route.context.service
    return service.has_space_for(service.member.limits.max_cost_bytes)


async def _serve_put(call: Call, request: rpc.PutRequest) -> bytes:
    await call.require_space(put_cost, request)
    check_put(request)
    if request.prev_kv:
        await reserve_for_write(call, request, Authorization.check_put)
    return await _propose_put(call)


@replicated(
    _KV + "Put",
    RequestKind.PUT,
    json="kv/put",
    cost=put_cost,
    authorize=Authorization.check_put,
    is_refused_when_corrupt=True,
    serve=_serve_put,
    quick=_serve_plain_put,
)
def put(state: StateMachine, request: rpc.PutRequest) -> PutResult:
    """Puts a key."""
    return state.keyspace.put(request)


async def _serve_delete_range(call: Call, request: rpc.DeleteRangeRequest) -> list[bytes]:
    check_delete_range(request)
    if request.prev_kv:
        await reserve_for_write(call, request, Authorization.check_delete_range)
    result = await call.propose(RequestKind.DELETE_RANGE, call.raw)
    return await call.service.in_turns(
        delete_range_response(call.header_field(result.revision), result, Pace())
    )


@replicated(
    _KV + "DeleteRange",
    RequestKind.DELETE_RANGE,
    json="kv/deleterange",
    authorize=Authorization.check_delete_range,
    is_refused_when_corrupt=True,
    serve=_serve_delete_range,
)
def delete_range(
    state: StateMachine, request: rpc.DeleteRangeRequest
) -> DeleteRangeResult | Steps[DeleteRangeResult]:
    """Deletes keys."""
    return _begin(state.keyspace, request, state.keyspace.delete_range_in_steps(request))


def _begin(
    keyspace: Keyspace, request: rpc.DeleteRangeRequest | rpc.TxnRequest, write: Steps[Result]
) -> Result | Steps[Result]:
    """Runs the first step of a write; returns its result if that completes it, else the remaining steps."""
    begun = begin(write)
    # Most writes are complete by now, so `is_small` is checked only for the others.
    return run(write) if begun is write and keyspace.is_small(request) else begun


def _serve_conditional_puts(call: Call, raw: bytes) -> Coroutine[Any, None, Answer] | None:
    """Fast path for a transaction of plain puts, of which only the number of operations has to be checked."""
    txn = conditional_puts(raw)
    if txn is None or not all(map(is_plain_get, txn.otherwise)) or not _has_space(call):
        return None
    member = call.route.context.service.member
    if max(len(txn.conditions), len(txn.puts), len(txn.otherwise)) > member.limits.max_txn_operations:
        return None
    keys = txn.otherwise and [key_of_plain_get(operation) for operation in txn.otherwise]
    needs_memory = keys and member.keyspace.gets_more_than(keys, SMALL_RESPONSE_BYTES)
    return None if needs_memory else _propose_txn(call)


async def _propose_txn(call: Call) -> Answer:
    result = await call.propose(RequestKind.TXN, call.raw)
    header = call.header_field(result.revision)
    return update_response(header, result) or await call.service.in_turns(
        txn_response(header, result, Pace())
    )


def _apply_conditional_puts(state: StateMachine, raw: bytes) -> TxnResult | Steps[TxnResult] | None:
    txn = conditional_puts(raw)
    return None if txn is None else state.keyspace.put_if(txn.conditions, txn.puts)


async def _serve_txn(call: Call, request: rpc.TxnRequest) -> Answer:
    """Serves a transaction. One that cannot write is served as a read, without a log entry."""
    service = call.service
    await call.require_space(txn_cost, request)
    if check_txn(request, service.member.limits.max_txn_operations):
        await reserve_for_write(call, request, Authorization.check_txn)
        return await _propose_txn(call)
    call.is_read = True
    result = await _read_txn(call, request)
    reserve_for_encoding(call, result)
    return await call.service.in_turns(txn_response(call.header_field(result.revision), result, Pace()))


async def _read_txn(call: Call, request: rpc.TxnRequest) -> TxnResult:
    service = call.service
    applies = service.member.figures.applies
    began = applies.clock()
    try:
        if not is_serializable(request) and not call.is_repeated:
            await service.read_index()
        if service.authorization.enabled:
            service.authorization.check_txn(await call.caller(), request)
        if service.member.keyspace.is_small(request):
            return service.member.keyspace.read_only_txn(request)
        await reserve_for_sorting(call, request)
        return await service.read_in_turns(
            lambda keyspace: reserving(call, keyspace.read_only_txn_in_steps(request), keeps_pairs=True)
        )
    finally:
        applies.read("read-only txn", began)


@replicated(
    _KV + "Txn",
    RequestKind.TXN,
    json="kv/txn",
    cost=txn_cost,
    authorize=Authorization.check_txn,
    is_refused_when_corrupt=True,
    serve=_serve_txn,
    quick=_serve_conditional_puts,
    apply_plain=_apply_conditional_puts,
)
def txn(state: StateMachine, request: rpc.TxnRequest) -> TxnResult | Steps[TxnResult]:
    """Evaluates the comparisons and runs one of the two branches."""
    return _begin(state.keyspace, request, state.keyspace.txn_in_steps(request))


async def _serve_compact(call: Call, _request: rpc.CompactionRequest) -> bytes:
    await call.require_root()
    result = await call.service.propose(RequestKind.COMPACT, call.raw)
    return call.header_field(result.revision)


@replicated(
    _KV + "Compact",
    RequestKind.COMPACT,
    json="kv/compaction",
    authorize=None,
    is_refused_when_corrupt=True,
    serve=_serve_compact,
)
def compact(state: StateMachine, request: rpc.CompactionRequest) -> CompactionResult:
    """Discards the history before a revision."""
    result = state.keyspace.compact(request)
    state.compaction_recorded = True
    return result


# Reading in parts (etcd 3.7) -------------------------------------------------------------------
_FIRST_PART_KEYS = 10
_RANGE_RESPONSE = b"\x0a"  # RangeStreamResponse.range_response


class _SortUnsupported(KnownError):
    code = Code.UNIMPLEMENTED
    message = "RangeStream does not support custom sort orders"


class _FiltersUnsupported(KnownError):
    code = Code.UNIMPLEMENTED
    message = "RangeStream does not support revision filters"


@stream(_KV + "RangeStream", is_finite=True)
async def range_stream(call: StreamCall) -> None:
    """Reads keys in key order at a single revision, and sends them in parts.

    The header, `more` and `count` are sent only with the last part. They are those of a Range at the time of
    the first part, so that a watch from the header's revision on gets every write that the parts lack.
    """
    service = call.service
    request = await call.receive(rpc.RangeRequest) or rpc.RangeRequest()
    _check_range_stream(request)
    if not request.serializable:
        await service.read_index()
    await call.require_read(request.key, request.range_end)
    call.meter()
    await _send_parts(call, request)


async def _send_parts(call: StreamCall, request: rpc.RangeRequest) -> None:
    service = call.service
    left = request.limit if request.limit > 0 else None  # None: no limit
    part_keys = _FIRST_PART_KEYS
    first: RangeResult | None = None  # without its pairs; later results only count the remaining keys
    while True:
        request.limit = part_keys if left is None else min(part_keys, left)
        result = await _read_part(call, request)
        if first is None:
            first = result._replace(kvs=())
            request.revision = request.revision if request.revision > 0 else first.revision
        if left is not None:
            left -= len(result.kvs)
        if not result.more or left == 0:
            await _send_part(call, call.header_field(first.revision), result._replace(count=first.count))
            return
        sent_bytes = await _send_part(call, b"", RangeResult(0, result.kvs, False, 0))
        part_keys = _next_part_keys(part_keys, sent_bytes, service.member.limits.max_request_bytes)
        request.key = KeyValue.FromString(result.kvs[-1]).key + b"\0"
        del result  # not counted while the client does not read
        await call.wait_for_room()
        await service.turns.next()  # let other work run; it may revoke the client's permissions
        await call.require_read(request.key, request.range_end)


async def _read_part(call: StreamCall, request: rpc.RangeRequest) -> RangeResult:
    """Reads the pairs of one response, once there is memory for them."""
    while True:
        try:
            return await call.service.read_in_turns(
                lambda keyspace: with_pairs(
                    reserving(call, keyspace.range_in_steps(request), keeps_pairs=True)
                )
            )
        except NoRoomError as error:
            size_bytes = error.size_bytes  # waiting here would keep the pairs, through the traceback
        await call.context.memory.wait(call, size_bytes)
        await call.require_read(request.key, request.range_end)


async def _send_part(call: StreamCall, header: bytes, result: RangeResult) -> int:
    """Sends one response; returns its size in bytes."""
    response = await call.service.in_turns(long_range_response(header, result, Pace()))
    call.send_now(enclosed(_RANGE_RESPONSE, response))
    return sum(map(len, response))


def _next_part_keys(part_keys: int, part_bytes: int, target_bytes: int) -> int:
    """Adjusts the number of keys so that parts have about the target size."""
    if part_bytes * 2 <= target_bytes:
        return part_keys * 2
    return max(1, part_keys // 2) if part_bytes > target_bytes else part_keys


def _check_range_stream(request: rpc.RangeRequest) -> None:
    """Raises what a Range raises, and UNIMPLEMENTED for options that need all pairs at once."""
    check_range(request)
    in_key_order = (
        request.sort_target == rpc.RangeRequest.KEY and request.sort_order != rpc.RangeRequest.DESCEND
    )
    if request.sort_order != rpc.RangeRequest.NONE and not in_key_order:
        raise _SortUnsupported
    if has_bounds(request):
        raise _FiltersUnsupported
