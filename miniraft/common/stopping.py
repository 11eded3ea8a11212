"""Lets a command remove its temporary files when a signal stops it.

Python turns SIGINT into an exception, so `finally` blocks run. SIGTERM, which `timeout` and systemd send, and
SIGHUP, which comes from a closed terminal, end the process at once unless it handles them.

Only the function that runs a command may use this module. Library code runs inside somebody else's program,
which may have handlers that `signal.getsignal` does not show, such as those of `faulthandler`.
"""

from __future__ import annotations

import os
import signal
import threading
from contextlib import contextmanager
from typing import TYPE_CHECKING

from miniraft.common.system import die_of

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

_SIGNALS = [getattr(signal, name) for name in ("SIGTERM", "SIGHUP") if hasattr(signal, name)]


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

    try:
        with _handling([number for number in _SIGNALS if signal.getsignal(number) == signal.SIG_DFL], stop):
            yield
    finally:
        if received:
            die_of(signal.Signals(received[0]).name)


@contextmanager
def stopping_as_if_killed(clean_up: Callable[[], object]) -> Iterator[None]:
    """Makes SIGTERM and SIGHUP call `clean_up` and end the process, without running any `finally` block.

    It is for work whose remains must show that it was interrupted. An ignored signal stays ignored.
    """

    def stop(number: int, _frame: object) -> None:
        for other in _SIGNALS:  # a second signal must not interrupt the cleanup
            signal.signal(other, signal.SIG_IGN)
        try:
            clean_up()
        finally:
            die_of(signal.Signals(number).name)
            os._exit(128 + number)  # the first process of a container survives its own signal

    with _handling([number for number in _SIGNALS if signal.getsignal(number) != signal.SIG_IGN], stop):
        yield


@contextmanager
def _handling(numbers: list[int], handler: Callable[[int, object], None]) -> Iterator[None]:
    is_main_thread = threading.current_thread() is threading.main_thread()
    earlier = {number: signal.getsignal(number) for number in numbers if is_main_thread}
    try:
        for number in earlier:
            signal.signal(number, handler)
        yield
    finally:
        for number, earlier_handler in earlier.items():
            signal.signal(number, earlier_handler)
