"""Keeps a member whose disk is full running for as long as its log has space.

The log's current segment is preallocated, and changes that the keyspace cannot commit stay in memory. So a
full disk only has to be reported at first. When little of that space is left, the member refuses its clients'
puts and keeps the rest for what an operator needs: deletions, compactions, elections. It recovers by itself
once there is space again. Entries that other members accept still arrive, and may yet make it stop.

Other shortages do not stop a member either. Without disk space for a copy, a backup is streamed without a
temporary file, and a defragmentation is refused before it writes anything. Under a limit on address space,
only the keyspace's size plus 64 MiB is mapped, and the map grows in steps; if it cannot, changes stay in
memory, and puts are refused from 64 MiB on. LMDB has few slots for readers, so two hashes and two backups run
at a time, and the others wait.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from miniraft.datadir.space import OutOfSpaceError, require_disk
from miniraft.server.reporting import log
from miniraft.storage.log.segment import SEGMENT_BYTES

if TYPE_CHECKING:
    from pathlib import Path

    from miniraft.datadir.keyspace.store_committer import StoreCommitter
    from miniraft.member.member import Member
    from miniraft.storage.log.write_ahead_log import WriteAheadLog

KEPT_LOG_BYTES = 16 << 20
_MAX_UNCOMMITTED_BYTES = 64 << 20


class ShortageWatch:
    """Sets a member's `shortage` and `is_full`, and logs their changes."""

    def __init__(
        self,
        member: Member,
        wal: WriteAheadLog,
        wal_directory: Path,
        committer: StoreCommitter,
        *,
        is_preallocated: bool,
    ) -> None:
        self._member = member
        self._wal = wal
        self._wal_directory = wal_directory
        self._committer = committer
        self._is_preallocated = is_preallocated

    def log_written(self) -> None:
        """Called after each write to the log; runs `check` if the current segment is nearly full.

        Large writes could use up the rest of the segment between two ticks.
        """
        if self._wal.segment_free_bytes < KEPT_LOG_BYTES:
            self.check()

    def check(self) -> None:
        """Checks the free disk space, updates the member's state and logs a change. Called on every tick."""
        member, of_log = self._member, self._of_log()
        error = of_log or self._committer.shortage
        # It stays full during further attempts to commit, in which nothing is pending.
        holds_too_much = member.is_full or self._committer.store.pending_bytes() >= _MAX_UNCOMMITTED_BYTES
        is_full = of_log is not None or (error is not None and holds_too_much)
        has_changed = (error is not None, is_full) != (bool(member.shortage), member.is_full)
        member.is_full = is_full
        member.shortage = "" if error is None else f"{error.filename}: {error.strerror}"
        if not has_changed:
            return
        if error is None:
            log.event("info", "there is space again")
            return
        effect = "puts are refused" if is_full else "changes are kept in the log and in memory"
        log.event(
            "error",
            f"out of space: {effect}",
            cause="disk-full",
            error=member.shortage,
            fix="free disk space; the member then recovers by itself. 'etcdctl snapshot save' still works",
        )

    def _of_log(self) -> OutOfSpaceError | None:
        try:
            if not self._is_preallocated:
                require_disk(self._wal_directory, KEPT_LOG_BYTES, "the log")
            elif self._wal.segment_free_bytes < KEPT_LOG_BYTES:
                require_disk(self._wal_directory, SEGMENT_BYTES, "the log's next file")
        except OutOfSpaceError as error:
            return error
        return None
