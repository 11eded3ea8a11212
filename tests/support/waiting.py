"""Waiting for a condition in real time, with a timeout that fails the test.

`what` goes into the failure message. It is a text, or a function that returns one, such as the end of a log.
"""

import asyncio
import time

import grpc

from tests.support.patience import PATIENCE_SECONDS

_MIN_POLL_SECONDS = 0.005
_MAX_POLL_SECONDS = 0.2


def until(condition, what="", timeout_seconds=PATIENCE_SECONDS):
    """Polls until `condition()` returns a true value, and returns that value."""
    started = time.monotonic()
    while not (value := condition()):
        waited_seconds = _check_timeout(started, timeout_seconds, what)
        # Backs off, because some conditions start a process.
        time.sleep(min(_MIN_POLL_SECONDS + waited_seconds / 5, _MAX_POLL_SECONDS))
    return value


def until_count(count, goal, what):
    """Waits until `count()` reaches `goal`, and fails if it stops growing.

    One timeout for all steps would let the speed of the machine decide the test.
    """
    while (reached := count()) < goal:
        until(lambda: count() > reached, lambda: f"{_text(what)} (stuck at {reached} of {goal})")


def retry_until(condition, what):
    """Like `until`, but also retries after gRPC errors, such as those of a member that is not up yet."""
    last_error = None

    def attempt():
        nonlocal last_error
        try:
            return condition()
        except grpc.RpcError as error:
            last_error = error.details()
            return None

    return until(attempt, lambda: f"{_text(what)} (last gRPC error: {last_error})")


async def eventually(condition, what="", timeout_seconds=PATIENCE_SECONDS):
    """Like `until`, but lets the event loop run."""
    started = time.monotonic()
    while not (value := condition()):
        _check_timeout(started, timeout_seconds, what)
        await asyncio.sleep(_MIN_POLL_SECONDS)
    return value


def run_with_timeout(coroutine, timeout_seconds=5 * PATIENCE_SECONDS):
    """Like `asyncio.run`, but raises TimeoutError if the coroutine hangs."""
    return asyncio.run(asyncio.wait_for(coroutine, timeout_seconds))


def _check_timeout(started, timeout_seconds, what):
    """Returns the seconds since `started`; fails if they exceed the timeout."""
    waited_seconds = time.monotonic() - started
    assert waited_seconds < timeout_seconds, f"still waiting after {timeout_seconds:g} s: {_text(what)}"
    return waited_seconds


def _text(what):
    return what() if callable(what) else what
