"""Keeps a follower from receiving entries faster than it can store them.

An entry stays in memory until the keyspace has committed it, and appending to the log is much faster than
that. So a follower whose keyspace is far behind delays its acknowledgements until the running commit has
ended. The leader then stops at the end of its window (raft/progress.py). Raft tolerates any delay of a
message, and heartbeats are still answered.

Nothing is delayed while no commit can run, as during a defragmentation or on a full disk: writes would stop
for too long.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from miniraft.raft.message import AppendEntriesReply

if TYPE_CHECKING:
    from miniraft.datadir.keyspace.store_committer import StoreCommitter
    from miniraft.raft.message import Message
    from miniraft.raft.raft import Raft

_MAX_UNSTORED_BYTES = 16 * 1024 * 1024


class Backpressure:
    """Filters the messages from a member to its transport."""

    def __init__(self, raft: Raft, committer: StoreCommitter) -> None:
        self._raft = raft
        self._committer = committer
        self._held: Message | None = None  # the newest acknowledgement, which covers the earlier ones

    def filter(self, messages: list[Message]) -> list[Message]:
        """Returns the messages to send now."""
        if not self._committer.is_committing or self._unstored_bytes() <= _MAX_UNSTORED_BYTES:
            if self._held is not None:
                messages = [self._held, *messages]
                self._held = None
            return messages
        others = []
        for message in messages:
            if isinstance(message, AppendEntriesReply):
                self._held = message
            else:
                others.append(message)
        return others

    def _unstored_bytes(self) -> int:
        log = self._raft.log
        return log.size_bytes(max(self._committer.committed.index, log.compacted_index), log.committed)
