"""The parts of protobuf's wire format needed to assemble messages, or look into them, by hand.

Key-value pairs and log entries are kept serialized, so a message that contains many of them is
assembled by concatenation. Building objects only to serialize them again would dominate the cost.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

UNSIGNED: Final = 1 << 64  # a negative number is encoded modulo this
_VARINT, _LENGTH_DELIMITED = 0, 2  # wire types

# A varint has seven bits per byte, lowest first; the high bit is set on every byte but the last.
_TWO_BYTE_BITS = 14
_TWO_BYTE_LIMIT = 1 << _TWO_BYTE_BITS
_LOW_MASK = _TWO_BYTE_LIMIT - 1
_BYTES = [bytes((value,)) for value in range(1 << 8)]
_LAST, _FURTHER = _BYTES[:0x80], _BYTES[0x80:]
# Lookup tables for the low 14 bits. Joining existing bytes objects builds them in a quarter of the time.
_SHORT = _LAST + [low + high for high in _LAST[1:] for low in _FURTHER]  # complete varints
_LOW = [low + high for high in _FURTHER for low in _FURTHER]  # the first two bytes of longer varints


def varint(value: int) -> bytes:
    """Returns `value` (0 <= value < 2**64) as a varint."""
    if value < _TWO_BYTE_LIMIT:
        return _SHORT[value]
    high = value >> _TWO_BYTE_BITS
    if high < _TWO_BYTE_LIMIT:
        return _LOW[value & _LOW_MASK] + _SHORT[high]
    return _LOW[value & _LOW_MASK] + varint(high)


def varints(values: list[int]) -> list[bytes]:
    """Encodes each value as a varint, faster than calling `varint` for each."""
    try:
        return [_SHORT[value] for value in values]
    except IndexError:
        return [*map(varint, values)]


def embedded(tag: bytes, payload: bytes) -> bytes:
    """Returns a length-delimited field: `tag` is the encoded field key."""
    return tag + varint(len(payload)) + payload


def repeated(tag: bytes, values: Sequence[bytes]) -> bytes:
    """Returns byte strings or serialized messages as a repeated field."""
    parts = [tag] * (3 * len(values))
    parts[1::3] = varints([*map(len, values)])
    parts[2::3] = values
    return b"".join(parts)


def embedded_fields(message: memoryview) -> Iterator[tuple[int, memoryview | None]]:
    """Yields the number of each field, with its payload if it is length-delimited. Copies nothing.

    Ends at a field that is cut off, or is neither length-delimited nor a varint.
    """
    position = 0
    try:
        while position < len(message):
            key, position = _read_varint(message, position)
            value, position = _read_varint(message, position)
            if key & 7 == _VARINT:
                yield key >> 3, None
            elif key & 7 == _LENGTH_DELIMITED:
                yield key >> 3, message[position : position + value]
                position += value
            else:
                return
    except IndexError:
        return


def read_fields(message: bytes) -> list[tuple[int, int | bytes]] | None:
    """Returns the number and content of each field, or None if the bytes are no such message.

    For data that may be anything. Only varints and length-delimited fields are accepted.
    """
    view, position = memoryview(message), 0
    fields: list[tuple[int, int | bytes]] = []
    try:
        while position < len(message):
            key, position = _read_varint(view, position)
            value, position = _read_varint(view, position)
            if key >> 3 and key & 7 == _VARINT:
                fields.append((key >> 3, value))
            elif key >> 3 and key & 7 == _LENGTH_DELIMITED and position + value <= len(message):
                fields.append((key >> 3, message[position : position + value]))
                position += value
            else:
                return None
    except IndexError:
        return None
    return fields


def _read_varint(message: memoryview, position: int) -> tuple[int, int]:
    """Returns the varint at `position`, and its end. Raises IndexError if it has none."""
    value = 0
    for shift in range(0, 70, 7):
        byte = message[position]
        position += 1
        value |= (byte & 0x7F) << shift
        if not byte & 0x80:
            return value, position
    raise IndexError
