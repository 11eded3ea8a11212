"""Field blocks: header fields compressed with HPACK (RFC 7541).

The reader maintains the dynamic table of the other end's encoder. The writer uses only the static table, so
equal fields always have the same encoding, which can be precomputed.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Final, TypeAlias

from miniraft.http.http2.frames import ConnectionFault, ErrorCode, StreamFault
from miniraft.http.http2.huffman import HuffmanError, decode_huffman

if TYPE_CHECKING:
    from collections.abc import Iterable

Field: TypeAlias = tuple[bytes, bytes]  # name in lower case, value

TABLE_BYTES: Final = 4096  # the default SETTINGS_HEADER_TABLE_SIZE (RFC 9113, 6.5.2)
FIRST_DYNAMIC: Final = 62  # the index of the newest entry (2.3.3)
ENTRY_BYTES: Final = 32  # overhead of an entry besides name and value (4.1)
_MAX_INTEGER_BYTES: Final = 5  # more than any valid value needs (5.1)

RESIZE: Final = 0x20  # 6.3: the first three bits of a table size update
NO_TABLE: Final = bytes((RESIZE,))  # at the start of a block: the encoder uses no dynamic table


# Appendix A, ordered by index from 1: names, each optionally followed by a space and a value.
_STATIC_TEXT: Final = """\
:authority|:method GET|:method POST|:path /|:path /index.html|:scheme http|:scheme https|:status 200
:status 204|:status 206|:status 304|:status 400|:status 404|:status 500|accept-charset
accept-encoding gzip, deflate|accept-language|accept-ranges|accept|access-control-allow-origin|age
allow|authorization|cache-control|content-disposition|content-encoding|content-language
content-length|content-location|content-range|content-type|cookie|date|etag|expect|expires|from|host
if-match|if-modified-since|if-none-match|if-range|if-unmodified-since|last-modified|link|location
max-forwards|proxy-authenticate|proxy-authorization|range|referer|refresh|retry-after|server
set-cookie|strict-transport-security|transfer-encoding|user-agent|vary|via|www-authenticate
"""
_STATIC_FIELDS: Final = tuple(
    (name.encode(), value.encode())
    for name, _, value in (
        field.partition(" ") for field in _STATIC_TEXT.strip().replace("\n", "|").split("|")
    )
)


class CompressionFault(ConnectionFault):
    """An invalid field block. The two ends' tables may differ afterwards (RFC 9113, 4.3)."""

    def __init__(self, text: str) -> None:
        super().__init__(ErrorCode.COMPRESSION_ERROR, text)


class FieldTable:
    """The tables of the other end's encoder (2.3), and the decoder for its blocks.

    Invariants: `entries[i]` is the field with index i. The dynamic entries are sorted newest first. Numbered
    in the order of insertion, they are `inserted` down to `evicted + 1`.
    """

    __slots__ = ("_limit_bytes", "entries", "evicted", "free_bytes", "inserted")

    def __init__(self) -> None:
        self.entries: list[Field] = [(b"", b""), *_STATIC_FIELDS]
        self.inserted = 0
        self.evicted = 0
        self._limit_bytes = TABLE_BYTES
        self.free_bytes = TABLE_BYTES

    def read(self, block: bytes) -> list[Field]:
        """Decodes a block. Raises CompressionFault."""
        entries = self.entries
        fields: list[Field] = []
        position, size = 0, len(block)
        try:
            while position < size:
                byte = block[position]
                if 0x80 < byte < 0xFF:  # 6.1, a one-byte index: the most frequent case
                    fields.append(entries[byte & 0x7F])
                    position += 1
                elif byte == 0xFF and block[position + 1] < 0x80:  # a two-byte index: older entries
                    fields.append(entries[0x7F + block[position + 1]])
                    position += 2
                elif byte >= 0x80:  # longer, or invalid
                    index, position = _read_integer(block, position, 0x7F)
                    if not index:
                        raise CompressionFault("a field has index 0")
                    fields.append(entries[index])
                elif byte & 0xE0 == RESIZE:  # 6.3
                    if fields:  # 4.2
                        raise CompressionFault("a table size update is not at the start of the field block")
                    limit_bytes, position = _read_integer(block, position, 0x1F)
                    self._resize(limit_bytes)
                else:
                    field, position = self._read_literal(block, position)
                    fields.append(field)
        except IndexError:
            raise CompressionFault("a field block is incomplete or has an unknown index") from None
        return fields

    def _read_literal(self, block: bytes, position: int) -> tuple[Field, int]:
        """Returns the literal field (6.2) at `position`, and its end."""
        is_indexed = block[position] & 0x40  # 6.2.1; else 6.2.2 or 6.2.3, which differ only for proxies
        index, position = _read_integer(block, position, 0x3F if is_indexed else 0x0F)
        if index:
            name = self.entries[index][0]
        else:
            name, position = _read_string(block, position)
        value, position = _read_string(block, position)
        field = (name, value)
        if is_indexed:
            self.insert(field)
        return field, position

    def insert(self, field: Field) -> None:
        """Inserts a field as the newest entry (4.4). A field larger than the table empties it."""
        self.inserted += 1
        self.entries.insert(FIRST_DYNAMIC, field)
        free_bytes = self.free_bytes - ENTRY_BYTES - len(field[0]) - len(field[1])
        self.free_bytes = free_bytes if free_bytes >= 0 else self._evict(free_bytes)

    def _evict(self, free_bytes: int) -> int:
        """Evicts the oldest entries while `free_bytes` is negative (4.3); returns the bytes free then."""
        while free_bytes < 0:
            name, value = self.entries.pop()
            self.evicted += 1
            free_bytes += ENTRY_BYTES + len(name) + len(value)
        return free_bytes

    def _resize(self, limit_bytes: int) -> None:
        if limit_bytes > TABLE_BYTES:
            raise CompressionFault(f"a table size of {limit_bytes} bytes exceeds the limit of {TABLE_BYTES}")
        self.free_bytes = self._evict(self.free_bytes + limit_bytes - self._limit_bytes)
        self._limit_bytes = limit_bytes


def _read_integer(block: bytes, position: int, mask: int) -> tuple[int, int]:
    """Returns the integer at `position`, and its end. `mask` selects its first bits (5.1)."""
    value = block[position] & mask
    position += 1
    if value < mask:
        return value, position
    for shift in range(0, 7 * _MAX_INTEGER_BYTES, 7):
        byte = block[position]
        position += 1
        value += (byte & 0x7F) << shift
        if byte < 0x80:
            return value, position
    raise CompressionFault("an integer in a field block is too long")


def _read_string(block: bytes, position: int) -> tuple[bytes, int]:
    """Returns the string at `position`, and its end (5.2)."""
    length = block[position]
    is_huffman = length & 0x80
    if length < 0x7F:
        position += 1
    else:
        length, position = _read_integer(block, position, 0x7F)
    end = position + length
    if end > len(block):
        raise CompressionFault("a string exceeds its field block")
    text = block[position:end]
    if is_huffman:
        try:
            text = decode_huffman(text)
        except HuffmanError as error:
            raise CompressionFault(str(error)) from None
    return text, end


# Writing --------------------------------------------------------------------------------------
_INDEX_OF_FIELD: Final = {field: index for index, field in reversed(list(enumerate(_STATIC_FIELDS, 1)))}
_INDEX_OF_NAME: Final = {field[0]: index for index, field in reversed(list(enumerate(_STATIC_FIELDS, 1)))}


def write_fields(fields: Iterable[Field]) -> bytes:
    """Encodes `fields`, by index if they are in the static table, else as literals (6.2.2)."""
    pieces = []
    for field in fields:
        index = _INDEX_OF_FIELD.get(field)
        if index is not None:
            pieces.append(_integer(index, 0x80, 0x7F))
            continue
        name, value = field
        index = _INDEX_OF_NAME.get(name, 0)
        pieces.append(_integer(index, 0, 0x0F))
        if not index:
            pieces += (_integer(len(name), 0, 0x7F), name)
        pieces += (_integer(len(value), 0, 0x7F), value)
    return b"".join(pieces)


def _integer(value: int, pattern: int, mask: int) -> bytes:
    """Encodes an integer. Its first byte starts with the bits of `pattern` (5.1).

    `mask` selects the bits of that byte that are left for the value.
    """
    if value < mask:
        return bytes((pattern | value,))
    written = bytearray((pattern | mask,))
    value -= mask
    while value >= 0x80:
        written.append(value & 0x7F | 0x80)
        value >>= 7
    written.append(value)
    return bytes(written)


# The rules for fields of requests and responses (RFC 9113) -------------------------------------
# 8.2.1: valid names, and what values must not contain.
_NAME: Final = re.compile(rb"[!-9;-@\[-~]+").fullmatch
_BAD_VALUE: Final = re.compile(rb"[\0\r\n]|^[ \t]|[ \t]$").search
_CONNECTION_FIELDS: Final = frozenset(  # 8.2.2
    (b"connection", b"keep-alive", b"proxy-connection", b"transfer-encoding", b"upgrade")
)


class Malformed(StreamFault):
    """A malformed request or response (8.1.1)."""

    def __init__(self, text: str) -> None:
        super().__init__(ErrorCode.PROTOCOL_ERROR, text)


def check_fields(fields: Iterable[Field], pseudo: frozenset[bytes] = frozenset()) -> None:
    """Raises Malformed for invalid fields. `pseudo` has the allowed pseudo-header fields."""
    seen: set[bytes] = set()
    may_be_pseudo = True
    for name, value in fields:
        if name[:1] == b":":
            if not may_be_pseudo or name in seen or name not in pseudo:  # 8.3
                raise Malformed(f"pseudo-header field {name!r} is unknown, repeated, or after other fields")
            seen.add(name)
        else:
            may_be_pseudo = False
            if not _NAME(name):
                raise Malformed(f"{name!r} is not a valid field name; names are in lower case")
            if name in _CONNECTION_FIELDS or (name == b"te" and value.lower() != b"trailers"):
                raise Malformed(f"{name!r} is not allowed in HTTP/2")
        if _BAD_VALUE(value):
            raise Malformed(f"the value of {name!r} has a line break, NUL, or surrounding white space")


def declared_length(fields: Iterable[Field]) -> int | None:
    """Returns the content-length, or None. Raises Malformed."""
    declared = {value for name, value in fields if name == b"content-length"}
    if not declared:
        return None
    value = declared.pop()
    if declared or not value.isdigit():
        raise Malformed("the content-length is not a number, or is repeated")
    return int(value)
