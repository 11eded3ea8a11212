"""Faults of one direction of one connection, and the limit on the calls that share a connection."""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Callable

    from miniraft.common.tasks import InlineFuture

MAX_CALLS = 63  # of the 64 streams of a control connection, one carries the messages


class Direction(NamedTuple):
    """One direction of the control connection or the bulk connection between two members."""

    sender: int
    receiver: int
    is_bulk: bool


@dataclass(slots=True, eq=False)
class ConnectionFault:
    """A fault in which messages above `max_bytes` are lost or, if it `stalls`, arrive when it ends."""

    max_bytes: int = -1
    stalls: bool = False
    held: list[Callable[[], None]] = field(default_factory=list)

    def __str__(self) -> str:
        if self.max_bytes >= 0:
            return f"loses messages above {self.max_bytes} bytes"
        return "stalls" if self.stalls else "is dead"


class CallSlots:
    """The calls of one member to one peer. Those beyond the limit wait, in order, until one ends."""

    def __init__(self) -> None:
        self._open: list[InlineFuture[bytes]] = []
        self._waiting: deque[tuple[InlineFuture[bytes], Callable[[], None]]] = deque()

    def add(self, answer: InlineFuture[bytes], send: Callable[[], None]) -> None:
        """Queues a call, and runs `send` once a slot is free. The call holds it until `answer` is done."""
        self._waiting.append((answer, send))
        self.start_waiting()

    def start_waiting(self) -> None:
        """Starts waiting calls while there are free slots. Call it whenever a call has ended."""
        self._open = [answer for answer in self._open if not answer.is_done]
        while self._waiting and len(self._open) < MAX_CALLS:
            answer, send = self._waiting.popleft()
            if not answer.is_done:
                self._open.append(answer)
                send()
