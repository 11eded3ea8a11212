"""The limits of admission control. A server uses the defaults; the simulator and tests also use tiny ones."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class AdmissionLimits:
    """The time slices, windows and memory bounds of the scheduler. None changes what a request does."""

    # Queueing a request costs up to a quarter as much as serving it, so a burst is served without.
    burst_seconds: float = 0.05  # of work in one turn of the event loop, before further work is queued
    write_burst: int = 640  # beyond the window, before further writes are queued
    slice_seconds: float = 0.01  # of queued work, before the event loop runs timers and reads sockets
    write_window: int = 512  # in small puts: see `write_cost`
    max_write_window: int = 16_384
    password_hashes: int = 4  # in progress; twice the number of threads, so that none is idle
    request_bytes: int = 512 << 20  # --max-request-memory-bytes
    max_wait_ms: int = 60_000  # in one queue
