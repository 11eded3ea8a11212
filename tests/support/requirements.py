"""Prerequisites of tests: a missing one skips the test, or fails it where all tests must run."""

import os
import shutil

import pytest


def require(available: bool, what: str, remedy: str) -> None:
    """Skips the test when `what` is missing; fails it when MINIRAFT_REQUIRE_ALL is set."""
    if available:
        return
    text = f"{what} is not available: {remedy}"
    if os.environ.get("MINIRAFT_REQUIRE_ALL") == "1":
        pytest.fail(text)
    pytest.skip(text)


def require_program(name: str) -> None:
    """Like `require`, for a program on the PATH."""
    require(shutil.which(name) is not None, name, "install it")
