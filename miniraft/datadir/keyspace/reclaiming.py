"""Frees the space of compacted revisions, a bounded number of pages in each commit.

LMDB copies every page that a commit changes, and can use the old page again only two commits later. A
compaction that was committed at once would therefore double the file. The work has three stages:

1. Drop: delete the revisions, in the order of the file.
2. Count: find out how many leaves the remaining records need. That gives the size "in use".
3. Refill: if a table has many more leaves than it needs, write its records again (`leaves.py`).

Each stage advances with the writes (`copy_allowance_bytes`, `parts_owed`), not only with the clock. So a
member that is short of CPU time takes fewer writes, and does not fall behind.

A place is the key of a revision in the table `key`. Gaps are the unused space within leaves.

A file that was just opened begins at the second stage. None of this state is stored: after a crash, the
keyspace drops again what is left of an unfinished compaction.

In this way, a compaction grows the file by at most 1 MiB or 1.5%, whichever is more. Under heavy writes it
works faster, and may take more. While a backup reads the file, no space in it becomes free, so a compaction
defers that part of its work; `compaction --physical` and `defrag` do not wait.

Every commit needs a few free pages, so even an almost empty file grows to about 100 KiB. A smaller quota is
exceeded again after a few writes.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import deque
from dataclasses import dataclass
from itertools import islice, takewhile
from typing import TYPE_CHECKING, Any, Final

from miniraft.datadir.keyspace.leaves import RECORD_OVERHEAD_BYTES, LeafCount, largest_value_bytes, refill
from miniraft.datadir.keyspace.packing import MARKER, Packer
from miniraft.storage.store import Bucket

if TYPE_CHECKING:
    from collections.abc import Callable, Generator, Iterator

    from miniraft.datadir.keyspace.leaves import Record
    from miniraft.datadir.keyspace.lmdb_file import Tables

    Work = Callable[[Any], Iterator[None]]  # makes changes in a write transaction, a small part in each step

# What one commit may copy. The file grows by at most three times as much.
_MIN_COPIED_BYTES: Final = 256 << 10
_COPIED_SHARE: Final = 1 / 200  # of the file
_MAX_REUSED_BYTES: Final = 8 << 20  # if the file has the free pages for it

_FEW_LEAVES: Final = 64  # a table that is no larger is not counted
_GAPS_WORTH_REFILLING: Final = 1 / 12  # of the pages in use; so at most 12 pages are written to free one
_REFILLED_PAGES: Final = 128  # in one piece, which leaves about one page of gaps at its ends
_MIN_REFILLED_PAGES: Final = 8
_COUNTED_PARTS: Final = 100  # in one commit, besides those that it owes
_PART_RECORDS: Final = 250
_MAX_COUNTED_RECORDS: Final = 1000  # in a part: small ones are counted faster than they are dropped
_PART_BYTES: Final = 256 << 10
_PARTS_PER_WRITTEN: Final = 4  # a record is dropped, counted and maybe refilled; and one, to gain ground
_SPARSEST: Final = 3  # a leaf may take this many times the size of its records


def copy_allowance_bytes(file_bytes: int, free_bytes: int, changed_bytes: int) -> int:
    """Returns how many bytes of pages one commit may copy in order to free space.

    That grows with the commit's other changes, so that reclaiming keeps up with the writes.
    """
    reused_bytes = min(free_bytes // 4, _MAX_REUSED_BYTES)
    return max(_MIN_COPIED_BYTES, int(file_bytes * _COPIED_SHARE), reused_bytes, 2 * changed_bytes)


def parts_owed(operations: int, changed_bytes: int) -> int:
    """Returns the minimum number of reclaiming steps for a commit with this many writes and bytes."""
    return int(_PARTS_PER_WRITTEN * (operations / _PART_RECORDS + changed_bytes / _PART_BYTES))


def no_work(_transaction: Any) -> Iterator[None]:
    """Yields no steps: the reclaiming work of a commit that frees nothing."""
    return iter(())


@dataclass(slots=True)
class _Count:
    """The progress of counting how many leaves a table's records need (stage 2).

    It leaves out what is written after it has begun, or it might never end.
    """

    needed: LeafCount
    leaves: int = 0  # that the table had at the beginning
    last_key: bytes | None = None  # likewise; None until then
    next_key: bytes = b""


@dataclass(slots=True)
class _Table:
    """What is known about the leaves of one table, and how far the work on it has come."""

    handle: Any
    leaves: int = 0  # at the last count
    needed_leaves: int = 0  # likewise
    lasting_gaps: int = 0  # in leaves: what the last refill could not free
    count: _Count | None = None
    refill_end: bytes | None = None  # where the running refill ends
    refilled_to: bytes = b""
    is_refilled: bool = False  # nothing was dropped since the last refill began


class Reclaimer:
    """Tracks the three stages for one store. `work` runs in a commit, then `committed` or `failed`."""

    def __init__(self) -> None:
        self._places: list[bytes] = []  # to drop, in ascending order
        self._dropped = 0  # of these, by the running commit
        self._awaits_places = False  # the compaction has more
        self._awaits_count = False  # the compaction ends with a count
        self._has_refilled = False  # in the last commit
        self._tables: list[_Table] = []
        self.has_work = False  # a commit would make progress; stored, because every write asks

    def use(self, tables: Tables, transaction: Any) -> None:
        """Switches to a newly opened file, and schedules a count of the leaves of its large tables."""
        self._file_tables = tables
        halves, _pages, _totals = tables.packing  # `key.pages` has few leaves
        self._tables = [_Table(tables.buckets[Bucket.KEY]), _Table(halves)]
        self._page_bytes: int = transaction.stat(halves)["psize"]
        for table in self._tables:
            if transaction.stat(table.handle)["leaf_pages"] > _FEW_LEAVES:
                table.count = self._new_count()
        self._look_for_work()

    def add(self, places: list[bytes], *, is_last: bool) -> None:
        """Queues compacted revisions for deletion. `is_last`: the compaction has no more."""
        self._places += places
        self._awaits_places = not is_last
        self._awaits_count |= bool(places)
        self._look_for_work()

    @property
    def pending_drops(self) -> int:
        """The number of revisions still to delete; then 1 until the count after them is done."""
        return len(self._places) or int(self._awaits_count)

    def _look_for_work(self) -> None:
        if self._places or self._awaits_places:
            self.has_work = bool(self._places)
        else:
            self.has_work = self._awaits_count or any(
                table.count or table.refill_end for table in self._tables
            )

    def gap_bytes(self, transaction: Any) -> int:
        """Returns the space in the leaves that writing the file anew would free, as far as it is known."""
        gaps = 0
        for table in self._tables:
            leaves = min(table.leaves, transaction.stat(table.handle)["leaf_pages"])  # later ones are full
            gaps += max(0, leaves - table.needed_leaves)
        return gaps * self._page_bytes

    def work(self, allowance_bytes: int, owed_parts: int, used_bytes: int, first_new: bytes | None) -> Work:
        """Chooses the stage for the commit that begins now; returns the function that does its work.

        `used_bytes`: the size of all pages that are not free. `first_new`: the first place that is not in
        the file yet; it can be dropped only by a later commit.
        `allowance_bytes`: how much the commit may copy. `owed_parts`: its extra steps of counting.
        """
        refilled = [table for table in self._tables if table.refill_end]
        has_other_work = bool(self._places) or any(table.count for table in self._tables)
        # They take turns: behind compactions that follow each other, a refill would wait for ever.
        self._has_refilled = bool(refilled) and not (has_other_work and self._has_refilled)
        if self._has_refilled:
            return lambda transaction: self._refill(transaction, refilled[0], allowance_bytes)
        places = self._places[: None if first_new is None else bisect_left(self._places, first_new)]
        if self._places:
            return lambda transaction: self._drop(transaction, places, allowance_bytes)
        if any(table.count for table in self._tables):
            parts = _COUNTED_PARTS + owed_parts
            return lambda transaction: islice(self._count_all(transaction, used_bytes), parts)
        return no_work

    def count_now(self, transaction: Any, used_bytes: int) -> None:
        """Completes the counts that are running. Blocks. Raises lmdb.Error."""
        deque(self._count_all(transaction, used_bytes), maxlen=0)
        self._look_for_work()

    def committed(self) -> None:
        """Records that the commit with the last `work` is on disk, so that its drops are done."""
        del self._places[: self._dropped]
        self._dropped = 0
        if not self._awaits_places and not any(table.count for table in self._tables):
            self._awaits_count = bool(self._places)
        self._look_for_work()

    def failed(self) -> None:
        """Records that the commit with the last `work` ran out of space.

        Its drops are repeated. A refill is given up: it can wait for the next compaction.
        """
        self._dropped = 0
        for table in self._tables:
            table.refill_end = None
        self._look_for_work()

    def _new_count(self) -> _Count:
        return _Count(LeafCount(self._page_bytes))

    # The stages, which yield after every small part and raise lmdb.Error ----------------------------
    def _drop(self, transaction: Any, places: list[bytes], allowance_bytes: int) -> Iterator[None]:
        for table in self._tables:
            table.count = self._new_count()
            table.is_refilled = False
        packer, read_bytes = Packer(transaction, self._file_tables), 0
        # A jump ends in a leaf that is not copied yet, and a deletion may take records from its neighbour.
        jump_bytes = self._page_bytes * (4 if packer.count else 2)
        with transaction.cursor(self._tables[0].handle) as cursor:
            for place in places:
                if cursor.key() != place:
                    copied_bytes = self._pass_kept(cursor, place, jump_bytes)
                    read_bytes += copied_bytes // _SPARSEST
                    allowance_bytes -= min(copied_bytes, jump_bytes)
                    if allowance_bytes < 0:
                        break
                if cursor.key() == place or cursor.set_key(place):
                    if packer.count:
                        stored = cursor.value()
                        packer.remove(place, stored)
                        read_bytes += len(stored)
                    cursor.delete()
                self._dropped += 1
                read_bytes += _PART_BYTES // _PART_RECORDS
                if read_bytes >= _PART_BYTES:
                    read_bytes = 0
                    yield
        packer.finish()

    def _pass_kept(self, cursor: Any, place: bytes, jump_bytes: int) -> int:
        """Advances the cursor over the records that are kept, towards the next `place` to drop.

        Returns the estimated space of those records; stops early once that reaches `jump_bytes`.
        """
        copied_bytes = 0
        while key := cursor.key():
            if key >= place:
                return copied_bytes
            value = cursor.value()
            copied_bytes += _SPARSEST * (len(key) + len(value))
            if value[0] == MARKER:  # it may have a leaf of `key.halves`
                copied_bytes += self._page_bytes
            if copied_bytes >= jump_bytes or not cursor.next():
                break
        return max(copied_bytes, jump_bytes)

    def _count_all(self, transaction: Any, used_bytes: int) -> Iterator[None]:
        """Continues the running counts of all tables. May be abandoned after any part, and called again."""
        for table in self._tables:
            if table.count:
                yield from self._count(transaction, table, table.count, used_bytes)

    def _count(self, transaction: Any, table: _Table, count: _Count, used_bytes: int) -> Iterator[None]:
        stat = transaction.stat(table.handle)
        with transaction.cursor(table.handle) as cursor:
            if count.last_key is None:
                count.leaves = stat["leaf_pages"]
                count.last_key = cursor.key() if cursor.last() else b""
            last_key = count.last_key
            following = cursor.iternext() if cursor.set_range(count.next_key) else iter(())
            records = takewhile(lambda record: record[0] <= last_key, following)
            while part := _next_part(records, stat):
                count.needed.add(part)
                count.next_key = part[-1][0] + b"\0"
                yield
        table.leaves = count.leaves
        table.needed_leaves = count.needed.leaves
        table.count = None
        if table.refill_end is not None:
            return
        gaps = table.leaves - table.needed_leaves
        table.lasting_gaps = gaps if table.is_refilled else min(gaps, table.lasting_gaps)
        worthwhile_leaves = max(_FEW_LEAVES, _GAPS_WORTH_REFILLING * used_bytes / self._page_bytes)
        if gaps - table.lasting_gaps >= worthwhile_leaves:
            table.refilled_to = b""
            table.refill_end = count.next_key
            table.is_refilled = True

    def _refill(self, transaction: Any, table: _Table, allowance_bytes: int) -> Iterator[None]:
        with transaction.cursor(table.handle) as cursor:
            while table.refill_end is not None and allowance_bytes >= _MIN_COPIED_BYTES // 2:
                piece_bytes = min(allowance_bytes, _REFILLED_PAGES * self._page_bytes)
                records, size_bytes = yield from self._next_piece(cursor, table, piece_bytes)
                if size_bytes >= _MIN_REFILLED_PAGES * self._page_bytes:
                    yield from refill(cursor, records, self._page_bytes)
                allowance_bytes -= max(size_bytes, self._page_bytes)
                if not cursor.set_range(table.refilled_to) or table.refilled_to >= table.refill_end:
                    table.refill_end = None
                    table.count = self._new_count()
                yield

    def _next_piece(
        self, cursor: Any, table: _Table, most_bytes: int
    ) -> Generator[None, None, tuple[list[Record], int]]:
        """Returns the next records to refill, and their size. A value with its own pages ends the piece."""
        records: list[Record] = []
        size_bytes = 0
        for key, value in cursor.iternext() if cursor.set_range(table.refilled_to) else ():
            table.refilled_to = key + b"\0"
            if len(value) > largest_value_bytes(self._page_bytes, key):
                break
            records.append((key, value))
            size_bytes += RECORD_OVERHEAD_BYTES + len(key) + len(value)
            if size_bytes >= most_bytes:
                break
            if not len(records) % _PART_RECORDS:
                yield
        return records, size_bytes


def _next_part(records: Iterator[Record], stat: dict[str, int]) -> list[Record]:
    """Returns the next records to count, limited in number and in size. `stat`: that of their table."""
    if not stat["overflow_pages"]:
        fitting = stat["entries"] * _PART_BYTES // (max(stat["leaf_pages"], 1) * stat["psize"])
        return list(islice(records, min(max(fitting, _PART_RECORDS), _MAX_COUNTED_RECORDS)))
    part: list[Record] = []
    size_bytes = 0
    for record in records:
        part.append(record)
        size_bytes += len(record[1])
        if len(part) >= _PART_RECORDS or size_bytes >= _PART_BYTES:
            break
    return part
