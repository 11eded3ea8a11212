"""The lines that say what `miniraft open` has opened."""

from __future__ import annotations

from typing import TYPE_CHECKING

from miniraft.tools.replay.replay import LOST_LEASE_TTL_SECONDS

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from miniraft.tools.open.continuity import NoBeginningError
    from miniraft.tools.open.databases import Database
    from miniraft.tools.open.verdict import Line, Replayed
    from miniraft.tools.replay.log import Log


def of_backup(source: str, backup: Database, members: Mapping[int, str], *, has_log: bool) -> Iterator[Line]:
    """Yields the lines that describe the backup. `source` is its kind and its path.

    `members` has names by id. `has_log`: a log is replayed on the backup.
    """
    yield "Source", f"{source}, up to log entry {backup.applied_index}"
    if not has_log:
        names = ", ".join(sorted(filter(None, members.values())))
        yield "Cluster", f"members {names or 'unknown'}; only a log has the cluster's id"
        if not backup.contents.has_hash:
            yield "Note", "the member's last writes may be only in its log: add --log"


def of_log(log: Log, members: Mapping[int, str], replayed_count: int, left_count: int) -> Iterator[Line]:
    """Yields lines that say which member wrote the log, and how many entries were replayed or left out.

    `members` has names by id.
    """
    if log.owner.member_id:
        name = members.get(log.owner.member_id) or f"{log.owner.member_id:x}"
        yield "Cluster", f"{log.owner.cluster_id:x}; the log is that of member {name}"
    left_out = f"{left_count} left out, which may not be committed" if left_count else "0 left out"
    yield "Log", f"{log.directory}: {replayed_count} entries replayed, {left_out}"


def of_end(log: Log, replayed: Replayed, revision: int, compacted: int) -> Iterator[Line]:
    """Yields notes on why the replay ended early, and on how to get revisions that were compacted.

    `revision` is the last revision, and `compacted` the compacted one.
    """
    if replayed.stop:
        yield "Note", f"the replay ends at revision {revision}: {replayed.stop.cause}"
    elif log.torn_end:
        yield "Note", f"the log ends with an incomplete record: {log.torn_end}"
    if replayed.is_own_log and compacted > 1:
        yield "Note", "for earlier revisions, name this directory after --log, with an older backup or none"


def of_rewind(last: int, to_revision: int, backup_revision: int, lost_lease_count: int) -> Iterator[Line]:
    """Yields the lines about --to-rev: how far the keys were rewound, and what could not be rewound.

    `last` is the revision before the rewind.
    """
    yield "Rewound", f"from revision {last} to {to_revision}"
    if to_revision < backup_revision:
        yield (
            "Note",
            "leases, users and alarms have no history before the backup: they are newer than the keys",
        )
    if lost_lease_count:
        yield (
            "Note",
            f"{lost_lease_count} leases that had ended were granted again, for {LOST_LEASE_TTL_SECONDS} s",
        )


def of_partial(why: NoBeginningError) -> Iterator[Line]:
    """Yields the lines that warn that only a partial history is served, not the cluster's keyspace."""
    yield "Source", f"no backup, and {why.cause}"
    yield "PARTIAL", "only the writes that this log still has, for 'history' and 'revert' with --from"
    yield "Note", "its revisions are NOT the cluster's; an odd one is a write that may have failed"
    yield "Note", f"for the whole keyspace: {why.remedy[0].lower()}{why.remedy[1:]}"
