"""A disk that guarantees only what fsync does: unsynced data may be lost in a crash.

After a power loss, each sector of a file's unsynced tail is intact, zeroed or truncated. Creations, renames
and removals since the last `sync_directory` are undone from a random point on. Killing a process loses
nothing, because the data is still in the page cache.

The disk can also fill up, fail a sync, and flip a stored bit.
"""

from __future__ import annotations

import errno
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from miniraft.storage.log.disk import AppendFile, Disk

if TYPE_CHECKING:
    from collections.abc import Sequence
    from random import Random

SECTOR_BYTES = 512
_KEPT_SECTOR_SHARE = 0.7


@dataclass(slots=True)
class _Content:
    """A file's bytes: as seen now, and as of its last sync."""

    current: bytearray = field(default_factory=bytearray)
    durable: bytes = b""


class SimFile(AppendFile):
    """A file of a SimDisk."""

    def __init__(self, disk: SimDisk, name: str, content: _Content) -> None:
        self.name = name
        self._disk = disk
        self._content = content

    def rewrite(self, offset: int, data: bytes) -> None:
        """Does nothing: this disk never mistakes unsynced data for synced, so nothing needs rewriting."""

    def append(self, data: bytes) -> None:
        """Appends unsynced data. A full disk writes part of it, then raises OSError."""
        if self._disk.is_full:
            self._content.current += data[: self._disk.random.randrange(len(data) + 1)]
            raise OSError(errno.ENOSPC, "no space left on the simulated disk", self.name)
        self._content.current += data

    def sync(self) -> None:
        """Makes the file durable. A failing disk loses unsynced data instead, and raises OSError."""
        if self._disk.fails_to_sync:
            self._disk.lose_unsynced(self._content)
            raise OSError(errno.EIO, "the simulated disk cannot write", self.name)
        self._content.durable = bytes(self._content.current)

    def truncate(self, length: int) -> None:
        del self._content.current[length:]

    def close(self) -> None:
        """Does nothing: a simulated file holds no resources."""


class SimDisk(Disk):
    """One server's disk. It outlives crashes and power losses."""

    def __init__(self, random: Random) -> None:
        self.random = random
        self.is_full = False
        self.fails_to_sync = False
        # The directory as of its last sync, and after each change since: any may outlast a power loss.
        self._directories: list[dict[str, _Content]] = [{}]

    @property
    def _files(self) -> dict[str, _Content]:
        return self._directories[-1]

    def list(self) -> Sequence[str]:
        return sorted(self._files)

    def read(self, name: str) -> bytes:
        if name not in self._files:
            raise FileNotFoundError(errno.ENOENT, "no such file on the simulated disk", name)
        return bytes(self._files[name].current)

    def create(self, name: str, preallocate_bytes: int = 0) -> SimFile:  # noqa: ARG002
        if name in self._files:
            raise FileExistsError(errno.EEXIST, "exists on the simulated disk", name)
        self.check_space()
        self._directories.append({**self._files, name: _Content()})
        return self.open_append(name)

    def open_append(self, name: str) -> SimFile:
        return SimFile(self, name, self._files[name])

    def rename(self, old: str, new: str) -> None:
        files = dict(self._files)
        files[new] = files.pop(old)
        self._directories.append(files)

    def remove(self, name: str) -> None:
        files = dict(self._files)
        del files[name]
        self._directories.append(files)

    def sync_directory(self) -> None:
        del self._directories[:-1]

    def copy(self) -> SimDisk:
        """Returns a disk with copies of the files, all synced."""
        copied = SimDisk(self.random)
        for name, content in self._files.items():
            copied._files[name] = _Content(bytearray(content.current), bytes(content.current))
        return copied

    def check_space(self) -> None:
        """Raises OSError when the disk is full."""
        if self.is_full:
            raise OSError(errno.ENOSPC, "no space left on the simulated disk")

    # Faults -----------------------------------------------------------------------------------
    def lose_power(self) -> None:
        """Loses some or all of the unsynced changes."""
        self._directories = [self.random.choice(self._directories)]
        for _, content in sorted(self._files.items()):
            self.lose_unsynced(content)

    def lose_unsynced(self, content: _Content) -> None:
        """Loses some or all of the unsynced changes to one file."""
        durable, current = content.durable, content.current
        if current == durable:
            return
        if not current.startswith(durable):  # truncated, which may or may not have reached the disk
            if self.random.random() < 0.5:
                content.current = bytearray(durable)
            content.durable = bytes(content.current)
            return
        del current[self.random.randint(len(durable), len(current)) :]
        start = len(durable)
        while start < len(current):
            end = min(len(current), (start // SECTOR_BYTES + 1) * SECTOR_BYTES)
            if self.random.random() >= _KEPT_SECTOR_SHARE:
                current[start:end] = bytes(end - start)
            start = end
        content.durable = bytes(current)

    def flip_bit(self) -> str:
        """Flips one stored bit and returns its location."""
        name = self.random.choice([name for name, content in sorted(self._files.items()) if content.current])
        content = self._files[name]
        offset = self.random.randrange(len(content.current))
        content.current[offset] ^= 1 << self.random.randrange(8)
        content.durable = bytes(content.current)
        return f"{name} at offset {offset}"
