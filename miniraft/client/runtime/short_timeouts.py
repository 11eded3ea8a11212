"""Helpers for waits with a very short timeout, even 0, that first have to send requests."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Any, Final, Generic, TypeVar

from miniraft.client.errors import UnavailableError
from miniraft.client.transport.interfaces import NoThreadError

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine

    from miniraft.client.connection import Connection

Result = TypeVar("Result")

GRACE_SECONDS: Final = 0.8  # how long the requests of a call may go on after its timeout


async def within(
    connection: Connection, timeout: float | None, work: Callable[[Connection], Coroutine[Any, Any, Result]]
) -> Result:
    """Runs `work`, whose requests get `timeout` seconds and a short grace. Raises TimeoutError after that.

    `work` gets the connection with that limit; a `timeout` of None adds no limit.
    """
    if timeout is None:
        return await work(connection)
    deadline = connection.runtime.now() + timeout
    try:
        return await work(connection.limited(max(timeout, 0.0) + GRACE_SECONDS))
    except UnavailableError as error:
        if connection.runtime.now() < deadline + GRACE_SECONDS / 2:  # it was not for lack of time
            raise
        raise TimeoutError(f"no answer within {timeout:g} s ({error})") from error


class BackgroundRequest(Generic[Result]):
    """Runs requests in the background, so that they can complete over a series of short waits.

    If no thread can be started, it is done at once, with the kind of error that an outage gives.
    """

    def __init__(self, connection: Connection, work: Coroutine[Any, Any, Result], name: str) -> None:
        self.done = connection.flag()  # setting it ends the waits, not the work
        self.result: Result | None = None
        self.error: Exception | None = None
        self._process_id = os.getpid()
        try:
            connection.runtime.start(self._run(work), name)
        except NoThreadError as error:
            work.close()
            self.error = error.with_traceback(None)  # the traceback would keep the caller's objects alive
            self.done.set()

    @property
    def is_inherited(self) -> bool:
        """Whether it runs in the process that this one was forked from, and so never ends here."""
        return self._process_id != os.getpid()

    async def _run(self, work: Coroutine[Any, Any, Result]) -> None:
        try:
            self.result = await work
        except Exception as error:  # noqa: BLE001 (raised by whoever waits)
            self.error = error
        finally:
            self.done.set()
