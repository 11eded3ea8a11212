"""The states of a lease, a lock or a leadership: one table, for threads and asyncio. No I/O.

    NEW ──OPEN──▶ GRANTING ──GRANT──▶ WAITING ──ENTER──▶ HELD
                                         └───────┬────────┘
                                                 ▼
                                               LOST ──RELEASE──▶ RELEASED

A lock and a leadership are a lease with a key in a queue, and wait until that key is the first. A plain lease
enters at once. The program holds something in `HELD` only, and nothing leads back to it: a lock that is
acquired again has a new lease, with a life of its own.
"""

from __future__ import annotations

from enum import Enum, auto
from itertools import accumulate
from typing import Final


class State(Enum):
    """Where a lease is in its life."""

    NEW = auto()
    GRANTING = auto()  # the cluster was asked for the lease
    WAITING = auto()  # the lease is alive, but the program has not been told that it holds anything
    HELD = auto()
    LOST = auto()  # it may have ended without the program's consent
    RELEASED = auto()  # the program gave it up
    INHERITED = auto()  # a copy in a forked child: the parent renews and releases the original


class Occurrence(Enum):
    """What happens to a lease."""

    OPEN = auto()
    GRANT = auto()
    REFUSAL = auto()  # the grant failed or was interrupted
    ENTER = auto()
    PERIOD_END = auto()  # a TTL has passed since the last renewal was sent
    REVOCATION = auto()  # the cluster no longer has the lease
    KEY_DELETION = auto()
    RENEWAL_END = auto()  # nothing renews it any more: the client was closed, or a renewal was refused
    RELEASE = auto()
    FORK = auto()  # seen by the child only


_WHILE_ALIVE: Final = {
    Occurrence.PERIOD_END: State.LOST,
    Occurrence.REVOCATION: State.LOST,
    Occurrence.KEY_DELETION: State.LOST,
    Occurrence.RENEWAL_END: State.LOST,
    Occurrence.RELEASE: State.RELEASED,
    Occurrence.FORK: State.INHERITED,
}
# An event that a state does not list changes nothing: it was overtaken by another thread or task.
TRANSITIONS: Final[dict[State, dict[Occurrence, State]]] = {
    State.NEW: {Occurrence.OPEN: State.GRANTING},
    State.GRANTING: {
        Occurrence.GRANT: State.WAITING,
        Occurrence.REFUSAL: State.NEW,
        Occurrence.RELEASE: State.RELEASED,
        Occurrence.FORK: State.INHERITED,
    },
    State.WAITING: {Occurrence.ENTER: State.HELD, **_WHILE_ALIVE},
    State.HELD: _WHILE_ALIVE,
    State.LOST: {Occurrence.RELEASE: State.RELEASED, Occurrence.FORK: State.INHERITED},
    State.RELEASED: {},
    State.INHERITED: {},
}

RENEWED: Final = frozenset({State.WAITING, State.HELD})
# In these states the program has yet to release it.
IN_USE: Final = frozenset(state for state, events in TRANSITIONS.items() if Occurrence.RELEASE in events)

_REASONS: Final = {
    Occurrence.OPEN: "it is still being opened",
    Occurrence.GRANT: "it is still waiting for its turn",
    Occurrence.REFUSAL: "it could not be opened",
    Occurrence.ENTER: "",
    Occurrence.PERIOD_END: "it could not be renewed in time",
    Occurrence.REVOCATION: "it expired or was revoked",
    Occurrence.KEY_DELETION: "its key was deleted, alone or with its lease",
    Occurrence.RENEWAL_END: "it could not be renewed",
    Occurrence.RELEASE: "it was closed",
    Occurrence.FORK: "it belongs to the process that this one was forked from",
}


def _after(state: State, event: tuple[Occurrence, str]) -> State:
    return TRANSITIONS[state].get(event[0], state)


class LeaseStates:
    """The state of one lease.

    It is computed from a list of events. Appending to a list needs no lock, so other threads and signal
    handlers can report events at any moment, and a forked child inherits no lock that is taken.
    """

    def __init__(self) -> None:
        self._events: list[tuple[Occurrence, str]] = []

    @property
    def state(self) -> State:
        """The state after all events."""
        return self._replay()[0]

    @property
    def reason(self) -> str:
        """Why the lease is not held; empty if it is."""
        return self._replay()[1]

    @property
    def was_lost(self) -> bool:
        """Whether the lease is lost, or was lost before it was released."""
        return any(state is State.LOST for state in accumulate(self._events, _after, initial=State.NEW))

    def report(self, event: Occurrence, detail: str = "") -> State:
        """Applies an event and returns the state after it. `detail` is added to `reason`."""
        if event in TRANSITIONS[self.state]:
            self._events.append((event, detail))
        return self.state

    def _replay(self) -> tuple[State, str]:
        state, reason = State.NEW, "it was not opened"
        for event, detail in self._events:
            if event in TRANSITIONS[state]:
                if state is not State.LOST:  # the cause of a loss says more than what came after it
                    reason = f"{_REASONS[event]}: {detail}" if detail else _REASONS[event]
                state = TRANSITIONS[state][event]
        return state, reason
