"""Fast path for plain puts, which have only a key and a value: recognised by their bytes, without decoding.

Nearly all puts are plain, and decoding a message takes longer than storing the pair. The stored pair also
starts and ends with the same bytes as the request:

    PutRequest   0a length key                                           12 length value
    KeyValue     0a length key   10 create   18 modified   20 version    2a length value
"""

from __future__ import annotations

from functools import cache
from typing import TYPE_CHECKING, Final, NamedTuple, TypeAlias

from google.protobuf.message import DecodeError

from miniraft.pb.log_pb2 import Operations
from miniraft.wire import varint

if TYPE_CHECKING:
    from miniraft.pb.rpc_pb2 import Compare

# The key, the encoded key field, and the value with its encoded length.
PlainPut: TypeAlias = tuple[bytes, bytes, bytes]

# Tags of fields
_KEY: Final = 0x0A  # PutRequest.key and RangeRequest.key
_GET: Final = 0x0A  # RequestOp.request_range
_FIELD: Final = b"\x12"  # PutRequest.value and RequestOp.request_put

_ONE_BYTE: Final = 1 << 7  # lengths below this are encoded in one byte
_MAX_OPERATIONS: Final = 16_384  # a longer transaction must be validated before any time is spent on it
_MAX_BYTES: Final = 1 << 12  # for larger requests, copying the bytes outweighs the gain


@cache
def _field_start(size_bytes: int) -> bytes:
    """Returns the encoded tag and length of a field whose total size is `size_bytes`."""
    length = size_bytes - 2 if size_bytes - 2 < _ONE_BYTE else size_bytes - 3
    if length > 0:
        start = _FIELD + varint(length)
        if len(start) + length == size_bytes:
            return start
    return bytes(size_bytes + 1)  # no field has this size; the result is too long to be a prefix of one


def plain_put(request: bytes, start: int = 0) -> PlainPut | None:
    """Returns the put in a serialized PutRequest, which starts at `start`, or None if it is not plain."""
    size = len(request)
    if not start + 2 < size < _MAX_BYTES or request[start] != _KEY or not 0 < request[start + 1] < _ONE_BYTE:
        return None
    end = start + 2 + request[start + 1]
    if end < size and request.startswith(_field_start(size - end), end):
        return request[start + 2 : end], request[start:end], request[end + 1 :]
    return None


class ConditionalPuts(NamedTuple):
    """A transaction that contains only plain puts if its conditions hold."""

    conditions: list[Compare]  # each on one key; may be empty
    puts: list[PlainPut]  # of different keys
    otherwise: list[bytes]  # the serialized RequestOps of the other branch, not decoded


def conditional_puts(request: bytes) -> ConditionalPuts | None:
    """Returns the puts and conditions of a serialized TxnRequest, or None if it contains anything else.

    Also returns None for bytes that are not a TxnRequest.
    """
    try:
        operations = Operations.FromString(request)
    except DecodeError:
        return None
    if len(request) > _MAX_OPERATIONS and _operation_count(operations) > _MAX_OPERATIONS:
        return None
    puts: list[PlainPut] = []
    for operation in operations.success[:]:
        size = len(operation)
        if size >= _MAX_BYTES or not operation.startswith(start := _field_start(size)):
            return None
        put = plain_put(operation, len(start))
        if put is None:
            return None
        puts.append(put)
    if not puts or (len(puts) > 1 and len({key for key, _, _ in puts}) < len(puts)):
        return None
    conditions = operations.compare[:]
    for condition in conditions:
        if condition.range_end or not condition.key:
            return None
    return ConditionalPuts(conditions, puts, operations.failure[:])


def _operation_count(operations: Operations) -> int:
    return len(operations.compare) + len(operations.success) + len(operations.failure)


def is_plain_get(operation: bytes) -> bool:
    """Returns whether a serialized RequestOp reads one key, without other options."""
    size = len(operation)
    return 4 < size < _ONE_BYTE and operation.startswith(bytes((_GET, size - 2, _KEY, size - 4)))


def key_of_plain_get(operation: bytes) -> bytes:
    """Returns the key of a serialized RequestOp for which `is_plain_get` holds."""
    return operation[4:]


def put_bytes(put: PlainPut) -> int:
    """Returns the total size of the key and the value."""
    key, _, value = put
    length = len(value) - 1
    return len(key) + (length if length < _ONE_BYTE else length - 1)
