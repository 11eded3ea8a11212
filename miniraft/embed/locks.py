"""Locks on files, which end with their process however it ends, and which a fork does not keep."""

from __future__ import annotations

import os
import threading
from contextlib import contextmanager
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

_FIRST_DESCRIPTOR = 3
_held: set[FileLock] = set()
_no_fork = threading.RLock()  # held while a descriptor is open that `_held` does not show


class FileLock:
    """One holder's lock on a file. It never waits. Methods raise OSError."""

    def __init__(self, path: Path, descriptor: int | None = None) -> None:
        """Creates a lock on `path` without taking it, or adopts the one a parent passed as `descriptor`."""
        self._path = path
        self._descriptor = descriptor
        self._file = None if descriptor is None else os.fstat(descriptor)

    @property
    def is_held(self) -> bool:
        """Whether this holds the lock. False once the file is deleted, because others then lock a new one."""
        if self._file is None or not self._is_open():
            return False
        try:
            return os.path.samestat(self._file, self._path.stat())
        except FileNotFoundError:
            return False

    def take(self, *, shared: bool = False) -> bool:
        """Tries to take the lock, without waiting. Returns whether it is held now."""
        import fcntl  # Windows has none, and is to get an explanation instead of an ImportError

        if self.is_held:
            return True
        with _no_fork:
            self.release()
            opened = os.open(self._path, os.O_RDWR | os.O_CREAT, 0o600)
            try:  # a daemon may have closed a standard stream, and will put another file in its place
                self._descriptor = fcntl.fcntl(opened, fcntl.F_DUPFD_CLOEXEC, _FIRST_DESCRIPTOR)
            finally:
                os.close(opened)
            self._file = os.fstat(self._descriptor)
            _held.add(self)
            try:
                fcntl.flock(self._descriptor, (fcntl.LOCK_SH if shared else fcntl.LOCK_EX) | fcntl.LOCK_NB)
            except BlockingIOError:
                self.release()
                return False
            except OSError:
                self.release()
                raise
        return True

    def release(self) -> None:
        """Releases the lock, if it is held. A copy of its descriptor in another process keeps it locked."""
        with _no_fork:
            descriptor = self._descriptor if self._is_open() else None
            self._descriptor = None
            _held.discard(self)
            if descriptor is not None:
                os.close(descriptor)

    def _is_open(self) -> bool:
        """Whether the descriptor still refers to the lock file. A daemon may have closed and reused it."""
        if self._descriptor is None or self._file is None:
            return False
        try:
            return os.path.samestat(os.fstat(self._descriptor), self._file)
        except OSError:
            return False

    @contextmanager
    def handing_over(self) -> Iterator[int]:
        """Yields the descriptor, for a child process that the body starts. Only the child keeps the lock."""
        if self._descriptor is None:
            raise RuntimeError(f"{self._path} is not locked")
        with _no_fork:
            _held.discard(self)  # gevent starts a child by os.fork
            try:
                yield self._descriptor
            finally:
                self.release()


def is_free(path: Path, *, shared: bool = False) -> bool:
    """Whether a lock could be taken. Raises OSError."""
    lock = FileLock(path)
    try:
        return lock.take(shared=shared)
    finally:
        lock.release()


def _release_in_child() -> None:
    for lock in list(_held):
        lock.release()
    _no_fork.release()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(
        before=_no_fork.acquire, after_in_parent=_no_fork.release, after_in_child=_release_in_child
    )
