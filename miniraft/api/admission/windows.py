"""Bounds the work that continues elsewhere once it has begun: writes in the log, and password hashes.

The log is first in, first out, so a write waits for all those before it, on every member. Writes are
therefore kept out of the log, where they can be ordered fairly or dropped, until there is little ahead of
them.

A window is a limit on the total cost of such work in progress. Costs are in units of one small put.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from miniraft.api.admission.fair_queue import FairQueue

if TYPE_CHECKING:
    from collections.abc import Callable

_QUANTUM: Final = 16  # in small puts
PUT_BYTES: Final = 4096  # replicating and storing this much costs about as much as a small put
_OPERATIONS_PER_PUT: Final = 2  # in a transaction, which has one entry and one response for all of them
_LATENCY_GOAL_MS: Final = 40
_APPLY_GOAL_MS: Final = 15
_SMALL_SHARE: Final = 8  # of the usual size: with so little in progress, a write waits for no other


def write_cost(size_bytes: int, operations: int = 0) -> int:
    """Returns the estimated cost of replicating and applying a request, in small puts.

    `operations` is the number of operations in a transaction.
    """
    return 1 + size_bytes // PUT_BYTES + operations // _OPERATIONS_PER_PUT


class Window:
    """The cost of the work in progress, and the calls that wait to begin theirs.

    Work begins while `used` is below `size`, so that work which costs more than the whole window begins too.
    """

    __slots__ = ("burst_size", "last_cost", "queue", "size", "timed", "used")

    def __init__(self, size: int, burst: int = 0) -> None:
        """Creates an empty window for work of total cost `size`, plus `burst` while no call waits."""
        self.burst_size = size + burst
        self.queue = FairQueue(min(_QUANTUM, max(1, size // _QUANTUM)))
        self.size = size
        self.used = 0
        self.last_cost = 1  # stands for that of the calls in the queue, which is not known yet
        self.timed: object = None  # one call at a time is timed

    def has_capacity(self) -> bool:
        """Whether more work may begin: the window is not full, or the whole queue fits into one burst."""
        return self.used < self.size or self.used + self.queue.length * self.last_cost < self.burst_size

    def start_timing(self, call: object) -> None:
        """Starts to measure how long this call's work stays in the window."""
        self.timed = call

    def stop_timing(self, *, is_complete: bool) -> None:  # noqa: ARG002 (its size is fixed)
        """Ends the measurement when the timed call leaves the window. A `WriteWindow` then resizes.

        `is_complete`: the call's work has finished, so the measured time is valid.
        """
        self.timed = None


class WriteWindow(Window):
    """A window whose size follows the time that its writes take, while others wait for it.

    It grows until they take twice as long as a single write. With 150 ms between the members, 512 puts at a
    time would be only 3,400 a second. They take no longer than one put, so the window doubles.

    It shrinks below its usual size only if applying them takes long, as on a slow CPU or with many watchers.
    A long latency alone may be that of a disk, on which a smaller window would only waste syncs.
    """

    __slots__ = ("_apply_seconds", "_base_ms", "_clock_ms", "_max_size", "_started", "_usual_size")

    def __init__(
        self,
        size: int,
        max_size: int,
        burst: int,
        clock_ms: Callable[[], int],
        apply_seconds: Callable[[], float],
    ) -> None:
        """Creates an empty window of the usual `size`, which may grow to `max_size`.

        `apply_seconds` returns the total time for which the member has applied entries.
        """
        super().__init__(size, burst)
        self._usual_size = size
        self._max_size = max(size, max_size)
        self._clock_ms = clock_ms
        self._apply_seconds = apply_seconds
        self._started = (0, 0.0, 0)  # both clocks and `used`, when the timed write began
        self._base_ms = 0  # the latency of a write that waits for no other; 0: not known

    def start_timing(self, call: object) -> None:
        self.timed = call
        self._started = self._clock_ms(), self._apply_seconds(), self.used

    def stop_timing(self, *, is_complete: bool) -> None:
        self.timed = None
        if not is_complete:
            return
        started_ms, apply_seconds, used = self._started
        latency_ms = max(1, self._clock_ms() - started_ms)
        was_alone = not self.queue.length and used <= self._usual_size // _SMALL_SHARE
        if was_alone or not 0 < self._base_ms < latency_ms:
            self._base_ms = latency_ms
        if self.queue.length:
            self._resize(latency_ms, max(1, (self._apply_seconds() - apply_seconds) * 1000))
        else:  # a window that is not used says nothing about the latency of one that is
            self.size = max(self._usual_size, min(self.size, 2 * self.used))

    def _resize(self, latency_ms: int, apply_ms: float) -> None:
        by_latency = self.size * max(_LATENCY_GOAL_MS, 2 * self._base_ms) / latency_ms
        by_apply = self.size * max(_APPLY_GOAL_MS, self._base_ms / 2) / apply_ms
        size = min(max(by_latency, self._usual_size), by_apply, 2 * self.size, self._max_size)
        self.size = max(int(size), self._usual_size // _SMALL_SHARE, 1)
