"""With `--limit-hangs`, a test that hangs costs at most three minutes. `make test` and the core use it.

pytest-timeout first interrupts the test, so that it fails with its traceback and its fixtures clean up. That
happens only once, and the test may hang again: in a fixture's teardown, or because Hypothesis repeats it to
find a smaller example. The process that controls the workers then names the test, and ends the run.
"""

import os
import signal
import sys
import threading
import time

import pytest

INTERRUPT_SECONDS = 150
_END_SECONDS = 168  # pytest-xdist then gives its workers ten seconds before it kills them
_LOOK_SECONDS = 1


class Plugin:
    def __init__(self, config: pytest.Config) -> None:
        self._config = config
        self._began: dict[str, float] = {}  # the tests that are running
        self._is_finished = threading.Event()

    def pytest_itemcollected(self, item: pytest.Item) -> None:
        """A longer timeout that a file gives to all its tests is meant for the nightly ones."""
        item.add_marker(pytest.mark.timeout(INTERRUPT_SECONDS), append=False)

    def pytest_sessionstart(self) -> None:
        if self._config.pluginmanager.has_plugin("dsession"):
            threading.Thread(target=self._watch, daemon=True).start()

    def pytest_sessionfinish(self) -> None:
        self._is_finished.set()

    def pytest_runtest_logstart(self, nodeid: str) -> None:
        self._began[nodeid] = time.monotonic()

    def pytest_runtest_logfinish(self, nodeid: str) -> None:
        self._began.pop(nodeid, None)

    def pytest_handlecrashitem(self, crashitem: str) -> None:
        self._began.pop(crashitem, None)

    def _watch(self) -> None:
        while not self._is_finished.wait(_LOOK_SECONDS):
            for test, began in self._began.copy().items():
                if time.monotonic() - began > _END_SECONDS:
                    print(f"\n{test} hangs in spite of its timeout, so the run ends.", file=sys.stderr)
                    os.kill(os.getpid(), signal.SIGINT)
                    return
