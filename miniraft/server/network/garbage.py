"""When a member runs Python's garbage collector, and returns freed memory to the system.

The collector counts objects, not bytes. But a failed request or a closed connection leaves only a few
objects in a reference cycle, which hold its megabytes. So what arrives from the network counts as well.

The collector and the heap belong to the whole process, so a member inside a user's program leaves them alone.
"""

from __future__ import annotations

import gc
import sys
from typing import Final

from miniraft.common.background import restarting_thread
from miniraft.common.system import pause_thread, trim_heap

CONNECTION_BYTES: Final = 64 * 1024  # about what a connection holds, with TLS
_THRESHOLDS: Final = (50_000, 20, 100)
# A collection takes longer the more objects there are. In proportion to them, its share of the time is fixed.
_BYTES_PER_OBJECT: Final = 128
_TRIM_SECONDS: Final = 1.0  # often, so that each is short: it holds malloc's lock, which the event loop needs


def keep_heap_trimmed() -> None:
    """Starts a thread that returns freed memory to the system until the process ends."""

    def trim() -> None:
        while True:
            pause_thread(_TRIM_SECONDS)
            trim_heap()

    restarting_thread("heap", trim).start()


def tune_collection() -> None:
    """Excludes the objects created during startup from garbage collection, because they are never freed."""
    gc.collect()
    gc.freeze()
    gc.set_threshold(*_THRESHOLDS)
    gc.enable()
    ARRIVALS.may_collect = True


class Arrivals:
    """Counts received bytes, which may have become garbage, and runs the collector after many of them."""

    def __init__(self) -> None:
        self.may_collect = False  # set only in a process that is ours
        self._left_bytes = _allowed_bytes()

    def count(self, size_bytes: int) -> None:
        """Counts received bytes; runs a full garbage collection if enough have arrived since the last."""
        self._left_bytes -= size_bytes
        if self._left_bytes < 0 and self.may_collect:
            gc.collect()
            self._left_bytes = _allowed_bytes()


def _allowed_bytes() -> int:
    return _BYTES_PER_OBJECT * max(sys.getallocatedblocks(), 200_000)  # it is 0 with another allocator


ARRIVALS: Final = Arrivals()  # one for the process, as the collector is
