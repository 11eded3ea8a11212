"""Background work that many objects of a client share: one thread or task, for as long as any needs it."""

from __future__ import annotations

import math
import os
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, Generic, Self, TypeVar
from weakref import WeakValueDictionary

from miniraft.client.connection import log
from miniraft.client.errors import ClosedError
from miniraft.client.transport.interfaces import NoThreadError

if TYPE_CHECKING:
    from collections.abc import Callable

    from miniraft.client.connection import Connection

Item = TypeVar("Item")
Shared = TypeVar("Shared")

_MAX_QUEUED_MESSAGES = 10_000
_shared: WeakValueDictionary[tuple[object, ...], Any] = WeakValueDictionary()


def shared(kind: Callable[[Connection], Shared], connection: Connection) -> Shared:
    """Returns the one object of a class for a client's endpoints, in this process and event loop."""
    owners = connection.transport, connection.endpoints, _event_loop(connection)
    name = kind, os.getpid(), *map(id, owners)  # the object keeps them alive, so the ids are unique
    found: Shared = _shared.get(name) or _shared.setdefault(name, kind(connection))
    return found


class Worker(Generic[Item]):
    """Serves `items` in the background, and ends after the last is discarded.

    It has no lock, which a signal handler or a forked child could find taken. Instead `add` starts a thread
    whenever none is serving, and a thread that finds another one serving ends at once.
    """

    name: str  # of the thread or task

    def __init__(self, connection: Connection) -> None:
        self.items: dict[Item, bool] = {}  # a set, ordered so that simulations are repeatable
        self._connection = connection
        self._serving: dict[str, object] = {}  # `setdefault` is an atomic test-and-set
        self._woken = connection.flag()
        self._wake_at = math.inf
        self._loop = _event_loop(connection)

    @classmethod
    def of(cls, connection: Connection) -> Self:
        """Returns the worker for a client's endpoints, in this process and event loop."""
        return shared(cls, connection)

    def add(self, item: Item, due_at: float = -math.inf) -> None:
        """Adds an item that needs nothing before `due_at`.

        Raises NoThreadError. The item then waits for the next `add`, unless it is discarded.
        """
        self.items[item] = True
        if self._serving:
            self.wake(due_at)
        else:
            self._connection.runtime.start(self._run(), self.name)

    def discard(self, item: Item) -> bool:
        """Removes an item, and returns whether it was there."""
        was_there = self.items.pop(item, False)
        if not self.items:
            self.wake()
        return was_there

    def wake(self, due_at: float = -math.inf) -> None:
        """Makes the worker look at its items, unless it will by `due_at` anyway."""
        if due_at < self._wake_at:
            self._woken.set()

    async def _serve(self) -> None:
        """Works until there are no items."""
        raise NotImplementedError

    def _give_up(self) -> None:
        """Discards all items, because the client was closed or the task cancelled."""
        self.items.clear()

    def _look(self) -> list[Item]:
        """Returns the items. Any later `wake` ends the next `_sleep`."""
        self._wake_at = math.inf
        self._woken = self._connection.flag()
        return list(self.items.copy())

    async def _sleep(self, until: float) -> None:
        self._wake_at = until
        if self.items:
            await self._woken.wait(until - self._connection.runtime.now())

    async def _run(self) -> None:
        claim = object()
        # It looks again after it has stopped serving, for an item whose `add` came just before that.
        while self.items and self._serving.setdefault(self.name, claim) is claim:
            try:
                await self._serve()
            except ClosedError:
                self._give_up()
            except BaseException:
                self._give_up()
                raise
            finally:
                self._serving.clear()


class BackgroundLog(Worker["partial[None]"]):
    """Logs in a thread of its own, so that a program's slow log handler delays no other worker."""

    name = "log"

    def log(self, *arguments: Any) -> None:
        """Takes the arguments of `connection.log`."""
        if not self._connection.runtime.blocking:  # a handler would block the event loop in any task
            log(*arguments)
        elif len(self.items) < _MAX_QUEUED_MESSAGES:
            with suppress(NoThreadError):  # the message is written with the next one
                self.add(partial(log, *arguments))

    async def _serve(self) -> None:
        for write in self._look():
            self.discard(write)
            write()


def _event_loop(connection: Connection) -> object:
    if connection.runtime.blocking:
        return None
    from miniraft.client.runtime.asynchronous import running_loop

    return running_loop()
