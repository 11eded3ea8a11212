"""Converts between asyncio's futures and those of `miniraft.common.tasks`, which the member uses."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Any, TypeVar

from miniraft.common.tasks import Cancelled, InlineFuture, InlineTask
from miniraft.errors import ServerStopped

if TYPE_CHECKING:
    from collections.abc import Awaitable, Coroutine

Result = TypeVar("Result")


def run(work: Awaitable[Result]) -> asyncio.Future[Result]:
    """Returns an asyncio future for a future or coroutine of `miniraft.common.tasks`; starts a coroutine.

    Cancelling the returned future cancels the coroutine.
    """
    outcome: asyncio.Future[Result] = asyncio.get_running_loop().create_future()

    async def wait() -> Result:
        return await work

    def done(result: Any, error: BaseException | None) -> None:
        if outcome.done():
            return
        if error is None:
            outcome.set_result(result)
        elif isinstance(error, Cancelled):
            outcome.cancel()
        else:
            outcome.set_exception(error)

    task = InlineTask(wait(), done)
    outcome.add_done_callback(lambda _: task.cancel())
    return outcome


def resolve_with(future: InlineFuture[Result], source: asyncio.Future[Result]) -> None:
    """Resolves `future` with the result or error of `source`, or with ServerStopped if it is cancelled."""

    def done(_: asyncio.Future[Result]) -> None:
        error = ServerStopped() if source.cancelled() else source.exception()
        if error is None:
            future.resolve(source.result())
        else:
            future.fail(error)

    source.add_done_callback(done)


class Background:
    """Runs asyncio coroutines as background tasks, each with an InlineFuture for its result.

    The work continues even if the caller stops waiting, so that a file replacement is never left incomplete.
    """

    def __init__(self) -> None:
        self._tasks: dict[asyncio.Task[Any], bool] = {}  # -> whether `close` lets it finish

    def run(
        self, work: Coroutine[Any, Any, Result], *, finish_on_close: bool = False
    ) -> InlineFuture[Result]:
        """Starts the work. `finish_on_close`: `close` waits for it instead of cancelling it."""
        future: InlineFuture[Result] = InlineFuture()
        task = asyncio.get_running_loop().create_task(work)
        self._tasks[task] = finish_on_close
        task.add_done_callback(self._tasks.pop)
        resolve_with(future, task)
        return future

    async def close(self) -> None:
        """Waits for all tasks, after cancelling those that need not finish."""
        for task, finish_on_close in self._tasks.items():
            if not finish_on_close:
                task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
