"""Starts the cluster in a Web Worker. This is the only module here that needs a browser."""

from __future__ import annotations

import time
from random import SystemRandom
from typing import TYPE_CHECKING

from js import Date, Promise, setTimeout
from pyodide.ffi import can_run_sync, run_sync

from miniraft.playground.page import Page
from miniraft.playground.script import MAX_SEED

if TYPE_CHECKING:
    from collections.abc import Callable

_SLEEP_MS = 30


def _sleep() -> tuple[float, bool]:
    if can_run_sync():
        run_sync(Promise.new(lambda resolve, _reject: setTimeout(resolve, _SLEEP_MS)))
        return Date.now(), True
    time.sleep(_SLEEP_MS / 1000)
    return Date.now(), False


def begin(send: Callable[[str], None], start_ms: float, link: str) -> Page:
    """Returns the page's other end. The caller has to call its `advance` regularly."""
    return Page(send, _sleep, Date.now(), start_ms, SystemRandom().randint(0, MAX_SEED), link)
