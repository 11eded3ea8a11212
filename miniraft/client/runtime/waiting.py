"""Waits that end when the client is closed, and clean-up that outlives an interrupted caller."""

from __future__ import annotations

import math
import os
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

from miniraft.client.errors import client_closed, inherited
from miniraft.errors import EtcdError

if TYPE_CHECKING:
    from collections.abc import Coroutine

    from miniraft.client.transport.interfaces import Runtime, Signal

CLEAN_UP_SECONDS: Final = 1.0  # how long closing a client waits for clean-up in the background


class Flag:
    """A flag that is set once. Setting it takes no lock, so a signal handler may do it."""

    def __init__(self, runtime: Runtime, closed: Flag | None = None) -> None:
        """Creates a flag that is not set. Setting `closed`, the client's flag, ends all waits for it."""
        self._runtime = runtime
        self._closed = closed
        self._is_set = False
        self._waiting: dict[Signal, None] = {}  # ordered, so that simulations are repeatable

    def is_set(self) -> bool:
        """Returns whether the flag is set."""
        return self._is_set

    def set(self) -> None:
        """Sets the flag and wakes everything that waits for it."""
        self._is_set = True
        for woken in self._waiting.copy():
            woken.set()

    async def wait(self, timeout: float | None) -> bool:
        """Waits for the flag, at most `timeout` seconds; returns whether it is set.

        Raises ClosedError if the client is closed first, and in a child that is forked meanwhile.
        """
        flags = (self,) if self._closed is None else (self, self._closed)
        woken, process_id = self._runtime.event(), os.getpid()
        try:
            for flag in flags:
                flag._waiting[woken] = None
            if not any(flag._is_set for flag in flags):
                await woken.wait(None if timeout is None or timeout == math.inf else max(timeout, 0.0))
        finally:
            for flag in flags:
                flag._waiting.pop(woken, None)
        if self._is_set:
            return True
        if flags[-1]._is_set:
            raise client_closed()
        if process_id != os.getpid():
            raise inherited("the call")
        return False


class CleanUps:
    """The clean-up that runs in the background, because its caller was interrupted."""

    def __init__(self, runtime: Runtime) -> None:
        self.abandoned = Flag(runtime)  # set once closing the client no longer waits
        self._runtime = runtime
        self._running: dict[Flag, int] = {}  # the flag that each sets when it ends, and its process

    def start(self, work: Coroutine[Any, Any, object]) -> None:
        """Runs `work` in the background and ignores its EtcdError, which no caller is left to handle."""
        done = Flag(self._runtime)

        async def run() -> None:
            try:
                with suppress(EtcdError):
                    await work
            finally:
                self._running.pop(done, None)
                done.set()

        self._running[done] = os.getpid()
        try:
            self._runtime.start(run(), "clean-up")
        except RuntimeError:  # there is no thread or no event loop, so the lease is left to expire
            del self._running[done]
            work.close()

    async def close(self) -> None:
        """Waits up to CLEAN_UP_SECONDS for this process's clean-ups to finish, then sets `abandoned`."""
        try:
            if self._running:
                deadline = self._runtime.now() + CLEAN_UP_SECONDS
                for done, process_id in self._running.copy().items():
                    if process_id == os.getpid():
                        await done.wait(deadline - self._runtime.now())
        finally:
            self.abandoned.set()
