"""Reads the lines that another process appends to a file."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from pathlib import Path

MAX_READ_BYTES = 1 << 20  # of more than this, only the end is read


class Tail:
    """Begins at the present end of the file, and follows it through a rotation."""

    def __init__(self, file: Path) -> None:
        self._file = file
        self._position = file.stat().st_size if file.exists() else 0

    def read(self) -> list[str]:
        """Returns the complete lines that are new since the last call."""
        try:
            size = self._file.stat().st_size
            if size == self._position:
                return []
            start = max(self._position if size > self._position else 0, size - MAX_READ_BYTES)
            with self._file.open("rb") as file:
                file.seek(start)
                content = file.read(MAX_READ_BYTES)
        except OSError:
            return []
        content = content[: content.rfind(b"\n") + 1]
        self._position = start + len(content)
        return content.decode(errors="replace").splitlines()
