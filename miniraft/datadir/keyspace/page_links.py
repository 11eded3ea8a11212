"""Checks the page numbers that lead to a keyspace's records, for which LMDB has no checksums.

LMDB never changes a page in place, so its free pages hold earlier versions of the tables, with valid
checksums. One flipped bit in a page number can bring back an old password, or an earlier applied index. Such
a page is also in the list of free pages, which py-lmdb does not expose; so this module reads the file itself.

`check_structure` finds the same, but reads every revision, which is too slow for each start.
"""

from __future__ import annotations

import os
import struct
from array import array
from typing import TYPE_CHECKING, NamedTuple

from miniraft.datadir.keyspace.lmdb_file import unreadable_as_damage
from miniraft.storage.store import StoreDamaged

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

# The structures of LMDB 0.9's mdb.c, with only the fields that are needed
_META = struct.Struct("=16xI20xI36xQ48s8xQ")  # MDB_meta
_TABLE = struct.Struct("=4xH34xQ")  # MDB_db: flags, root page
_PAGE = struct.Struct("=Q2xHH2x")  # MDB_page: its number, its kind, the end of the offsets of its nodes
_NODE = struct.Struct("=IHH")  # MDB_node: the size of its value or its child page, flags, the size of its key
_PAGE_NUMBER = struct.Struct("=Q")
_MAGIC = 0xBEEFC0DE
_NO_PAGE = (1 << 64) - 1
_BRANCH, _LEAF = 1, 2
_HAS_OWN_PAGES = 1  # a node's flag
# An earlier page of these has other revisions, which shows when they are counted and unpacked.
_TABLES_OF_REVISIONS = (b"key", b"key.halves", b"key.pages")


class _Meta(NamedTuple):
    magic: int
    page_bytes: int
    free_list_root: int
    list_of_tables: bytes
    transaction_id: int


def check_page_links(path: Path) -> None:
    """Raises StoreDamaged if a table leads to a page that is not its own. No commit may be running."""
    try:
        with unreadable_as_damage(path), path.open("rb") as file:
            _check(file.fileno())
    except (ValueError, struct.error) as error:
        raise StoreDamaged(str(path), f"its structure is broken: {error}") from error


def _check(descriptor: int) -> None:
    first = _Meta(*_META.unpack(os.pread(descriptor, _META.size, 0)))
    if first.magic != _MAGIC:  # LMDB has opened the file, so it is that of another build of LMDB
        return
    pages = _Pages(descriptor, first.page_bytes)
    second = _Meta(*_META.unpack(pages.read(1, _META.size)))
    meta = (first, second)[max(first.transaction_id, second.transaction_id) % 2]  # as LMDB chooses
    for name, table in pages.records(_root_of(meta.list_of_tables)):
        root = _root_of(table)
        if name not in _TABLES_OF_REVISIONS:
            for _ in pages.leaves(root):
                pass
    for _, value in list(pages.records(meta.free_list_root)):
        (count,) = _PAGE_NUMBER.unpack_from(value)
        if both := pages.visited.intersection(array("Q", value)[1 : 1 + count]):
            raise ValueError(f"page {min(both)} is both in use and free")


def _root_of(table: bytes) -> int:
    flags, root = _TABLE.unpack(table)
    if flags:  # they change the order of the keys, so that a lookup misses what a scan finds
        raise ValueError(f"a table has the flags {flags:#x}")
    return int(root)


class _Pages:
    """Walks the trees of a file, and visits no page twice. Methods raise ValueError, struct.error."""

    def __init__(self, descriptor: int, page_bytes: int) -> None:
        self.visited: set[int] = set()
        self._descriptor = descriptor
        self._page_bytes = page_bytes
        self._file_bytes = os.fstat(descriptor).st_size

    def read(self, number: int, size_bytes: int) -> bytes:
        offset = number * self._page_bytes
        if offset + size_bytes > self._file_bytes:
            raise ValueError(f"page {number} ends after the file")
        return os.pread(self._descriptor, size_bytes, offset)

    def leaves(self, root: int) -> Iterator[bytes]:
        waiting = [] if root == _NO_PAGE else [root]
        while waiting:
            number = waiting.pop()
            page = self.read(number, self._page_bytes)
            stored_number, kind, _ = _PAGE.unpack_from(page)
            if number in self.visited or stored_number != number or kind not in (_BRANCH, _LEAF):
                raise ValueError(f"page {number} does not belong to its table")
            self.visited.add(number)
            if kind == _LEAF:
                yield page
            else:
                waiting += [_NODE.unpack_from(page, offset)[0] for offset in _node_offsets(page)]

    def records(self, root: int) -> Iterator[tuple[bytes, bytes]]:
        for page in self.leaves(root):
            for offset in _node_offsets(page):
                value_bytes, flags, key_bytes = _NODE.unpack_from(page, offset)
                key_end = offset + _NODE.size + key_bytes
                value = page[key_end : key_end + value_bytes]
                if flags & _HAS_OWN_PAGES:
                    (number,) = _PAGE_NUMBER.unpack_from(page, key_end)
                    value = self.read(number, _PAGE.size + value_bytes)[_PAGE.size :]
                yield page[offset + _NODE.size : key_end], value


def _node_offsets(page: bytes) -> array[int]:
    _, _, end = _PAGE.unpack_from(page)
    return array("H", page[_PAGE.size : end])
