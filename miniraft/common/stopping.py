"""How commands stop: a signal lets them remove their temporary files first.

Python turns SIGINT into an exception, so `finally` blocks run. SIGTERM, which `timeout` and systemd send, and
SIGHUP, which comes from a closed terminal, end the process at once unless it handles them. Under
`nohup`, SIGHUP stays ignored.

Only the function that runs a command may use this module. Library code runs inside somebody else's program,
which may have handlers that `signal.getsignal` does not show, such as those of `faulthandler`.
"""

from __future__ import annotations

import os
import signal
import sys
import threading
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

from miniraft.common.system import IS_WINDOWS, die_of

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

_SIGNALS = [getattr(signal, name) for name in ("SIGTERM", "SIGHUP") if hasattr(signal, name)]
_RESEND_SECONDS = 0.1  # by then, the main thread has left the code that discarded the exception


@contextmanager
def cleaning_up_before_stopping(raising: type[BaseException] | None = None) -> Iterator[None]:
    """Makes SIGTERM and SIGHUP raise SystemExit in the block, and end the process only after the block.

    With `raising`, they raise that instead, and the command chooses its exit code. KeyboardInterrupt is for
    commands that run until they are interrupted. It also restores SIGINT, which a script's `&` turns off.

    A signal that the program already handles or ignores, as under `nohup`, is left alone. So if these blocks
    are nested, the outermost one ends the process. Outside the main thread, this does nothing.
    """
    received: list[int] = []
    raised: BaseException | None = None

    def stop(number: int, _frame: object) -> None:
        nonlocal raised
        if raised is None:  # a second signal must not interrupt the cleanup
            received.append(number)
            raised = raising() if raising else SystemExit(128 + number)
            raise raised

    def resend(discarded: BaseException | None) -> bool:
        nonlocal raised
        if raised is not None and discarded is raised:
            _send_later(received[0])
            raised = None
        elif isinstance(discarded, KeyboardInterrupt) and callable(signal.getsignal(signal.SIGINT)):
            _send_later(signal.SIGINT)
        else:
            return False
        return True

    numbers = [number for number in _SIGNALS if signal.getsignal(number) == signal.SIG_DFL]
    interrupts = [signal.SIGINT] if raising is KeyboardInterrupt else []
    try:
        with (
            _recovering_discarded(resend),
            _handling(numbers, stop),
            _handling(interrupts, signal.default_int_handler),
        ):
            yield
    finally:
        if received and not raising:
            die_of(signal.Signals(received[0]).name)


def stop_signals() -> list[signal.Signals]:
    """Returns the signals that stop a command, for one whose event loop handles them."""
    return [signal.SIGINT, *_not_ignored(_SIGNALS)]


@contextmanager
def deferring(numbers: list[signal.Signals], notify: Callable[[], object] = lambda: None) -> Iterator[None]:
    """Makes one of these signals call `notify`, and act only after the block. A second one acts at once."""
    received: list[int] = []

    def defer(number: int, _frame: object) -> None:
        received.append(number)
        restore_handlers()
        notify()

    def restore_handlers() -> None:
        for number, handler in earlier.items():
            signal.signal(number, handler)

    earlier = {number: signal.getsignal(number) for number in _not_ignored(numbers)}
    with _handling(list(earlier), defer):
        yield
    if received:
        signal.raise_signal(received[0])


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

    with _handling(_not_ignored(_SIGNALS), stop):
        yield


def _not_ignored(numbers: list[signal.Signals]) -> list[signal.Signals]:
    return [number for number in numbers if signal.getsignal(number) != signal.SIG_IGN]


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
def _handling(numbers: Sequence[int], handler: Callable[[int, Any], object]) -> Iterator[None]:
    is_main_thread = threading.current_thread() is threading.main_thread()
    earlier = {number: signal.getsignal(number) for number in numbers if is_main_thread}
    try:
        for number in earlier:
            signal.signal(number, handler)
        yield
    finally:
        for number, earlier_handler in earlier.items():
            signal.signal(number, earlier_handler)
