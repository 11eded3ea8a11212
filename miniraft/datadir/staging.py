"""Where a whole new data directory is built, and the renames that put it in place.

`directory.new_directory` is the way to use this. A log in a --wal-dir may be on another disk, and old data
may have to be set aside, so no single rename can do it all. One rename therefore decides: before it the new
data is a leftover, after it `finish` does the rest, in this process or at the next start.

In an empty directory, that is the rename to restored.tmp. Where there is old data, it is the rename of
`member`: until then etcd can run on the directory again, which puts the new data out of date. So whole new
data in restored.tmp means:

| `member` | the old data                | the new data                                                    |
|----------|-----------------------------|-----------------------------------------------------------------|
| exists   | was not set aside           | is removed                                                      |
| missing  | is set aside, or was none   | is put in place                                                 |
| exists   | is set aside, or was none   | is in doubt, because something else has made `member`: an error |
| missing  | was not set aside           | is in doubt, because someone has removed the old data: an error |
"""

from __future__ import annotations

import errno
from contextlib import suppress
from shutil import rmtree
from typing import TYPE_CHECKING

from miniraft.common import system
from miniraft.datadir.disk import LOCK_FILE_NAME, make_directory, sync_directory
from miniraft.datadir.layout import BUILDING_NAME, BUILT_NAME, USED_FORCE_FLAG_NAME

if TYPE_CHECKING:
    from pathlib import Path

_LOG_NAME = "restoring-log.tmp"  # in a --wal-dir
_SET_ASIDE_NAME = "set-aside"  # a file with the name under which the old data is kept
_LOG_ELSEWHERE_NAME = "log-elsewhere"  # exists if the log is in a --wal-dir
# Exists while the files in a --wal-dir are the old log. Release 0.1.0 moved those before `member`.
_OLD_LOG_NAME = "old-log-in-place"


class NotEmptyError(OSError):
    """A new directory would overwrite something. `flag` is `data-dir` or `wal-dir`."""

    def __init__(self, flag: str, directory: Path) -> None:
        super().__init__(errno.ENOTEMPTY, f"the {flag} is not empty or could not be read", str(directory))
        self.flag = flag
        self.directory = directory


class InDoubtError(OSError):
    """New data waits in a directory, and only the operator can tell what to do. The message says how."""


class Staging:
    """Where one data directory's new data is built. Changes need its lock. Methods block; raise OSError."""

    def __init__(self, root: Path, wal: Path | None) -> None:
        self.root = root / BUILDING_NAME
        self._final_root = root
        self._built = root / BUILT_NAME
        self._member = root / "member"
        self._final_wal: Path | None = None  # only if it is outside member/, and so does not move with it
        self.wal: Path | None = None
        member = self._member.resolve()
        if wal is not None and wal.resolve().is_relative_to(member):
            self.wal = self.root / "member" / wal.resolve().relative_to(member)
        elif wal is not None:
            self._final_wal = wal
            self.wal = wal / _LOG_NAME

    def mark(self) -> None:
        """Durably marks a directory without data, so that no member starts on it until new data is in place.

        The mark is restoring.tmp itself. It needs no lock, because it means nothing beside a `member`.
        """
        if not self._member.exists():
            make_directory(self.root)

    def require_empty(self, set_aside: str) -> None:
        """Raises NotEmptyError unless nothing would be overwritten.

        `set_aside` is the name under which the old data will be kept; empty if there must be none.
        """
        root, wal = self._final_root, self._final_wal
        if set_aside:
            for flag, directory in (("data-dir", root), ("wal-dir", wal)):
                if directory is not None and (directory / set_aside).exists():
                    raise NotEmptyError(flag, directory / set_aside)
            return
        leftovers = {LOCK_FILE_NAME, BUILDING_NAME, USED_FORCE_FLAG_NAME}  # of earlier starts and builds
        if wal is not None and wal.resolve().parent == root.resolve():
            leftovers.add(wal.name)
        _check_empty("data-dir", root, leftovers)
        if wal is not None:
            _check_empty("wal-dir", wal, {_LOG_NAME})

    def clear(self) -> None:
        """Removes the leftovers of an interrupted build, unless it got past the deciding rename."""
        if (self._built / "member").exists():
            if self._is_decided():
                return
            if self._kept_name() and not (self._built / _OLD_LOG_NAME).exists():
                self._bring_back_old_log()
        self._remove()

    def decide(self, set_aside: str) -> None:
        """Syncs the new data and makes the deciding rename, after which `finish` will put it in place.

        `set_aside`: the name under which the old `member` is kept; empty if there is none.
        """
        (self.root / _SET_ASIDE_NAME).write_text(set_aside)
        if set_aside:
            (self.root / _OLD_LOG_NAME).touch()
        if self._final_wal is not None:
            (self.root / _LOG_ELSEWHERE_NAME).touch()
            _sync_tree(self._final_wal / _LOG_NAME)
        _sync_tree(self.root)
        _rename(self.root, self._built)
        if set_aside:
            _rename(self._member, self._final_root / set_aside)

    def finish(self) -> None:
        """Puts new data in place if it got past the deciding rename; also continues after a crash."""
        built = self._built
        if not (built / "member").exists() or not self._is_decided():
            return
        if (wal := self._log_elsewhere()) is not None:
            if (built / _OLD_LOG_NAME).exists():
                _move_log(wal, wal / self._kept_name())
                (built / _OLD_LOG_NAME).unlink()
                sync_directory(built)
            _move_log(wal / _LOG_NAME, wal)
        (built / "member").rename(self._member)
        sync_directory(self._final_root)
        self._remove()

    def undo(self) -> None:
        """Reverts this process's `decide` and `finish` after a failure, and removes the staging directories.

        New data that is already in place stays.
        """
        built = self._built
        if (built / "member").exists() and not self._member.exists():
            name = self._kept_name()
            if (wal := self._log_elsewhere()) is not None and not (built / _OLD_LOG_NAME).exists():
                _move_log(wal, wal / _LOG_NAME)
            if name:
                (built / _OLD_LOG_NAME).touch()
                sync_directory(built)
                self._bring_back_old_log()
                _rename(self._final_root / name, self._member)
        self._remove()

    def _is_decided(self) -> bool:
        """Whether the new data in restored.tmp is to be put in place, by the module's table.

        Raises InDoubtError if only the operator can tell.
        """
        name = self._kept_name()
        is_in_place = self._member.exists()
        is_aside = not name or (self._final_root / name).exists()
        if is_in_place != is_aside:
            return is_aside
        waiting = f"an interrupted {'migration' if name else 'restore'} has left its data in {self._built}"
        if is_in_place:
            raise InDoubtError(
                f"{waiting}, but {self._member} was made since. Nothing was changed. Move the one that you "
                "do not want out of the data directory, then start again"
            )
        raise InDoubtError(
            f"{waiting}, but etcd's data was removed since, and may have been newer. Nothing was changed. "
            f"Remove that directory; or, to use it anyway, create the directory {self._final_root / name}"
        )

    def _kept_name(self) -> str:
        return (self._built / _SET_ASIDE_NAME).read_text()

    def _log_elsewhere(self) -> Path | None:
        """Returns the --wal-dir of the new data, if it has one."""
        if not (self._built / _LOG_ELSEWHERE_NAME).exists():
            return None
        if self._final_wal is None or not (self._final_wal / _LOG_NAME).is_dir():
            raise InDoubtError(
                f"new data waits in {self._built}, with its log elsewhere: start with the same --wal-dir"
            )
        return self._final_wal

    def _bring_back_old_log(self) -> None:
        wal = self._log_elsewhere()
        if wal is not None and (kept := wal / self._kept_name()).is_dir():
            _move_log(kept, wal)
            kept.rmdir()

    def _remove(self) -> None:
        """Deletes the staging directories, but only empties restoring.tmp while it serves as the `mark`.

        restored.tmp is renamed first, so that a crash cannot leave a half-deleted one that looks complete.
        """
        _empty(self.root)
        if self._built.exists():
            _rename(self._built, self.root)
            _empty(self.root)
        if self.wal is not None:
            rmtree(self.wal, ignore_errors=True)
        if self._member.exists():
            rmtree(self.root, ignore_errors=True)


def _empty(directory: Path) -> None:
    """Deletes as much as it can of what is in a directory, if that exists."""
    with suppress(OSError):
        for path in list(directory.iterdir()):
            if path.is_dir():
                rmtree(path, ignore_errors=True)
            else:
                path.unlink()


def _rename(source: Path, target: Path) -> None:
    source.rename(target)
    sync_directory(target.parent)


def _check_empty(flag: str, directory: Path, leftovers: set[str]) -> None:
    try:
        names = {entry.name for entry in directory.iterdir()} if directory.exists() else set()
    except OSError as error:
        raise NotEmptyError(flag, directory) from error
    if names - leftovers - {"lost+found"}:  # at the root of every ext4 volume
        raise NotEmptyError(flag, directory)


def _move_log(source: Path, target: Path) -> None:
    """Moves a log file by file, because a --wal-dir may be a mount point."""
    make_directory(target)
    for path in sorted(source.iterdir()):
        if path.is_file() and path.suffix in (".wal", ".tmp"):
            if path.suffix == ".wal" and (target / path.name).exists():
                raise InDoubtError(f"{source} and {target} both hold a log: move the wrong one away")
            path.rename(target / path.name)
    sync_directory(target)
    sync_directory(source)


def _sync_tree(directory: Path) -> None:
    for path in directory.iterdir():
        if path.is_dir():
            _sync_tree(path)
        else:
            with path.open("rb") as file:
                system.sync(file.fileno())
    sync_directory(directory)
