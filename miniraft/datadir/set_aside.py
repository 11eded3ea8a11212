"""Empties a data directory that its cluster no longer uses, and keeps the last copies of its data."""

from __future__ import annotations

from shutil import rmtree
from typing import TYPE_CHECKING

from miniraft.datadir import layout
from miniraft.datadir.directory import new_directory
from miniraft.datadir.disk import DirectoryLock, sync_directory
from miniraft.datadir.space import free_disk_bytes
from miniraft.storage.log.segment import SEGMENT_BYTES

if TYPE_CHECKING:
    from pathlib import Path

MAX_COPIES = 2
SPARE_BYTES = 2 * SEGMENT_BYTES  # for the log's current file and its next one
_PREFIX = "member.removed-"


class FormerData:
    """The copies `member.removed-N` in a data directory and its --wal-dir. Methods block."""

    def __init__(self, root: Path, wal: Path | None) -> None:
        self._root = root
        self._wal = wal
        self._directories = [root] if wal is None else [root, wal]

    def copies(self) -> list[Path]:
        """Returns the copies, oldest first."""
        return [self._root / f"{_PREFIX}{number}" for number in self._numbers()]

    def set_aside(self, *, keep: bool = True) -> Path | None:
        """Renames `member` to the next `member.removed-N` and returns that path, or deletes it unless `keep`.

        Atomic, also with a --wal-dir. Only the newest MAX_COPIES copies are kept.

        The directory must not be open. Raises OSError, DataDirectoryError.
        """
        copy = self._root / f"{_PREFIX}{max(self._numbers(), default=0) + 1}"
        if self._wal is None:
            self._rename_member(copy)  # this works on a full disk too
        else:
            with new_directory(self._root, self._wal, set_aside=copy.name):
                pass
        if not keep:
            self._delete(copy)
            return None
        for old in self.copies()[:-MAX_COPIES]:
            self._delete(old)
        return copy

    def bytes_to_heal(self) -> int:
        """Returns the disk space that a member needs if its cluster has as much data as the largest copy.

        That is space for two keyspaces: one may arrive from the leader while the member has another.
        """
        in_member = layout.keyspace_file(self._root).relative_to(self._root / "member")
        files = [copy / in_member for copy in self.copies()]
        return SPARE_BYTES + 2 * max((file.stat().st_size for file in files if file.exists()), default=0)

    def free_disk_space(self, needed_bytes: int) -> list[Path]:
        """Deletes copies, oldest first, until `needed_bytes` are free; returns the deleted paths.

        The disk of a --wal-dir needs at most SPARE_BYTES.
        """
        deleted = []
        for copy in self.copies():
            is_log_short = self._wal is not None and free_disk_bytes(self._wal) < min(
                needed_bytes, SPARE_BYTES
            )
            if free_disk_bytes(self._root) >= needed_bytes and not is_log_short:
                break
            self._delete(copy)
            deleted.append(copy)
        return deleted

    def _numbers(self) -> list[int]:
        names = {path.name for directory in self._directories for path in directory.glob(f"{_PREFIX}*")}
        endings = (name.removeprefix(_PREFIX) for name in names)
        return sorted(int(ending) for ending in endings if ending.isdecimal())

    def _rename_member(self, copy: Path) -> None:
        lock = DirectoryLock(self._root)
        try:
            (self._root / "member").rename(copy)
            sync_directory(self._root)
        finally:
            lock.release()

    def _delete(self, copy: Path) -> None:
        for directory in self._directories:
            rmtree(directory / copy.name, ignore_errors=True)
