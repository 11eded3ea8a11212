"""The events of all members in one order: by term and cause first, then by time."""

from __future__ import annotations

from collections import deque
from datetime import UTC, datetime
from operator import attrgetter
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from miniraft.view.model.elections import Step
    from miniraft.view.model.state import ViewEvent

KEPT = 500  # events
# Rounds of pre-votes repeat with the same term, an election timeout apart. A cause is nearer than this.
_MAX_ERROR_MS = 500
_NEXT_MS = 0.001
_BY_TIME = attrgetter("time")  # only by time: the sort is stable and keeps the order of each member


def moment(seconds: float) -> str:
    """Formats a time, given in seconds since the epoch, as in the logs."""
    return datetime.fromtimestamp(seconds, UTC).strftime("%Y-%m-%dT%H:%M:%S.%fZ")


class ReportedEvent(NamedTuple):
    """An event that a member reported, with an estimate of its time on the viewer's clock."""

    time_ms: float
    member: str
    text: str  # empty: it only changes the member's state
    step: Step | None


class CausalOrder:
    """Delays events by `hold_ms` to put causes before their effects, since members report independently."""

    def __init__(self, hold_ms: float) -> None:
        self._hold_ms = hold_ms
        self._held: dict[str, deque[tuple[float, ReportedEvent]]] = {}  # by member, each with its arrival
        self._released: deque[ReportedEvent] = deque(maxlen=KEPT)

    def add(self, reported: ReportedEvent, now_ms: float) -> None:
        """Queues a member's next event, which arrived at `now_ms`."""
        self._held.setdefault(reported.member, deque()).append((now_ms, reported))

    def holds(self, member: str) -> bool:
        """Returns whether an event of the member is still queued here, waiting to be put in causal order."""
        return bool(self._held.get(member))

    def release(self, now_ms: float) -> list[ReportedEvent]:
        """Removes and returns the events that have been held long enough, each preceded by its causes.

        Their times are adjusted so that no effect is dated before its cause.
        """
        released = []
        while any(queue and abs(now_ms - queue[0][0]) >= self._hold_ms for queue in self._held.values()):
            firsts = sorted(
                (queue[0][1] for queue in self._held.values() if queue), key=attrgetter("time_ms")
            )
            reported = next((first for first in firsts if not self._has_held_cause(first)), firsts[0])
            self._held[reported.member].popleft()
            before = [
                earlier.time_ms
                for earlier in self._released
                if earlier.member == reported.member or _causes(earlier, reported)
            ]
            reported = reported._replace(time_ms=max(reported.time_ms, max(before, default=0.0) + _NEXT_MS))
            self._released.append(reported)
            released.append(reported)
        return released

    def _has_held_cause(self, reported: ReportedEvent) -> bool:
        return any(_causes(other, reported) for queue in self._held.values() for _, other in queue)


def _causes(one: ReportedEvent, other: ReportedEvent) -> bool:
    """Returns whether the election event `one` must have happened before `other`, of another member."""
    cause, effect = one.step, other.step
    if not cause or not effect or one.member == other.member or one.time_ms > other.time_ms + _MAX_ERROR_MS:
        return False
    if (cause.what, effect.what) == ("elected", "elected"):
        return cause.term < effect.term
    if (cause.term, cause.pre_vote, one.member) != (effect.term, effect.pre_vote, effect.other):
        return False
    if (cause.what, effect.what) == ("cast", "received"):
        return cause.other == other.member
    return (cause.what, effect.what) in (("stands", "cast"), ("elected", "follows"))


class EventLog:
    """The latest events of all members, ordered by time."""

    def __init__(self) -> None:
        self._kept: deque[ViewEvent] = deque(maxlen=KEPT)

    def add(self, events: list[ViewEvent]) -> list[ViewEvent]:
        """Adds new events and returns them in order."""
        fresh = sorted(events, key=_BY_TIME)
        if fresh and self._kept and fresh[0].time < self._kept[-1].time:
            merged = sorted([*self._kept, *fresh], key=_BY_TIME)
            self._kept.clear()
            self._kept.extend(merged)
        else:
            self._kept.extend(fresh)
        return fresh

    def newest_last(self) -> tuple[ViewEvent, ...]:
        """Returns the events, the latest last."""
        return tuple(self._kept)
