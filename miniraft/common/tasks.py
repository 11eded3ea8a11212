"""Coroutines without an event loop: futures, and tasks that wait for them.

asyncio spends a task, a future and two turns of the event loop on each step of a coroutine, and it
needs an event loop, which neither the simulator nor a web page has. Here, resolving a future runs the
coroutine that waits for it immediately, within the same call.

    async def put(...):                       task = InlineTask(put(...), done)
        result = await proposed      <----    proposed.resolve(result)     # later, by an event
        return answer(result)        ---->    done(answer, None)

There are three kinds of `await` in miniraft. A coroutine can await only its own kind of future, so it
matters which package you are in.

- In `member/` and `api/`, `await` waits for an `InlineFuture`. There is no event loop. Resolving the future
  runs the `InlineTask` that waits for it at once, inside that call.
- In `server/`, `datadir/` and most other packages with I/O, it is asyncio's.
- In `client/`, one coroutine serves both clients. In an `AsyncClient` it is asyncio's, and in a `Client` it
  blocks the thread and never suspends. So that code waits only through its runtime and transport
  (`client/runtime/sync_or_async.py`).

`server/bridge.py` connects the first two kinds. asyncio code awaits `bridge.run(...)` to wait for the member.
In the other direction, `Background.run` and `resolve_with` give the member an `InlineFuture` for asyncio's
work. `server/node.py`, `server/start/self_heal.py` and `server/keyspace/maintenance.py` use both kinds.
"""

from __future__ import annotations

from collections import deque
from functools import partial
from typing import TYPE_CHECKING, Any, Generic, TypeVar

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine, Generator

Result = TypeVar("Result")


class Cancelled(BaseException):
    """Raised in a cancelled task at the point where it waits.

    Not an Exception, so that `except Exception` does not catch it.
    """


class InlineFuture(Generic[Result]):
    """The result or error of an operation that has not finished yet.

    One task or one callback can wait for it. Only the first result or error counts; later ones are
    ignored, so the producer need not know whether anything still waits.
    """

    __slots__ = ("_callback", "_error", "_result", "is_done", "observer")

    def __init__(self) -> None:
        self.is_done = False
        self._result: Any = None
        self._error: BaseException | None = None
        self._callback: Callable[[], None] | None = None
        # Called once it is done, before the callback, and also if nothing waits any more
        self.observer: Callable[[InlineFuture[Any]], None] | None = None

    @property
    def has_failed(self) -> bool:
        """Whether it is done with an error."""
        return self._error is not None

    def resolve(self, result: Result) -> None:
        """Sets the result and runs the waiting task or callback."""
        if not self.is_done:
            self.is_done = True
            self._result = result
            if self.observer is not None:
                self.observer(self)
            callback = self._callback
            if callback is not None:
                self._callback = None
                callback()

    def fail(self, error: BaseException) -> None:
        """Sets an error instead of a result."""
        if not self.is_done:
            self.is_done = True
            self._error = error
            if self.observer is not None:
                self.observer(self)
            self._run_callback()

    def result(self) -> Result:
        """Returns the result or raises the error. Raises RuntimeError if the future is not done."""
        if not self.is_done:
            raise RuntimeError("the future has no result yet")
        if self._error is not None:
            raise self._error
        return self._result  # type: ignore[no-any-return]

    def when_done(self, callback: Callable[[], None]) -> None:
        """Calls `callback` when the future is done, immediately if it already is.

        Replaces an earlier callback.
        """
        self._callback = callback
        if self.is_done:
            self._run_callback()

    def remove_callback(self) -> None:
        """Removes the callback, if any."""
        self._callback = None

    def _run_callback(self) -> None:
        callback, self._callback = self._callback, None
        if callback is not None:
            callback()

    def __await__(self) -> Generator[InlineFuture[Any], None, Result]:
        if not self.is_done:
            yield self
        if self._error is not None:
            raise self._error
        return self._result  # type: ignore[no-any-return]


class InlineTask:
    """A running coroutine. It runs until it waits for a future, and resumes when that future is done."""

    __slots__ = ("_awaited", "_coroutine", "_done", "_is_cancelled", "is_done")

    def __init__(
        self,
        coroutine: Coroutine[InlineFuture[Any], None, Any],
        done: Callable[[Any, BaseException | None], None],
        awaited: InlineFuture[Any] | None = None,
    ) -> None:
        """Runs `coroutine`; calls `done(result, error)` when it ends, also when it was cancelled.

        `awaited`: the future that the coroutine already waits for, if the caller has started it.
        """
        self.is_done = False
        self._coroutine = coroutine
        self._done = done
        self._awaited: InlineFuture[Any] | None = None
        self._is_cancelled = False  # cancelled while running: Cancelled is raised where it next waits
        if awaited is None:
            self._resume()
        else:
            self._await(awaited)

    def _await(self, awaited: InlineFuture[Any]) -> None:
        self._awaited = awaited
        awaited.when_done(self._resume)

    def cancel(self) -> None:
        """Raises Cancelled where the coroutine waits. Does nothing if the coroutine has ended."""
        awaited = self._awaited
        if awaited is not None:
            awaited.remove_callback()
            self._resume(Cancelled())
        else:
            self._is_cancelled = True

    def _resume(self, thrown: BaseException | None = None) -> None:
        self._awaited = None
        try:
            while True:
                awaited = self._coroutine.send(None) if thrown is None else self._coroutine.throw(thrown)
                thrown = None
                if self._is_cancelled:
                    self._is_cancelled = False
                    thrown = Cancelled()
                elif not awaited.is_done:
                    self._await(awaited)
                    return
        except StopIteration as stop:
            result, error = stop.value, None
        except BaseException as raised:  # noqa: BLE001 (passed to the `done` callback)
            result, error = None, raised
        self.is_done = True
        self._done(result, error)
        del error, thrown  # their traceback refers to this frame, and the cycle would keep all frames alive


class Signal:
    """Wakes the one task that waits for it. If no task waits, the next `wait` returns immediately."""

    __slots__ = ("_future", "_is_set")

    def __init__(self) -> None:
        self._is_set = False
        self._future: InlineFuture[None] | None = None

    def set(self) -> None:
        """Wakes the waiting task."""
        future = self._future
        if future is None:
            self._is_set = True
        else:
            self._future = None
            future.resolve(None)

    async def wait(self) -> None:
        """Returns once the signal has been set since the last `wait`."""
        if self._is_set:
            self._is_set = False
            return
        self._future = InlineFuture()
        try:
            await self._future
        finally:
            self._future = None


class Turn(InlineFuture[None]):
    """A future for the next step of a long operation. It is queued only once something waits for it."""

    __slots__ = ("_get_in_line",)

    def __init__(self, get_in_line: Callable[[Turn], None]) -> None:
        super().__init__()
        self._get_in_line = get_in_line

    def when_done(self, callback: Callable[[], None]) -> None:
        super().when_done(callback)
        if not self.is_done:
            self._get_in_line(self)


class Turns:
    """Takes turns between long operations: one step of one operation per turn of the event loop."""

    __slots__ = ("_call_soon", "_waiting")

    def __init__(self, call_soon: Callable[[Callable[[], None]], None]) -> None:
        """Starts with no operation waiting.

        `call_soon` schedules a callback behind the events that already wait.
        """
        self._call_soon = call_soon
        self._waiting: deque[InlineFuture[None]] = deque()

    def next(self) -> InlineFuture[None]:
        """Returns a future that is resolved when it is the caller's turn."""
        return Turn(self._get_in_line)

    def _get_in_line(self, turn: Turn) -> None:
        self._waiting.append(turn)
        if len(self._waiting) == 1:
            self._call_soon(self._resolve_next)

    def _resolve_next(self) -> None:
        turn = self._waiting.popleft()
        if self._waiting:
            self._call_soon(self._resolve_next)
        turn.resolve(None)


async def gather(*coroutines: Coroutine[InlineFuture[Any], None, Result]) -> list[Any]:
    """Runs coroutines concurrently; returns the result or exception of each, in the order given."""
    outcomes: list[Any] = [None] * len(coroutines)
    running = len(coroutines)
    all_done: InlineFuture[None] = InlineFuture()

    def done(position: int, result: Any, error: BaseException | None) -> None:
        nonlocal running
        outcomes[position] = result if error is None else error
        running -= 1
        if not running:
            all_done.resolve(None)

    tasks = [InlineTask(coroutine, partial(done, position)) for position, coroutine in enumerate(coroutines)]
    if tasks:
        try:
            await all_done
        finally:
            all_done.remove_callback()  # a coroutine that is being closed must not be resumed
            for task in tasks:
                task.cancel()
    return outcomes
