"""The layout of the pages of a bbolt file.

A file is a sequence of pages of one size, numbered from 0. All numbers are little-endian.

header, 16 bytes    number u64, kind u16, element count u16, overflow u32
meta page           header, then 64 bytes: see `meta.py`
branch page         header, then one BRANCH_ELEMENT for each child, then the keys
leaf page           header, then one LEAF_ELEMENT for each pair, then keys and values
freelist page       header, then page numbers u64, ascending; if the count is FREELIST_LONG,
                    the first number is the real count

`overflow` is the number of following pages that belong to this one and have no header. An element's
position is relative to the start of that element. Pages 0 and 1 are meta pages.
The root bucket's pairs are the buckets: LEAF_IS_BUCKET is set, and the value is a BUCKET_HEADER.
A bucket whose root page is 0 is inline: its one leaf page follows in the value.

Reference: etcd-io/bbolt, version 2 of the format (the only one etcd 3.x has used).
"""

from __future__ import annotations

import struct
from operator import lt
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from mmap import mmap

    from miniraft.etcd_files.bolt.meta import Meta

PAGE_BYTES = 4096  # for writing; the reader accepts other page sizes too

BRANCH = 0x01
LEAF = 0x02
META = 0x04
FREELIST = 0x10
KIND_NAMES = {BRANCH: "branch", LEAF: "leaf", META: "meta", FREELIST: "freelist"}

LEAF_IS_BUCKET = 0x01
FREELIST_LONG = 0xFFFF
NO_FREELIST = (1 << 64) - 1  # the freelist is not kept in the file

HEADER = struct.Struct("<QHHI")
BRANCH_ELEMENT = struct.Struct("<IIQ")  # position, key bytes, child page
LEAF_ELEMENT = struct.Struct("<IIII")  # flags, position, key bytes, value bytes
BUCKET_HEADER = struct.Struct("<QQ")  # root page, sequence
PAGE_NUMBER = struct.Struct("<Q")

MAX_KEY_BYTES = 32768
MAX_VALUE_BYTES = (1 << 31) - 2

_MAX_SPAN_BYTES = 1 << 30  # limit for a page and its overflow pages, which are read at once


class BoltError(Exception):
    """The file is damaged or not a bbolt file. The message names the file, the page and the reason."""

    def __init__(self, file: str, reason: str, page: int | None = None) -> None:
        super().__init__(f"{file}: {reason}" if page is None else f"{file}: page {page}: {reason}")


class Page(NamedTuple):
    """A page and its overflow pages, with only the header decoded."""

    number: int
    kind: int
    element_count: int
    span: int  # in pages
    data: bytes


class Leaf(NamedTuple):
    """Pairs in ascending key order. `flags` is the bitwise OR of the flags of all elements."""

    keys: list[bytes]
    values: list[bytes]
    flags: int


class Branch(NamedTuple):
    """The child pages, and the lower bound of the keys in each."""

    keys: list[bytes]
    pages: list[int]


class PageReader:
    """Reads the pages of one file."""

    def __init__(self, data: bytes | mmap, name: str, meta: Meta) -> None:
        self._data = data
        self._name = name
        self._page_bytes = meta.page_bytes
        self._page_count = meta.page_count

    def error(self, number: int, reason: str) -> BoltError:
        """Returns a BoltError that names the file, the page `number` and the reason."""
        return BoltError(self._name, reason, number)

    def read(self, number: int) -> Page:
        """Reads a page by its number. Raises BoltError."""
        if not 0 < number < self._page_count:
            raise self.error(number, f"out of range: expected a page from 1 to {self._page_count - 1}")
        start = number * self._page_bytes
        own_number, kind, count, overflow = HEADER.unpack_from(self._data, start)
        if own_number != number:
            raise self.error(number, f"its header has page number {own_number}")
        if kind not in KIND_NAMES:
            raise self.error(number, f"unknown page kind {kind:#x}")
        span = overflow + 1
        if number + span > self._page_count or span * self._page_bytes > _MAX_SPAN_BYTES:
            raise self.error(number, f"too many overflow pages: {overflow}")
        return Page(number, kind, count, span, self._data[start : start + span * self._page_bytes])

    def leaf(self, page: Page) -> Leaf:
        """Decodes a leaf page."""
        keys: list[bytes] = []
        values: list[bytes] = []
        data = page.data
        start, end = self._content(page, LEAF_ELEMENT.size)
        any_flags = 0
        offset = HEADER.size
        for flags, position, key_bytes, value_bytes in LEAF_ELEMENT.iter_unpack(data[HEADER.size : start]):
            key_start = offset + position
            value_start = key_start + key_bytes
            value_end = value_start + value_bytes
            if key_start < start or value_end > end:
                raise self.error(page.number, f"element {len(keys)} is out of bounds")
            keys.append(data[key_start:value_start])
            values.append(data[value_start:value_end])
            any_flags |= flags
            offset += LEAF_ELEMENT.size
        self._check_order(page, keys)
        return Leaf(keys, values, any_flags)

    def branch(self, page: Page) -> Branch:
        """Decodes a branch page."""
        keys: list[bytes] = []
        pages: list[int] = []
        start, end = self._content(page, BRANCH_ELEMENT.size)
        offset = HEADER.size
        for position, key_bytes, number in BRANCH_ELEMENT.iter_unpack(page.data[HEADER.size : start]):
            key_start = offset + position
            if key_start < start or key_start + key_bytes > end:
                raise self.error(page.number, f"element {len(keys)} is out of bounds")
            keys.append(page.data[key_start : key_start + key_bytes])
            pages.append(number)
            offset += BRANCH_ELEMENT.size
        if not pages:
            raise self.error(page.number, "branch page without children")
        self._check_order(page, keys)
        return Branch(keys, pages)

    def free_pages(self, page: Page) -> list[int]:
        """Returns the numbers in a freelist page."""
        count, start = page.element_count, HEADER.size
        if count == FREELIST_LONG:
            (count,) = PAGE_NUMBER.unpack_from(page.data, start)
            start += PAGE_NUMBER.size
        if count > (len(page.data) - start) // PAGE_NUMBER.size:
            raise self.error(page.number, f"a list of {count} free pages does not fit in the page")
        return [number for (number,) in PAGE_NUMBER.iter_unpack(page.data[start : start + 8 * count])]

    def _content(self, page: Page, element_bytes: int) -> tuple[int, int]:
        """Returns the start and end offsets of the area for keys and values."""
        start, end = HEADER.size + page.element_count * element_bytes, len(page.data)
        if start > end:
            raise self.error(page.number, f"too many elements: {page.element_count}")
        return start, end

    def _check_order(self, page: Page, keys: list[bytes]) -> None:
        if not all(map(lt, keys, keys[1:])):
            raise self.error(page.number, "its keys are not in ascending order")
