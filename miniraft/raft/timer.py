"""The election timer (section 5.2). A leader uses the same timer for its quorum check (thesis 6.2)."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from random import Random


class ElectionTimer:
    """Counts the ticks since the leader's last message; on a leader, since its last quorum check."""

    __slots__ = ("elapsed", "expiry_reason", "leader_gone", "leader_heard_at", "timeout")

    def __init__(self) -> None:
        self.elapsed = 0
        self.timeout = 0  # a member that does not lead campaigns when `elapsed` reaches it
        # The reason that the next election reports. It is "disconnected" if that has shortened the timeout.
        self.expiry_reason = "timeout"
        self.leader_heard_at = 0  # the tick of the last message from a leader
        self.leader_gone = False  # the leader's connection has closed since then: see succession.py

    def restart(self, election_ticks: int, random: Random) -> None:
        """Restarts the timer with a new random timeout, so that members rarely campaign together."""
        self.elapsed = 0
        self.timeout = random.randrange(election_ticks, 2 * election_ticks)
        self.expiry_reason = "timeout"

    def reset(self) -> None:
        """Restarts the timer with the same timeout."""
        self.elapsed = 0

    def advance(self) -> int:
        """Counts one tick, and returns the ticks that have elapsed."""
        self.elapsed += 1
        return self.elapsed

    def skip_to(self, elapsed: int) -> None:
        """Advances the timer as if at least this many ticks had elapsed."""
        self.elapsed = max(self.elapsed, elapsed)

    def postpone(self, ticks: int) -> None:
        """Restarts the timer so that it expires this much later than usual."""
        self.elapsed = -ticks

    def expire_in(self, ticks: int) -> None:
        """Shortens the timeout to this many ticks from now, because the leader has disconnected."""
        self.timeout = self.elapsed + ticks
        self.expiry_reason = "disconnected"

    def leader_heard(self, now_ticks: int) -> None:
        """Restarts the timer because a message, or a part of one, has arrived from the leader."""
        self.elapsed = 0
        self.leader_heard_at = now_ticks
