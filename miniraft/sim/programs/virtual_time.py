"""asyncio in virtual time: the runtime of an `AsyncClient`.

There is one thread, and time passes only while all tasks wait, so a run depends only on its seed. The
exception is a task that polls with `asyncio.sleep(0)`: time passes after many iterations of the loop.
"""

from __future__ import annotations

import asyncio
import selectors
from functools import partial
from typing import TYPE_CHECKING, Any, Final, TypeVar

from miniraft.client.runtime.asynchronous import EventLoop
from miniraft.sim.world import to_us

if TYPE_CHECKING:
    from random import Random

    from miniraft.common.tasks import InlineFuture
    from miniraft.sim.world import Scheduler

Result = TypeVar("Result")

_MAX_ITERATIONS: Final = 100_000  # of the loop without virtual time passing


class _Selector(selectors.SelectSelector):
    """Runs the scheduler's events instead of blocking."""

    def __init__(self, scheduler: Scheduler) -> None:
        super().__init__()
        self._scheduler = scheduler
        self._iterations = 0  # since the loop last had nothing to run

    def select(self, timeout: float | None = None) -> list[Any]:
        """Advances virtual time to the next scheduled event, by at most `timeout` seconds.

        A timeout of 0 means that callbacks are ready to run now.
        """
        if timeout == 0:
            self._iterations += 1
            if self._iterations > _MAX_ITERATIONS:
                self._scheduler.run_next()
        else:
            self._iterations = 0
            self._scheduler.run_next(None if timeout is None else self._scheduler.now_us + to_us(timeout))
        return []


class VirtualLoop(asyncio.SelectorEventLoop):
    """An event loop on the scheduler's clock. It supports neither sockets nor other threads."""

    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler
        super().__init__(_Selector(scheduler))

    def time(self) -> float:
        """Virtual seconds."""
        return self._scheduler.now_us / 1e6


class VirtualTasks(EventLoop):
    """Runtime of an `AsyncClient` on a `VirtualLoop`."""

    def __init__(self, random: Random) -> None:
        super().__init__()
        self.random = random.random

    def now(self) -> float:
        """Virtual seconds."""
        return asyncio.get_running_loop().time()


async def in_event_loop(future: InlineFuture[Result], /) -> Result:
    """Waits for a future in an asyncio task."""
    if not future.is_done:
        woken = asyncio.get_running_loop().create_future()
        future.when_done(partial(_wake, woken))
        try:
            await woken
        finally:
            future.remove_callback()
    return future.result()


def _wake(waiting: asyncio.Future[None]) -> None:
    if not waiting.done():
        waiting.set_result(None)
