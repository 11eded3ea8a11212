"""Key ranges as requests express them, and unions of key ranges."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from itertools import zip_longest
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Iterable

    from sortedcontainers import SortedList

FIRST_KEY: Final = b"\0"  # the lowest possible key
OPEN_END: Final = b"\0"  # the range end of a range without an upper bound


def upper_bound(key: bytes, range_end: bytes) -> bytes | None:
    """Returns the exclusive upper bound of a request's range; None if it has none."""
    if not range_end:
        return key + b"\0"
    return None if range_end == OPEN_END else range_end


class RangeSet:
    """A union of ranges [start, end); an end of None means no upper bound.

    Invariant: `_limits` is strictly ascending and alternates between starts and ends of disjoint ranges. A
    key is in the set if the number of limits at or below it is odd.
    """

    __slots__ = ("_limits",)

    def __init__(self, ranges: Iterable[tuple[bytes, bytes | None]] = ()) -> None:
        self._limits: list[bytes] = []
        for start, end in ranges:
            self.add(start, end)

    def add(self, start: bytes, end: bytes | None) -> None:
        """Adds a range; an empty one (end at or before start) adds nothing."""
        if end is not None and end <= start:
            return
        limits = self._limits
        first = bisect_left(limits, start)  # limits[first:last] are inside the range or touch it
        last = len(limits) if end is None else bisect_right(limits, end)
        remaining = [] if first % 2 else [start]
        if end is not None and last % 2 == 0:
            remaining.append(end)
        limits[first:last] = remaining

    def update(self, other: RangeSet) -> None:
        """Adds the ranges of another set."""
        added = other._limits
        if len(added) > len(self._limits):  # copying a range is much faster than adding it
            added, self._limits = self._limits, added.copy()
        for start, end in zip_longest(added[::2], added[1::2]):
            self.add(start, end)

    def has_the_keys_of(self, other: RangeSet) -> bool:
        """Returns whether both sets have exactly the same keys."""
        return self._limits == other._limits

    def __contains__(self, key: bytes) -> bool:
        return bisect_right(self._limits, key) % 2 == 1

    def covers(self, start: bytes, end: bytes | None) -> bool:
        """Returns whether every key of [start, end) is in the set.

        An empty range (end at or before start) counts as covered if its start is in the set, as in etcd.
        """
        position = bisect_right(self._limits, start)
        if position % 2 == 0:
            return False
        return position == len(self._limits) or (end is not None and end <= self._limits[position])

    def contains_all(self, keys: SortedList[bytes]) -> bool:
        """Returns whether all keys are in the set. Looks only at the first key in each of its ranges."""
        key = next(iter(keys), None)
        while key is not None:
            position = bisect_right(self._limits, key)
            if position % 2 == 0:
                return False
            key = next(keys.irange(self._limits[position]), None) if position < len(self._limits) else None
        return True
