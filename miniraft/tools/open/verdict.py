"""Decides whether a finished replay may be served, and what the user is told about it.

It is refused if the database or the WAL is corrupt or has a gap, if the WAL is from another cluster than the
backup or a restore lies between the two, or if the member's database differs from the replay. That comparison
is skipped if a running member writes faster than its database can be copied. The line `Checked` says whether
it was made. Where etcd's own members may have applied an entry differently (`replay/etcd_rules.py`), the
result is served, with a line `In doubt`.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from miniraft.etcd_files import FilesError

if TYPE_CHECKING:
    from miniraft.tools.open.continuity import Continuity
    from miniraft.tools.open.evidence import LastPut

Line = tuple[str, str]  # a heading and a sentence

_OTHER_LOG = "Use another member's log"


@dataclass
class Replayed:
    """The outcome of a replay: whether it ended early, and how it compared with the member's database."""

    is_own_log: bool  # that of the member whose database it began with
    unchecked: str  # why it was not compared with the member's database
    witness: str = ""  # that database
    checked: int = 0  # up to which revision it was compared
    differing: int = 0  # where it differs
    stop: FilesError | None = None  # why it ended early
    is_short: bool = False  # the log ends before the backup
    is_migrated: bool = False  # requests in a log of miniraft were translated from etcd's
    doubts: list[str] = field(default_factory=list)


def check_end(replayed: Replayed, position: Continuity, revisions: range, requested: int | None) -> None:
    """Raises FilesError if the replay stopped before the log's end and before the `requested` revision.

    It also raises if another member's log ends before the backup. `revisions` are those the replay created.
    """
    stop = replayed.stop
    has_requested = requested is not None and requested < revisions.stop and position.applied > position.first
    if stop and not has_requested:
        before = f"; --to-rev {revisions[-1]} opens what comes before" if revisions else ""
        other = "Open member/snap/db alone" if replayed.is_own_log else f"{_OTHER_LOG}, or a newer backup"
        raise FilesError(stop.cause, (stop.remedy or other) + before, is_damage=stop.is_damage)
    if replayed.is_short and not replayed.is_own_log:
        raise position.different(f"the log ends with entry {position.seen}, before the backup")


def judge(replayed: Replayed, position: Continuity, last_put: LastPut) -> list[Line]:
    """Returns the lines that say how a replay was checked and what is in doubt.

    Raises FilesError if the replay is wrong.
    """
    doubts, lines = [*replayed.doubts], []
    is_confirmed = replayed.checked and not replayed.differing
    if last_put.is_contradicted and not is_confirmed and not replayed.is_own_log:
        raise position.different(f"their writes up to entry {position.first} differ")
    if replayed.differing:
        cause = doubts[0] if doubts else "the backup may be of another history, or that file is damaged"
        raise FilesError(
            f"the replay differs from the member's own database {replayed.witness} at revision "
            f"{replayed.differing}: {cause}. {_OTHER_LOG}, or --skip-check to serve the replay all the same",
            is_damage=True,
        )
    if replayed.is_migrated and not position.has_backup and not is_confirmed:
        raise FilesError(
            f"the log in {position.directory} was migrated from etcd, and does not show whether it began "
            "with a restore: name a backup, or the whole data directory after --log"
        )
    if is_confirmed:
        lines.append(("Checked", f"equal to the member's own database at revision {replayed.checked}"))
    elif not replayed.is_own_log:
        lines.append(("Checked", f"no: {replayed.unchecked}"))
        if position.has_backup and not last_put.is_found:
            doubts.append("only ids and positions show that the log continues this backup")
    if replayed.is_short:
        doubts.append("the log ends before the database, so it is damaged: later writes may be lost")
    return lines + [("In doubt", doubt) for doubt in doubts]


def check_rewind(to_revision: int, first: int, last: int) -> None:
    """Raises FilesError unless a revision is among those from `first` to `last`."""
    if not first <= to_revision <= last:
        remedy = "an older backup" if to_revision < first else "a log that goes further"
        raise FilesError(
            f"revision {to_revision} is not in these files, which have {first} to {last}: use {remedy}"
        )
