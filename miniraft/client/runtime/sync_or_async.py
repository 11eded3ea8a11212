"""One implementation for both clients: methods that block in a `Client` and are awaited in an `AsyncClient`.

Each method is written once, as a coroutine. `@sync_or_async` passes it to the client's runtime, which either
runs it to completion or returns it for the caller to await. The type parameter of the class tells type
checkers which: `Lock[Sync]`, or just `Lock`, comes from a `Client`, `Lock[Async]` from an `AsyncClient`.
"""

from __future__ import annotations

import functools
import math
from typing import TYPE_CHECKING, Any, Concatenate, Generic, ParamSpec, Protocol, TypeVar, cast, overload

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine

    from miniraft.client.connection import Connection
    from miniraft.client.keyspace import Operation

Parameters = ParamSpec("Parameters")
Result = TypeVar("Result")
Result_co = TypeVar("Result_co", covariant=True)


class Sync:
    """Marks the objects of a `Client`, whose methods block."""


class Async:
    """Marks the objects of an `AsyncClient`, whose methods are awaited."""


if TYPE_CHECKING:
    import typing_extensions  # known to every type checker; `typing` has defaults from Python 3.13 on

    Mode = typing_extensions.TypeVar("Mode", Sync, Async, default=Sync)
    Item = typing_extensions.TypeVar("Item", default=Any)
else:
    Mode = TypeVar("Mode", Sync, Async)
    Item = TypeVar("Item")


class Part(Generic[Mode]):
    """Base of the clients and of the objects that they return."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection

    def _note_wait(self, timeout: float | None) -> None:
        """Tells the runtime of `SimulatedEtcd` if the caller waits without a limit, which may be forever."""
        note_endless_wait = getattr(self._connection.runtime, "note_endless_wait", None)
        if note_endless_wait is not None and timeout in (None, math.inf):
            note_endless_wait()


class Handle(Part[Mode]):
    """An object that is opened and closed, preferably by `with` or `async with`."""

    async def _open(self) -> None:
        """Opens the object when its `with` block is entered. Does nothing unless overridden."""

    async def _close(self) -> None:
        """Closes the object when its `with` block is left, even by an exception. For subclasses to fill."""

    async def _leave(self, *, failed: bool) -> None:  # noqa: ARG002 (for subclasses)
        await self._close()

    def __enter__(self: SyncHandle) -> SyncHandle:
        if not self._connection.runtime.blocking:
            raise TypeError("this belongs to an AsyncClient: use `async with`")
        self._connection.runtime.run(self._open())
        return self

    def __exit__(self: Handle[Sync], kind: object, *_: object) -> None:
        self._connection.runtime.run(self._leave(failed=kind is not None))

    async def __aenter__(self: AsyncHandle) -> AsyncHandle:
        if self._connection.runtime.blocking:
            raise TypeError("this belongs to a Client: use `with`")
        await self._open()
        return self

    async def __aexit__(self: Handle[Async], kind: object, *_: object) -> None:
        await self._leave(failed=kind is not None)


SyncHandle = TypeVar("SyncHandle", bound=Handle[Sync])
AsyncHandle = TypeVar("AsyncHandle", bound=Handle[Async])


class Method(Protocol[Parameters, Result_co]):
    """The type of a method made by `sync_or_async`."""

    @overload
    def __get__(self, instance: Part[Sync], owner: Any, /) -> Callable[Parameters, Result_co]: ...
    @overload
    def __get__(
        self, instance: Part[Async], owner: Any, /
    ) -> Callable[Parameters, Coroutine[Any, Any, Result_co]]: ...


def sync_or_async(
    function: Callable[Concatenate[Any, Parameters], Coroutine[Any, Any, Result]],
) -> Method[Parameters, Result]:
    """Decorates an async method so that it blocks in a `Client` and is awaited in an `AsyncClient`."""

    @functools.wraps(function)
    def method(self: Part[Any], *args: Parameters.args, **kwargs: Parameters.kwargs) -> Any:
        return self._connection.runtime.run(function(self, *args, **kwargs))

    return cast("Method[Parameters, Result]", method)


class Feed(Handle[Mode], Generic[Mode, Item]):
    """Yields items as they arrive, in a loop or by `next`, until it is closed."""

    async def _next(self, timeout: float | None) -> Item | None:
        """Returns the next item, or None when there are no more. Raises TimeoutError."""
        raise NotImplementedError

    @sync_or_async
    async def next(self, timeout: float | None = None) -> Item | None:
        """Waits for the next item; None when there are no more. Raises TimeoutError."""
        self._note_wait(timeout)
        return await self._next(timeout)

    @sync_or_async
    async def close(self) -> None:
        """Closes the feed, which also ends the wait of any thread or task for the next item."""
        await self._close()

    def __iter__(self: SyncFeed) -> SyncFeed:
        if not self._connection.runtime.blocking:
            raise TypeError("this belongs to an AsyncClient: use `async for`")
        return self

    def __next__(self: Feed[Sync, Item]) -> Item:
        item: Item | None = self.next()
        if item is None:
            raise StopIteration
        return item

    def __aiter__(self: AsyncFeed) -> AsyncFeed:
        if self._connection.runtime.blocking:
            raise TypeError("this belongs to a Client: use `for`")
        return self

    async def __anext__(self: Feed[Async, Item]) -> Item:
        item = await self._next(None)
        if item is None:
            raise StopAsyncIteration
        return item


SyncFeed = TypeVar("SyncFeed", bound=Feed[Sync, Any])
AsyncFeed = TypeVar("AsyncFeed", bound=Feed[Async, Any])


class OperationMethod(Generic[Parameters, Result_co]):
    """A method that carries out the operation that a function of `keyspace.py` returns."""

    def __init__(self, make: Callable[Parameters, Operation[Result_co]]) -> None:
        self._make = make

    @overload
    def __get__(self, instance: None, owner: Any, /) -> Callable[Parameters, Operation[Result_co]]: ...
    @overload
    def __get__(self, instance: Part[Sync], owner: Any, /) -> Callable[Parameters, Result_co]: ...
    @overload
    def __get__(
        self, instance: Part[Async], owner: Any, /
    ) -> Callable[Parameters, Coroutine[Any, Any, Result_co]]: ...
    def __get__(self, instance: Part[Any] | None, owner: Any, /) -> Any:
        if instance is None:
            return self._make
        connection = instance._connection

        def method(*args: Parameters.args, **kwargs: Parameters.kwargs) -> Any:
            return connection.runtime.run(connection.perform(self._make(*args, **kwargs)))

        return functools.update_wrapper(method, self._make)
