"""Decides what follows an unexpected error in a task, a thread or a callback, so that none goes unnoticed.

By itself, asyncio reports the error of a task only when the task is freed, which never happens while its
owner keeps it in order to cancel it. So all background work is started here, and follows one rule: an
unexpected error is logged with its traceback, and then one of two things happens.

- With `keep_running`, the work starts again after a pause. This is the usual choice. The work must be able to
  begin again from whatever state an error has left it in.
- With `run_once`, it does not. If going on without it would be unsafe, the caller passes a function that
  stops the member.

`tests/test_architecture.py` lists the tasks and threads that are started in other ways. Each of those serves
a single request or attempt.

A timer or another callback of the event loop cannot begin again: it continues from the state that the last
call has left, and it often schedules its own next call. For example, a step of a replay may have moved a
watcher past some events without sending them. So an error that leaves a callback stops the member
(`stop_after_callback_errors`), and its clients resume at another member or after the restart. Code that
serves a single call or connection catches its errors, and ends only that call or connection.

The pause before a restart grows from a tenth of a second to five seconds while the task keeps failing. The
same error of the same task is logged only every five minutes, but `miniraft_task_restarts_total` counts every
restart.
"""

from __future__ import annotations

import asyncio
import logging
import threading
import time
import traceback
from asyncio.tasks import sleep
from typing import TYPE_CHECKING, Any

from miniraft.common.system import pause_thread

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

_FIRST_PAUSE_SECONDS = 0.1  # doubled after each failure
_MAX_PAUSE_SECONDS = 5.0
_RECOVERED_SECONDS = 60.0  # after this long without a failure, the next one counts as the first
_QUIET_SECONDS = 300.0  # until the same error is logged again
_EVENT_LOOP_PACKAGES = ("asyncio", "uvloop")

_log = logging.getLogger("miniraft.background")


class Failures:
    """The recent failures of one piece of work. Decides which are logged, and how long the work pauses."""

    restart_count = 0  # of all work in this process

    def __init__(self, name: str) -> None:
        """`name` is the subject of a sentence in the log, such as "the link to n2"."""
        self._name = name
        self._pause_seconds = 0.0
        self._failed_at = 0.0
        self._quiet_until: dict[object, float] = {}  # by the type of the error and the line that raised it

    def note(self, error: BaseException) -> float:
        """Logs an error, unless it has been logged lately. Returns the seconds to pause for."""
        Failures.restart_count += 1
        now = time.monotonic()
        if now - self._failed_at > _RECOVERED_SECONDS:
            self._pause_seconds = 0.0
        self._failed_at = now
        self._pause_seconds = min(2 * self._pause_seconds or _FIRST_PAUSE_SECONDS, _MAX_PAUSE_SECONDS)
        # Not the error's text, which may be different each time.
        lines = [(frame.f_code, line) for frame, line in traceback.walk_tb(error.__traceback__)]
        kind = (type(error), *lines[-1:])
        if now >= self._quiet_until.get(kind, now):
            self._quiet_until[kind] = now + _QUIET_SECONDS
            log_error(f"{self._name} has failed unexpectedly, and starts again", error)
        return self._pause_seconds


def log_error(message: str, error: BaseException) -> None:
    """Logs an unexpected error with its traceback."""
    try:
        loop = asyncio.get_running_loop()
    except RuntimeError:
        _log.error("%s", message, exc_info=error)
    else:  # unlike our loggers, this also prints in a program that has not configured a log, such as a viewer
        loop.call_exception_handler({"message": message, "exception": error})


def describe_failure(name: str, error: BaseException) -> str:
    """Returns the reason for which a member stops after an unexpected error in the work called `name`."""
    return f"{name} has failed: {type(error).__name__}: {error}"


# Callbacks ------------------------------------------------------------------------------------
def stop_after_callback_errors(stop: Callable[[str], None]) -> None:
    """From now on, calls `stop` with a reason whenever a callback of the running event loop raises an error.

    The error is logged first. This replaces the loop's exception handler, so the loop must not be a user's.
    """

    def handle(loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        loop.default_exception_handler(context)
        error = context.get("exception")
        # Only the error of a callback comes with a handle. After an error in a protocol's `data_received`,
        # for instance, the loop has closed that connection.
        if error is not None and "handle" in context and _has_interrupted_our_code(error):
            stop(describe_failure("a callback of the event loop", error))

    asyncio.get_running_loop().set_exception_handler(handle)


def _has_interrupted_our_code(error: BaseException) -> bool:
    """False for an error within the event loop's own callbacks, such as those for a client's TLS."""
    modules = [frame.f_globals.get("__name__", "") for frame, _ in traceback.walk_tb(error.__traceback__)]
    return any(module.partition(".")[0] not in _EVENT_LOOP_PACKAGES for module in modules)


# Tasks ----------------------------------------------------------------------------------------
def keep_running(name: str, work: Callable[[], Awaitable[Any]]) -> asyncio.Task[None]:
    """Starts a task that calls `work`, again after each error, until it returns or the task is cancelled."""
    return asyncio.get_running_loop().create_task(restarting(name, work), name=name)


async def restarting(name: str, work: Callable[[], Awaitable[Any]]) -> None:
    """Like `keep_running`, but within the calling task, which may hold something that must outlast errors."""
    failures = Failures(name)
    while (error := await _error_of(name, work)) is not None:
        pause_seconds = failures.note(error)
        del error  # its traceback holds on to everything that the failed work has used
        await sleep(pause_seconds)


def run_once(
    name: str, work: Callable[[], Awaitable[Any]], stop: Callable[[str], None] | None = None
) -> asyncio.Task[None]:
    """Starts a task that calls `work` once. An error is logged, and `stop` is then called with a reason."""

    async def run() -> None:
        if (error := await _error_of(name, work)) is not None:
            log_error(f"{name} has failed unexpectedly", error)
            if stop is not None:
                stop(describe_failure(name, error))

    return asyncio.get_running_loop().create_task(run(), name=name)


def is_being_cancelled() -> bool:
    """Whether the owner of the calling task has cancelled it.

    The type of an error does not tell. CancelledError also comes from awaiting something else that was
    cancelled, and a `finally` may replace it.
    """
    task = asyncio.current_task()
    return task is not None and task.cancelling() > 0


async def _error_of(name: str, work: Callable[[], Awaitable[Any]]) -> BaseException | None:
    """Returns the error that ends the work, if any. Raises CancelledError if this task is cancelled."""
    try:
        await work()
    except (Exception, asyncio.CancelledError) as error:
        if not is_being_cancelled():
            return error
        if isinstance(error, asyncio.CancelledError):
            raise
        log_error(f"{name} has failed unexpectedly while it stopped", error)
        raise asyncio.CancelledError from error
    return None


# Threads --------------------------------------------------------------------------------------
def restarting_thread(
    name: str, work: Callable[[], None], pause: Callable[[float], bool | None] = pause_thread
) -> threading.Thread:
    """Returns a daemon thread, not yet started, that calls `work`, again after each error, until it returns.

    `pause` waits for a number of seconds. If it returns True, as `Event.wait` can, the thread ends.
    """

    def run() -> None:
        failures = Failures(f'the thread "{name}"')
        while True:
            try:
                return work()
            except Exception as error:  # noqa: BLE001 (logged)
                pause_seconds = failures.note(error)
            if pause(pause_seconds):
                return None

    return threading.Thread(target=run, name=name, daemon=True)
