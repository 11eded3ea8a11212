"""Bounds the work that continues elsewhere once it has begun: writes in the log, and password hashes.

The log is first in, first out, so a write waits for all those before it, on every member. Writes are
therefore kept out of the log, where they can be ordered fairly or dropped, until there is little ahead of
them.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from miniraft.api.admission.fair_queue import FairQueue

if TYPE_CHECKING:
    from collections.abc import Callable

_QUANTUM: Final = 16  # in small puts
PUT_BYTES: Final = 4096  # replicating and storing this much costs about as much as a small put
_OPERATIONS_PER_PUT: Final = 2  # in a transaction, which has one entry and one response for all of them
_GOAL_MS: Final = 40
_LIGHT_SHARE: Final = 8  # with this fraction of the minimum in progress, a write waits for no other


def write_cost(size_bytes: int, operations: int = 0) -> int:
    """Returns the estimated cost of replicating and applying a request, in small puts."""
    return 1 + size_bytes // PUT_BYTES + operations // _OPERATIONS_PER_PUT


class Window:
    """The cost of the work in progress, and the calls that wait to begin theirs.

    Work begins while `used` is below `size`, so that work which costs more than the whole window begins too.
    Its size grows where latency, not CPU time, limits the throughput: see `_resize`.
    """

    __slots__ = (
        "_base_ms",
        "_clock_ms",
        "_max_size",
        "_min_size",
        "_timed_ms",
        "_was_light",
        "queue",
        "size",
        "timed",
        "used",
    )

    def __init__(self, min_size: int, max_size: int, clock_ms: Callable[[], int]) -> None:
        self.queue = FairQueue(min(_QUANTUM, max(1, min_size // _QUANTUM)))
        self.size = self._min_size = min_size
        self.used = 0
        self.timed: object = None  # one call at a time is timed
        self._max_size = max(min_size, max_size)
        self._clock_ms = clock_ms
        self._timed_ms = 0
        self._was_light = True
        self._base_ms = 0  # the latency of work that waits for no other

    def has_capacity(self) -> bool:
        """Whether more work may begin."""
        return self.used < self.size

    def start_timing(self, call: object) -> None:
        """Times the work that this call is about to add."""
        self.timed, self._timed_ms = call, self._clock_ms()
        self._was_light = self.used <= self._min_size // _LIGHT_SHARE

    def stop_timing(self, *, is_complete: bool) -> None:
        """Called when the timed call leaves the window."""
        self.timed = None
        if is_complete:
            self._resize(max(1, self._clock_ms() - self._timed_ms))

    def _resize(self, latency_ms: int) -> None:
        """Aims at twice the base latency.

        With 150 ms between the members, 512 puts at a time would be 3,400 a second. They take no longer than
        a single put, so the window doubles. It stops growing once they take 300 ms.
        """
        self._base_ms = latency_ms if self._was_light else min(self._base_ms, latency_ms)
        if self.queue.length:
            size = int(self.size * min(max(_GOAL_MS, 2 * self._base_ms) / latency_ms, 2))
        else:  # a window that is not used says nothing about the latency of one that is
            size = min(self.size, 2 * self.used)
        self.size = min(max(size, self._min_size), self._max_size)
