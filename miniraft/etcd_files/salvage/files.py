"""Reads a file that may be on a failing disk."""

from __future__ import annotations

import errno
import os
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from pathlib import Path

_BLOCK_BYTES = 4096


class File:
    """A file that is open for reading. It is not mapped: a bad block would end the process."""

    def __init__(self, path: Path, name: str) -> None:
        """Opens a file for reading. `name` stands for it in messages. Raises OSError."""
        self.name = name
        self.bad_blocks: set[int] = set()
        self._descriptor = os.open(path, os.O_RDONLY)
        self._opened = os.fstat(self._descriptor)
        self.size_bytes = self._opened.st_size

    def read(self, offset: int, length: int) -> bytes:
        """Reads `length` bytes, or fewer at the end.

        Blocks that the disk cannot read are zeros. Raises OSError.
        """
        end = min(offset + length, self.size_bytes)
        if offset >= end:
            return b""
        try:
            return os.pread(self._descriptor, end - offset, offset)
        except OSError as error:
            if error.errno != errno.EIO:
                raise
        block = offset // _BLOCK_BYTES
        boundary = (block + (end - 1) // _BLOCK_BYTES + 1) // 2 * _BLOCK_BYTES
        if boundary <= offset:
            self.bad_blocks.add(block)
            return bytes(end - offset)
        return self.read(offset, boundary - offset) + self.read(boundary, end - boundary)

    def has_changed(self) -> bool:
        """Whether the file was modified since it was opened."""
        return os.fstat(self._descriptor).st_mtime_ns != self._opened.st_mtime_ns

    def close(self) -> None:
        """Closes the file."""
        os.close(self._descriptor)
