"""Spreads TLS handshakes over the turns of the event loop.

A handshake takes from under a millisecond to ten, depending on the keys. All at once, those of a thousand
clients would delay heartbeats; one in each turn, they would wait for a busy member's other work each time. So
a turn begins as many as fit a fixed time, by what the last ones took.
"""

from __future__ import annotations

import asyncio
from collections import deque
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Callable

MAX_PER_TURN: Final = 64


class HandshakePace:
    """The handshakes of one listener that wait to begin, in the order of their arrival."""

    def __init__(self, turn_seconds: float, handshake_seconds: Callable[[], float]) -> None:
        """Allows `turn_seconds` of CPU time for handshakes in each turn of the event loop.

        `handshake_seconds` returns the CPU time of a recent handshake, or 0 before the first.
        """
        self._turn_seconds = turn_seconds
        self._handshake_seconds = handshake_seconds
        self._waiting: deque[asyncio.Future[None]] = deque()  # a call of `_admit` is due unless it is empty

    @property
    def per_turn(self) -> int:
        """How many handshakes may begin in one turn."""
        seconds = self._handshake_seconds()
        return max(1, min(MAX_PER_TURN, int(self._turn_seconds / seconds))) if seconds else 1

    async def wait(self) -> None:
        """Waits until a handshake may begin."""
        loop = asyncio.get_running_loop()
        if not self._waiting:
            loop.call_soon(self._admit)
        self._waiting.append(turn := loop.create_future())
        await turn

    def _admit(self) -> None:
        for _ in range(min(self.per_turn, len(self._waiting))):
            if not (turn := self._waiting.popleft()).cancelled():
                turn.set_result(None)
        if self._waiting:
            asyncio.get_running_loop().call_soon(self._admit)
