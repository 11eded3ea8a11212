"""Checks that a member's log and store are consistent.

The store contains everything up to its applied index, the log all entries after its snapshot. They are
consistent if the log has that entry, with the same term. If it is before the log's start, entries are missing
between the two. If it is after the log's end, the log has lost entries, because entries are applied only
once they are durable.

One gap is expected: a crash while a leader's snapshot is being installed can leave the log at the snapshot
and the store still behind it. The driver keeps the snapshot's data until both steps are done. If
`needs_received_snapshot` returns True, it must replace the store by that data before it restores the member.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from miniraft.common.procedures import LINK_TO_RESCUE, REPLACE_THIS, mixed_histories
from miniraft.member.position import load_position

if TYPE_CHECKING:
    from miniraft.raft.state import SnapshotMetadata
    from miniraft.storage.log.recovery import RecoveredLog
    from miniraft.storage.store import Store


class RestoreError(Exception):
    """Log and store are inconsistent. The message says in what way and what to do."""


def needs_received_snapshot(recovered: RecoveredLog, store: Store) -> bool:
    """Whether the log has a snapshot that was not installed in the store because of a crash."""
    return load_position(store).index < recovered.snapshot.index


def is_in_log(recovered: RecoveredLog, position: SnapshotMetadata) -> bool:
    """Whether the log continues from a store at this position: it has that entry, or begins right after."""
    offset = position.index - recovered.snapshot.index
    if not 0 <= offset <= len(recovered.entries):
        return False
    term = recovered.entries[offset - 1].term if offset else recovered.snapshot.term
    return position.term == term


def check_fit(recovered: RecoveredLog, position: SnapshotMetadata, *, is_sole_voter: bool = False) -> None:
    """Raises RestoreError if a store at this position is inconsistent with the log."""
    applied, first, last = position.index, recovered.snapshot.index, recovered.last_index
    remedy = LINK_TO_RESCUE if is_sole_voter else REPLACE_THIS
    if applied < first:
        raise RestoreError(
            f"the keyspace ends at log entry {applied}, but the log begins only after entry {first}:"
            " the entries in between are missing. If only one of the two was copied or restored, restore"
            " both from the same time. Otherwise " + remedy
        )
    if applied > last:
        raise RestoreError(
            f"the keyspace contains log entry {applied}, but the log ends at entry {last}: the log has lost"
            " entries that this member may have acknowledged, so it must not rejoin the cluster."
            " Restore the complete log, or " + remedy
        )
    if not is_in_log(recovered, position):
        raise RestoreError(mixed_histories(f"they have different terms for entry {applied}"))
