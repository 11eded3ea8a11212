"""Decides how far simulated time advances in each frame: in real time, slower, by a step, or to a goal."""

from __future__ import annotations

MAX_SLOWNESS = 1000
# A tab that was busy or suspended for longer does not catch up. For its cluster, that time did not pass.
_MAX_FRAME_MS = 200
_SEEK_FRAME_US = 5_000_000
STEP_US = 10_000  # less than half of a message's way
_MAX_QUIET_STEPS = 300  # longer than an election timeout


class Pace:
    """The speed of simulated time. `limit_us` is the simulated time at the end of the current frame."""

    def __init__(self, clock_ms: float) -> None:
        self.limit_us = 0
        self.slowness = 1  # milliseconds of the clock per millisecond of the cluster's time
        self.is_stopped = False
        self.goal_us: int | None = None  # to be reached as fast as possible
        self.stop_us: int | None = None  # where time stops by itself
        self.held: int | None = None  # the index of an action that is due, but waits until time goes on
        self._clock_ms = clock_ms
        self._quiet_steps = 0

    def begin_frame(self, clock_ms: float) -> None:
        """Advances `limit_us` for a new frame: towards the goal, or by the browser's elapsed time."""
        passed_us = int(min(max(clock_ms - self._clock_ms, 0), _MAX_FRAME_MS) * 1000)
        self._clock_ms = clock_ms
        if self.goal_us is not None:
            self.limit_us = min(self.goal_us, self.limit_us + _SEEK_FRAME_US)
        elif not self.is_stopped:
            self._go_on(passed_us // self.slowness)

    def step(self) -> None:
        """Advances the limit by one step, and stops time there."""
        self.is_stopped = True
        self._quiet_steps = _MAX_QUIET_STEPS
        self._go_on(STEP_US)

    def extend_step(self, *, is_quiet: bool) -> bool:
        """Extends the user's single step by STEP_US if nothing visible happened (`is_quiet`), up to a limit.

        Returns whether it did.
        """
        self._quiet_steps = self._quiet_steps - 1 if is_quiet and self._quiet_steps else 0
        if self._quiet_steps:
            self._go_on(STEP_US)
        return self._quiet_steps > 0

    def _go_on(self, duration_us: int) -> None:
        self.limit_us, self.held = self.limit_us + duration_us, None
        if self.stop_us is not None:
            self.limit_us = min(self.limit_us, self.stop_us)
