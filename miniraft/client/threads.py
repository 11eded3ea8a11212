"""The runtime of a blocking client: the calling thread does the work."""

from __future__ import annotations

import os
import threading
from typing import TYPE_CHECKING, Any

from miniraft.system import clock as clock  # noqa: PLC0414 (others import it from here)

if TYPE_CHECKING:
    from collections.abc import Coroutine


class Threads:
    """Runtime: the calling thread does the work, and background work runs in a new thread."""

    blocking = True
    now = staticmethod(clock)

    def random(self) -> float:
        """A number from 0 up to 1. The module `random` is slow to import."""
        return int.from_bytes(os.urandom(4), "big") / 2**32

    def run(self, work: Coroutine[Any, Any, Any]) -> Any:
        """Runs a coroutine to completion. Nothing that it awaits may suspend it."""
        try:
            work.send(None)
        except StopIteration as end:
            return end.value
        work.close()
        raise RuntimeError("a coroutine was suspended outside an event loop; is the transport blocking?")

    def start(self, work: Coroutine[Any, Any, None], name: str) -> None:
        """Starts a daemon thread, which does not keep the program running."""
        threading.Thread(target=self.run, args=(work,), name=f"etcd {name}", daemon=True).start()

    def event(self) -> _Event:
        """Makes an event."""
        return _Event()

    def lock(self) -> _Lock:
        """Makes a lock."""
        return _Lock()


class _Event(threading.Event):
    async def wait(self, timeout: float | None = None) -> bool:  # type: ignore[override]
        # On Windows the limit is 49 days.
        return super().wait(None if timeout is None else min(timeout, threading.TIMEOUT_MAX))


class _Lock:
    def __init__(self) -> None:
        self._lock = threading.Lock()

    async def __aenter__(self) -> None:
        self._lock.acquire()

    async def __aexit__(self, *_: object) -> None:
        self._lock.release()
