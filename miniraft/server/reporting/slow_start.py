"""Logs which step a start is waiting for, if that takes unusually long.

It is for the steps that have neither a timeout nor a log line of their own. A thread watches each of them,
because many block the event loop, or run before there is one.

A step is logged at the level info once it has taken more than ten seconds, and then less and less often.
"""

from __future__ import annotations

import threading
import time
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING

from miniraft.server.reporting import log

if TYPE_CHECKING:
    from collections.abc import Iterator

_FIRST_LOG_SECONDS, _MAX_LOG_PAUSE_SECONDS = 10.0, 600.0  # the line is repeated less and less often


@contextmanager
def start_step(description: str) -> Iterator[None]:
    """Marks a step of the start. `description` continues "the start is still "."""
    has_ended = threading.Event()
    began = time.monotonic()

    def report() -> None:
        pause_seconds = _FIRST_LOG_SECONDS
        while not has_ended.wait(pause_seconds):
            # Not a warning, because a large keyspace or a busy machine is a harmless cause.
            log.event("info", f"the start is still {description}", seconds=round(time.monotonic() - began))
            pause_seconds = min(2 * pause_seconds, _MAX_LOG_PAUSE_SECONDS)

    with suppress(RuntimeError):  # no thread can be started; the step itself may need none
        threading.Thread(target=report, name="slow start", daemon=True).start()
    try:
        yield
    finally:
        has_ended.set()
