"""The writes, messages and committed entries that Raft hands to the application, and their order.

Figure 2 requires term, vote and log to be "updated on stable storage before responding to RPCs". Raft does no
I/O, so it expresses that by two lists: `messages` may leave at once, `messages_after_persist` only after the
sync. Otherwise B could vote for A, restart without that vote, and vote for C in the same term: two leaders.

A leader's AppendEntries promise nothing about its own disk, so it writes in parallel with its followers
(thesis 10.2.1). Our addition: an entry is applied only once it is also on this member's disk, so that the
keyspace is never ahead of the log after a crash.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from miniraft.raft import leadership, read_index, replication
from miniraft.raft.message import AppendEntriesReply
from miniraft.raft.state import HardState, Role

if TYPE_CHECKING:
    from collections.abc import Sequence

    from miniraft.raft.entry import Entry
    from miniraft.raft.message import Message
    from miniraft.raft.observation import Observation
    from miniraft.raft.proposals import Refused
    from miniraft.raft.raft import Raft
    from miniraft.raft.read_index import ReadState
    from miniraft.raft.state import SnapshotMetadata

MAX_COMMITTED_BYTES = 16 * 1024 * 1024  # of committed entries in one Ready; a larger entry is returned alone


@dataclass(slots=True)
class Ready:
    """The work returned by `Raft.ready()`. Each item is returned once.

    The application must observe the following order; everything else is unordered:
    - `messages` may be sent immediately: everything they depend on is already durable.
    - `snapshot`, received by a follower, replaces the log and the state machine. Then `hard_state` and
      `entries` are written to the log, in this order, after those of all earlier Readys.
    - Once those are durable, the application calls `Raft.persisted(sequence)`, and only then sends
      `messages_after_persist` (votes and acknowledgements: figure 2, "persistent state updated on stable
      storage before responding"). Several Readys may be waiting for the disk; they become durable in
      order. A Ready without anything to write has the sequence of the last one that had.
    - `committed` entries are applied in order. They are already durable on this member: Raft returns none
      past min(commit, durable), so that the state machine on disk is never ahead of the log on disk.
    """

    sequence: int
    messages: Sequence[Message] = ()
    messages_after_persist: Sequence[Message] = ()
    hard_state: HardState | None = None  # None: unchanged
    entries: Sequence[Entry] = ()
    snapshot: SnapshotMetadata | None = None
    committed: Sequence[Entry] = ()
    read_states: Sequence[ReadState] = ()
    refused: Sequence[Refused] = ()  # forwarded proposals that the leader did not accept
    observations: Sequence[Observation] = ()

    @property
    def persists(self) -> bool:
        """Whether anything must be written and synced."""
        return bool(self.entries) or self.hard_state is not None or self.snapshot is not None


@dataclass(slots=True)
class Outbox:
    """What the handlers have produced for the next Ready."""

    # These messages depend on no durable state but the term.
    messages: list[Message] = field(default_factory=list)
    # These messages may be sent only once the vote or the entries that they report are durable.
    messages_after_persist: list[Message] = field(default_factory=list)
    read_states: list[ReadState] = field(default_factory=list)
    refused: list[Refused] = field(default_factory=list)
    observations: list[Observation] = field(default_factory=list)


def take_ready(raft: Raft) -> Ready | None:
    """Returns and clears the pending work, or returns None if there is none."""
    outbox, following = raft.outbox, raft.following
    if raft.role == Role.LEADER:
        if raft.reads.waiting:
            read_index.start_round(raft)
        if raft.transfer is not None:
            leadership.notify_target(raft, raft.transfer)
        replication.send_due(raft)
    elif following.pending_ack is not None:  # all accepted entries are durable once this Ready is
        outbox.messages_after_persist.append(
            AppendEntriesReply(
                sender=raft.member_id, receiver=raft.leader, term=raft.term, match_index=following.pending_ack
            )
        )
        following.drop_ack()
    log = raft.log
    durability = raft.durability
    installing = following.installing
    change = _waiting_change(raft) if log.newest_config_change > durability.commit else 0
    # A new commit index alone is not written, but included in the next write; only a membership change
    # and the end of a recovery have to wait until it is durable.
    writes = (
        (log.last_index > durability.written and installing is None)
        or raft.term != durability.written_term
        or raft.vote != durability.written_vote
        or change > durability.written_commit
        or (raft.recovery is not None and min(log.committed, durability.index) > durability.written_commit)
        or (installing is not None and not following.is_handed_out)
    )
    deliverable = _deliverable(raft, change)
    applies = deliverable > log.delivered
    sends = bool(outbox.messages or outbox.messages_after_persist)
    # This Ready takes all pending work, except for a membership change that still waits.
    raft.idle = not change
    reports = bool(outbox.read_states or outbox.refused or outbox.observations)
    if not (writes or applies or sends or reports):
        return None
    ready = Ready(durability.sequence)
    if writes:
        _write(raft, ready)
    if applies:
        first = log.delivered + 1
        if log.size_bytes(log.delivered, deliverable) > MAX_COMMITTED_BYTES:
            deliverable = log.last_within(first, MAX_COMMITTED_BYTES)
            raft.idle = False
        log.delivered = deliverable
        ready.committed = log.slice(first, deliverable)
    if sends:
        _take_messages(raft, ready)
    if reports:
        ready.read_states, outbox.read_states = outbox.read_states, []
        ready.refused, outbox.refused = outbox.refused, []
        ready.observations, outbox.observations = outbox.observations, []
    return ready


def _write(raft: Raft, ready: Ready) -> None:
    """Puts into `ready` the hard state, entries or snapshot that have not been handed to the disk yet."""
    log, durability = raft.log, raft.durability
    # The recorded commit index covers durable entries only. So a log that ends before its recorded commit
    # index has certainly lost acknowledged entries.
    commit = min(log.committed, durability.index)
    vote_on_disk = (durability.written_term, durability.written_vote)
    if commit > durability.written_commit or vote_on_disk != (raft.term, raft.vote):
        ready.hard_state = HardState(raft.term, raft.vote, commit)
    last = durability.written
    if raft.following.installing is None:
        if log.last_index > last:
            ready.entries = log.slice(last + 1, log.last_index)
            last = log.last_index
    elif not raft.following.is_handed_out:  # the snapshot replaces the log, so no entries are written
        ready.snapshot = raft.following.hand_out_snapshot()
    ready.sequence = durability.write(last, raft.term, raft.vote, commit)


# Sending -----------------------------------------------------------------------------------
def _take_messages(raft: Raft, ready: Ready) -> None:
    """Moves the messages to `ready`. None may be sent before the term and vote are durable.

    Every message includes the term, and a leader that is the only voter could otherwise lead the same term
    twice.
    """
    durability, outbox = raft.durability, raft.outbox
    immediate, outbox.messages = outbox.messages, []
    after_persist, outbox.messages_after_persist = outbox.messages_after_persist, []
    if durability.term == raft.term and durability.vote == raft.vote:
        ready.messages = immediate
        ready.messages_after_persist = after_persist
    else:
        ready.messages_after_persist = immediate + after_persist


# Applying ----------------------------------------------------------------------------------
def _deliverable(raft: Raft, change: int) -> int:
    """Returns the last index that may be applied: committed, and durable on this member.

    `change` is the index of a membership change that must not be applied yet, or 0: see `_waiting_change`.
    """
    if raft.following.installing is not None:
        return raft.log.delivered
    if change:
        return change - 1
    return min(raft.log.committed, raft.durability.index)


def _waiting_change(raft: Raft) -> int:
    """Returns the index of a membership change that waits until its commit is durable, or 0.

    Once a removal is applied, the removed member may be shut down permanently. A member that crashed and then
    no longer knew of the commit would still need that member's vote: the last one of two could never lead.
    """
    log, durability = raft.log, raft.durability
    last = min(log.committed, durability.index)
    return min(log.config_changes(max(log.delivered, durability.commit), last), default=0)
