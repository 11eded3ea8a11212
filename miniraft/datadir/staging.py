"""Where a whole new data directory is built, and the renames that put it in place.

`directory.new_directory` is the way to use this. A log in a --wal-dir may be on another disk, and old data
may have to be set aside, so no single rename can do it all. One rename therefore decides: before it the new
data is a leftover, after it `finish` does the rest, in this process or at the next start.
"""

from __future__ import annotations

import errno
from contextlib import suppress
from shutil import rmtree
from typing import TYPE_CHECKING

from miniraft import system
from miniraft.datadir.disk import LOCK_FILE_NAME, make_folder, sync_folder
from miniraft.datadir.layout import BUILDING_NAME, BUILT_NAME

if TYPE_CHECKING:
    from pathlib import Path

_LOG_NAME = "restoring-log.tmp"  # in a --wal-dir
_SET_ASIDE_NAME = "set-aside"  # a file with the name under which the old data is kept
_LOG_ELSEWHERE_NAME = "log-elsewhere"  # exists if the log is in a --wal-dir


class NotEmptyError(OSError):
    """A new directory would overwrite something. `flag` is `data-dir` or `wal-dir`."""

    def __init__(self, flag: str, folder: Path) -> None:
        super().__init__(errno.ENOTEMPTY, f"the {flag} is not empty or could not be read", str(folder))
        self.flag = flag
        self.folder = folder


class Staging:
    """The staging folders of one data directory. Changes need its lock. Methods block and raise OSError."""

    def __init__(self, root: Path, wal: Path | None) -> None:
        self.root = root / BUILDING_NAME
        self._final_root = root
        self._built = root / BUILT_NAME
        self._final_wal: Path | None = None  # only if it is outside member/, and so does not move with it
        self.wal: Path | None = None
        member = (root / "member").resolve()
        if wal is not None and wal.resolve().is_relative_to(member):
            self.wal = self.root / "member" / wal.resolve().relative_to(member)
        elif wal is not None:
            self._final_wal, self.wal = wal, wal / _LOG_NAME

    def check_room(self, set_aside: str) -> None:
        """Raises NotEmptyError unless nothing would be overwritten."""
        root, wal = self._final_root, self._final_wal
        if set_aside:
            for flag, folder in (("data-dir", root), ("wal-dir", wal)):
                if folder is not None and (folder / set_aside).exists():
                    raise NotEmptyError(flag, folder / set_aside)
            return
        leftovers = {LOCK_FILE_NAME, BUILDING_NAME}  # of a start that failed, or a build that was killed
        if wal is not None and wal.resolve().parent == root.resolve():
            leftovers.add(wal.name)
        _check_empty("data-dir", root, leftovers)
        if wal is not None:
            _check_empty("wal-dir", wal, {_LOG_NAME})

    def clear(self) -> None:
        """Removes what an unfinished build has left."""
        if not self._built.exists():
            for folder in (self.wal, self.root):
                if folder is not None:
                    rmtree(folder, ignore_errors=True)

    def decide(self, set_aside: str) -> None:
        """Syncs everything that was built, and makes it the directory's data."""
        (self.root / _SET_ASIDE_NAME).write_text(set_aside)
        _sync_tree(self.root)
        if self._final_wal is not None:
            (self.root / _LOG_ELSEWHERE_NAME).touch()
            sync_folder(self.root)
            _sync_tree(self._final_wal / _LOG_NAME)
        self.root.rename(self._built)
        sync_folder(self._final_root)

    def finish(self) -> None:
        """Puts the data in place, if `decide` was called. Continues wherever a crash has interrupted it."""
        built, member = self._built, self._final_root / "member"
        if not built.exists():
            return
        if (built / "member").exists():
            wal = self._final_wal if (built / _LOG_ELSEWHERE_NAME).exists() else None
            if (built / _LOG_ELSEWHERE_NAME).exists() and (wal is None or not (wal / _LOG_NAME).is_dir()):
                raise OSError("new data waits in it, with its log elsewhere: start with the same --wal-dir")
            if member.exists():  # the old log goes first: once member/ has gone, the files there are new
                name = (built / _SET_ASIDE_NAME).read_text()
                if not name:
                    raise NotEmptyError("data-dir", member)
                if wal is not None:
                    _move_log(wal, wal / name)
                member.rename(member.with_name(name))
                sync_folder(self._final_root)
            if wal is not None:
                _move_log(wal / _LOG_NAME, wal)
            (built / "member").rename(member)
            sync_folder(self._final_root)
        if self._final_wal is not None:
            with suppress(FileNotFoundError):
                (self._final_wal / _LOG_NAME).rmdir()
        rmtree(built)


def _check_empty(flag: str, folder: Path, leftovers: set[str]) -> None:
    try:
        names = {entry.name for entry in folder.iterdir()} if folder.exists() else set()
    except OSError as error:
        raise NotEmptyError(flag, folder) from error
    if names - leftovers - {"lost+found"}:  # at the root of every ext4 volume
        raise NotEmptyError(flag, folder)


def _move_log(source: Path, target: Path) -> None:
    """Moves a log file by file, because a --wal-dir may be a mount point."""
    make_folder(target)
    for path in sorted(source.iterdir()):
        if path.is_file() and path.suffix in (".wal", ".tmp"):
            path.rename(target / path.name)
    sync_folder(target)
    sync_folder(source)


def _sync_tree(folder: Path) -> None:
    for path in folder.iterdir():
        if path.is_dir():
            _sync_tree(path)
        else:
            with path.open("rb") as file:
                system.sync(file.fileno())
    sync_folder(folder)
