"""Reads a large file through a small buffer, with the operations of `bytes` that log recovery needs.

A memory map would be shorter, but it turns a read error into SIGBUS, without a message for the operator.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from pathlib import Path

_BUFFER_BYTES = 1024 * 1024


class FileView:
    """The first `size_bytes` of a file that does not change. Its methods raise OSError."""

    def __init__(self, path: Path, size_bytes: int) -> None:
        self._path = path
        self._size_bytes = size_bytes
        self._buffer = b""
        self._buffer_offset = 0

    def __len__(self) -> int:
        return self._size_bytes

    def __getitem__(self, part: slice, /) -> bytes:
        start, end, _ = part.indices(self._size_bytes)
        if not self._buffer_offset <= start <= end <= self._buffer_offset + len(self._buffer):
            with self._path.open("rb") as file:
                file.seek(start)
                self._buffer = file.read(max(end - start, _BUFFER_BYTES))
            self._buffer_offset = start
        return self._buffer[start - self._buffer_offset : max(start, end) - self._buffer_offset]

    def find(self, needle: bytes, start: int, /) -> int:
        """Returns the first offset of `needle` from `start` on, or -1."""
        step_bytes = _BUFFER_BYTES // 16  # so that a series of searches mostly stays within the buffer
        for offset in range(start, self._size_bytes, step_bytes):
            found = self[offset : offset + step_bytes + len(needle) - 1].find(needle)
            if found >= 0:
                return offset + found
        return -1
