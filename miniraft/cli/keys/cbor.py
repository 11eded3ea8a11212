"""Reads the CBOR (RFC 8949) in which Kubernetes may store custom resources, as the JSON that it stands for.

Kubernetes writes texts as byte strings, and tags the byte strings that JSON would have in base64.
The library cbor2 has no pure Python build, which the playground needs, and decodes tags into cyclic lists,
patterns and dates. Here, time and memory are linear in the value's size.
"""

from __future__ import annotations

import struct
from base64 import b64encode
from io import BytesIO
from typing import Any, Final

MAGIC: Final = b"\xd9\xd9\xf7"  # the tag "self-described CBOR"
_UNSIGNED, _NEGATIVE, _BYTES, _TEXT, _ARRAY, _MAP, _TAG, _SIMPLE = range(8)
_ARGUMENT_BYTES: Final = {24: 1, 25: 2, 26: 4, 27: 8}
_FLOATS: Final = {25: ">e", 26: ">f", 27: ">d"}
_CONSTANTS: Final = {20: False, 21: True, 22: None}
_BASE64_TAG: Final = 22
_MAX_DEPTH: Final = 200


def read(value: bytes) -> Any:
    """Decodes a value that consists of exactly one CBOR item.

    Raises ValueError, also for forms that Kubernetes never writes.
    """
    stream = BytesIO(value)
    item = _item(stream, _MAX_DEPTH)
    if stream.read(1):
        raise ValueError("bytes after the item")
    return item


def _take(stream: BytesIO, count: int) -> bytes:
    data = stream.read(min(count, 1 << 31))
    if len(data) < count:
        raise ValueError("it ends too early")
    return data


def _field_name(stream: BytesIO, depth: int) -> str:
    name = _item(stream, depth)
    if isinstance(name, str):
        return name
    raise ValueError("a field's name is not a text")


def _item(stream: BytesIO, depth: int, *, is_base64: bool = False) -> Any:
    kind, info = divmod(_take(stream, 1)[0], 32)
    if info > max(_ARGUMENT_BYTES) or not depth:
        raise ValueError("an indefinite length, or nested too deeply")
    encoded = _take(stream, _ARGUMENT_BYTES.get(info, 0))
    argument = int.from_bytes(encoded) if encoded else info
    if kind in (_UNSIGNED, _NEGATIVE):
        return argument if kind == _UNSIGNED else -1 - argument
    if kind in (_BYTES, _TEXT):
        data = _take(stream, argument)
        return (b64encode(data) if is_base64 else data).decode(errors="replace")
    if kind == _ARRAY:
        return [_item(stream, depth - 1) for _ in range(argument)]
    if kind == _MAP:
        return {_field_name(stream, depth - 1): _item(stream, depth - 1) for _ in range(argument)}
    if kind == _TAG:
        return _item(stream, depth - 1, is_base64=argument == _BASE64_TAG)
    if info in _FLOATS:
        return struct.unpack(_FLOATS[info], encoded)[0]
    if info not in _CONSTANTS:
        raise ValueError("a simple value that JSON lacks")
    return _CONSTANTS[info]
