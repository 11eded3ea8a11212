"""Lets a command remove its temporary files when a signal stops it.

Python turns SIGINT into an exception, so `finally` blocks run. SIGTERM, which `timeout` and systemd send, and
SIGHUP, which comes from a closed terminal, end the process at once unless it handles them.
"""

from __future__ import annotations

import signal
import threading
from contextlib import contextmanager
from typing import TYPE_CHECKING

from miniraft.common.system import die_of

if TYPE_CHECKING:
    from collections.abc import Iterator


@contextmanager
def cleaning_up_before_stopping() -> Iterator[None]:
    """Makes SIGTERM and SIGHUP raise SystemExit in the block, and end the process only after the block.

    A signal that the program already handles or ignores, as under `nohup`, is left alone. So if these blocks
    are nested, the outermost one ends the process. Outside the main thread, this does nothing.
    """
    received: list[int] = []

    def stop(number: int, _frame: object) -> None:
        if not received:  # a second signal must not interrupt the cleanup
            received.append(number)
            raise SystemExit(128 + number)

    is_main_thread = threading.current_thread() is threading.main_thread()
    known = [getattr(signal, name) for name in ("SIGTERM", "SIGHUP") if hasattr(signal, name)]
    unhandled = [number for number in known if is_main_thread and signal.getsignal(number) == signal.SIG_DFL]
    try:
        for number in unhandled:
            signal.signal(number, stop)
        yield
    finally:
        for number in unhandled:
            signal.signal(number, signal.SIG_DFL)
        if received:
            die_of(signal.Signals(received[0]).name)
