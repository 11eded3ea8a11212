"""Brings a data directory of an earlier release to today's format, one step at a time.

`member/format` names the step that comes next, and changes only after a step is durable. So a step must be
able to begin again wherever a crash has interrupted it. There is no way back.
"""

from __future__ import annotations

import errno
from random import SystemRandom
from typing import TYPE_CHECKING

from miniraft.datadir import layout, upgrade_from_1
from miniraft.datadir.disk import RealDisk, replace_file
from miniraft.datadir.identity import write_identity
from miniraft.member.identity.ids import new_identity
from miniraft.storage.log.records import WalError
from miniraft.storage.log.recovery import read_log

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from miniraft.storage.log.recovery import RecoveredLog

    Log = Callable[..., None]  # is called with a level, a message and fields
    Step = Callable[[Path, Path, Log], None]  # gets the data directory and its log directory


def _add_identity(root: Path, _wal: Path, _log: Log) -> None:
    """Writes member/identity. Format 2 had only a marker file, for a directory not yet established."""
    is_established = not (root / "member" / "unverified").exists()
    write_identity(root, new_identity(SystemRandom(), is_established=is_established))


def _remove_marker(root: Path, _wal: Path, _log: Log) -> None:
    (root / "member" / "unverified").unlink(missing_ok=True)


def _keep_all(_root: Path, _wal: Path, _log: Log) -> None:
    """Changes nothing: the step to a format that only allows something new, which older releases misread.

    In format 4 the identity may say `catching_up`. In format 5 the keyspace may hold packed values.
    In format 6 the log entry that adds a learner carries the limit on learners.
    In format 7 the keyspace may be marked for a bump of the revision, and the log may have that bump.
    """


# What member/format says -> the step from there, and what it says afterwards. Rows are never removed.
STEPS: dict[str, tuple[Step, str]] = {
    "miniraft 1\n": (upgrade_from_1.write_copies, "miniraft 1 to 2, copied\n"),
    "miniraft 1 to 2, copied\n": (upgrade_from_1.remove_old_log, "miniraft 1 to 2, old log removed\n"),
    "miniraft 1 to 2, old log removed\n": (upgrade_from_1.move_copies, "miniraft 2\n"),
    "miniraft 2\n": (_add_identity, "miniraft 2 to 3, identity added\n"),
    "miniraft 2 to 3, identity added\n": (_remove_marker, "miniraft 3\n"),
    "miniraft 3\n": (_keep_all, "miniraft 4\n"),
    "miniraft 4\n": (_keep_all, "miniraft 5\n"),
    "miniraft 5\n": (_keep_all, "miniraft 6\n"),
    "miniraft 6\n": (_keep_all, "miniraft 7\n"),
}


class UpgradeError(Exception):
    """A directory could not be upgraded. The message says why, and what to do."""


def upgrade(root: Path, wal: Path, log: Log) -> None:
    """Runs the steps that a locked directory needs, if any. Blocks. Raises UpgradeError, OSError."""
    file = layout.format_file(root)
    found = file.read_text(errors="replace") if file.exists() else ""
    if found not in STEPS:
        return
    log("info", "upgrading the data directory", data_dir=str(root), format=found.strip())
    while found in STEPS:
        step, following = STEPS[found]
        try:
            step(root, wal, log)
            replace_file(file, following)
        except (OSError, ValueError, WalError) as error:
            raise UpgradeError(f"cannot upgrade {root} from {found.strip()!r}: {_explain(error)}") from error
        found = following
    log("info", "upgraded the data directory", format=found.strip())


def read_log_as_it_is(root: Path, wal: Path) -> RecoveredLog:
    """Reads the log of a directory of any format without changing it. Raises WalError, OSError."""
    file = layout.format_file(root)
    if file.exists() and file.read_text(errors="replace") == upgrade_from_1.FORMAT:
        return upgrade_from_1.read_old_log(wal)
    return read_log(RealDisk(wal)).recovered


def _explain(error: Exception) -> str:
    if isinstance(error, OSError) and error.errno in (errno.ENOSPC, errno.EDQUOT):
        needed = "".join(f" {note}" for note in getattr(error, "__notes__", ()))
        return f"the disk is full.{needed} No data was lost: free some space, then start again"
    return str(error)
