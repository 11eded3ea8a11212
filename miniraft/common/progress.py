"""Reports the progress of long operations.

An operation takes an `OnProgress` and calls it as often as it likes. Its caller passes a `Progress`
(for a user), `AtIntervals` (for a log) or `no_progress`. Work that cannot be counted names its steps instead.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

OnProgress = Callable[[int, int], None]  # takes the units that are done, and their estimated total

_TERMINAL_INTERVAL_SECONDS, _PLAIN_INTERVAL_SECONDS = 0.2, 10.0
_ESTIMATED_FROM = 0.03  # of the work
_STAGED_UNITS = 10_000


def no_progress(_done: int, _total: int) -> None:
    """Ignores a progress report. It is the `OnProgress` for callers that show none."""


def percent(done: int, total: int) -> int:
    """Returns the share that is done, from 0 to 100."""
    return min(100, 100 * done // max(total, 1))


def show_step(text: str) -> None:
    """Says on standard error which step of long work begins."""
    _write(f"{text} ...\n")


@contextmanager
def saying_if_stopped(outcome: str) -> Iterator[None]:
    """Tells the outcome if a signal ends the block. Otherwise "100%" could stay a terminal's last word."""
    try:
        yield
    except (KeyboardInterrupt, SystemExit):
        if terminal_line.was_used:
            with suppress(OSError):  # the terminal may be gone
                _write(f"Interrupted. {outcome}\n")
        raise


class AtIntervals:
    """Passes progress on to `report` at most every `seconds`, and not before `first_after_seconds`."""

    def __init__(self, seconds: float, report: OnProgress, first_after_seconds: float = 0.0) -> None:
        self._seconds = seconds
        self._report = report
        self._due = time.monotonic() + first_after_seconds

    def __call__(self, done: int, total: int) -> None:
        """Passes the progress on to `report`, unless the last report was too recent."""
        now = time.monotonic()
        if now >= self._due:
            self._due = now + self._seconds
            self._report(done, total)


class Progress:
    """Shows "label: 40%" on standard error. Use it in a `with` statement, which ends the line.

    On a terminal the line is updated in place. Elsewhere a new line is written every ten seconds, so short
    work prints nothing. `write_line`, if given, receives those lines instead. `has_bar` adds the
    time that is left, and on a terminal a bar.
    """

    def __init__(
        self, label: str = "", write_line: Callable[[str], object] | None = None, *, has_bar: bool = False
    ) -> None:
        from threading import Lock

        self._label = label
        self._has_bar = has_bar
        self._write_line = write_line or (lambda text: _write(f"{text}\n"))
        self._is_terminal = write_line is None and sys.stderr is not None and sys.stderr.isatty()
        self._show_if_due = (
            AtIntervals(_TERMINAL_INTERVAL_SECONDS, self._show)
            if self._is_terminal
            else AtIntervals(_PLAIN_INTERVAL_SECONDS, self._show, _PLAIN_INTERVAL_SECONDS)
        )
        self._started = time.monotonic()
        self._staged = 0.0  # the share of the work that belongs to the stages so far
        self._is_complete = False  # 100 % has been shown
        self._lock = Lock()  # several threads may do the work

    def __call__(self, done: int, total: int) -> None:
        """Reports that `done` of `total` units of the work are done."""
        with self._lock:
            was_complete, self._is_complete = self._is_complete, done >= total
            if not (self._is_terminal and self._is_complete):
                self._show_if_due(done, total)
            elif not was_complete:
                self._show(done, total)

    def stage(self, label: str, share: float) -> OnProgress:
        """Begins a stage of the work, and returns its callback. The percentage never goes back.

        The stage takes `share` of the work that remains, which leaves room for stages that are repeated.
        """
        start = reached = self._staged
        length = share * (1 - start)
        self._label, self._staged = label, start + length

        def report(done: int, total: int) -> None:
            nonlocal reached
            reached = max(reached, start + length * min(1, done / max(1, total)))
            self(round(reached * _STAGED_UNITS), _STAGED_UNITS)

        return report

    def _show(self, done: int, total: int) -> None:
        text = f"{self._label}: {percent(done, total)}%"
        if self._has_bar and 0 < _ESTIMATED_FROM * total <= done < total:
            seconds = round((time.monotonic() - self._started) * (total - done) / done)
            text += f", about {seconds // 60}:{seconds % 60:02} left" if seconds else ""
        if self._is_terminal:
            if self._has_bar:
                text = f"[{'#' * (percent(done, total) // 5):<20}] {text}"
            terminal_line.show(text)
            if done >= total:
                terminal_line.end()
        else:
            self._write_line(text)

    def __enter__(self) -> Progress:
        return self

    def __exit__(self, error_type: object, *_: object) -> None:
        if self._is_terminal and error_type:
            terminal_line.end()  # it shows how far the work got
        elif self._is_terminal:
            terminal_line.erase()


class _TerminalLine:
    """The unfinished line on the terminal. The steps of one command take turns on it."""

    def __init__(self) -> None:
        self._width = 0
        self.was_used = False

    def show(self, text: str) -> None:
        self.was_used = True
        _write(f"\r{text.ljust(self._width)}")
        self._width = len(text)

    def end(self) -> None:
        if self._width:
            _write("\n")
            self._width = 0

    def erase(self) -> None:
        if self._width:
            self.show("")
            _write("\r")


terminal_line = _TerminalLine()


def _write(text: str) -> None:
    if sys.stderr is not None:  # None if the process was started with it closed
        sys.stderr.write(text)
        sys.stderr.flush()
