"""Plain puts, which have only a key and a value: recognised by their bytes, so that many are applied at once.

Decoding a message takes longer than storing the pair. The stored pair also starts and ends with the same
bytes as the request:

    PutRequest   0a length key                                           12 length value
    KeyValue     0a length key   10 create   18 modified   20 version    2a length value
"""

from __future__ import annotations

from functools import cache
from typing import TYPE_CHECKING, Final, TypeAlias

from miniraft.common.wire import varint
from miniraft.pb.log_pb2 import Operations

if TYPE_CHECKING:
    from miniraft.pb.rpc_pb2 import TxnRequest

# The key, the encoded key field, and the value with its encoded length.
PlainPut: TypeAlias = tuple[bytes, bytes, bytes]

# Tags of fields
_KEY: Final = 0x0A  # PutRequest.key
_FIELD: Final = b"\x12"  # PutRequest.value and RequestOp.request_put

_ONE_BYTE: Final = 1 << 7  # lengths below this are encoded in one byte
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


def plain_puts(request: TxnRequest) -> list[PlainPut] | None:
    """Returns the puts of a transaction's first branch, or None if that contains anything else."""
    puts: list[PlainPut] = []
    for operation in Operations.FromString(request.SerializeToString()).success[:]:
        size = len(operation)
        if size >= _MAX_BYTES or not operation.startswith(start := _field_start(size)):
            return None
        put = plain_put(operation, len(start))
        if put is None:
            return None
        puts.append(put)
    return puts


def put_bytes(put: PlainPut) -> int:
    """Returns the total size of the key and the value."""
    key, _, value = put
    length = len(value) - 1
    return len(key) + (length if length < _ONE_BYTE else length - 1)
