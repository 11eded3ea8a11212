"""Orders the watchers that are behind, so that they share the reading of the history.

A sweep moves through the history once, and always serves its watchers with the lowest revision, so that they
catch up with the others. A watcher whose last turn found no event is quiet: it gets no more turns until the
sweep's search, which all quiet watchers share, finds a change for it.

A watcher that arrives behind a running sweep waits for the next, so new watchers starve no earlier one.
That one starts early if the running one has spent more turns on its watchers than a whole search takes.
Watchers share sweeps only if they are about equally far behind, in one lane, and the lanes take turns.

    at revision 100,000, a watch from
         1    starts a sweep; when that has reached 10,000, a watch from
    20,000    joins it
         5    waits for the next sweep, with all others that arrive too late for this one
    99,990    is in another lane, and waits for neither
"""

from __future__ import annotations

from itertools import islice
from typing import TYPE_CHECKING, Final

from sortedcontainers import SortedList

from miniraft.storage.keyspace.encoding import main_of, revision_key
from miniraft.storage.watch.index import WATCHERS_PER_EVENT, WatcherIndex

if TYPE_CHECKING:
    from collections.abc import Iterable

    from miniraft.storage.keyspace.keyspace import Keyspace
    from miniraft.storage.watch.stream import Watcher

_FIRST_LANE_REVISIONS: Final = 16  # each further lane reaches four times as far back
_MIN_TURNS: Final = 16  # that a sweep gives to watchers before the next may start beside it


class Sweep:
    """One pass over the history, up to the revision that was current at its first turn.

    Invariant: a quiet watcher has no event from its `next_revision` up to the store key `_search_from`.
    """

    def __init__(self) -> None:
        self.last_revision = 0  # 0 until the first turn
        self.turns_left = _MIN_TURNS
        self._revision = 0  # of the last turn
        self._arrivals = 0
        self._due: SortedList[tuple[int, int, Watcher]] = SortedList()  # by revision, then by arrival
        self._due_entries: dict[Watcher, tuple[int, int, Watcher]] = {}
        self._quiet: dict[Watcher, None] = {}  # an ordered set
        self._quiet_index = WatcherIndex()
        self._search_from = b""

    def __bool__(self) -> bool:
        return bool(self._due or self._quiet)

    def will_reach(self, revision: int) -> bool:
        """Whether a watcher at this revision can still join."""
        return not self.last_revision or self._revision < revision <= self.last_revision

    def add(self, watcher: Watcher, *, is_quiet: bool = False) -> None:
        """Adds a watcher at its `next_revision`."""
        if is_quiet and not self._quiet:
            self._search_from = revision_key(watcher.next_revision)
        if is_quiet and self._search_from <= revision_key(watcher.next_revision):
            self._quiet[watcher] = None
            self._quiet_index.add(watcher)
        else:
            self._arrivals += 1
            entry = self._due_entries[watcher] = (watcher.next_revision, self._arrivals, watcher)
            self._due.add(entry)

    def remove(self, watcher: Watcher) -> None:
        """Removes a watcher."""
        if watcher in self._quiet:
            del self._quiet[watcher]
            self._quiet_index.remove(watcher)
        else:
            self._due.remove(self._due_entries.pop(watcher))

    def next_turn(self, keyspace: Keyspace, limit: int) -> list[Watcher]:
        """Returns up to `limit` watchers, lowest revision first; or none, after one step of the search."""
        if not self.last_revision:
            self.last_revision = keyspace.revision
            self.turns_left += (keyspace.revision - self._due[0][0]) // keyspace.thresholds.step_events
        if self._due and (not self._quiet or self._due[0][0] < main_of(self._search_from)):
            self._revision = self._due[0][0]
            self.turns_left -= 1
            return [watcher for _, _, watcher in islice(self._due, limit)]
        self._revision = main_of(self._search_from)
        if keyspace.compact_revision <= self._revision < self.last_revision:
            self._search(keyspace, limit)
            if self._due or main_of(self._search_from) < self.last_revision:
                return []
        # They are synced or cancelled in this turn: with one more for each sweep, writes could outrun them.
        self._wake(list(islice(self._quiet, limit)))
        return [watcher for _, _, watcher in islice(self._due, limit)]

    def _search(self, keyspace: Keyspace, limit: int) -> None:
        """Reads one step of the history, and wakes up to `limit` quiet watchers that have an event in it."""
        events_left, bytes_left = keyspace.thresholds.step_events, keyspace.thresholds.step_bytes
        for place, change in keyspace.history(self._search_from, self.last_revision - 1):
            self._search_from = place
            if events_left <= 0 or bytes_left <= 0 or not self._quiet:
                return
            watching = self._quiet_index.watching(change.key)
            events_left -= 1 + len(watching) // WATCHERS_PER_EVENT
            bytes_left -= len(change.pair)
            if watching:
                wanting = self._quiet_index.wanting(change)
                self._wake(wanting[:limit])
                limit -= len(wanting)
                if limit < 0:  # the next step finds this change again, for the others
                    return
        self._search_from = revision_key(self.last_revision)

    def _wake(self, watchers: Iterable[Watcher]) -> None:
        for watcher in watchers:
            self.remove(watcher)
            watcher.next_revision = max(watcher.next_revision, main_of(self._search_from))
            self.add(watcher)


class Lanes:
    """The sweeps of a member. A lane has at most two: the running one, and the next."""

    def __init__(self) -> None:
        self._lanes: dict[int | Sweep, list[Sweep]] = {}  # in the order of their turns

    def add(self, watcher: Watcher, lag_revisions: int) -> Sweep:
        """Adds a watcher that is so many revisions behind to a sweep, and returns that."""
        doublings = (lag_revisions // _FIRST_LANE_REVISIONS).bit_length()
        lane = self._lanes.setdefault((doublings + 1) // 2, [])
        for sweep in lane:
            if sweep.will_reach(watcher.next_revision):
                break
        else:
            lane.append(sweep := Sweep())
        sweep.add(watcher)
        return sweep

    def next_turn(self, keyspace: Keyspace, limit: int) -> list[Watcher]:
        """Gives the next lane its turn: see `Sweep.next_turn`."""
        for name in list(self._lanes):
            if lane := [sweep for sweep in self._lanes.pop(name) if sweep]:
                if len(lane) > 1 and lane[0].turns_left <= 0:
                    busy = lane.pop(0)
                    self._lanes[busy] = [busy]  # it continues in a lane of its own
                self._lanes[name] = lane
                return lane[0].next_turn(keyspace, limit)
        return []
