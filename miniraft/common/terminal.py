"""Formats text for a terminal: escapes control characters, and aligns columns."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Sequence


def printable(text: str) -> str:
    """Replaces control and format characters with Python's escapes.

    Text from a server, a log or a file then stays on one line and cannot control the terminal.
    """
    if text.isprintable():
        return text
    return "".join(letter if letter.isprintable() else ascii(letter)[1:-1] for letter in text)


def align_columns(rows: Sequence[Sequence[object]], gap: int) -> list[str]:
    """Returns a line for each row, with the cells left-aligned in columns that are `gap` spaces apart."""
    cells = [[str(cell) for cell in row] for row in rows]
    widths = [max(map(len, column)) + gap for column in zip(*cells, strict=True)]
    return ["".join(map(str.ljust, row, widths)).rstrip() for row in cells]
