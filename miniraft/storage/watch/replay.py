"""Brings the watchers that are behind up to date, in bounded steps.

Each step first looks up some new watchers in the key index, which syncs those that have missed little. The
others wait in the backlog, and take turns in the order of `backlog.py`. In its turn, a watcher gets a scan of
the history (`history.py`), and the watchers at about the same revision share it. Between its turns, a watcher
holds no memory but its position.

So other replays slow a scan down, and a very large revision delays it. A scan that reaches a crowd (many
watchers near one revision) becomes a part of it, and continues at its pace.
"""

from __future__ import annotations

from collections import deque
from itertools import islice
from typing import TYPE_CHECKING, Final

from miniraft.storage.steps import PAUSE, Pace
from miniraft.storage.watch import history
from miniraft.storage.watch.backlog import Backlog, RoundRobin
from miniraft.storage.watch.history import Lookups, Reading
from miniraft.storage.watch.stream import WatcherState

if TYPE_CHECKING:
    from collections.abc import Sequence

    from miniraft.storage.keyspace.keyspace import Keyspace
    from miniraft.storage.steps import Steps
    from miniraft.storage.watch.hub import WatchHub
    from miniraft.storage.watch.stream import Watcher, WatchEvent

# This many watchers can share one scan. Thousands resume together after a restart.
_MAX_SHARING = 4096
# A scan may send for this many steps for each step that it has read. Without a limit, a single watch would
# wait for seconds beside a crowd with many events. The watchers that get nothing have their turns later.
_SENDING_STEPS = 20
# A step has time for this many short scans. So one turn serves several new wide watches, which may arrive
# all the time, each a few revisions behind.
_SHORT_SCANS_PER_STEP = 8
_SHORT_SCAN_REVISIONS = history.MAX_REVISIONS // _SHORT_SCANS_PER_STEP
# This many turns always include one of the furthest watcher, whose scan a crowd shares.
_REMEMBERED_TURNS = 3
# A lookup that finds nothing costs as much as scanning this many events. Counting that keeps a step short
# when thousands of quiet keys are watched.
_EVENTS_PER_LOOKUP = 16

_SYNCED: Final = WatcherState.SYNCED


class Replay:
    """The watchers of a hub that read the history. It hands them back once they are synced or slow."""

    def __init__(self, hub: WatchHub, keyspace: Keyspace) -> None:
        self._hub = hub
        self._keyspace = keyspace
        self._backlog = Backlog()
        self._new = RoundRobin()  # those of the backlog that have not been looked up in the key index
        self._lookups = Lookups()
        self._turn: Steps[None] | None = None  # dropping it releases its pin
        self._scan_steps = deque([1], maxlen=_REMEMBERED_TURNS)  # of the longest scan in each turn

    def __bool__(self) -> bool:
        return bool(self._backlog)

    def add(self, watcher: Watcher) -> None:
        """Adds a watcher at its position."""
        self._backlog.add(watcher)
        self._new.add(watcher)

    def discard(self, watcher: Watcher) -> None:
        """Removes a watcher, if present."""
        self._backlog.discard(watcher)
        self._discard_new(watcher)

    def _discard_new(self, watcher: Watcher) -> None:
        """Removes a watcher from the new ones. Lookups are kept only for those."""
        self._new.discard(watcher)
        if not self._new:
            self._lookups.clear()

    def replace_keyspace(self, keyspace: Keyspace) -> None:
        """Continues on another keyspace, and drops what was read from the old one."""
        self._keyspace = keyspace
        self._turn = None
        self._lookups.clear()

    def step(self) -> None:
        """Looks up some new watchers, and does one step of the current turn. Raises StoreDamaged."""
        self._look_up_new()
        self._turn = self._turn or self._keyspace.pinned(self._take_turn)
        is_over = not self._backlog or next(self._turn, None) is None
        if is_over or not self._backlog:
            self._turn = None

    def _look_up_new(self) -> None:
        """Serves new watchers through the key index, for up to one step."""
        pace = Pace(self._keyspace.thresholds.step_events, self._keyspace.thresholds.step_bytes)
        while self._new:
            watcher = self._new.first()
            self._new.discard(watcher)
            cost_events = _EVENTS_PER_LOOKUP
            size_bytes = 0
            if self._hub.may_continue(watcher):
                lookup = self._lookups.find(self._keyspace, watcher)
                cost_events += lookup.cost_events
                size_bytes = lookup.size_bytes
                if lookup.events is not None:
                    self._advance(watcher, lookup.events, lookup.last_revision)
            if pace.ends_step(cost_events, size_bytes):
                break
        if not self._new:
            self._lookups.clear()

    def _take_turn(self) -> Steps[None]:
        """Scans for the next watcher until the turn is used up. If that is synced sooner, for the nearest."""
        watcher = self._backlog.next_turn()
        short_scans_left = self._begin_turn() * _SHORT_SCANS_PER_STEP
        while short_scans_left > 0 and self._hub.may_continue(watcher):
            short_scans_left -= yield from self._scan_with_neighbours(watcher)
            if watcher.state is _SYNCED and self._backlog:
                watcher = self._backlog.nearest()
            if short_scans_left > 0:
                yield PAUSE

    def _begin_turn(self) -> int:
        """Returns the steps of a new turn: as many as the longest recent scan has taken.

        Say a crowd's scan takes 20 steps. With one step a turn, a lone watcher would be 20 times slower.
        """
        steps = min(max(self._scan_steps), _SENDING_STEPS)
        self._scan_steps.append(1)
        return steps

    def _scan_with_neighbours(self, first: Watcher) -> Steps[int]:
        """Scans once for a watcher and those just ahead of it. Returns the cost, counted in short scans."""
        is_near = self._keyspace.revision - first.next_revision < _SHORT_SCAN_REVISIONS
        step_count = 1
        for pause in self._scan(self._backlog.near(first, history.MAX_REVISIONS, _MAX_SHARING)):
            step_count += 1
            yield pause
        self._scan_steps[-1] = max(self._scan_steps[-1], step_count)
        was_short = is_near and step_count == 1 and first.state is _SYNCED
        return 1 if was_short else step_count * _SHORT_SCANS_PER_STEP

    def _scan(self, due: Sequence[Watcher]) -> Steps[None]:
        """Serves the first watcher by a scan of the history, and as many of the others as a turn allows."""
        first = due[0]
        revision = first.next_revision
        reading = Reading(self._keyspace, first)
        yield from reading.share_with(due[1:])
        yield from reading.scan(revision)
        yield from self._scan_on_while_quiet(reading)
        if reading.last_revision >= revision:
            yield from islice(self._send_reading(reading), reading.step_count * _SENDING_STEPS)
        elif self._hub.may_continue(first) and first.next_revision == revision:
            yield from self._retry_too_large(due)

    def _scan_on_while_quiet(self, reading: Reading) -> Steps[None]:
        """Reads on until there is an event, for as many steps as it will take to advance the watchers."""
        for _ in range(len(reading.found) // history.MAX_WATCHERS):
            if reading.last_revision == self._keyspace.revision or any(reading.found.values()):
                break
            yield PAUSE
            yield from reading.scan(reading.last_revision + 1)

    def _retry_too_large(self, due: Sequence[Watcher]) -> Steps[None]:
        """Reads a revision that was too large again, for fewer watchers. Ends a watcher that was alone."""
        if len(due) > history.MAX_WATCHERS:
            yield from self._scan(due[: history.MAX_WATCHERS])
        elif len(due) > 1:
            yield from self._scan(due[:1])
        else:
            due[0].stream.end_too_large(due[0], self._keyspace.max_response_bytes)

    def _send_reading(self, reading: Reading) -> Steps[None]:
        """Advances the watchers that shared a scan, and pauses whenever a step is full.

        Watchers with the first one's events, or with none, are always advanced. Those of other ranges get at
        most as many events as the scan's steps could have read, and the rest wait for their own turns.
        """
        step_events = self._keyspace.thresholds.step_events
        spare_events = reading.step_count * step_events
        watcher_count = event_count = 0  # in this step
        for watcher, found in reading.found.items():
            if found and found is not reading.found[reading.first]:
                spare_events -= len(found)
                if spare_events < 0:
                    continue
            is_full = event_count and event_count + len(found) > step_events
            if is_full or watcher_count == history.MAX_WATCHERS:
                watcher_count = event_count = 0
                yield PAUSE
            watcher_count += 1
            if self._hub.may_continue(watcher) and watcher.next_revision <= reading.last_revision:
                event_count += self._advance(watcher, reading.events_of(watcher), reading.last_revision)

    def _advance(self, watcher: Watcher, events: Sequence[WatchEvent], last_revision: int) -> int:
        """Sends a watcher its events up to a revision, if its stream has space; returns that work's cost."""
        hub = self._hub
        self._backlog.discard(watcher)
        message = hub.message(watcher, hub.revision, events) if events else None
        if message is not None and not watcher.stream.accepts(message.size_bytes):
            self._discard_new(watcher)
            hub.join_slow(watcher)
            return len(events) // history.WATCHERS_PER_EVENT
        watcher.next_revision = last_revision + 1
        if last_revision >= self._keyspace.revision:
            self._discard_new(watcher)
            hub.join_synced(watcher)
        else:
            self._backlog.add(watcher)
        if message is not None:
            watcher.stream.queue_events(watcher, message)
        return len(events)
