"""Keeps a follower from receiving entries faster than it can store them.

An entry stays in memory until the keyspace has committed it, and appending to the log is much faster than
that. So a follower whose keyspace is far behind delays its acknowledgements until the running commit has
ended. The leader then stops at the end of its window (raft/progress.py). Raft tolerates any delay of a
message, and heartbeats are still answered.

The leader may need this follower, so no acknowledgement waits for longer than an election timeout. Example:
the disk hangs, and the limit of 16 MiB is reached. After a second it rises by 8 MiB, and so on every second,
until the commit ends, or the member stops at the limit of its committer.

Nothing is delayed while no commit can run, as during a defragmentation or on a full disk.
"""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING, Protocol

from miniraft.raft.liveness import stall_ticks
from miniraft.raft.message import AppendEntriesReply, ProgressReport, Reception

if TYPE_CHECKING:
    from miniraft.member.member import Member
    from miniraft.raft.message import Message
    from miniraft.raft.state import SnapshotMetadata

_MAX_UNSTORED_BYTES = 16 * 1024 * 1024


class Committer(Protocol):
    """The part of the driver that commits the keyspace to disk."""

    committed: SnapshotMetadata  # the position of the last commit that is on disk

    @property
    def is_committing(self) -> bool:
        """Whether a commit is running."""


class Backpressure:
    """Holds back a follower's acknowledgements while its keyspace is too far behind its log."""

    def __init__(self, member: Member, committer: Committer, max_unstored_bytes: int = 0) -> None:
        """Sets by how many bytes the keyspace may lag behind the log; 0 selects the default."""
        self._raft = member.raft
        self._stalls = member.stalls
        self._committer = committer
        self._max_bytes = self._limit_bytes = max_unstored_bytes or _MAX_UNSTORED_BYTES
        self._held: Message | None = None  # the newest acknowledgement, which covers the earlier ones
        # The store's last commit as of the previous tick, which shows whether another has finished since.
        self._committed = committer.committed
        # The ticks during the running commit in which too many changes were waiting to be stored.
        self._behind_ticks = 0

    def filter(self, messages: list[Message]) -> list[Message]:
        """Returns the messages to send now: holds acknowledgements back, or releases the one that was held.

        Call it after each tick and commit too, with an empty list.
        """
        if not self._committer.is_committing or self._unstored_bytes() <= self._limit_bytes:
            if self._held is not None:
                messages = [self._held, *messages]
                self._held = None
            return messages
        others: list[Message] = []
        for message in messages:
            if isinstance(message, AppendEntriesReply):
                self._held = message
            elif isinstance(message, ProgressReport) and self._held is not None:
                others.append(replace(message, reception=Reception.STORING))
            else:
                others.append(message)
        return others

    def tick(self) -> None:
        """Increases the allowed lag after each election timeout that a commit lasts, and reports a stall."""
        committer, before = self._committer, self._committed
        self._committed = committer.committed
        unstored_bytes = self._unstored_bytes()
        if not committer.is_committing or committer.committed != before or unstored_bytes <= self._max_bytes:
            self._behind_ticks = 0
            self._limit_bytes = self._max_bytes
            return
        self._behind_ticks += 1
        if self._behind_ticks % self._raft.settings.election_ticks == 0:
            self._limit_bytes = unstored_bytes + self._max_bytes // 2
        if self._behind_ticks >= stall_ticks(self._raft):
            self._stalls.note(
                "keyspace-commit-stalled",
                "a commit of the keyspace does not end, which delays large writes: check the disk of the "
                "data directory",
            )

    def _unstored_bytes(self) -> int:
        log = self._raft.log
        return log.size_bytes(max(self._committer.committed.index, log.compacted_index), log.committed)
