"""Parses field blocks into requests, with a cache for repeated ones (RFC 9113, section 8).

Clients send the same headers again and again. While the HPACK table does not change, a repeated block is
found in the cache by its bytes. But clients with deadlines send a different `grpc-timeout` each time and add
it to the table, which changes the indexes of all other entries, so no two blocks are equal: see
`RequestReader.read`.
"""

from __future__ import annotations

from functools import lru_cache
from typing import TYPE_CHECKING, Final, TypeAlias

from miniraft.http.exchange import RequestHead
from miniraft.http.http2.field_blocks import (
    ENTRY_BYTES,
    FIRST_DYNAMIC,
    RESIZE,
    FieldTable,
    Malformed,
    check_fields,
    declared_length,
)
from miniraft.http.http2.frames import ErrorCode, StreamFault
from miniraft.http.http2.huffman import HuffmanError, decode_huffman

if TYPE_CHECKING:
    from collections.abc import Sequence

    from miniraft.http.http2.field_blocks import Field

# The head of a request, its grpc-timeout and its content-length; the last two may be missing.
ParsedHeaders: TypeAlias = tuple[RequestHead, bytes | None, int | None]

_TIMEOUT: Final = b"grpc-timeout"
_MAX_CACHED: Final = 64  # cached requests of one connection, in each of its caches
_MAX_CACHED_BYTES: Final = 8192  # of the headers of one cached request

_REQUEST_PSEUDO_FIELDS: Final = frozenset((b":method", b":scheme", b":authority", b":path"))  # 8.3.1


class FieldsTooLarge(StreamFault):
    """The header fields exceed this end's limit (10.5.1)."""

    def __init__(self, size_bytes: int, limit_bytes: int) -> None:
        text = f"the header fields take {size_bytes} bytes; the limit is {limit_bytes}"
        super().__init__(ErrorCode.PROTOCOL_ERROR, text)


def parse_request(fields: Sequence[Field]) -> tuple[RequestHead, int | None]:
    """Returns the request head for these fields, and the content-length. Raises Malformed."""
    check_fields(fields, _REQUEST_PSEUDO_FIELDS)
    control = {name: value for name, value in fields if name[:1] == b":"}
    headers = [field for field in fields if field[0][:1] != b":" and field[0] != b"cookie"]
    cookies = [value for name, value in fields if name == b"cookie"]
    if cookies:
        headers.append((b"cookie", b"; ".join(cookies)))  # 8.2.3
    method, scheme, path = (control.get(name, b"") for name in (b":method", b":scheme", b":path"))
    if method == b"CONNECT":  # 8.5
        if b":scheme" in control or b":path" in control:
            raise Malformed("CONNECT must not have :scheme or :path")
    elif not (method and scheme and path):  # 8.3.1
        raise Malformed("a request needs :method, :scheme and :path")
    authority = control.get(b":authority")
    if authority is None:
        authority = next((value for name, value in headers if name == b"host"), b"")
    return RequestHead(method, path, scheme, authority, tuple(headers)), declared_length(headers)


# The cache for blocks with deadlines ----------------------------------------------------------
_INDEXED: Final = bytes(range(0x81, 0xFF))  # RFC 7541, 6.1: fields with a one-byte index
_NEWEST: Final = 0x80 | FIRST_DYNAMIC  # the encoded index of the newest entry
_ONE_BYTE_ENTRIES: Final = 0xFF - _NEWEST  # the number of dynamic entries with a one-byte index

_NEW_ENTRY: Final = 0x40  # 6.2.1; the lower bits are the index of the name, or 0 if the name follows
_NEW_TIMEOUT: Final = bytes((_NEW_ENTRY, len(_TIMEOUT))) + _TIMEOUT
_NEW_TIMEOUT_BYTES: Final = len(_NEW_TIMEOUT)
_PLACEHOLDER: Final = b"\x40"  # replaces the timeout; indexes after it count one more entry
_MAX_TIMEOUT_BYTES: Final = 9  # eight digits and a unit
_MAX_EVICTED: Final = 2  # entries, by inserting a timeout
# The remaining time of typical deadlines has only a few hundred different values.
_decode_timeout: Final = lru_cache(maxsize=1024)(decode_huffman)

# HPACK indexes count back from the newest entry. `_ENTRY_NUMBERS[inserted % _ONE_BYTE_ENTRIES]` is a table
# for bytes.translate that maps them to entry numbers, modulo _ONE_BYTE_ENTRIES, which do not change when
# entries are inserted. Other bytes stay the same.
_OTHER_BYTES, _NUMBERS = bytes(range(_NEWEST)), bytes(range(_NEWEST, 0xFF))
_ENTRY_NUMBERS: Final = tuple(
    _OTHER_BYTES + _NUMBERS[inserted::-1] + _NUMBERS[:inserted:-1] + b"\xff"
    for inserted in range(_ONE_BYTE_ENTRIES)
)


class RequestReader:
    """Reads the field blocks of the requests on one connection.

    Invariants: `cached` maps whole blocks to requests and is valid until the HPACK table changes. `_repeated`
    maps blocks with entry numbers. It refers only to entries from number `_oldest_entry` on, which have not
    been evicted and have a one-byte index.
    """

    __slots__ = ("_heads", "_limit_bytes", "_oldest_entry", "_repeated", "_table", "cached")

    def __init__(self, limit_bytes: int) -> None:
        """Starts with an empty HPACK table and cache. `limit_bytes` is SETTINGS_MAX_HEADER_LIST_SIZE."""
        self.cached: dict[bytes, ParsedHeaders] = {}
        self._table = FieldTable()
        self._heads: dict[tuple[Field, ...], tuple[RequestHead, int | None]] = {}
        self._repeated: dict[bytes, ParsedHeaders] = {}
        self._oldest_entry = 0
        self._limit_bytes = limit_bytes

    def read(self, block: bytes) -> ParsedHeaders:
        """Parses the headers of a request. Raises CompressionFault, Malformed, FieldsTooLarge.

        Fast path: if all fields are indexed except a timeout that is added to the table, the timeout is
        removed and the rest is looked up by its entry numbers.
        """
        table = self._table
        rest = block.lstrip(_INDEXED)
        try:
            if rest.startswith(_NEW_TIMEOUT):
                start = _NEW_TIMEOUT_BYTES
            elif _NEW_ENTRY < rest[0] < 0x7F and table.entries[rest[0] & 0x3F][0] == _TIMEOUT:
                start = 1
            else:
                return self._read_fields(block)
            length = rest[start]
            end = start + 1 + (length & 0x7F)
            timeout = rest[start + 1 : end]
            if len(timeout) > _MAX_TIMEOUT_BYTES:
                return self._read_fields(block)
            if length & 0x80:
                timeout = _decode_timeout(timeout)
        except (IndexError, HuffmanError):  # no literal, or an invalid one
            return self._read_fields(block)
        if end > len(rest) or len(timeout) > _MAX_TIMEOUT_BYTES or not timeout.isalnum():
            return self._read_fields(block)
        others = block.replace(rest[:end], _PLACEHOLDER, 1)
        key = others.translate(_ENTRY_NUMBERS[table.inserted % _ONE_BYTE_ENTRIES])
        oldest = self._oldest_entry
        if table.inserted - oldest >= _ONE_BYTE_ENTRIES or (
            table.evicted + _MAX_EVICTED >= oldest and table.free_bytes < _MAX_EVICTED * ENTRY_BYTES
        ):
            self._repeated.clear()
        parsed = self._repeated.get(key)
        if parsed is None:
            return self._read_and_cache(key, others, block)
        table.insert((_TIMEOUT, timeout))
        if self.cached:
            self.cached.clear()
        return parsed[0], timeout, parsed[2]

    def _read_and_cache(self, key: bytes, others: bytes, block: bytes) -> ParsedHeaders:
        """Reads a block and caches it under `key`. `others` is the block without the timeout."""
        newest = self._table.inserted
        parsed = self._read_fields(block)
        if others.translate(None, _INDEXED) == _PLACEHOLDER and len(self._repeated) < _MAX_CACHED:
            oldest = newest - (max(others) - _NEWEST)
            self._oldest_entry = min(oldest, self._oldest_entry) if self._repeated else oldest
            self._repeated[key] = parsed
        return parsed

    def _read_fields(self, block: bytes) -> ParsedHeaders:
        """Reads a block field by field, and caches it if it does not change the table."""
        table, cached = self._table, self.cached
        before = table.inserted, table.evicted
        fields = table.read(block)
        is_unchanged = before == (table.inserted, table.evicted)
        if not is_unchanged:
            cached.clear()
        timeout = None
        others = []
        for field in fields:
            if field[0] == _TIMEOUT:
                timeout = field[1]
                if not timeout.isalnum():
                    check_fields((field,))
            else:
                others.append(field)
        head, length = self._parse(tuple(others))
        parsed = (head, timeout, length)
        if is_unchanged and len(block) <= _MAX_CACHED_BYTES and block[0] & 0xE0 != RESIZE:
            if len(cached) >= _MAX_CACHED:
                cached.clear()
            cached[block] = parsed
        return parsed

    def _parse(self, fields: tuple[Field, ...]) -> tuple[RequestHead, int | None]:
        """Returns the request head and the content-length (None if absent), cached for equal fields.

        Raises Malformed or FieldsTooLarge.
        """
        cached = self._heads.get(fields)
        if cached is None:
            size_bytes = sum([ENTRY_BYTES + len(name) + len(value) for name, value in fields])
            if size_bytes > self._limit_bytes:
                raise FieldsTooLarge(size_bytes, self._limit_bytes)
            cached = parse_request(fields)
            if size_bytes <= _MAX_CACHED_BYTES:
                if len(self._heads) >= _MAX_CACHED:
                    self._heads.clear()
                self._heads[fields] = cached
        return cached

    def read_trailers(self, block: bytes) -> list[Field]:
        """Returns the trailers of a request. Raises CompressionFault."""
        self.cached.clear()
        return self._table.read(block)
