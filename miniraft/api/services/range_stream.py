"""KV.RangeStream of etcd 3.7: a range whose pairs are sent in parts."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING

from miniraft.api.operation import stream
from miniraft.api.responses.encoding import long_range_response
from miniraft.api.responses.memory import ResponseMemoryExhausted
from miniraft.api.responses.pieces import enclosed
from miniraft.api.responses.reservations import reserving
from miniraft.errors import Code, KnownError
from miniraft.member.validation import check_range
from miniraft.pb import rpc_pb2 as rpc
from miniraft.pb.kv_pb2 import KeyValue
from miniraft.storage.keyspace.ranges import has_bounds, is_in_key_order, with_pairs
from miniraft.storage.keyspace.results import RangeResult
from miniraft.storage.steps import Pace

if TYPE_CHECKING:
    from miniraft.api.call import StreamCall

_FIRST_PART_KEYS = 10
_MAX_PART_BYTES = 16 << 20  # ends a part whose number of keys was chosen for smaller values
_RANGE_RESPONSE = b"\x0a"  # RangeStreamResponse.range_response


class _SortUnsupported(KnownError):
    code = Code.UNIMPLEMENTED
    message = "RangeStream does not support custom sort orders"


class _FiltersUnsupported(KnownError):
    code = Code.UNIMPLEMENTED
    message = "RangeStream does not support revision filters"


@stream("/etcdserverpb.KV/RangeStream", is_finite=True)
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
        began, result = call.context.seconds(), None
        try:
            result = await _read_part(call, request, sys.maxsize if first is None else _MAX_PART_BYTES)
        finally:
            call.context.range_seconds[result is not None].observe(call.context.seconds() - began)
        await call.require_read(request.key, request.range_end)  # other work may have revoked it
        if first is None:
            first = result._replace(kvs=())
            request.revision = request.revision if request.revision > 0 else first.revision
        if left is not None:
            left -= len(result.kvs)
        if not result.more or left == 0:
            await _send_part(call, call.header_field(first.revision), result._replace(count=first.count))
            return
        sent_bytes = await _send_part(call, b"", RangeResult(0, result.kvs, False, 0))
        part_keys = _next_part_keys(len(result.kvs), sent_bytes, service.member.limits.max_request_bytes)
        request.key = KeyValue.FromString(result.kvs[-1]).key + b"\0"
        del result  # not counted while the client does not read
        await call.wait_for_capacity()
        await service.turns.next()


async def _read_part(call: StreamCall, request: rpc.RangeRequest, max_bytes: int) -> RangeResult:
    """Reads the pairs of one response, once there is memory for them."""
    while True:
        try:
            return await call.service.read_in_turns(
                lambda keyspace: with_pairs(
                    reserving(call, keyspace.range_in_steps(request), keeps_pairs=True), max_bytes
                )
            )
        except ResponseMemoryExhausted as error:
            size_bytes = error.size_bytes  # waiting here would keep the pairs, through the traceback
        await call.context.memory.wait(call, size_bytes)


async def _send_part(call: StreamCall, header: bytes, result: RangeResult) -> int:
    """Sends one part of the range; returns its size in bytes. `header` is empty except in the last."""
    response = await call.service.in_turns(long_range_response(header, result, Pace()))
    call.send_now(enclosed(_RANGE_RESPONSE, response))
    return sum(map(len, response))


def _next_part_keys(part_keys: int, part_bytes: int, target_bytes: int) -> int:
    """Adjusts the number of keys so that parts have about the target size."""
    if part_bytes * 2 <= target_bytes:
        return part_keys * 2
    return max(1, part_keys // 2) if part_bytes > target_bytes else part_keys


def _check_range_stream(request: rpc.RangeRequest) -> None:
    """Validates the request like a Range; also refuses sorting and revision filters as UNIMPLEMENTED."""
    check_range(request)
    if not is_in_key_order(request):
        raise _SortUnsupported
    if has_bounds(request):
        raise _FiltersUnsupported
