"""Turns SIGTERM and SIGINT into a request to stop."""

from __future__ import annotations

import asyncio
import signal
from typing import TYPE_CHECKING

from miniraft.common.background import run_once
from miniraft.server.reporting import log

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable


class StopSignals:
    """Handles both signals on the running event loop."""

    def __init__(self, before_stop: Callable[[], Awaitable[None]] | None = None) -> None:
        """Installs the handlers for SIGTERM and SIGINT.

        After a signal, `requested` is set once `before_stop` has returned, or at a second signal.
        """
        self.requested = asyncio.Event()
        self._before_stop = before_stop
        self._delay: asyncio.Future[None] | None = None
        for number in (signal.SIGTERM, signal.SIGINT):
            asyncio.get_running_loop().add_signal_handler(number, self._handle, number)

    def _handle(self, number: signal.Signals) -> None:
        if self.requested.is_set():
            return
        log.event("info", "received signal; shutting down", signal=number.name)
        if self._before_stop is None or self._delay is not None:
            self.requested.set()
        else:
            self._delay = run_once("the preparation to stop", self._before_stop)
            self._delay.add_done_callback(lambda _: self.requested.set())
