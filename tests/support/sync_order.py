"""Checks the order of this process's writes, syncs and renames: what is not synced is lost with the power.

1. A file is synced before it, or a directory above it, is renamed.
2. A rename is synced before the next, unless both move segments between the same two directories.
3. So is the removal of a name that a restart would act on.
4. At the end, all names and contents are synced.

Random power cuts seldom find a missing sync, because the next one hides it. LMDB syncs in C, so a file counts
as synced from the time when LMDB opens it, synced or new, with its own syncs on.
"""

import os
import stat
import threading
from contextlib import contextmanager, suppress
from pathlib import Path

import lmdb
import pytest

from miniraft.common import system
from miniraft.datadir.disk import LOCK_FILE_NAME

_open = os.open  # tests replace it
_MUST_STAY_REMOVED = (".wal", "old-log-in-place", "upgrading.tmp")


def _content(path):
    if path.is_dir():
        return {(entry.name, entry.inode()) for entry in os.scandir(path) if entry.name != LOCK_FILE_NAME}
    return path.read_bytes().rstrip(b"\0")


def _tree(path):
    files = [Path(directory, name) for directory, below, names in os.walk(path) for name in below + names]
    return [path, *(file for file in files if file.name != LOCK_FILE_NAME)]


class SyncOrder:
    def __init__(self, base):
        self.base = base
        self.violations = []
        self.before_rename = lambda source, target: None
        self.descriptors = {}  # by inode; open, so that its number is not used again
        self._synced = {self._inode(path): _content(path) for path in _tree(base)}
        self._lmdb_inodes = set()
        self._last_move = None
        self._changed_directories = set()  # and not synced since

    def _inode(self, path):
        inode = path.stat().st_ino
        if inode not in self.descriptors:
            self.descriptors[inode] = _open(path, os.O_RDONLY)
        return inode

    def synced_bytes(self, path):
        return self._synced.get(path.stat().st_ino, b"")

    def unsynced(self, top):
        """Returns what a power loss could take from a file or a tree."""
        return [str(path.relative_to(self.base)) for path in _tree(top) if not self._is_synced(path)]

    def _is_synced(self, path):
        status = path.stat()
        if stat.S_ISDIR(status.st_mode):
            return _content(path) <= self._synced.get(status.st_ino, set())
        return status.st_ino in self._lmdb_inodes or _content(path) == self.synced_bytes(path)

    def on_sync(self, descriptor):
        for path in _tree(self.base):
            with suppress(FileNotFoundError):  # another thread has removed it
                if os.path.samestat(path.stat(), os.fstat(descriptor)):
                    self._synced[self._inode(path)] = _content(path)
                    self._changed_directories.discard(path)

    def on_rename(self, source, target):
        if not target.is_relative_to(self.base):
            return
        self.before_rename(source, target)
        move = (source.parent, target.parent)
        moves_segment = source.parent != target.parent and source.is_file()
        early = self.unsynced(source)
        if not (moves_segment and move == self._last_move):
            early += map(str, self._changed_directories)
        if early:
            self.violations.append(f"{source.name} became {target.name} before the sync of {early}")
        self._last_move = move
        self._changed_directories.add(target.parent)
        if moves_segment and source.parent.suffix != ".tmp":  # it must not reappear there
            self._changed_directories.add(source.parent)

    def on_removal(self, path):
        if path.is_relative_to(self.base) and path.name.endswith(_MUST_STAY_REMOVED):
            self._changed_directories.add(path.parent)

    def on_lmdb_open(self, path, has_syncs):
        if has_syncs:
            self._lmdb_inodes.add(self._inode(path))


@contextmanager
def sync_order(base):
    """Checks the rules in `base`, which counts as synced at first. Nothing is really synced."""
    order, lock, open_lmdb = SyncOrder(base), threading.RLock(), lmdb.open

    def sync(descriptor):
        with lock:
            order.on_sync(descriptor)

    def renaming(rename):
        def checked(source, target):
            with lock:
                order.on_rename(Path(source), Path(target))
                rename(source, target)

        return checked

    def removing(remove):
        def recorded(path, **options):
            with lock:
                remove(path, **options)
                order.on_removal(path)

        return recorded

    def opening(name, *arguments, **options):
        path = Path(os.fsdecode(name))
        is_intact = path.is_relative_to(base) and not (path.exists() and order.unsynced(path))
        environment = open_lmdb(name, *arguments, **options)
        flags = environment.flags()
        order.on_lmdb_open(path, is_intact and flags["sync"] and flags["metasync"])
        return environment

    try:
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(system, "IS_MACOS", False)  # which syncs with fcntl
            patch.delattr(os, "posix_fallocate", raising=False)  # the files stay small
            patch.setattr(lmdb, "open", opening)
            for name in ("fsync", "fdatasync"):
                patch.setattr(os, name, sync, raising=False)
            for name in ("rename", "replace"):
                patch.setattr(os, name, renaming(getattr(os, name)))
            for name in ("unlink", "rmdir"):
                patch.setattr(Path, name, removing(getattr(Path, name)))
            yield order
        assert not order.violations, order.violations
        assert not order.unsynced(base), f"never synced: {order.unsynced(base)}"
    finally:
        for descriptor in order.descriptors.values():
            os.close(descriptor)
