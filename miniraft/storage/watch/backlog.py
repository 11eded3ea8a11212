"""The order of turns of the watchers that replay the history.

A turn scans the history for one watcher, and for others near its position. Half of the turns go to the
watcher that is furthest behind, a quarter to the nearest, and a quarter to all streams. At revision 100,000,
these clients have turns in the order A B A C:

    A, from      1   is furthest behind: it catches up with the others, and from then on shares their scans
    B, from 90,000   is nearest: it needs the fewest turns, and gets the rest of a turn that ends early
    C, from 50,000   has the stream that has waited longest, however many watches A and B have
"""

from __future__ import annotations

from collections import OrderedDict
from itertools import chain, cycle, islice
from typing import TYPE_CHECKING

from sortedcontainers import SortedDict

if TYPE_CHECKING:
    from miniraft.storage.watch.stream import Watcher, WatchStream


class RoundRobin:
    """A queue of watchers in which the streams take turns, however many watchers each has."""

    def __init__(self) -> None:
        self._queues: OrderedDict[WatchStream, OrderedDict[Watcher, None]] = OrderedDict()

    def __bool__(self) -> bool:
        return bool(self._queues)

    def first(self) -> Watcher:
        """Returns the next watcher of the stream that has waited longest. There must be one."""
        return next(chain.from_iterable(self._queues.values()))

    def add(self, watcher: Watcher) -> None:
        """Adds a watcher behind the others of its stream."""
        self._queues.setdefault(watcher.stream, OrderedDict())[watcher] = None

    def discard(self, watcher: Watcher) -> None:
        """Removes a watcher, if present. If it was the first of its stream, that has had its turn."""
        if queue := self._queues.get(watcher.stream):
            if next(iter(queue)) is watcher:
                self._queues.move_to_end(watcher.stream)
            queue.pop(watcher, None)
            if not queue:
                del self._queues[watcher.stream]


class Backlog(RoundRobin):
    """The watchers that wait for a scan. Their `next_revision` must not change while they are here."""

    def __init__(self) -> None:
        super().__init__()
        self._by_revision: SortedDict[int, dict[Watcher, None]] = SortedDict()  # ordered sets
        self._turns = cycle((Backlog.furthest, Backlog.nearest, Backlog.furthest, Backlog.first))

    def add(self, watcher: Watcher) -> None:
        """Adds a watcher at its position."""
        self._by_revision.setdefault(watcher.next_revision, {})[watcher] = None
        super().add(watcher)

    def discard(self, watcher: Watcher) -> None:
        """Removes a watcher, if present."""
        same_revision = self._by_revision.get(watcher.next_revision, {})
        same_revision.pop(watcher, None)
        if not same_revision:
            self._by_revision.pop(watcher.next_revision, None)
        super().discard(watcher)

    def next_turn(self) -> Watcher:
        """Returns the watcher whose turn it is. There must be one."""
        choose = next(self._turns)
        return choose(self)

    def furthest(self) -> Watcher:
        """Returns the watcher that is furthest behind. There must be one."""
        _, watchers = self._by_revision.peekitem(0)
        return next(iter(watchers))

    def nearest(self) -> Watcher:
        """Returns the watcher that is least behind. There must be one."""
        _, watchers = self._by_revision.peekitem(-1)
        return next(iter(watchers))

    def near(self, first: Watcher, span_revisions: int, limit: int) -> list[Watcher]:
        """Returns a watcher, then up to `limit` others within the span from its position on."""
        revisions = self._by_revision.irange(first.next_revision, first.next_revision + span_revisions - 1)
        others = chain.from_iterable(self._by_revision[revision] for revision in revisions)
        return [*dict.fromkeys([first, *islice(others, limit)])]
