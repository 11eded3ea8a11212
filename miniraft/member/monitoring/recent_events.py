"""What a member remembers for viewers: its latest events, and when it heard from whom.

No decision depends on it. It keeps references only; messages are built when a viewer asks.
"""

from __future__ import annotations

from collections import deque
from itertools import islice
from typing import TYPE_CHECKING, NamedTuple

from miniraft.member.effects import MembersChanged
from miniraft.raft.observation import MajorityForgot, RecoveryFinished, RecoveryStarted

if TYPE_CHECKING:
    from collections.abc import Callable

    from miniraft.member.effects import Effects
    from miniraft.raft.observation import Observation

MAX_EVENTS = 256  # an election among five members takes about a dozen on each
MAX_PEERS = 64  # a member without a leader accepts messages from members that it does not know
_ONLY_LOGGED = (RecoveryStarted, RecoveryFinished, MajorityForgot)


class Recorded(NamedTuple):
    """An event, with the member's clock and term at that time."""

    at_ms: int
    term: int
    what: Observation | MembersChanged


class History:
    """A member's latest events, and when it last heard from each peer. The driver records both."""

    def __init__(self, now_ms: Callable[[], int]) -> None:
        self._now_ms = now_ms
        self._events: deque[Recorded] = deque(maxlen=MAX_EVENTS)
        self.count = 0  # of all events since the start
        self.started_ms = self.ticked_ms = now_ms()
        self.heard_ms: dict[int, int] = {}

    def record(self, effects: Effects, term: int) -> None:
        """Keeps Raft's events and the membership changes in `effects`, with the time and the current term."""
        now_ms = self._now_ms()
        shown = (seen for seen in effects.observations if not isinstance(seen, _ONLY_LOGGED))
        for what in (*shown, *(n for n in effects.notes if isinstance(n, MembersChanged))):
            self._events.append(Recorded(now_ms, getattr(what, "term", term), what))
            self.count += 1

    def heard_from(self, member_id: int) -> None:
        """Notes that a message of this peer has arrived."""
        if len(self.heard_ms) > MAX_PEERS:
            del self.heard_ms[min(self.heard_ms, key=self.heard_ms.__getitem__)]
        self.heard_ms[member_id] = self._now_ms()

    def since(self, count: int) -> list[Recorded]:
        """Returns the events after the first `count`, as far as they are still kept."""
        return list(islice(self._events, max(0, len(self._events) - (self.count - count)), None))
