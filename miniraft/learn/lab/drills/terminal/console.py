"""What the stand-ins share: reading a command line, and printing tables and logs."""

from __future__ import annotations

import argparse
import time
from typing import TYPE_CHECKING, NoReturn

from miniraft.common.terminal import align_columns
from miniraft.local.state import ClusterError

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence
    from pathlib import Path

_POLL_SECONDS = 0.2


class Parser(argparse.ArgumentParser):
    """A stand-in's argument parser. On any error it raises `offer`, a line that lists what is supported."""

    def __init__(self, offer: str, switches: Sequence[str] = (), values: Sequence[str] = ()) -> None:
        """Declares the flags. Each item of `switches` and `values` is one flag's names, as in "-a --all"."""
        super().__init__(add_help=False, allow_abbrev=False)
        self._offer = offer
        self.add_argument("words", nargs="*")
        for names in switches:
            self.add_argument(*names.split(), action="store_true")
        for names in values:
            self.add_argument(*names.split())

    def error(self, message: str = "") -> NoReturn:  # noqa: ARG002 (the offer says more)
        raise ClusterError(self._offer)

    def count(self, text: str | None) -> int | None:
        """Parses a number of lines, such as the value of --tail. Returns None for all lines."""
        if text in (None, "all", "-1"):
            return None
        if not (text and text.isdecimal() and len(text) < 10):
            raise ClusterError(f"{text!r} is no number of lines; use one such as 20")
        return int(text)


def print_table(*rows: Sequence[object]) -> None:
    """Prints rows in columns."""
    for line in align_columns(rows, gap=3):
        print(line)


def ago(moment: float) -> str:
    """Formats the time since a Unix timestamp, such as "5 minutes ago"."""
    seconds = max(0, int(time.time() - moment))
    for unit, length in (("hours", 3600), ("minutes", 60)):
        if seconds >= 2 * length:
            return f"{seconds // length} {unit} ago"
    return f"{seconds} seconds ago"


def read_lines(file: Path, count: int | None, goes_on: Callable[[], bool]) -> Iterator[str]:
    """Yields the last `count` lines of a log (None: all), then new ones while `goes_on()` is true."""
    with file.open(encoding="utf-8", errors="replace") as log:
        lines = log.readlines()
        yield from lines if count is None else lines[max(0, len(lines) - count) :]
        is_growing = goes_on()
        while is_growing:
            time.sleep(_POLL_SECONDS)
            is_growing = goes_on()  # before reading, so that the last words are not missed
            yield from log.readlines()
