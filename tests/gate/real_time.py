"""The rule that keeps `make test` independent of timing, and the short list of its exceptions.

A test can depend on timing only if something runs beside it or it waits for the real clock. So a test that
does any of the things in `_SIGNS` needs the marker `real_time`, or another one that takes it out of
`make test`. Without one, it fails. Of the tests in real time, `make test` runs only those in smoke.txt.
"""

import asyncio
import functools
import os
import socket
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import pytest
import uvloop

from miniraft.local.fork_server import ForkServer

_LISTED = Path(__file__).with_name("smoke.txt").read_text().splitlines()
SMOKE_TESTS = tuple(line for line in _LISTED if line.startswith("tests/"))
_PERMITTING_MARKERS = {"real_time", "slow", "programs", "nightly"}
_SEEN = pytest.StashKey[set]()
_SIGNS = (
    (subprocess.Popen, "__init__", "starts a process"),
    (os, "fork", "starts a process"),
    (os, "forkpty", "starts a process"),
    (ForkServer, "start", "starts a process"),
    (threading.Thread, "start", "starts a thread"),
    (ThreadPoolExecutor, "submit", "starts a thread"),  # even if the pool has an idle one
    (socket.socket, "connect", "opens a connection"),
    (socket.socket, "connect_ex", "opens a connection"),
    (time, "sleep", "sleeps"),
    # The simulator's loop has a method `time` of its own, so tests in virtual time do not get here.
    (asyncio.BaseEventLoop, "time", "runs an event loop on the real clock"),
    (uvloop.Loop, "run_forever", "runs an event loop on the real clock"),
)

_seen_in_fixtures = {}


def pytest_itemcollected(item):
    if item.nodeid.startswith(SMOKE_TESTS):
        item.add_marker(pytest.mark.smoke)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item):
    """Watches from before the fixtures until after them, so that their own patches are undone first."""
    if any(marker.name in _PERMITTING_MARKERS for marker in item.iter_markers()):
        return (yield)
    with _watching() as item.stash[_SEEN]:
        return (yield)


@pytest.hookimpl(wrapper=True)
def pytest_fixture_setup(fixturedef):
    """A shared fixture counts for each test that uses it, and not only for the one that has set it up."""
    if fixturedef.scope == "function":
        return (yield)
    with _watching() as _seen_in_fixtures[fixturedef]:
        return (yield)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item):
    """Fails the test only at its end, because the code under test might catch an error from inside."""
    result = yield
    if _SEEN in item.stash:
        fixtures = item._request._fixture_defs.values()
        seen = item.stash[_SEEN].union(*(_seen_in_fixtures.get(fixture, ()) for fixture in fixtures))
        if seen:
            pytest.fail(
                f"this test {' and '.join(sorted(seen))}, so its result could depend on timing: "
                "mark it with @pytest.mark.real_time, or write it without I/O",
                pytrace=False,
            )
    return result


@contextmanager
def _watching():
    """Yields the set of the signs that have been seen."""
    seen = set()
    with pytest.MonkeyPatch.context() as patches:
        for owner, name, sign in _SIGNS:
            patches.setattr(owner, name, _noting(getattr(owner, name), sign, seen))
        yield seen


def _noting(function, sign, seen):
    test_thread = threading.get_ident()

    @functools.wraps(function)
    def noted(*arguments, **keywords):
        if threading.get_ident() == test_thread:  # any other belongs to an earlier test's fixture
            seen.add(sign)
        return function(*arguments, **keywords)

    return noted
