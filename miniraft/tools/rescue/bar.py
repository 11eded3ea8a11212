"""One progress bar for all stages of a rescue."""

from __future__ import annotations

import sys
import time
from typing import TYPE_CHECKING

from miniraft.common.progress import AtIntervals

if TYPE_CHECKING:
    from collections.abc import Callable

    from miniraft.common.progress import OnProgress

_CELLS = 24
_LINE_LETTERS = 72
_TERMINAL_INTERVAL_SECONDS, _PLAIN_INTERVAL_SECONDS = 0.5, 10.0
_ESTIMATED_FROM = 0.03  # of the work


class Bar:
    """Writes to standard error: in place on a terminal, otherwise a line every ten seconds."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._started = clock()
        self._is_terminal = sys.stderr is not None and sys.stderr.isatty()
        seconds = _TERMINAL_INTERVAL_SECONDS if self._is_terminal else _PLAIN_INTERVAL_SECONDS
        self._show_if_due = AtIntervals(seconds, self._advance, seconds)
        self._label = ""
        self._start = 0.0
        self._end = 0.0
        self._done = 0.0
        self._is_open = False

    def stage(self, label: str, share: float) -> OnProgress:
        """Begins a stage, and returns its progress callback.

        The stage takes `share` of the work that remains, so that the bar has space for repeated stages.
        """
        self._label = label
        self._start = self._end
        self._end += share * (1 - self._end)
        return self._show_if_due

    def line(self, done: int, total: int) -> str:
        """Returns the bar's text when `done` of `total` of the current stage is done. It never moves back."""
        share = self._start + (self._end - self._start) * min(1, done / max(1, total))
        share = self._done = max(self._done, share)
        left = ""
        if share >= _ESTIMATED_FROM:
            seconds = round((self._clock() - self._started) * (1 - share) / share)
            left = f", about {seconds // 60}:{seconds % 60:02} left"
        return f"[{'#' * int(share * _CELLS):<{_CELLS}}] {int(100 * share)}%{left}: {self._label}"

    def _advance(self, done: int, total: int) -> None:
        line = self.line(done, total)
        self._is_open = self._is_terminal
        _write(f"\r{line:<{_LINE_LETTERS}}" if self._is_terminal else f"{line}\n")

    def close(self) -> None:
        """Clears the terminal's line."""
        if self._is_open:
            _write(f"\r{'':<{_LINE_LETTERS}}\r")


def _write(text: str) -> None:
    if sys.stderr is not None:
        sys.stderr.write(text)
        sys.stderr.flush()
