"""Lets a command remove its temporary files when a signal stops it.

Python turns SIGINT into an exception, so `finally` blocks run. SIGTERM, which `timeout` and systemd send, and
SIGHUP, which comes from a closed terminal, end the process at once unless it handles them.

Only the function that runs a command may use this module. Library code runs inside somebody else's program,
which may have handlers that `signal.getsignal` does not show, such as those of `faulthandler`.
"""

from __future__ import annotations

import os
import signal
import sys
import threading
from contextlib import contextmanager
from typing import TYPE_CHECKING

from miniraft.common.system import IS_WINDOWS, die_of

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

_SIGNALS = [getattr(signal, name) for name in ("SIGTERM", "SIGHUP") if hasattr(signal, name)]
_RESEND_SECONDS = 0.1  # by then, the main thread has left the code that discarded the exception


@contextmanager
def cleaning_up_before_stopping() -> Iterator[None]:
    """Makes SIGTERM and SIGHUP raise SystemExit in the block, and end the process only after the block.

    A signal that the program already handles or ignores, as under `nohup`, is left alone. So if these blocks
    are nested, the outermost one ends the process. Outside the main thread, this does nothing.
    """
    received: list[int] = []
    raised: SystemExit | None = None

    def stop(number: int, _frame: object) -> None:
        nonlocal raised
        if raised is None:  # a second signal must not interrupt the cleanup
            received.append(number)
            raised = SystemExit(128 + number)
            raise raised

    def resend(discarded: BaseException | None) -> bool:
        nonlocal raised
        if isinstance(discarded, KeyboardInterrupt):
            # SIGINT may be ignored, as in the background, while the program treats SIGTERM like Ctrl-C.
            for number in (signal.SIGINT, *_SIGNALS):
                if signal.getsignal(number) is signal.default_int_handler:
                    _send_later(number)
                    return True
        if raised is not None and discarded is raised:
            _send_later(received[0])
            raised = None
            return True
        return False

    numbers = [number for number in _SIGNALS if signal.getsignal(number) == signal.SIG_DFL]
    try:
        with _recovering_discarded(resend), _handling(numbers, stop):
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
def _recovering_discarded(recover: Callable[[BaseException | None], bool]) -> Iterator[None]:
    """Passes each exception that Python discards to `recover`, and reports it as usual if that returns False.

    A signal's handler runs wherever the main thread happens to be. That may be a `__del__` method or the
    callback of a weak reference, such as the one that ends every import. No exception gets out of those, so
    the command would carry on as if there had been no signal.
    """
    if IS_WINDOWS or threading.current_thread() is not threading.main_thread():
        yield
        return
    earlier_hook = sys.unraisablehook

    def hook(unraisable: sys.UnraisableHookArgs) -> None:
        if not recover(unraisable.exc_value):
            earlier_hook(unraisable)

    sys.unraisablehook = hook
    try:
        yield
    finally:
        sys.unraisablehook = earlier_hook


def _send_later(number: int) -> None:
    """Sends a signal to the main thread soon. If it came at once, its exception would be discarded again."""
    timer = threading.Timer(_RESEND_SECONDS, signal.pthread_kill, (threading.main_thread().ident, number))
    timer.daemon = True
    timer.start()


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
