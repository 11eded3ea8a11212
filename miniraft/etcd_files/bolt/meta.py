"""The meta pages of a bbolt file: pages 0 and 1.

They contain the number of the root page and the page count. Transactions write to the two pages alternately.
The current one is the valid page with the higher transaction number.
"""

from __future__ import annotations

import struct
from contextlib import suppress
from typing import TYPE_CHECKING, NamedTuple

from miniraft.etcd_files.bolt.pages import HEADER, META, BoltError

if TYPE_CHECKING:
    from mmap import mmap

META_PAGES = 2

_MAGIC = 0xED0CDAED
_FORMAT_VERSION = 2
PAGE_SIZES = [1 << exponent for exponent in range(9, 17)]  # depends on the machine that wrote the file

# magic, version, page bytes, flags, root page and sequence, freelist page, page count, transaction, checksum
_BODY = struct.Struct("<IIIIQQQQQQ")
_CHECKSUM_BYTES = 8
_CHECKED_BYTES = _BODY.size - _CHECKSUM_BYTES

_FNV_OFFSET = 0xCBF29CE484222325
_FNV_PRIME = 0x100000001B3
_MASK = (1 << 64) - 1


class Meta(NamedTuple):
    """The fields of a meta page."""

    page_bytes: int
    root_page: int
    freelist_page: int
    page_count: int
    transaction: int


def encode_meta(meta: Meta) -> bytes:
    """Encodes a meta page. Its page number is derived from the transaction number."""
    body = _BODY.pack(
        _MAGIC,
        _FORMAT_VERSION,
        meta.page_bytes,
        0,  # flags: none are defined
        meta.root_page,
        0,  # the root's sequence number: unused
        meta.freelist_page,
        meta.page_count,
        meta.transaction,
        0,
    )[:_CHECKED_BYTES]
    page = HEADER.pack(meta.transaction % META_PAGES, META, 0, 0) + body
    return (page + checksum(body).to_bytes(_CHECKSUM_BYTES, "little")).ljust(meta.page_bytes, b"\0")


def read_meta(data: bytes | mmap, name: str) -> Meta:
    """Returns the current meta page, checked against the length of the file. Raises BoltError.

    `name` is the file's name, for messages.
    """
    found: list[Meta] = []
    reason = ""
    try:
        found.append(decode_meta(data, 0))
    except ValueError as error:
        reason = str(error)
    # The offset of the second page is the page size. If the first page is invalid, try every size.
    for page_bytes in [found[0].page_bytes] if found else PAGE_SIZES:
        with suppress(ValueError):
            second = decode_meta(data, page_bytes)
            if second.page_bytes == page_bytes:
                found.append(second)
                break
    if not found:
        raise BoltError(name, f"no valid meta page: {reason}")
    meta = max(found, key=lambda candidate: candidate.transaction)
    if meta.page_bytes not in PAGE_SIZES:
        raise BoltError(name, f"unsupported page size of {meta.page_bytes} bytes")
    needed = meta.page_count * meta.page_bytes
    if len(data) < needed:
        raise BoltError(
            name,
            f"truncated: {meta.page_count} pages of {meta.page_bytes} bytes need {needed} bytes, "
            f"but the file has {len(data)}",
        )
    return meta


def decode_meta(file: bytes | mmap, offset: int) -> Meta:
    """Decodes the meta page at `offset`. Raises ValueError with the reason if it is invalid."""
    data = file[offset : offset + HEADER.size + _BODY.size]
    if len(data) < HEADER.size + _BODY.size:
        raise ValueError("the file is too short")
    body = data[HEADER.size :]
    magic, version, page_bytes, _, root, _, freelist, count, transaction, found = _BODY.unpack(body)
    if magic != _MAGIC:
        raise ValueError("not a bbolt file")
    if version != _FORMAT_VERSION:
        raise ValueError(f"the format has version {version}, this program reads version {_FORMAT_VERSION}")
    if found != checksum(body[:_CHECKED_BYTES]):
        raise ValueError("the checksum is wrong")
    return Meta(page_bytes, root, freelist, count, transaction)


def checksum(data: bytes) -> int:
    """Returns the 64-bit FNV-1a hash."""
    value = _FNV_OFFSET
    for byte in data:
        value = ((value ^ byte) * _FNV_PRIME) & _MASK
    return value
