"""The summary of its log that a member sends to a peer, so that logs that have diverged are never merged.

Raft takes an equal index and term to mean an equal entry. That fails once members on stale data directories
have elected a leader among themselves, for a term that had one already (split brain). So an introduction has
fingerprints of a few entries, and a peer that has entries at those indexes compares them.

If they differ, the side without a majority exits once the other side has a leader. So does a copy that has
continued alone, and a learner that is ahead of all voters.
"""

from __future__ import annotations

import zlib
from typing import TYPE_CHECKING, NamedTuple

from miniraft.raft.entry import EntryKind

if TYPE_CHECKING:
    from miniraft.raft.log import RaftLog
    from miniraft.raft.raft import Raft

_COMMITTED_FINGERPRINTS = 4  # more than one, because the empty entries of two leaders are equal
MAX_FINGERPRINTS = _COMMITTED_FINGERPRINTS + 1
_REQUEST_ID_BYTES = 8  # at the start of a proposal; no two requests have the same


class Fingerprint(NamedTuple):
    """The index, term and checksum of one log entry."""

    entry_index: int
    term: int
    checksum: int


class LogSummary(NamedTuple):
    """A log's term, commit position and last fingerprints. The defaults stand for an unknown log."""

    term: int = 0
    commit_index: int = 0
    commit_term: int = 0
    is_alone: bool = False  # it is the only voter, and no membership change in its log is unapplied
    fingerprints: tuple[Fingerprint, ...] = ()  # of the last committed entries, and of the last durable one


def summarise(raft: Raft) -> LogSummary:
    """Returns the summary of a member's log."""
    log, voters = raft.log, raft.config.voters
    committed = min(log.committed, raft.durable)
    indexes = {*range(committed + 1 - _COMMITTED_FINGERPRINTS, committed + 1), raft.durable}
    return LogSummary(
        raft.term,
        committed,
        log.term(committed) or 0,
        voters == (raft.member_id,) and not log.config_changes(log.applied, log.last_index),
        tuple(_fingerprint(log, index) for index in sorted(indexes) if index >= log.first_index),
    )


def contradicts(log: RaftLog, other: LogSummary) -> bool:
    """Returns whether a fingerprint in `other` proves that the peer's log has diverged from `log`."""
    committed_in_both = min(log.committed, other.commit_index)
    for theirs in other.fingerprints:
        if log.first_index <= theirs.entry_index <= log.last_index:
            ours = _fingerprint(log, theirs.entry_index)
            must_be_equal = ours.term == theirs.term or ours.entry_index <= committed_in_both
            if must_be_equal and ours != theirs:
                return True
    return False


def are_out_of_order(one: LogSummary, other: LogSummary) -> bool:
    """Returns whether one log has a lower commit index but a higher commit term than the other.

    That proves that they have diverged, because terms never decrease within one log.
    """
    if 0 in (one.commit_term, other.commit_term):
        return False
    return (one.commit_index - other.commit_index) * (one.commit_term - other.commit_term) < 0


def _fingerprint(log: RaftLog, index: int) -> Fingerprint:
    (entry,) = log.slice(index, index)
    telling = entry.data[:_REQUEST_ID_BYTES] if entry.kind == EntryKind.NORMAL else entry.data
    return Fingerprint(index, entry.term, zlib.crc32(telling))
