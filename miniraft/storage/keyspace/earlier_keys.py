"""Finds the keys that existed at an earlier revision without examining every key.

Most current keys existed at a recent revision too. So the keys of an earlier revision are represented as the
difference from the current ones, computed from the creations and deletions since then. The difference is
cached, so that it is computed only once when a client reads a long list in pages at one revision.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from itertools import islice
from typing import TYPE_CHECKING, Final

from sortedcontainers import SortedList

from miniraft.storage.keyspace.encoding import is_tombstone, main_of, revision_key
from miniraft.storage.steps import PAUSE, STEP_KEYS, run

if TYPE_CHECKING:
    from miniraft.storage.steps import Steps

_SEGMENT_CHANGES: Final = 512
_MAX_FORGOTTEN: Final = 64  # segments at a time
_MAX_CAUGHT_UP: Final = 20_000  # changes in one step, so that it cannot delay a heartbeat for long


class KeyLifetimes:
    """All creations and deletions of keys since the last compaction, in order of revision.

    They are numbered from 0. Invariant: every segment except the last has _SEGMENT_CHANGES.
    """

    def __init__(self) -> None:
        # Maps an Entry of the index, or the place of a tombstone, to the key. Both start with the revision.
        self._segments: list[dict[bytes, bytes]] = [{}]
        self._last = self._segments[0]
        self._first_number = 0

    def add(self, entry: bytes, key: bytes) -> None:
        """Records that `key` was created or deleted.

        `entry` is the new pair's index entry or, for a deletion, the tombstone's key in the store.
        """
        if len(self._last) == _SEGMENT_CHANGES:
            self._last = {}
            self._segments.append(self._last)
        self._last[entry] = key

    def extend(self, changes: dict[bytes, bytes]) -> None:
        """Records up to _SEGMENT_CHANGES creations and deletions in order, as {entry: key}: see `add`."""
        capacity = _SEGMENT_CHANGES - len(self._last)
        if len(changes) > capacity:
            self._last.update(islice(changes.items(), capacity))
            self._last = dict(islice(changes.items(), capacity, None))
            self._segments.append(self._last)
        else:
            self._last |= changes

    def number_after(self, revision: int) -> int:
        """Returns the number of the first change after a main revision."""
        bound = revision_key(revision + 1)
        position = bisect_right(self._segments, bound, key=lambda segment: next(iter(segment), bound))
        if position == 0:
            return self._first_number
        before = bisect_left(list(self._segments[position - 1]), bound)
        return self._first_number + (position - 1) * _SEGMENT_CHANGES + before

    @property
    def end(self) -> int:
        """The number of the next change."""
        return self._first_number + (len(self._segments) - 1) * _SEGMENT_CHANGES + len(self._last)

    def changes_from(self, number: int) -> list[tuple[bytes, bytes]]:
        """Returns up to _SEGMENT_CHANGES changes from `number` on, as (entry, key). There must be one."""
        position, skipped = divmod(number - self._first_number, _SEGMENT_CHANGES)
        return list(islice(self._segments[position].items(), skipped, None))

    def forget(self, revision: int) -> bool:
        """Drops some of the segments that have no changes after a compacted main revision.

        Returns whether there may be more of them.
        """
        segments = self._segments
        count = 0
        while count < _MAX_FORGOTTEN and len(segments) > count + 1:
            if main_of(next(reversed(segments[count]))) > revision:
                break
            count += 1
        del segments[:count]
        self._first_number += count * _SEGMENT_CHANGES
        return count == _MAX_FORGOTTEN


class EarlierKeys:
    """The difference between the keys that existed at an earlier revision and the current ones.

    Invariant: `created` contains the keys that exist only now, and `deleted` those that existed only then.
    "Now" is the state after all changes with numbers below `_next`.
    """

    def __init__(self, lifetimes: KeyLifetimes, revision: int) -> None:
        self.created: SortedList[bytes] = SortedList()
        self.deleted: SortedList[bytes] = SortedList()
        self._lifetimes = lifetimes
        self._next = lifetimes.number_after(revision)

    def update_if_near(self) -> bool:
        """Runs `update` if it needs at most one step. Returns whether the difference is now up to date."""
        missed = self._lifetimes.end - self._next
        if 0 < missed <= STEP_KEYS:
            run(self.update())
        return missed <= STEP_KEYS

    def update(self) -> Steps[None]:
        """Updates the difference with all changes since the last call.

        A step also covers twice what was written since the one before, or a read might never end.
        """
        left = STEP_KEYS
        while self._next < self._lifetimes.end:
            if left <= 0:
                end = self._lifetimes.end
                yield PAUSE
                left = STEP_KEYS + min(2 * (self._lifetimes.end - end), _MAX_CAUGHT_UP)
                continue  # another read may have done the work
            changes = self._lifetimes.changes_from(self._next)
            for entry, key in changes:
                reverted, added = self.created, self.deleted
                if not is_tombstone(entry):
                    reverted, added = added, reverted
                if key in reverted:
                    reverted.remove(key)  # same state as at the revision
                else:
                    added.add(key)
            self._next += len(changes)
            left -= len(changes)
