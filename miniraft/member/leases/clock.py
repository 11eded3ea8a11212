"""The clock by which leases expire. It stops while renewals cannot reach the leader.

A leader that is paused or partitioned may resume without an election. Clients have sent their renewals
meanwhile, so that time must not count. Example, with an election timeout of 1 s:

    real time     0 s           0.5 s                1.8 s
                  partition     the clock stops      a majority answers again: the clock continues at 0.5 s

This can only make a lease expire later, never earlier.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from miniraft.raft import liveness

if TYPE_CHECKING:
    from miniraft.raft.raft import Raft


class LeaseClock:
    """A clock that stops `max_silence_ms` after the last tick by which a working quorum had replied."""

    __slots__ = ("_last_ms", "_left_ms", "_max_silence_ms", "_now_ms", "_ticks")

    def __init__(self, max_silence_ms: int) -> None:
        # The ticks since the last one by which a working quorum had replied.
        self._ticks = 0
        self._max_silence_ms = max_silence_ms
        self._left_ms = max_silence_ms
        self._now_ms = 0
        self._last_ms = 0

    def start(self, now_ms: int) -> int:
        """Starts the clock for a new leader, which has just heard from a quorum. Returns its time."""
        self._last_ms = now_ms
        self._left_ms = self._max_silence_ms
        self._ticks = 0
        return self._now_ms

    def read(self, now_ms: int) -> int:
        """Returns the clock's time in milliseconds; `now_ms` is monotonic."""
        if now_ms > self._last_ms:
            step_ms = min(now_ms - self._last_ms, self._left_ms)
            self._now_ms += step_ms
            self._left_ms -= step_ms
            self._last_ms = now_ms
        return self._now_ms

    def tick(self, raft: Raft, now_ms: int) -> int:
        """Advances the clock by a tick and returns its time. Keeps it running if a quorum has answered."""
        self.read(now_ms)
        self._ticks += 1
        if raft.leader == raft.member_id and liveness.can_renew_leases(raft, self._ticks):
            self.start(now_ms)
        return self._now_ms
