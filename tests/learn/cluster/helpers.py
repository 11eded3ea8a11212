"""Helpers shared by the tests of `miniraft cluster`."""

import asyncio
import functools
import os
import sys

STUBS = (sys.executable, "-m", "tests.learn.cluster.stub_member")


def async_test(test):
    """Lets pytest run a coroutine function, in a new event loop."""

    @functools.wraps(test)
    def run(**fixtures):
        asyncio.run(test(**fixtures))

    return run


def process_exists(pid):
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    return True
