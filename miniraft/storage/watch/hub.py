"""All watches of a member. Synced watchers receive new changes, the others replay the history.

A synced watcher receives each change when it is applied, or at the end of its pause (see `pauses.py`). A
watcher is behind if it requested an earlier revision, or if its stream was too full for its events. It then
reads the history in small steps until it has caught up. For a slow client only its position is kept in
memory, because the missed events are in the store. If a compaction removes them, the watch is cancelled
instead of skipping events. It is also cancelled if its events of one revision are too large for a response.

A synced watcher can fall behind through no fault of its client: it reads a very large write from the history,
and any write can fill a stream that it shares. So every watcher that leaves the synced ones pins the history:
a compaction of revisions that it still needs neither cancels it nor removes anything until it has passed
them. The pin ends earlier if the client stops reading, is too slow ever to catch up, or keeps somebody
waiting for the compaction.
"""

from __future__ import annotations

from dataclasses import dataclass
from itertools import chain, takewhile
from operator import attrgetter
from typing import TYPE_CHECKING, Final

from miniraft.storage.keyspace.encoding import main_of, revision_key
from miniraft.storage.steps import PAUSE
from miniraft.storage.store import StoreDamaged
from miniraft.storage.watch.index import WATCHERS_PER_EVENT, WatcherIndex
from miniraft.storage.watch.pauses import MAX_GATHERED_BYTES, Pauses
from miniraft.storage.watch.stream import EventsMessage, WatcherState, WatchEvent, WatchStream
from miniraft.storage.watch.sweeps import Lanes, Sweep

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from miniraft.storage.keyspace.keyspace import Keyspace
    from miniraft.storage.keyspace.results import Change
    from miniraft.storage.steps import Steps
    from miniraft.storage.watch.stream import Watcher

MAX_REVISIONS: Final = 1000  # in one step, and so in one message
_SYNCED: Final = WatcherState.SYNCED  # in Python 3.11, access to an enum member takes ten times as long

# So that a watcher that never catches up cannot prevent compaction
_MAX_PINNED_REVISIONS = 100_000
_MAX_PINNED_WAIT_MS = 60_000  # for space in its stream, in total
MAX_BLOCKING_MS: Final = 2000  # of that, while a compaction is awaited; etcdctl gives up after 5 s
MAX_UNREAD_MS: Final = 10_000  # in which its client reads nothing

_MAX_WATCHERS = 256  # in one step, beside the limits of `Thresholds`

_EVENT_OVERHEAD_BYTES = 32
_size_bytes, _with_previous = attrgetter("size_bytes"), attrgetter("with_previous")


@dataclass(slots=True)
class _Pin:
    pin: int  # from `Keyspace.pin`
    until_revision: int
    waited_ms: int = 0
    blocking_ms: int = 0


class WatchHub:
    """The watches on one keyspace.

    `on_replay_due` is called when the first watcher starts to replay. The driver must then call `replay_step`
    until it returns False.

    Invariants: a watcher is in exactly one of `_synced`, `_replaying` and its stream's slow watchers,
    according to its `state`; every synced watcher has received or gathered all events up to the current
    revision, and no other watcher has gathered any; the hub listens to the keyspace's changes exactly while
    there are synced watchers.
    """

    def __init__(self, keyspace: Keyspace) -> None:
        self.on_replay_due: Callable[[], None] | None = None
        self.max_messages: int | None = None  # for new streams; None: MAX_MESSAGES
        self.event_count = 0  # sent since the start
        self.watcher_count = 0
        self.pauses = Pauses(self.send_gathered)
        self._keyspace = keyspace
        self._streams: dict[WatchStream, None] = {}
        self._synced = WatcherIndex()
        self._synced_count = 0
        self._replaying: dict[Watcher, Sweep] = {}
        self._lanes = Lanes()
        self._pinning: dict[Watcher, _Pin] = {}  # watchers that were synced, until they are again
        self._reading: Steps[None] | None = None  # a reading of the history that takes several steps
        self._last_message = EventsMessage(0, 0, (), False, False, 0)

    @property
    def revision(self) -> int:
        """The keyspace's current revision."""
        return self._keyspace.revision

    @property
    def stream_count(self) -> int:
        """The number of open streams."""
        return len(self._streams)

    @property
    def slow_watcher_count(self) -> int:
        """The number of watchers that are behind."""
        return self.watcher_count - self._synced_count

    @property
    def pending_event_count(self) -> int:
        """The number of events that are queued in streams."""
        return sum(stream.event_count for stream in self._streams)

    def open_stream(self, on_ready: Callable[[], None]) -> WatchStream:
        """Returns a new stream, which the caller must close. It calls `on_ready` when it has messages."""
        stream = WatchStream(self, on_ready, self.max_messages)
        self._streams[stream] = None
        return stream

    def replace_keyspace(self, keyspace: Keyspace) -> None:
        """Switches to a keyspace restored from a snapshot. All watchers continue from their positions."""
        old_revision = self._keyspace.revision
        self._keyspace.on_changes = None
        self._keyspace = keyspace
        self._end_reading()
        self._pinning.clear()
        self._replay_from(old_revision + 1)
        if self._synced_count:
            keyspace.on_changes = self._on_changes

    def _replay_from(self, revision: int, watchers: Iterable[Watcher] | None = None) -> None:
        """Makes synced watchers, by default all, read the changes from `revision` on from the history."""
        if watchers is None:
            watchers = chain.from_iterable(stream.watchers.values() for stream in self._streams)
        for watcher in list(watchers):  # callbacks may cancel watches
            self.send_gathered(watcher)
            if watcher.state is _SYNCED:
                watcher.next_revision = max(watcher.next_revision, revision)
                if watcher.next_revision <= self.revision:
                    self._fall_behind(watcher)
                    self.join_replay(watcher)

    def _fall_behind(self, watcher: Watcher) -> None:
        self._leave_synced(watcher)
        if watcher.next_revision >= self._keyspace.compact_revision:  # a snapshot may lack its events
            self._pinning[watcher] = _Pin(self._keyspace.pin(), self.revision + _MAX_PINNED_REVISIONS)

    def _unpin(self, watcher: Watcher) -> None:
        if (held := self._pinning.pop(watcher, None)) is not None:
            self._keyspace.unpin(held.pin)

    def pass_time(self, elapsed_ms: int) -> None:
        """Advances time, and unpins the history that watchers have passed or have held for too long."""
        keyspace = self._keyspace
        for watcher, held in self._pinning.items():
            if held.pin < keyspace.compact_revision < watcher.next_revision:
                keyspace.unpin(held.pin)
                held.pin = keyspace.pin()
        waiting = {
            watcher: held for watcher, held in self._pinning.items() if watcher.state is WatcherState.SLOW
        }
        for stream in dict.fromkeys(watcher.stream for watcher in waiting):
            stream.unread_ms = 0 if stream.is_being_read() else stream.unread_ms + elapsed_ms
        for watcher, held in waiting.items():
            held.waited_ms += elapsed_ms
            if keyspace.is_compaction_awaited and held.pin < keyspace.compact_revision:
                held.blocking_ms += elapsed_ms
            is_too_slow = held.waited_ms >= _MAX_PINNED_WAIT_MS or held.until_revision < self.revision
            if (
                is_too_slow
                or held.blocking_ms >= MAX_BLOCKING_MS
                or watcher.stream.unread_ms >= MAX_UNREAD_MS
            ):
                self._unpin(watcher)

    # Watchers ---------------------------------------------------------------------------------
    def add(self, watcher: Watcher) -> None:
        """Registers a watcher: it replays the history if it starts at a past revision, else it is synced."""
        self.watcher_count += 1
        if 0 < watcher.start_revision <= self.revision:
            self.join_replay(watcher)
        else:
            self._join_synced(watcher)

    def remove(self, watcher: Watcher) -> None:
        """Removes a watcher and marks it as ended."""
        self.watcher_count -= 1
        if watcher.state is WatcherState.SYNCED:
            self._leave_synced(watcher)
        elif watcher.state is WatcherState.REPLAYING:
            self._replaying.pop(watcher).remove(watcher)
        self._unpin(watcher)
        watcher.state = WatcherState.ENDED
        if watcher.gathered:
            watcher.gathered = []

    def stream_closed(self, stream: WatchStream) -> None:
        """Removes a closed stream, whose watchers have already been removed."""
        del self._streams[stream]

    def _join_synced(self, watcher: Watcher) -> None:
        self._unpin(watcher)
        watcher.state = WatcherState.SYNCED
        self._synced.add(watcher)
        self._synced_count += 1
        self._keyspace.on_changes = self._on_changes

    def _leave_synced(self, watcher: Watcher) -> None:
        self._synced.remove(watcher)
        self._synced_count -= 1
        if not self._synced_count:
            self._keyspace.on_changes = None

    def join_replay(self, watcher: Watcher) -> None:
        """Makes a watcher read the history from its position on. Its stream must not be full."""
        watcher.state = WatcherState.REPLAYING
        # A watcher that will be cancelled reads nothing, and need not wait for those that do.
        lag_revisions = 0 if self._is_compacted(watcher) else self._keyspace.revision - watcher.next_revision
        self._replaying[watcher] = self._lanes.add(watcher, lag_revisions)
        if len(self._replaying) == 1 and self.on_replay_due is not None:
            self.on_replay_due()

    def _join_slow(self, watcher: Watcher) -> None:
        watcher.state = WatcherState.SLOW
        watcher.stream.wait_for_capacity(watcher)

    # New changes ------------------------------------------------------------------------------
    def _on_changes(self, revision: int, changes: Sequence[Change] | None) -> None:
        """Sends the changes of a write to the synced watchers."""
        if changes is None:
            self._replay_from(revision)
        elif len(changes) == 1:
            change = changes[0]
            watchers = self._synced.wanting(change)
            if watchers:
                event = _event(self._keyspace, revision, change, watchers)
                self.pauses.begin(self._push(watchers, revision, [event], event.size_bytes))
        elif (found := self._events_by_watcher(revision, changes)) is None:
            for change in changes:
                self._replay_from(revision, self._synced.wanting(change))
        else:
            served = []
            for watcher, events in found.items():
                served += self._push((watcher,), revision, events, sum(map(_size_bytes, events)))
            self.pauses.begin(served)

    def _events_by_watcher(
        self, revision: int, changes: Sequence[Change]
    ) -> dict[Watcher, list[WatchEvent]] | None:
        """Returns the events of one revision for each synced watcher, or None if they are too many."""
        thresholds = self._keyspace.thresholds
        events_left = thresholds.steps_at_once * thresholds.step_events
        bytes_left = thresholds.steps_at_once * thresholds.step_bytes
        found: dict[Watcher, list[WatchEvent]] = {}
        for change in changes:
            watchers = self._synced.wanting(change)
            if watchers:
                event = _event(self._keyspace, revision, change, watchers)
                events_left -= len(watchers)
                bytes_left -= event.size_bytes
                if events_left < 0 or bytes_left < 0:
                    return None
                for watcher in watchers:
                    found.setdefault(watcher, []).append(event)
        return found

    def _push(
        self, watchers: Iterable[Watcher], revision: int, events: Sequence[WatchEvent], size_bytes: int
    ) -> list[Watcher]:
        """Sends one revision's events to each watcher, or buffers them for one that is pausing to batch.

        Returns the watchers that were not pausing.
        """
        served = []
        for watcher in watchers:
            if revision < watcher.next_revision or watcher.state is not _SYNCED:
                continue  # it starts at a later revision, or a callback for this change has cancelled it
            if watcher.gathered is None:
                self._send(watcher, events)
                served.append(watcher)
            elif watcher.gathered_bytes + size_bytes <= MAX_GATHERED_BYTES:
                watcher.gathered += events
                watcher.gathered_bytes += size_bytes
            else:
                self._overflow(watcher, events, size_bytes)
        return served

    def _overflow(self, watcher: Watcher, events: Sequence[WatchEvent], size_bytes: int) -> None:
        """Sends a pausing watcher's buffered events to make space, then buffers the new ones.

        If those are too large to buffer, it sends them too.
        """
        self.send_gathered(watcher)
        if watcher.state is not _SYNCED:
            return
        if size_bytes > MAX_GATHERED_BYTES:
            self._send(watcher, events)
        else:
            watcher.gathered, watcher.gathered_bytes = list(events), size_bytes

    def send_gathered(self, watcher: Watcher) -> None:
        """Sends the events that a watcher has buffered during its pause, if any. The pause continues."""
        if events := watcher.gathered:
            watcher.gathered, watcher.gathered_bytes = [], 0
            self._send(watcher, events)

    def _send(self, watcher: Watcher, events: Sequence[WatchEvent]) -> None:
        """Sends the next events of a synced watcher. If its stream is full, it replays them later."""
        if not watcher.stream.push_events(watcher, events[-1].revision, events):
            watcher.next_revision = events[0].revision
            self._fall_behind(watcher)
            self._join_slow(watcher)

    def message(self, watcher: Watcher, revision: int, events: Sequence[WatchEvent]) -> EventsMessage:
        """Returns the message with these events for a watcher.

        Many watchers often receive the same events in a row. They then share the list, or the whole message,
        and with it the encoding.
        """
        last = self._last_message
        if last.events is events or last.events == events:
            if (
                last.watch_id == watcher.watch_id
                and last.revision == revision
                and last.with_previous is watcher.with_previous
                and last.may_fragment is watcher.may_fragment
            ):
                return last
            events, size_bytes = last.events, last.size_bytes
        else:
            size_bytes = sum(map(_size_bytes, events))
        message = EventsMessage(
            watcher.watch_id, revision, events, watcher.with_previous, watcher.may_fragment, size_bytes
        )
        if not message.is_long:  # which would occupy its memory until the next event
            self._last_message = message
        return message

    # History ----------------------------------------------------------------------------------
    def replay_step(self) -> bool:
        """Reads a bounded part of the history for some of the watchers that are behind.

        `sweeps.py` has their order. Returns whether there is more to do.
        """
        if self._reading is None:
            self._reading = self._keyspace.pinned(lambda: self._replay(self._next_group()))
        try:
            next(self._reading)
        except StopIteration:
            self._reading = None
        except StoreDamaged:
            return False  # every later call of the store fails too, and its owner stops the member
        if not self._replaying:
            self._end_reading()  # its watchers may have been cancelled; it must not keep compactions waiting
        return bool(self._replaying)

    def _end_reading(self) -> None:
        if self._reading is not None:
            self._reading.close()
            self._reading = None

    def _replay(self, group: Sequence[Watcher]) -> Steps[None]:
        if not group:
            return
        reading = _Reading(self._keyspace, group)
        yield from reading.read()
        if reading.last_revision < group[0].next_revision:  # that revision is too large
            if len(group) > 1:
                yield from self._replay(group[:1])  # the others have their turns later
            elif group[0] in self._replaying:
                group[0].stream.end_too_large(group[0], self._keyspace.max_response_bytes)
            return
        sent = 0
        for watcher in group:
            if sent > self._keyspace.thresholds.step_events:
                sent = 0
                yield PAUSE
            if watcher in self._replaying and watcher.next_revision <= reading.last_revision:
                sent += len(reading.found.get(watcher, ()))
                self._advance(watcher, reading)

    def _next_group(self) -> list[Watcher]:
        """Returns the next replaying watcher, and those near its revision, which share one read of history.

        It cancels the watchers whose next revision is compacted.
        """
        group: list[Watcher] = []
        for watcher in self._lanes.next_turn(self._keyspace, _MAX_WATCHERS):
            if watcher.state is WatcherState.ENDED:
                continue  # a callback has cancelled it when the previous watcher was ended
            if watcher in self._pinning and self._pinning[watcher].until_revision < self.revision:
                self._unpin(watcher)
            if self._is_compacted(watcher):
                watcher.stream.end_compacted(watcher, self._keyspace.compact_revision)
            elif not group or watcher.next_revision - group[0].next_revision < MAX_REVISIONS:
                group.append(watcher)
        return group

    def _is_compacted(self, watcher: Watcher) -> bool:
        return watcher.next_revision < self._keyspace.compact_revision and watcher not in self._pinning

    def _advance(self, watcher: Watcher, reading: _Reading) -> None:
        """Sends a watcher the events that were read for it, and updates its position."""
        sweep = self._replaying.pop(watcher)
        sweep.remove(watcher)
        events = reading.found.pop(watcher, None)
        message = self.message(watcher, self.revision, events) if events else None
        if message is not None and not watcher.stream.accepts(message.size_bytes):
            self._join_slow(watcher)
            return
        watcher.next_revision = reading.last_revision + 1
        if watcher.next_revision > self.revision:
            self._join_synced(watcher)
        elif watcher.next_revision > sweep.last_revision:
            self.join_replay(watcher)
        else:
            self._replaying[watcher] = sweep
            sweep.add(watcher, is_quiet=message is None)
        if message is not None:
            watcher.stream.queue_events(watcher, message)


class _Reading:
    """A part of the history, read for a group of watchers.

    It starts at the position of the first watcher in the group, which is the lowest one. A large revision
    takes several steps, but only one message.
    """

    def __init__(self, keyspace: Keyspace, group: Sequence[Watcher]) -> None:
        self.found: dict[Watcher, list[WatchEvent]] = {}
        self.last_revision = 0  # the last revision that was read completely
        self._keyspace = keyspace
        self._first_revision = group[0].next_revision
        self._watchers = WatcherIndex()
        for watcher in group:
            self._watchers.add(watcher)
        self._events = 0
        self._bytes = 0
        self._left_bytes = keyspace.max_response_bytes

    def read(self) -> Steps[None]:
        """Reads complete revisions until the limits of a step are reached, or up to the current revision.

        Ends before a revision whose events are too large for a response, even if that is the first one.
        """
        last = min(self._first_revision + MAX_REVISIONS - 1, self._keyspace.revision)
        start = revision_key(self._first_revision)
        while self.last_revision == 0:
            start = self._read_some(start, last)
            if self.last_revision == 0:
                last = main_of(start)  # or each step could end within yet another revision
                if self._left_bytes < 0:
                    self._end_before(last)
                    return
                self._events = self._bytes = 0
                yield PAUSE

    def _end_before(self, revision: int) -> None:
        self.last_revision = revision - 1
        for watcher, events in self.found.items():
            self.found[watcher] = [*takewhile(lambda event: event.revision < revision, events)]

    def _read_some(self, start: bytes, last: int) -> bytes:
        """Collects the watchers' events from the store key `start` up to revision `last`, for one step.

        If the step ends within a revision, returns the store key at which to continue. Otherwise it sets
        `last_revision`, and returns `start`.
        """
        reading = main_of(start)
        thresholds = self._keyspace.thresholds
        for place, change in self._keyspace.history(start, last):
            revision = main_of(place)
            if self._events >= thresholds.step_events or self._bytes >= thresholds.step_bytes:
                if revision == reading:
                    return place
                last = revision - 1
                break
            reading = revision
            self._take(revision, change)
        self.last_revision = last
        return start

    def _take(self, revision: int, change: Change) -> None:
        watchers = [
            watcher for watcher in self._watchers.wanting(change) if revision >= watcher.next_revision
        ]
        self._events += 1 + len(watchers) // WATCHERS_PER_EVENT
        self._bytes += len(change.pair)
        if watchers:
            event = _event(self._keyspace, revision, change, watchers)
            self._bytes += len(event.previous or b"")
            self._left_bytes -= event.size_bytes
            for watcher in watchers:
                self.found.setdefault(watcher, []).append(event)


def _event(keyspace: Keyspace, revision: int, change: Change, watchers: Iterable[Watcher]) -> WatchEvent:
    previous = keyspace.pair_before(change.key, revision) if any(map(_with_previous, watchers)) else None
    size_bytes = len(change.pair) + len(previous or b"") + _EVENT_OVERHEAD_BYTES
    return WatchEvent(change.pair, revision, change.is_delete, previous, size_bytes)
