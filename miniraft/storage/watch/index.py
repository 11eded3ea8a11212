"""Finds the watchers of a change."""

from __future__ import annotations

from operator import attrgetter
from typing import TYPE_CHECKING

from miniraft.storage.watch.range_tree import RangeTree

if TYPE_CHECKING:
    from miniraft.storage.keyspace.results import Change
    from miniraft.storage.watch.stream import Watcher

_keeps_puts, _keeps_deletes = attrgetter("keeps_puts"), attrgetter("keeps_deletes")


class WatcherIndex:
    """Finds the watchers of a key by the keys and ranges that they watch."""

    def __init__(self) -> None:
        self._by_key: dict[bytes, dict[Watcher, None]] = {}  # ordered sets
        self._ranges: RangeTree[Watcher] = RangeTree()
        # The numbers of watchers with a range, and with a filter. Without any, `wanting` has less to do.
        self._range_count = 0
        self._filtering_count = 0

    def add(self, watcher: Watcher) -> None:
        """Adds a watcher, which must not be in the index yet."""
        self._count(watcher, 1)
        if watcher.is_single_key:
            self._by_key.setdefault(watcher.key, {})[watcher] = None
        else:
            self._ranges.add(watcher.key, watcher.end, watcher)

    def remove(self, watcher: Watcher) -> None:
        """Removes a watcher. Raises KeyError if it is not in the index."""
        if not watcher.is_single_key:
            self._ranges.remove(watcher.key, watcher.end, watcher)
        else:
            same_key = self._by_key[watcher.key]
            del same_key[watcher]
            if not same_key:
                del self._by_key[watcher.key]
        self._count(watcher, -1)

    def _count(self, watcher: Watcher, difference: int) -> None:
        if not watcher.is_single_key:
            self._range_count += difference
        if not (watcher.keeps_puts and watcher.keeps_deletes):
            self._filtering_count += difference

    def wanting(self, change: Change) -> list[Watcher]:
        """Returns the watchers of a change's key whose filters accept it, in a new list."""
        key = change.key
        found = [*self._by_key[key]] if key in self._by_key else []
        if self._range_count:
            self._ranges.collect(key, found)
        if found and self._filtering_count:
            return [*filter(_keeps_deletes if change.is_delete else _keeps_puts, found)]
        return found
