"""Reads the events that watchers have missed, in steps. `replay.py` decides for whom.

- **A lookup** asks the key index for one watcher's changes, and reads only those. It works for at most 1,000
  keys and 128 changes, and reads up to 1 MiB. For a range, each delete in it since about the watcher's
  revision counts as a key, and so do 4,096 deletes anywhere.
- **A scan** reads every change of up to 1,000 revisions or 1 MiB, for many watchers at once. It ends only
  between two revisions, so a very large revision takes many steps.
"""

from __future__ import annotations

from bisect import bisect_left
from operator import attrgetter
from typing import TYPE_CHECKING, Final, NamedTuple

from miniraft.storage.keyspace.encoding import main_of, revision_key
from miniraft.storage.steps import PAUSE
from miniraft.storage.watch.index import WatcherIndex
from miniraft.storage.watch.stream import WatchEvent

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from miniraft.storage.keyspace.keyspace import Keyspace
    from miniraft.storage.keyspace.results import Change
    from miniraft.storage.steps import Steps
    from miniraft.storage.watch.stream import Watcher

# One step reads this many revisions, so one message has no more, as in etcd.
MAX_REVISIONS: Final = 1000
# One step indexes or advances this many watchers. A limit on events would not bound thousands of quiet ones.
MAX_WATCHERS: Final = 256
# A lookup gives up beyond this many changes. Many watches of one busy range are better off sharing a scan.
_MAX_LOOKED_UP = 128
# Lookups are kept up to this size, so that a crowd that watches a few prefixes shares them in any order.
_MAX_KEPT_BYTES = 16 << 20

# The unit of cost is scanning one event. Each of these ratios keeps the steps short under one kind of load.
# Assigning an event to this many watchers costs one unit. That matters where many ranges overlap.
WATCHERS_PER_EVENT: Final = 16
# Examining this many keys in a lookup costs one unit. That matters for wide ranges with few changes.
_KEYS_PER_EVENT = 4
# Reading a change that a lookup has found costs this many units, because those are scattered over the file.
_EVENTS_PER_READ = 4

_EVENT_OVERHEAD_BYTES = 32
_REFERENCE_BYTES = 8
_LOOKUP_OVERHEAD_BYTES = 1024

_size_bytes = attrgetter("size_bytes")
_revision = attrgetter("revision")
_interest = attrgetter("key", "end", "keeps_puts", "keeps_deletes", "with_previous")


class Reading:
    """A part of the history, read for some watchers. Those with the same range and options count as one."""

    def __init__(self, keyspace: Keyspace, first: Watcher) -> None:
        self.first = first
        self.found: dict[Watcher, list[WatchEvent]] = {first: []}
        self.last_revision = 0  # the last revision that was read completely
        self.step_count = 1  # more for many ranges, and within a large revision
        self.cost_events = 0  # of the current step
        self.size_bytes = 0  # likewise
        self._keyspace = keyspace
        self._left_bytes = keyspace.max_response_bytes
        self._watchers = WatcherIndex()
        self._watchers.add(first)
        self._copies = 1  # watchers with the range and options of the first

    def share_with(self, others: Sequence[Watcher]) -> Steps[None]:
        """Adds further watchers. Each step indexes a bounded number of different ranges."""
        first_found = self.found[self.first]
        by_interest = {_interest(self.first): first_found}
        for watcher in others:
            if (interest := _interest(watcher)) not in by_interest:
                if len(by_interest) % MAX_WATCHERS == 0:
                    self.step_count += 1
                    yield PAUSE
                self._watchers.add(watcher)
            self.found[watcher] = by_interest.setdefault(interest, [])
        # A step reads less if many get each event: long messages fill streams, and share no encoding.
        self._copies += sum(self.found[watcher] is first_found for watcher in others[: MAX_WATCHERS - 1])

    def events_of(self, watcher: Watcher) -> list[WatchEvent]:
        """Returns a watcher's events from its position up to `last_revision`."""
        events = self.found[watcher]
        start = bisect_left(events, watcher.next_revision, key=_revision)
        return events[start : bisect_left(events, self.last_revision + 1, key=_revision)]

    def look_up(self, watcher: Watcher) -> bool:
        """Reads only the watcher's changes, for one step. Returns False if they or its keys are too many."""
        keyspace = self._keyspace
        index = keyspace.index
        first = watcher.next_revision
        keys, key_count = index.known(watcher.key, watcher.end, first, 2 * keyspace.thresholds.step_keys)
        places = None if keys is None else index.places_from(keys, first, _MAX_LOOKED_UP)
        if places is not None:
            self._read_some(keyspace.changes_at(places), keyspace.revision)
        self.cost_events = _EVENTS_PER_READ * self.cost_events + key_count // _KEYS_PER_EVENT
        return places is not None

    def scan(self, first: int) -> Steps[None]:
        """Reads from a revision on for one step, and then to the end of that step's last revision.

        Ends before a revision whose events are too large for a response, even if that is the first one.
        """
        start, last = revision_key(first), min(first + MAX_REVISIONS - 1, self._keyspace.revision)
        while (start := self._read_some(self._keyspace.history(start, last), last)) and self._left_bytes >= 0:
            last = main_of(start)  # or each step could end within yet another revision
            self.step_count += 1
            yield PAUSE

    def _read_some(self, changes: Iterable[tuple[bytes, Change]], last: int) -> bytes:
        """Collects the watchers' events from the changes up to revision `last`, for one step.

        If the step ends within a revision, returns the store key at which to continue, else an empty one.
        """
        keyspace, wanting, found = self._keyspace, self._watchers.wanting, self.found
        step_events, step_bytes = keyspace.thresholds.step_events, keyspace.thresholds.step_bytes
        is_crowded = len(found) >= min(WATCHERS_PER_EVENT, MAX_WATCHERS)  # fewer add nothing to the costs
        cost_events = size_bytes = held_bytes = 0
        before = next_place = b""
        for place, change in changes:
            if cost_events >= step_events or size_bytes >= step_bytes:
                last = main_of(place) - 1
                next_place = place if main_of(place) == main_of(before) else b""
                break
            before = place
            cost_events += 1
            size_bytes += len(change.pair)
            if watchers := wanting(change):
                event = event_of(keyspace, main_of(place), change, watchers)
                held_bytes += event.size_bytes
                if event.previous:
                    size_bytes += len(event.previous)
                if is_crowded:
                    copies = self._copies if self.first in watchers else 0
                    cost_events += max(len(watchers), copies) // WATCHERS_PER_EVENT
                    if len(watchers) > MAX_WATCHERS:  # their lists would take more memory than the events
                        held_bytes += len(watchers) * _REFERENCE_BYTES
                for watcher in watchers:
                    found[watcher].append(event)
        self.last_revision, self.cost_events, self.size_bytes = last, cost_events, size_bytes
        self._left_bytes -= held_bytes
        return next_place


class Lookup(NamedTuple):
    """What the key index has for a watcher, and the cost of getting it."""

    events: Sequence[WatchEvent] | None  # None: it has too many keys or changes, and needs a scan
    last_revision: int
    cost_events: int
    size_bytes: int


class Lookups:
    """The lookups at the current revision. Watchers with the same range, options and position share one."""

    def __init__(self) -> None:
        self._kept: dict[object, Lookup] = {}
        self._kept_bytes = 0
        self._revision = 0

    def clear(self) -> None:
        """Frees the kept events."""
        self._kept.clear()
        self._kept_bytes = 0

    def find(self, keyspace: Keyspace, watcher: Watcher) -> Lookup:
        """Returns the watcher's next events, as far as one step reads."""
        if self._revision != keyspace.revision or self._kept_bytes > _MAX_KEPT_BYTES:
            self._revision = keyspace.revision
            self.clear()
        request = _interest(watcher), watcher.next_revision
        if (kept := self._kept.get(request)) is not None:
            return kept
        reading = Reading(keyspace, watcher)
        events = reading.events_of(watcher) if reading.look_up(watcher) else None
        lookup = Lookup(events, reading.last_revision, reading.cost_events, reading.size_bytes)
        self._kept[request] = lookup._replace(cost_events=len(events or ()))  # only that of sending them
        self._kept_bytes += _LOOKUP_OVERHEAD_BYTES + sum(map(_size_bytes, events or ()))
        return lookup


def event_of(keyspace: Keyspace, revision: int, change: Change, watchers: Iterable[Watcher]) -> WatchEvent:
    """Returns the event of a change, with the previous pair if one of its watchers wants that."""
    key, pair, is_delete = change
    previous = None
    for watcher in watchers:  # faster than `any` for the usual few
        if watcher.with_previous:
            previous = keyspace.pair_before(key, revision)
            break
    size_bytes = len(pair) + len(previous or b"") + _EVENT_OVERHEAD_BYTES
    return WatchEvent(pair, revision, is_delete, previous, size_bytes)
