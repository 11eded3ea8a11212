"""The runtime of an `AsyncClient`: asyncio."""

from __future__ import annotations

import asyncio
import random
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any

from miniraft.client.runtime.threads import clock

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine


class EventLoop:
    """Runtime on asyncio: callers await coroutines, and background work runs in tasks."""

    blocking = False
    now = staticmethod(clock)
    random = staticmethod(random.random)

    def __init__(self) -> None:
        self._tasks: set[asyncio.Task[None]] = set()  # the event loop holds only weak references

    def run(self, work: Coroutine[Any, Any, Any]) -> Any:
        """Returns the coroutine for the caller to await."""
        return work

    def start(self, work: Coroutine[Any, Any, None], name: str) -> None:
        """Runs a coroutine as a task of the running event loop. Raises RuntimeError if there is none."""
        try:
            task = asyncio.get_running_loop().create_task(work, name=f"etcd {name}")
        except RuntimeError:
            work.close()
            raise
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    def event(self) -> _Event:
        """Returns a new event that tasks can wait for, and any thread can set."""
        return _Event()


class _Event:
    """An event that any thread may set."""

    def __init__(self) -> None:
        self._is_set = False
        self._waiting: list[asyncio.Future[None]] = []

    def is_set(self) -> bool:
        return self._is_set

    def set(self) -> None:
        self._is_set = True
        for woken in self._waiting.copy():
            call_in(woken.get_loop(), partial(_wake, woken))

    async def wait(self, timeout: float | None = None) -> bool:
        loop = asyncio.get_running_loop()
        woken = loop.create_future()
        timer = None if timeout is None else loop.call_later(timeout, _wake, woken)
        self._waiting.append(woken)
        try:
            if not self._is_set:
                await woken
        finally:
            self._waiting.remove(woken)
            if timer is not None:
                timer.cancel()
        return self._is_set


def _wake(woken: asyncio.Future[None]) -> None:
    if not woken.done():
        woken.set_result(None)


def running_loop() -> asyncio.AbstractEventLoop | None:
    """Returns the event loop of this thread. A forked child has none until it starts its own."""
    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        return None


def until_caller_waits() -> Callable[[], bool]:
    """Returns a function that is true until the calling task has waited for something.

    It stays true for one more iteration of the event loop, in which a task begins that the caller creates
    now, as `asyncio.wait_for` and `asyncio.gather` do. Outside an event loop, it is never true.
    """
    loop = running_loop()
    if loop is None:
        return lambda: False
    has_waited = _Event()
    loop.call_soon(loop.call_soon, has_waited.set)
    return lambda: not has_waited.is_set()


def call_in(loop: asyncio.AbstractEventLoop, function: Callable[[], object]) -> None:
    """Calls a function in an event loop's thread, unless the loop is closed."""
    if loop is running_loop():
        function()
    else:
        with suppress(RuntimeError):
            loop.call_soon_threadsafe(function)
