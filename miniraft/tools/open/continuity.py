"""Checks, by the indexes and terms of a log's entries, that they continue a backup without a gap."""

from __future__ import annotations

import shlex
from typing import TYPE_CHECKING, NamedTuple

from miniraft.etcd_files import FilesError
from miniraft.member.position import FIRST_TERM
from miniraft.member.start.bootstrap import FIRST_INDEX
from miniraft.tools.replay.log import SNAPSHOT

if TYPE_CHECKING:
    from collections.abc import Collection

    from miniraft.raft.entry import Entry
    from miniraft.storage.log.records import WalMetadata


class MisfitError(FilesError):
    """No part of the log continues the backup."""


class NoBeginningError(MisfitError):
    """There is no backup, and the log does not go back to the beginning."""


class Backup(NamedTuple):
    """A backup's name, and the last log entry that it contains."""

    name: str
    applied_index: int
    term: int  # 0 in etcd 3.4


class Continuity:
    """Tracks how far a replay has come, and detects gaps between the backup and the log's entries."""

    def __init__(self, backup: Backup | None, directory: str, *, is_etcds: bool) -> None:
        self.first = self.applied = backup.applied_index if backup else 0
        self.seen = 0  # the index of the last committed entry that was read
        self.has_backup = backup is not None
        self.directory = directory
        self._backup = backup
        self._is_etcds = is_etcds
        self._is_restored = False

    def see(self, entry: Entry) -> bool:
        """Checks the next committed entry. Returns whether the log has skipped entries that the backup has.

        Raises FilesError if there is a real gap, or if the entry contradicts the backup.
        """
        index, backup = entry.index, self._backup
        has_skipped = (entry.kind == SNAPSHOT or index != self.seen + 1) and self._skip_to(entry)
        self.seen = index
        if index == self.first and backup and backup.term not in (0, entry.term):
            raise self.different(
                f"entry {index} has term {backup.term} in the backup, but {entry.term} in the log"
            )
        return has_skipped

    def _skip_to(self, entry: Entry) -> bool:
        is_snapshot = entry.kind == SNAPSHOT
        if is_snapshot and not self._is_etcds and (entry.index, entry.term) == (FIRST_INDEX, FIRST_TERM):
            self.first = self.applied = max(self.first, FIRST_INDEX)  # a new cluster's empty keyspace
            return False
        is_restore = is_snapshot and entry.term == FIRST_TERM
        self._is_restored |= is_restore
        last_missing = entry.index if is_snapshot else entry.index - 1
        if self._backup is None and (self._is_restored or not self.seen):
            restore = "a restore" if self._is_etcds else "a restore or an in-place migration"
            start = restore if self._is_restored else f"entry {last_missing + 1}"
            raise NoBeginningError(
                f"the log in {self.directory} does not go back to the beginning, only to {start}",
                f"Name a newer backup: miniraft open BACKUP --log {shlex.quote(self.directory)}",
            )
        if last_missing <= self.applied:
            return True
        if is_restore:
            raise self.different(f"it begins after entry {last_missing}")
        why = "the member got a snapshot instead" if is_snapshot else "they were purged, or a file is missing"
        raise FilesError(
            f"the log in {self.directory} has a gap: it lacks entries {self.applied + 1} to "
            f"{last_missing} ({why})",
            is_damage=True,
        )

    def different(self, finding: str) -> MisfitError:
        """Returns the error for a log that does not continue the backup; `finding` is the reason."""
        cause = (
            "This log begins with a restore: use a backup made after it, or the log from before it"
            if self._is_restored
            else "One of them is from before a restore, or of another cluster with the same ids, or the log "
            "is an older copy: use a backup and a log of the same history"
        )
        backup = self._backup.name if self._backup else "the beginning"
        return MisfitError(f"the log in {self.directory} does not continue {backup}: {finding}", cause)

    def check_owner(self, owner: WalMetadata, members: Collection[int]) -> None:
        """Raises FilesError unless the log was written by one of the backup's members.

        `owner` has the ids in the log, and `members` those in the backup.
        """
        if self._backup and members and owner.member_id and owner.member_id not in members:
            known = ", ".join(f"{member_id:x}" for member_id in sorted(members))
            raise FilesError(
                f"the log in {self.directory} is of another cluster, or of a member that joined after the "
                f"backup: it was written by member {owner.member_id:x} of cluster {owner.cluster_id:x}, "
                f"but the backup has the members {known}",
                "Use the log of one of those",
            )
