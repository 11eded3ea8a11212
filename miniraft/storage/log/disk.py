"""The disk interface that the log uses.

`datadir/disk.py` implements it with real files. `sim/cluster/disk.py` simulates a disk that loses unsynced
data, tears writes and runs full.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from collections.abc import Sequence


class FileContents(Protocol):
    """The contents of a file: `bytes`, or an object that reads them on demand."""

    def __len__(self) -> int: ...

    def __getitem__(self, part: slice, /) -> bytes: ...

    def find(self, needle: bytes, start: int, /) -> int:
        """Returns the first offset of `needle` from `start` on, or -1."""


class AppendFile(Protocol):
    """A file open for appending."""

    name: str

    def append(self, data: bytes) -> None:
        """Writes all of `data` at the end of the file. Raises OSError (ENOSPC, EIO, ...)."""

    def rewrite(self, offset: int, data: bytes) -> None:
        """Rewrites `data`, which the file already contains at `offset`, so that the next `sync` covers it.

        Raises OSError.
        """

    def sync(self) -> None:
        """Returns once all written data and the file's length are durable.

        Raises OSError. After an error the caller must not write any more, because the state on disk is
        unknown. A second fsync may succeed without writing the lost pages, since Linux marks them clean.
        """

    def truncate(self, length: int) -> None:
        """Truncates the file to `length` bytes and continues appending there; durable with the next sync.

        Preallocated space beyond `length` may be kept.
        """

    def close(self) -> None:
        """Closes the file without syncing."""


class Disk(Protocol):
    """One directory of plain files."""

    def list(self) -> Sequence[str]:
        """Returns the names of all files, sorted."""

    def read(self, name: str) -> bytes:
        """Returns the contents of a file, possibly without trailing zeros that are only preallocated.

        Raises FileNotFoundError.
        """

    def view(self, name: str) -> FileContents:
        """Returns a file's contents as an object that may read them on demand, to save memory."""
        return self.read(name)

    def create(self, name: str, preallocate_bytes: int = 0) -> AppendFile:
        """Creates an empty file. Its directory entry is durable once `sync_directory` returns.

        `preallocate_bytes` reserves space, so that a full disk is detected here and not in the middle of a
        write. Appending still starts at offset 0, and `read` may return the reserved space as zeros. Raises
        FileExistsError, OSError.
        """

    def open_append(self, name: str) -> AppendFile:
        """Opens an existing file for appending at its end, which may lie after preallocated zeros.

        Use `truncate` to continue before them.
        """

    def rename(self, old: str, new: str) -> None:
        """Renames atomically, replacing `new`."""

    def remove(self, name: str) -> None:
        """Removes a file."""

    def sync_directory(self) -> None:
        """Makes creations, renames and removals durable."""
