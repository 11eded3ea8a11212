"""Finds the ranges of a request whose key is above their end. They hold no key, but need permission."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from miniraft.pb.rpc_pb2 import DeleteRangeRequest
from miniraft.storage.keyspace.key_ranges import OPEN_END

if TYPE_CHECKING:
    from collections.abc import Iterator

    from miniraft.pb.rpc_pb2 import TxnRequest


class InvertedRange(NamedTuple):
    """An inverted range, and the permission that it needs."""

    key: bytes
    range_end: bytes
    is_write: bool


def is_inverted(key: bytes, range_end: bytes) -> bool:
    """Returns whether a range ends below its key."""
    return OPEN_END < range_end < key


def inverted_ranges(request: DeleteRangeRequest | TxnRequest) -> Iterator[InvertedRange]:
    """Yields the inverted ranges of a deletion, or of a transaction's comparisons and both its branches."""
    if isinstance(request, DeleteRangeRequest):
        if is_inverted(request.key, request.range_end):
            yield InvertedRange(request.key, request.range_end, is_write=True)
            if request.prev_kv:
                yield InvertedRange(request.key, request.range_end, is_write=False)
        return
    ranges = [(compare.key, compare.range_end) for compare in request.compare[:]]
    for operation in (*request.success[:], *request.failure[:]):
        kind = operation.WhichOneof("request")
        if kind == "request_range":
            ranges.append((operation.request_range.key, operation.request_range.range_end))
        elif kind in ("request_delete_range", "request_txn"):
            yield from inverted_ranges(getattr(operation, kind))
    yield from (InvertedRange(*keys, is_write=False) for keys in ranges if is_inverted(*keys))
