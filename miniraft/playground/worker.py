"""Starts the cluster in a Web Worker. This is the only module here that needs a browser."""

from __future__ import annotations

import time
from random import SystemRandom
from typing import TYPE_CHECKING

from js import Date, Promise, setTimeout
from pyodide.ffi import can_run_sync, run_sync

from miniraft.playground.page import Page

if TYPE_CHECKING:
    from collections.abc import Callable

_WAIT_MS = 10


def begin(send: Callable[[str], None]) -> Page:
    """Starts the cluster. The caller has to call the page's `advance` regularly."""

    def wait() -> bool:
        if can_run_sync():
            run_sync(Promise.new(lambda resolve, _reject: setTimeout(resolve, _WAIT_MS)))
            return True
        time.sleep(_WAIT_MS / 1000)
        page.advance(Date.now())
        return False

    page = Page(send, Date.now(), SystemRandom().randrange(1 << 32), wait)
    return page
