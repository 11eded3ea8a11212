"""Helpers shared by the tests of `miniraft cluster`."""

import asyncio
import functools
import os

from tests.support.patience import PATIENCE_SECONDS

STUBS = "tests.cluster.stub_member"


def async_test(test):
    """Lets pytest run a coroutine function, in a new event loop."""

    @functools.wraps(test)
    def run(**fixtures):
        asyncio.run(test(**fixtures))

    return run


async def until(condition, what):
    """Waits for a condition; fails with the message `what` on timeout."""
    deadline = asyncio.get_running_loop().time() + PATIENCE_SECONDS
    while not condition():
        assert asyncio.get_running_loop().time() < deadline, what
        await asyncio.sleep(0.02)


def process_exists(pid):
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    return True
