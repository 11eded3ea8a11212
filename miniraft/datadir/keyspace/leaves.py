"""How LMDB lays out records in the leaves of a table, and how to fill leaves that deletions have thinned out.

LMDB merges a leaf with its neighbour only when both are under a quarter full. New revisions are appended at
the end of the table, so nothing else would ever use the gaps.

Only the size of the file depends on this knowledge of LMDB, never its contents.
"""

from __future__ import annotations

from itertools import islice
from operator import lt
from typing import TYPE_CHECKING, Any, Final

import lmdb

if TYPE_CHECKING:
    from collections.abc import Iterator

    Record = tuple[bytes, bytes]  # a key and its stored value

PAGE_HEADER_BYTES: Final = 16
RECORD_OVERHEAD_BYTES: Final = 10
_PAGE_NUMBER_BYTES: Final = 8  # what a leaf holds of a value that has pages of its own
_RECORDS_AT_ONCE: Final = 250


def largest_value_bytes(page_bytes: int, key: bytes) -> int:
    """Returns the size of the largest value that stays in a leaf. Two such records fill one."""
    return (page_bytes - PAGE_HEADER_BYTES) // 2 - RECORD_OVERHEAD_BYTES - len(key)


class LeafCount:
    """Counts the leaves that records take if they are appended one after the other."""

    def __init__(self, page_bytes: int) -> None:
        self.leaves = 0
        self._leaf_bytes = page_bytes - PAGE_HEADER_BYTES
        self._free_bytes = 0  # in the last leaf

    def add(self, records: list[Record]) -> list[bytes]:
        """Counts more records; returns the keys of those that begin a leaf."""
        first_keys = []
        leaf_bytes, free_bytes = self._leaf_bytes, self._free_bytes
        half_bytes = leaf_bytes // 2
        for key, value in records:
            size_bytes = RECORD_OVERHEAD_BYTES + len(key) + len(value)
            if size_bytes > half_bytes:
                size_bytes += _PAGE_NUMBER_BYTES - len(value)
            size_bytes += size_bytes % 2
            if size_bytes > free_bytes:
                first_keys.append(key)
                free_bytes = leaf_bytes
            free_bytes -= size_bytes
        self.leaves += len(first_keys)
        self._free_bytes = free_bytes
        return first_keys


def refill(cursor: Any, records: list[Record], page_bytes: int) -> Iterator[None]:
    """Deletes consecutive records and writes them again, into full leaves. Yields after every small part.

    Records that are simply put into the middle of a table leave each leaf half empty, because a full one is
    split in two. So the leaves are made first: placeholders of half a page end up with a leaf each. Each has
    the key of the first record of its leaf, which then replaces it. Raises lmdb.Error.
    """
    keys = [key for key, _ in records]
    if not all(map(lt, keys, islice(keys, 1, None))):
        raise lmdb.CorruptedError(f"the keys after {keys[0].hex()} are out of order")
    for first in range(0, len(keys), _RECORDS_AT_ONCE):
        for key in keys[first : first + _RECORDS_AT_ONCE]:
            if not (cursor.set_key(key) and cursor.delete()):
                raise lmdb.CorruptedError(f"{key.hex()} is in the table, but a search does not find it")
        yield
    first_keys = LeafCount(page_bytes).add(records)
    cursor.putmulti([(key, bytes(largest_value_bytes(page_bytes, key))) for key in first_keys], dupdata=False)
    for first in range(0, len(records), _RECORDS_AT_ONCE):
        yield
        cursor.putmulti(records[first : first + _RECORDS_AT_ONCE], dupdata=False)
