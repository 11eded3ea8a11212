"""Decides whether a rescued snapshot may be restored over a data directory: `rescue --before-restore`.

`rescue` may have been given only a stale directory, and may be unable to reach any member. So each restore
that it prints begins with this check, which runs on the directory to be replaced. The flag's value, a `Seen`,
tells the check what the snapshot was made from.
"""

from __future__ import annotations

import hashlib
from typing import TYPE_CHECKING, NamedTuple

from miniraft.tools.rescue.judging.histories import Relation, best_state, relation

if TYPE_CHECKING:
    from miniraft.tools.rescue.evidence import Evidence, SalvagedData, State

_MARK_BYTES = 4
_NAME_IT = "Run 'miniraft rescue' again, with a copy of this directory among the others"
_MAY_SERVE = f"If the cluster still has a majority, start it instead of restoring it. Otherwise: {_NAME_IT}"
_CHOOSE = (
    "Run 'miniraft rescue' on it alone to see what it has. To give that up, move the directory member away, "
    "and leave an empty one with the same owner. Move away any directory before-rescue-* too, and keep it"
)


class Seen(NamedTuple):
    """Identifies the directories that a snapshot was made from, and their newest log entry."""

    cluster_id: int
    term: int  # with `last_index`: the newest entry
    last_index: int
    marks: tuple[int, ...]  # a fingerprint of each directory

    def __str__(self) -> str:
        return "-".join(
            f"{number:x}" for number in (self.cluster_id, self.term, self.last_index, *self.marks)
        )

    @classmethod
    def parse(cls, text: str) -> Seen:
        """Parses the value of --before-restore, as `str` writes it. Raises ValueError."""
        cluster_id, term, last_index, *marks = (int(part, 16) for part in text.split("-"))
        return cls(cluster_id, term, last_index, tuple(marks))


def seen_in(evidence: Evidence) -> Seen:
    """Returns the value for --before-restore that describes the directories in `evidence`."""
    members = [member for member in evidence.members if not member.is_blank]
    cluster_id = max((member.log.cluster_id for member in members if member.log), default=0)
    term, index = max(map(newest_entry, members), default=(0, 0))
    return Seen(cluster_id, term, max([index, *map(committed_index, members)]), tuple(map(_mark, members)))


def objection(member: SalvagedData, seen: Seen, snapshot: State | None) -> str:
    """Returns why a directory must not be replaced, and what to do instead; empty if it may be.

    `snapshot` is the rescued snapshot, or None if that may be incomplete.
    """
    if member.is_in_use:
        return "is in use: its member runs. If the cluster serves, do not restore it. Otherwise stop it first"
    if member.is_blank or _mark(member) in seen.marks:
        return ""
    cluster_id = member.log.cluster_id if member.log else 0
    if cluster_id and seen.cluster_id and cluster_id != seen.cluster_id:
        return f"is of another cluster, {cluster_id:x}, or has been restored already. {_CHOOSE}"
    term, index = newest_entry(member)
    if (term, index) > (seen.term, seen.last_index) or committed_index(member) > seen.last_index:
        return (
            f"is newer than the snapshot: it has entry {index:,} of term {term}, and the snapshot ends with "
            f"entry {seen.last_index:,} of term {seen.term}. {_MAY_SERVE}"
        )
    if snapshot is None:
        return (
            f"may have what the snapshot lacks: that may be incomplete, and was made without it. {_NAME_IT}"
        )
    return _of_contents(member, snapshot)


def _of_contents(member: SalvagedData, snapshot: State) -> str:
    """Returns an objection if a directory has other or later revisions than the snapshot; else empty.

    Indexes are not enough: after a restore with the same flags, a cluster has the same ids and counts anew.
    """
    state = best_state(member.databases[0]) if member.databases else None
    if state and relation(state, snapshot) is Relation.DIFFERENT:
        return f"has other writes than the snapshot at the same revisions. {_CHOOSE}"
    if (revision := _revision(member)) > snapshot.revision:
        return (
            f"is newer than the snapshot: it has revision {revision:,}, and the snapshot ends with revision "
            f"{snapshot.revision:,}. {_MAY_SERVE}"
        )
    return ""


def newest_entry(member: SalvagedData) -> tuple[int, int]:
    """Returns the term and index of a member's newest entry, which compare as Raft compares logs (5.4.1)."""
    of_log = (member.log.last_term, member.log.last_index) if member.log else (0, 0)
    return max([of_log, *((state.term, state.index) for state in member.states)])


def committed_index(member: SalvagedData) -> int:
    """Returns the highest index that a member's files show to be committed."""
    indexes = [*(state.index for state in member.states), *member.snap_files.values()]
    return max([member.log.commit if member.log else 0, *indexes])


def _revision(member: SalvagedData) -> int:
    loose = (database.loose_revision for database in member.databases)
    return max([0, *loose, *(state.revision for state in member.states)])


def _mark(member: SalvagedData) -> int:
    """Returns a fingerprint of a directory: the same for a copy, but different once the member writes."""
    puts = [record.pair for state in member.states[:1] for record in state.last_puts]
    facts = member.id, newest_entry(member), committed_index(member), _revision(member), puts
    return int.from_bytes(hashlib.sha256(repr(facts).encode()).digest()[:_MARK_BYTES])
