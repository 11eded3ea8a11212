"""The real disk: log files in a directory, and the lock on a data directory."""

from __future__ import annotations

import contextlib
import errno
import fcntl
import os
from typing import TYPE_CHECKING, BinaryIO

from miniraft.common import system
from miniraft.common.advice import Advice, Setting
from miniraft.common.small_file import replace_small_file
from miniraft.datadir.file_view import FileView
from miniraft.storage.log.disk import AppendFile, Disk

if TYPE_CHECKING:
    from pathlib import Path

FILE_MODE = 0o600
DIRECTORY_MODE = 0o700
LOCK_FILE_NAME = "lock"
_READ_BYTES = 64 * 1024
_NOT_SUPPORTED = (errno.EOPNOTSUPP, errno.ENOTSUP, errno.EINVAL, errno.ENOSYS)


class RealAppendFile(AppendFile):
    """An open file.

    Space is preallocated as zeros within the file's length. Appending a record of a few hundred
    bytes then rarely changes length or extents, so fdatasync does not have to write the journal:
    measured on ext4, 80 to 110 µs instead of 145 to 160.
    """

    def __init__(self, name: str, descriptor: int, end: int, *, unsafe_no_fsync: bool) -> None:
        self.name = name
        self._descriptor = descriptor
        self._end = end
        self._unsafe_no_fsync = unsafe_no_fsync
        # fdatasync also syncs a file length that changed by writing. It is not guaranteed to do so
        # after fallocate and ftruncate.
        self._needs_full_sync = True

    def append(self, data: bytes) -> None:
        written = os.pwrite(self._descriptor, data, self._end)
        if written < len(data):  # a full disk, a limit or a signal: writing on succeeds or raises the reason
            written += _write_rest(self._descriptor, memoryview(data)[written:], self._end + written)
        self._end += written

    def rewrite(self, offset: int, data: bytes) -> None:
        _write_rest(self._descriptor, memoryview(data), offset)

    def sync(self) -> None:
        if self._unsafe_no_fsync:
            return
        if self._needs_full_sync:
            system.sync(self._descriptor)
            self._needs_full_sync = False
        else:
            system.sync_data(self._descriptor)

    def truncate(self, length: int) -> None:
        """Discards the data after `length`, and preallocates that space again."""
        size = os.fstat(self._descriptor).st_size
        self._end = length
        if size == length:
            return
        self._needs_full_sync = True
        os.ftruncate(self._descriptor, length)
        with contextlib.suppress(OSError):  # without preallocation, appending is only slower
            _reserve(self._descriptor, length, size - length)

    def close(self) -> None:
        if self._descriptor >= 0:
            os.close(self._descriptor)
            self._descriptor = -1


class RealDisk(Disk):
    """The directory of a log on the real disk, created if it is missing.

    With `unsafe_no_fsync` the operating system decides when data reaches the disk: data survives a
    crash of the process, but not of the machine. No space is preallocated then: there are no syncs to
    speed up, and the next start would have to read it.
    """

    def __init__(self, directory: Path, *, unsafe_no_fsync: bool = False) -> None:
        self._directory = directory
        self._unsafe_no_fsync = unsafe_no_fsync
        make_directory(directory)

    def list(self) -> list[str]:
        return sorted(entry.name for entry in os.scandir(self._directory) if entry.is_file())

    def read(self, name: str) -> bytes:
        """Returns the contents of a file, without most of the preallocated space after the data."""
        with (self._directory / name).open("rb") as file:
            return read_written(file)

    def view(self, name: str) -> FileView:
        path = self._directory / name
        with path.open("rb") as file:
            return FileView(path, _written_bytes(file))

    def create(self, name: str, preallocate_bytes: int = 0) -> RealAppendFile:
        path = self._directory / name
        descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, FILE_MODE)
        try:
            _reserve(descriptor, 0, 0 if self._unsafe_no_fsync else preallocate_bytes)
        except OSError as error:
            os.close(descriptor)
            path.unlink()
            raise OSError(
                error.errno,
                f"{os.strerror(error.errno or 0)}: cannot reserve {preallocate_bytes} bytes for the log. "
                "Free some space, then start the member again",
                str(path),
            ) from error
        return RealAppendFile(name, descriptor, 0, unsafe_no_fsync=self._unsafe_no_fsync)

    def open_append(self, name: str) -> RealAppendFile:
        descriptor = os.open(self._directory / name, os.O_RDWR | os.O_CLOEXEC)
        size = os.fstat(descriptor).st_size
        return RealAppendFile(name, descriptor, size, unsafe_no_fsync=self._unsafe_no_fsync)

    def rename(self, old: str, new: str) -> None:
        (self._directory / old).replace(self._directory / new)

    def remove(self, name: str) -> None:
        (self._directory / name).unlink()

    def sync_directory(self) -> None:
        if not self._unsafe_no_fsync:
            sync_directory(self._directory)


def replace_file(path: Path, text: str) -> None:
    """Durably and atomically gives a file of the data directory this text. Blocks. Raises OSError."""
    replace_small_file(path, text.encode(), mode=FILE_MODE, is_synced=True, draft=path.with_suffix(".tmp"))


def sync_directory(directory: Path) -> None:
    """Makes creations, renames and removals in `directory` durable. Raises OSError."""
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        system.sync(descriptor)
    finally:
        os.close(descriptor)


def make_directory(directory: Path) -> None:
    """Durably creates a directory and its missing parents, accessible to this user only. Raises OSError."""
    if directory.is_dir():
        return
    make_directory(directory.parent)
    with contextlib.suppress(FileExistsError):
        directory.mkdir(DIRECTORY_MODE)
    sync_directory(directory.parent)


class DirectoryLock:
    """A lock on a data directory against other processes, held until `release`.

    The operating system releases it when the process ends, however that happens. Raises BlockingIOError
    with the directory and the process that holds the lock.
    """

    def __init__(self, directory: Path) -> None:
        make_directory(directory)
        path = directory / LOCK_FILE_NAME
        self._descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, FILE_MODE)
        try:
            fcntl.flock(self._descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            holder = os.read(self._descriptor, 32).decode(errors="replace").strip()
            self.release()
            raise BlockingIOError(
                errno.EWOULDBLOCK,
                f"another process{f' (pid {holder})' if holder.isdigit() else ''} is using the data "
                "directory: stop it"
                + Advice(Setting("--data-dir", ", or give this member a data directory of its own with {}")),
                str(directory),
            ) from None
        with contextlib.suppress(OSError):  # the id is only for that message, and the disk may be full
            os.ftruncate(self._descriptor, 0)
            os.write(self._descriptor, f"{os.getpid()}\n".encode())

    @property
    def is_held(self) -> bool:
        """Whether the lock has not been released."""
        return self._descriptor >= 0

    def release(self) -> None:
        """Releases the lock. Keeps the file: if it were removed, two processes could lock different files."""
        if self._descriptor >= 0:
            os.close(self._descriptor)
            self._descriptor = -1


def _write_rest(descriptor: int, rest: memoryview, offset: int) -> int:
    total = len(rest)
    while rest:
        written = os.pwrite(descriptor, rest, offset)
        if written == 0:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        rest, offset = rest[written:], offset + written
    return total


def read_written(file: BinaryIO) -> bytes:
    """Reads a log file that was just opened, without most of the preallocated space after its data."""
    size_bytes = _written_bytes(file)
    file.seek(0)
    return file.read(size_bytes)


def _written_bytes(file: BinaryIO) -> int:
    """Returns an offset in a log file after which there is only preallocated space."""
    end = file.seek(_end_of_data(file.fileno()))
    # Some file systems have reported freshly written data as a hole. To lose no record that way, read
    # on until a piece is all zeros: there are no gaps between records.
    while (piece := file.read(_READ_BYTES)).strip(b"\0"):
        end += len(piece)
    return end


def _end_of_data(descriptor: int) -> int:
    """Returns the end of the written data, or a slightly later offset; only preallocated space follows."""
    end = 0
    while True:
        try:
            end = os.lseek(descriptor, os.lseek(descriptor, end, os.SEEK_DATA), os.SEEK_HOLE)
        except OSError as error:
            if error.errno in (*_NOT_SUPPORTED, errno.ENOTTY):  # on macOS, file systems without holes
                end = os.fstat(descriptor).st_size
            elif error.errno != errno.ENXIO:  # there is no more data
                raise
            os.lseek(descriptor, 0, os.SEEK_SET)
            return end


def _reserve(descriptor: int, offset: int, length: int) -> None:
    """Preallocates space as zeros. Does nothing if the file system does not support it."""
    if length <= 0 or not hasattr(os, "posix_fallocate"):
        return
    try:
        os.posix_fallocate(descriptor, offset, length)
    except OSError as error:
        if error.errno not in _NOT_SUPPORTED:
            raise
