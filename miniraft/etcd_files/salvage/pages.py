"""Decodes single pages of bbolt and of LMDB, each without trusting any other.

Both formats are trees of pages that know their own number, under two meta pages that commits write in turn.
A page that cannot be decoded is None, and so is a single pair that cannot.
"""

from __future__ import annotations

import struct
from contextlib import suppress
from typing import TYPE_CHECKING, NamedTuple, Protocol

from google_crc32c import extend
from google_crc32c import value as crc32c
from lz4.block import LZ4BlockError, decompress

from miniraft.datadir.keyspace import packing
from miniraft.datadir.keyspace.lmdb_file import CHECKSUM_BYTES
from miniraft.etcd_files.bolt import pages as bolt
from miniraft.etcd_files.bolt.meta import PAGE_SIZES, decode_meta

if TYPE_CHECKING:
    from collections.abc import Callable

    from miniraft.etcd_files.salvage.files import File

MAX_NODE_BYTES = 128 << 20  # a page with its overflow pages, or an unpacked value
_SAMPLED_BYTES = 4 << 20  # in which the format is looked for if both meta pages are lost


class Pair(NamedTuple):
    """An element of a leaf."""

    key: bytes
    value: bytes
    offset: int  # of the value in the file


class Node(NamedTuple):
    """A decoded tree page: a branch, which has children, or a leaf."""

    pairs: list[Pair | None]  # of a branch, only the keys
    children: list[int]
    span: int  # in pages
    lists_buckets: bool = False


class Head(NamedTuple):
    """The fields of a valid meta page: its transaction number, root page and page count."""

    transaction: int
    root: int
    page_count: int


class Pages(Protocol):
    """The pages of one file."""

    file: File
    page_bytes: int
    heads: list[Head]  # the newest first
    has_checksums: bool
    has_exact_keys: bool  # a branch holds the first key of each child, not just a lower bound

    def node(self, number: int) -> Node | None:
        """Returns the decoded page with this number; None if it is damaged, or is no branch or leaf."""

    def bucket(self, value: bytes) -> int | Node | None:
        """Returns the root of a bucket, from its entry in the list of buckets.

        That is a page number, or the leaf itself for an inline or empty bucket; None if the entry is damaged.
        """

    def value(self, pair: Pair, part: Callable[[bytes, bytes], bytes] | None) -> bytes | None:
        """Returns a pair's value as etcd would store it, or None if it is damaged.

        miniraft stores a large value compressed or in pieces. `part(bucket, key)` returns the piece that is
        in another bucket; with None, such a value is not unpacked.
        """


def pages_of(file: File) -> Pages:
    """Returns the page reader for a file's format and page size, detected from its contents."""
    start = file.read(0, _SAMPLED_BYTES)
    readers = [kind(file, size, start) for size in PAGE_SIZES for kind in (BoltPages, LmdbPages)]
    with_heads = max(readers, key=lambda reader: len(reader.heads))
    if with_heads.heads:
        return with_heads

    def readable(reader: Pages) -> int:
        count = file.size_bytes // reader.page_bytes
        return sum(reader.node(number) is not None for number in range(2, count, count // 256 + 1))

    return max(readers, key=readable)


class BoltPages(Pages):
    """etcd's format: see `etcd_files/bolt/pages.py`."""

    has_checksums = False
    has_exact_keys = True

    def __init__(self, file: File, page_bytes: int, start: bytes) -> None:
        self.file = file
        self.page_bytes = page_bytes
        self.heads = []
        for offset in (0, page_bytes):
            with suppress(ValueError):
                meta = decode_meta(start, offset)
                if meta.page_bytes == page_bytes:
                    self.heads.append(Head(meta.transaction, meta.root_page, meta.page_count))
        self.heads.sort(reverse=True)

    def node(self, number: int) -> Node | None:
        offset = number * self.page_bytes
        data = self.file.read(offset, self.page_bytes)
        if len(data) < bolt.HEADER.size:
            return None
        own_number, kind, _, overflow = bolt.HEADER.unpack_from(data)
        size_bytes = (overflow + 1) * self.page_bytes
        if own_number != number or kind not in (bolt.BRANCH, bolt.LEAF) or size_bytes > MAX_NODE_BYTES:
            return None
        return _bolt_node(self.file.read(offset, size_bytes) if overflow else data, offset)

    def bucket(self, value: bytes) -> int | Node | None:
        if len(value) < bolt.BUCKET_HEADER.size:
            return None
        root: int = bolt.BUCKET_HEADER.unpack_from(value)[0]
        inline = value[bolt.BUCKET_HEADER.size :]
        if root or len(inline) < bolt.HEADER.size or bolt.HEADER.unpack_from(inline)[1] != bolt.LEAF:
            return root or None
        return _bolt_node(inline, 0)

    def value(self, pair: Pair, part: Callable[[bytes, bytes], bytes] | None) -> bytes | None:  # noqa: ARG002
        return pair.value


def _bolt_node(data: bytes, offset: int) -> Node | None:
    _, kind, count, overflow = bolt.HEADER.unpack_from(data)
    element, content = bolt.HEADER.size, bolt.HEADER.size + count * bolt.LEAF_ELEMENT.size
    if content > len(data):
        return None
    table = data[element:content]
    if kind == bolt.LEAF:
        children, elements = [], [*bolt.LEAF_ELEMENT.iter_unpack(table)]
    else:
        branches = [*bolt.BRANCH_ELEMENT.iter_unpack(table)]
        children, elements = (
            [branch[2] for branch in branches],
            [(0, branch[0], branch[1], 0) for branch in branches],
        )
    if not elements:
        return Node([], [], 1) if kind == bolt.LEAF and not any(data[element : 2 * element]) else None
    if element + elements[0][1] != content:  # the count is wrong
        return None
    pairs: list[Pair | None] = []
    for _, position, key_bytes, value_bytes in elements:
        start = element + position
        middle, end = start + key_bytes, start + key_bytes + value_bytes
        if content <= start < middle and end <= len(data):
            pairs.append(Pair(data[start:middle], data[middle:end], offset + middle))
            content = end
        else:
            pairs.append(None)
        element += bolt.LEAF_ELEMENT.size
    return Node(pairs, children, overflow + 1, elements[0][0] == bolt.LEAF_IS_BUCKET)


# LMDB 0.9, on a little-endian machine with 64 bits
_HEADER = struct.Struct("<QHHHH")  # number, unused, flags, and the bounds of the free space
_NODE = struct.Struct("<IHH")  # value bytes (a branch: the child), flags (its high bits), key bytes
_META = struct.Struct("<16xII16xI44x40xQQQ")  # magic, version, page bytes, root, last page, transaction
_TABLE = struct.Struct("<40xQ")  # the root
_LMDB_MAGIC = 0xBEEFC0DE
_LMDB_VERSION = 1
_NO_ROOT = (1 << 64) - 1
_BRANCH = 1
_LEAF = 2
_OVERFLOW = 4
_IS_LARGE, _IS_TABLE = 1, 2


class LmdbPages(Pages):
    """miniraft's format. Its values have checksums, except in the first release, and may be packed."""

    has_checksums = True
    has_exact_keys = False

    def __init__(self, file: File, page_bytes: int, start: bytes) -> None:
        self.file = file
        self.page_bytes = page_bytes
        self.heads = []
        for offset in (0, page_bytes):
            with suppress(struct.error):
                *kind, root, last_page, transaction = _META.unpack_from(start, offset)
                if kind == [_LMDB_MAGIC, _LMDB_VERSION, page_bytes]:
                    self.heads.append(Head(transaction, root, last_page + 1))
        self.heads.sort(reverse=True)

    def node(self, number: int) -> Node | None:
        data = self.file.read(number * self.page_bytes, self.page_bytes)
        if len(data) < self.page_bytes:
            return None
        own_number, _, flags, lower, upper = _HEADER.unpack_from(data)
        if own_number != number or flags not in (_BRANCH, _LEAF) or not _HEADER.size < lower <= upper:
            return None
        node = Node([], [], 1)
        pointers = struct.unpack_from(f"<{(min(lower, len(data)) - _HEADER.size) // 2}H", data, _HEADER.size)
        if len(set(pointers)) < len(pointers) or not all(
            upper <= pointer <= len(data) - 8 for pointer in pointers
        ):
            return None
        large_bytes = 0
        for pointer in pointers:
            size, node_flags, key_bytes = _NODE.unpack_from(data, pointer)
            middle = pointer + _NODE.size + key_bytes
            key, value = data[pointer + _NODE.size : middle], b""
            if flags == _BRANCH:
                node.children.append(size | node_flags << 32)
            elif node_flags != _IS_LARGE:
                value = data[middle : middle + size]
            elif (large_bytes := large_bytes + size) <= 2 * MAX_NODE_BYTES:
                value = self._large(int.from_bytes(data[middle : middle + 8], "little"), size)
            node.pairs.append(Pair(key, value, 0) if flags == _BRANCH or len(value) == size else None)
            if flags == _LEAF and node_flags == _IS_TABLE:
                node = node._replace(lists_buckets=True)
        return node

    def _large(self, number: int, size: int) -> bytes:
        offset = number * self.page_bytes
        header = self.file.read(offset, _HEADER.size)
        if len(header) < _HEADER.size or _HEADER.unpack(header)[:3:2] != (number, _OVERFLOW):
            return b""
        return self.file.read(offset + _HEADER.size, size)

    def bucket(self, value: bytes) -> int | Node | None:
        if len(value) != _TABLE.size:
            return None
        root: int = _TABLE.unpack(value)[0]
        return Node([], [], 1) if root == _NO_ROOT else root

    def value(self, pair: Pair, part: Callable[[bytes, bytes], bytes] | None) -> bytes | None:
        key, stored, _ = pair
        if not self.has_checksums:
            return stored
        if len(stored) < CHECKSUM_BYTES or extend(crc32c(key), stored):
            return None
        if part and len(stored) >= packing.HEADER.size + CHECKSUM_BYTES and stored[0] == packing.MARKER:
            _, flags, size_bytes = packing.HEADER.unpack_from(stored)
            stored = stored[packing.HEADER.size : -CHECKSUM_BYTES]
            for flag, bucket in ((packing.HAS_HALF, b"key.halves"), (packing.HAS_PAGES, b"key.pages")):
                stored = part(bucket, key) + stored if flags & flag else stored
            if flags & packing.IS_COMPRESSED:
                try:
                    stored = decompress(stored, min(size_bytes, MAX_NODE_BYTES))
                except LZ4BlockError:
                    return None
            if extend(crc32c(key), stored):
                return None
        return stored[:-CHECKSUM_BYTES]
