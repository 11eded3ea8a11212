"""The thread in which the log is synced, so that a slow disk does not block the event loop."""

from __future__ import annotations

import contextlib
import threading
from queue import SimpleQueue
from typing import TYPE_CHECKING, Any, TypeVar

if TYPE_CHECKING:
    import asyncio
    from collections.abc import Callable

Result = TypeVar("Result")


class Worker:
    """A thread that runs jobs one at a time and reports each result on the event loop.

    Has less overhead than an executor, which matters because it adds to the latency of every write.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._jobs: SimpleQueue[tuple[Callable[[], Any], Callable[[Any, Exception | None], None]] | None]
        self._jobs = SimpleQueue()
        self._thread = threading.Thread(target=self._run, name="log", daemon=True)
        self._thread.start()

    def do(self, work: Callable[[], Result], done: Callable[[Result | None, Exception | None], None]) -> None:
        """Calls `work` in the thread, then `done` on the event loop with its result or error."""
        self._jobs.put((work, done))

    def stop(self) -> None:
        """Finishes the queued jobs and ends the thread. Blocks."""
        self._jobs.put(None)
        self._thread.join()

    def _run(self) -> None:
        while (job := self._jobs.get()) is not None:
            work, done = job
            result, failure = None, None
            try:
                result = work()
            except Exception as error:  # noqa: BLE001 (passed to `done`)
                failure = error
            with contextlib.suppress(RuntimeError):  # the event loop is closed
                self._loop.call_soon_threadsafe(done, result, failure)
