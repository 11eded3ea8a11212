"""Advances the cluster's simulated time with a clock, at the same speed or slower."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from miniraft.sim.world import Scheduler

# A tab that was suspended for longer does not catch up. For its cluster, that time did not pass.
MAX_STEP_MS = 1000


class Pace:
    """Maps clock time to the cluster's time. Invariant: `_at_us` of the latter is `_at_ms` of the clock."""

    def __init__(self, scheduler: Scheduler, clock_ms: float) -> None:
        self.slowness = 1  # milliseconds of the clock per millisecond of the cluster's time
        self._scheduler = scheduler
        self._at_us = scheduler.now_us
        self._at_ms = clock_ms

    @property
    def shown_ms(self) -> float:
        """The clock's time that corresponds to the cluster's current time."""
        return self._at_ms + (self._scheduler.now_us - self._at_us) / 1000 * self.slowness

    def advance(self, clock_ms: float) -> None:
        """Runs all events that are due by now."""
        behind_ms = clock_ms - self.shown_ms
        if behind_ms > MAX_STEP_MS:
            self._begin_again(clock_ms - MAX_STEP_MS)
            behind_ms = MAX_STEP_MS
        if behind_ms > 0:
            self._scheduler.run_until(self._scheduler.now_us + int(behind_ms * 1000 / self.slowness))

    def slow_down(self, slowness: int) -> None:
        """Changes the speed from now on; 1 is that of the clock."""
        self._begin_again(self.shown_ms)
        self.slowness = slowness

    def _begin_again(self, clock_ms: float) -> None:
        self._at_us, self._at_ms = self._scheduler.now_us, clock_ms
