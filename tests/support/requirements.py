"""Prerequisites of tests: a missing one skips the test, or fails it where all tests must run."""

import os
import shutil
import sys
from importlib.util import find_spec

import pytest

# Each test belongs to exactly one of these three selections. `make test` runs the last.
LONG = "slow or programs or nightly"
MEDIUM = f"not ({LONG}) and (real_time or medium) and not smoke"
QUICK = f"not ({LONG}) and (smoke or not (real_time or medium))"
# A test with one of these as a parameter has the marker `programs`.
REAL_PROGRAMS = ("etcd", "etcd-3.4", "etcdctl-3.4", "etcdctl-3.5", "etcdctl 3.4", "etcdctl 3.5")

running_test = None  # set by tests/conftest.py


def needs_linux(why: str) -> pytest.MarkDecorator:
    """A marker that skips the test on other systems."""
    return pytest.mark.skipif(sys.platform != "linux", reason=f"needs Linux: {why}")


def require(available: bool, what: str, remedy: str) -> None:
    """Skips the test when `what` is missing; fails it when MINIRAFT_REQUIRE_ALL is set.

    Fails a test without the marker `programs` in any case: `make test` runs the same tests on every machine.
    """
    if running_test is not None and not running_test.get_closest_marker("programs"):
        pytest.fail(
            f"this test needs {what}, and `make test` only has Python: mark it with @pytest.mark.programs, "
            "or let its fixture ask for the fixture `other_programs`"
        )
    if available:
        return
    text = f"{what} is not available: {remedy}"
    if os.environ.get("MINIRAFT_REQUIRE_ALL") == "1":
        pytest.fail(text)
    pytest.skip(text)


def require_program(name: str) -> None:
    """Like `require`, for a program on the PATH."""
    require(shutil.which(name) is not None, name, "install it: CONTRIBUTING.md, 'Other programs', says how")


def require_package(name: str) -> None:
    """Like `require`, for a Python package that `make test` does not install."""
    require(find_spec(name) is not None, name, "install it with: make .venv/installed-dev")
