"""The runtime of a blocking `Client` in virtual time.

Time passes only while a thread waits. If several do, they take turns to run the cluster.
"""

from __future__ import annotations

import threading
from functools import partial
from typing import TYPE_CHECKING, Any, TypeVar

from miniraft.common.tasks import InlineFuture, InlineTask
from miniraft.sim.world import must_not_fail, to_us

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine
    from random import Random

    from miniraft.sim.programs.stuck_waits import StuckWaits
    from miniraft.sim.world import Scheduler

Result = TypeVar("Result")

MAX_WAIT_SECONDS = 24 * 60 * 60  # of one call, whatever its timeout


class Turns:
    """A lock around each step of a simulation, which a thread that waits in a loop cannot keep to itself."""

    def __init__(self) -> None:
        self._next = threading.RLock()  # held by the thread whose turn is next
        self._current = threading.RLock()

    def __enter__(self) -> None:
        with self._next:
            self._current.acquire()

    def __exit__(self, *_: object) -> None:
        self._current.release()


class VirtualThread:
    """Runs the cluster and the client's background tasks while the client waits."""

    blocking = True

    def __init__(
        self,
        scheduler: Scheduler,
        random: Random,
        wait: Callable[[], None] | None = None,
        stuck_waits: StuckWaits | None = None,
        turns: Turns | None = None,
    ) -> None:
        """Sets up the runtime on a scheduler's clock.

        `wait` advances virtual time; by default, to the next scheduled event. The runtimes on one scheduler
        must share their `turns`.
        """
        self._scheduler = scheduler
        self._wait = wait or scheduler.run_next
        self._stuck_waits = stuck_waits
        self._turns = turns or Turns()
        self._is_wait_endless = False
        self.random = random.random

    def note_endless_wait(self) -> None:
        """Records that the call which is running waits without a timeout."""
        self._is_wait_endless = True

    def run(self, work: Coroutine[Any, Any, Result]) -> Result:
        """Advances time until a coroutine returns. Raises TimeoutError if it is stuck, or after a day."""
        began_at_us = self._scheduler.now_us
        latest_us = began_at_us + to_us(MAX_WAIT_SECONDS)
        ended: list[tuple[Result, BaseException | None]] = []
        with self._turns:
            self._is_wait_endless = False
            task = InlineTask(work, lambda result, error: ended.append((result, error)))
            is_endless = self._is_wait_endless  # a call says so before it first waits
        try:
            while not ended:
                if self._scheduler.now_us > latest_us:
                    raise TimeoutError(f"timed out after {MAX_WAIT_SECONDS} virtual seconds")
                if is_endless and self._stuck_waits is not None:
                    self._stuck_waits.check(began_at_us)
                with self._turns:
                    self._wait()
        finally:
            with self._turns:
                task.cancel()
        result, error = ended[0]
        if error is not None:
            raise error
        return result

    def start(self, work: Coroutine[Any, Any, None], name: str) -> None:  # noqa: ARG002
        """Starts a background task, which makes progress whenever the thread waits."""
        InlineTask(work, must_not_fail)

    def now(self) -> float:
        """Virtual seconds."""
        return self._scheduler.now_us / 1e6

    def event(self) -> _Event:
        """Creates an event."""
        return _Event(self._scheduler)

    def lock(self) -> _Lock:
        """Creates a lock."""
        return _Lock()


class _Event:
    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler
        self._is_set = False
        self._waiting: list[InlineFuture[None]] = []

    def is_set(self) -> bool:
        return self._is_set

    def set(self) -> None:
        self._is_set = True
        waiting, self._waiting = self._waiting, []
        for future in waiting:
            self._scheduler.after(0, partial(future.resolve, None))

    async def wait(self, timeout: float | None) -> bool:
        if not self._is_set:
            future: InlineFuture[None] = InlineFuture()
            self._waiting.append(future)
            if timeout is not None:
                self._scheduler.after(to_us(timeout), partial(future.resolve, None))
            await future
        return self._is_set


class _Lock:
    """A lock for the coroutines of one thread."""

    def __init__(self) -> None:
        self._is_taken = False
        self._waiting: list[InlineFuture[None]] = []

    async def __aenter__(self) -> None:
        while self._is_taken:
            future: InlineFuture[None] = InlineFuture()
            self._waiting.append(future)
            await future
        self._is_taken = True

    async def __aexit__(self, *_: object) -> None:
        self._is_taken = False
        if self._waiting:
            self._waiting.pop(0).resolve(None)
