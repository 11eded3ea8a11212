"""Log replication on the leader (sections 5.3, 5.4.2 and 7, figure 2 "Leaders").

Proposals, replies and commits only update the log and the followers' progress. Once per Ready, `send_due`
derives the messages to each follower from that state, so a thousand proposals or a dozen replies between
two Readys result in one AppendEntries.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from itertools import count, repeat
from typing import TYPE_CHECKING

from miniraft.raft import liveness, read_index
from miniraft.raft.entry import Entry, EntryKind, new_entry
from miniraft.raft.message import AppendEntries, CommitNotice, Heartbeat, InstallSnapshot
from miniraft.raft.observation import SnapshotNeeded
from miniraft.raft.progress import Progress, ProgressState
from miniraft.raft.quorum import majority_index

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from miniraft.raft.message import AppendEntriesRejection, AppendEntriesReply, HeartbeatReply
    from miniraft.raft.raft import Raft
    from miniraft.raft.state import SnapshotMetadata


@dataclass(slots=True)
class Replication:
    """What a leader knows of its followers' logs, and what it has to send them."""

    followers: dict[int, Progress] = field(default_factory=dict)  # every other member; empty unless leading
    term_start_index: int = 0  # the no-op that started this leader's term
    heartbeat_due: bool = False
    append_due: bool = False  # a follower's progress, the log or the commit index has changed
    available_snapshot: SnapshotMetadata | None = None  # a snapshot sent now covers at least this
    compaction_index: int = 0  # the application no longer needs the log up to here

    def request_heartbeats(self) -> None:
        """Makes the next Ready send a heartbeat to every follower."""
        self.heartbeat_due = True

    def request_append(self) -> None:
        """Makes the next Ready send each follower the entries and the commit index that it lacks."""
        self.append_due = True


def start_leading(raft: Raft) -> None:
    """Resets the followers' progress and appends this term's no-op.

    Committing the no-op also commits the entries of earlier terms (5.4.2, section 8).
    """
    raft.replication.followers = {
        member_id: new_progress(raft, member_id)
        for member_id in raft.config.members
        if member_id != raft.member_id
    }
    raft.replication.term_start_index = raft.log.last_index + 1
    append(raft, EntryKind.NORMAL, (b"",))


def stop_leading(raft: Raft) -> None:
    """Forgets the followers, and what was due for them."""
    replication = raft.replication
    replication.followers = {}
    replication.heartbeat_due = replication.append_due = False


def update_followers(raft: Raft) -> None:
    """Adds and removes followers after a membership change."""
    replication = raft.replication
    replication.followers = {
        member_id: replication.followers.get(member_id) or _added_follower(raft, member_id)
        for member_id in raft.config.members
        if member_id != raft.member_id
    }
    replication.append_due = True


def _added_follower(raft: Raft, member_id: int) -> Progress:
    follower = new_progress(raft, member_id)
    follower.contact.silent_ticks = 0  # gives it a full election timeout for its first reply
    return follower


def tick(raft: Raft) -> None:
    """Schedules the periodic heartbeats, and the repetition of probes and entries that may be lost."""
    replication = raft.replication
    replication.heartbeat_due = replication.append_due = True
    for follower in replication.followers.values():
        follower.heartbeat_interval_passed()


def new_progress(raft: Raft, member_id: int) -> Progress:
    """Returns the initial progress of a follower."""
    settings = raft.settings
    next_index = raft.log.last_index + 1  # figure 2: "initialized to leader last log index + 1"
    return Progress(member_id, next_index, settings.max_inflight_appends, settings.max_append_bytes)


def append(raft: Raft, kind: EntryKind, payloads: Sequence[bytes]) -> None:
    """Appends entries of this leader's term to its log; `send_due` replicates them."""
    log = raft.log
    if len(payloads) == 1:
        log.append([new_entry(Entry, (raft.term, log.last_index + 1, int(kind), payloads[0]))])
    else:
        fields = zip(repeat(raft.term), count(log.last_index + 1), repeat(int(kind)), payloads, strict=False)
        log.append([*map(new_entry, repeat(Entry), fields)])
    raft.replication.append_due = True


# Replies -----------------------------------------------------------------------------------
def handle_append_reply(raft: Raft, message: AppendEntriesReply) -> None:
    """Records that a follower has stored entries or installed a snapshot."""
    follower, log = raft.replication.followers[message.sender], raft.log
    match_index = message.match_index
    if match_index > log.last_index:
        return
    follower.contact.silent_ticks = 0
    if follower.accepted(match_index, log.compacted_index) and match_index > log.committed:
        advance_commit(raft)
    if follower.next <= log.last_index or follower.commit_sent < log.committed or follower.awaited_commit:
        raft.replication.append_due = True


def handle_append_rejection(raft: Raft, message: AppendEntriesRejection) -> None:
    """Moves a follower's next index back to where the logs may match, using the hint in its rejection.

    Figure 2: "If AppendEntries fails because of log inconsistency: decrement nextIndex and retry".
    """
    follower, log = raft.replication.followers[message.sender], raft.log
    if message.previous_index > log.last_index:
        return
    if message.sender in raft.barriers and message.previous_index <= follower.match:
        # A recovering follower has lost entries that it had acknowledged.
        follower = raft.replication.followers[message.sender] = new_progress(raft, message.sender)
        follower.contact.silent_ticks = 0
        follower.needs_reply = raft.replication.append_due = True
        return
    follower.contact.silent_ticks = 0
    raft.replication.append_due = True
    retry_after = log.last_with_term_at_most(message.hint_index, message.hint_term)
    follower.rejected(message.previous_index, retry_after)


def handle_heartbeat_reply(raft: Raft, message: HeartbeatReply) -> None:
    """Records that a follower is alive, and that it confirmed the read-index round in the message."""
    if raft.replication.followers[message.sender].heartbeat_acked():
        raft.replication.append_due = True
    if message.read_round:
        read_index.round_acked(raft, message.sender, message.read_round)


def advance_commit(raft: Raft) -> None:
    """Commits the entries that a quorum has stored, but none after a membership change that is not applied.

    That stop is our addition. Say entry 9 removes C, and A and C store entries 9 and 10. The leader A commits
    only 9, applies it, and then needs B for entry 10. Otherwise 10 would be on just one of the two remaining
    voters, and a rollback of that one would lose it (recovery.py).

    The stop is safe, because it commits a prefix of what Raft allows. So an inherited change is committed
    only once an entry of this term is on a quorum, although that entry stays uncommitted for now.
    """
    log = raft.log
    index = committable_index(raft)
    if log.newest_config_change > log.applied:
        index = min(log.config_changes(log.applied, index), default=index)
    if index > log.committed:
        log.commit_to(index)
        raft.replication.append_due = True


def committable_index(raft: Raft) -> int:
    """Returns the highest index that the paper lets this leader commit; at least its commit index.

    Figure 2: "If there exists an N such that N > commitIndex, a majority of matchIndex[i] >= N, and
    log[N].term == currentTerm: set commitIndex = N". Entries of earlier terms are never committed by
    counting replicas, only indirectly by a later entry (5.4.2, figure 8). In this example, with the term of
    each entry, A leads term 4 and has copied its entry 2 to B:

        A  1 2 4        Entry 2 is on a majority. But if A dies now, C wins B's vote, because its last term
        B  1 2          is higher, and overwrites that entry. Once B also has A's entry of term 4, C cannot
        C  1 3          win, and both entries are committed.
    """
    own_id = raft.member_id
    own_match = raft.durability.index
    followers = raft.replication.followers
    matches = [own_match if voter == own_id else followers[voter].match for voter in raft.config.voters]
    index = _quorum_index(raft, matches) if raft.barriers else majority_index(matches)
    if index > raft.log.committed and raft.log.term(index) == raft.term:
        return index
    return raft.log.committed


def _quorum_index(raft: Raft, matches: Sequence[int]) -> int:
    """Returns the highest index that a quorum has stored, while recovering followers do not count.

    `matches` has the match index of each voter, in the order of the voters.
    """
    held = dict(zip(raft.config.voters, matches, strict=True))
    stored = (index for index in matches if raft.is_quorum([voter for voter in held if held[voter] >= index]))
    return max(stored, default=0)


# Sending -----------------------------------------------------------------------------------
def send_due(raft: Raft) -> None:
    """Queues the heartbeats, entries, commit notices and snapshots that are due."""
    replication, reads = raft.replication, raft.reads
    if replication.heartbeat_due:
        replication.heartbeat_due = False
        reads.heartbeats_sent(to_all=True)
        _send_heartbeats(raft, replication.followers.values())
    elif reads.heartbeats_due:
        reads.heartbeats_sent(to_all=False)
        _send_heartbeats(raft, _read_recipients(raft))
    if replication.append_due:
        replication.append_due = False
        last_index, committed = raft.log.last_index, raft.log.committed
        for follower in replication.followers.values():
            if follower.next <= last_index or follower.needs_reply:
                while follower.wants_append(last_index):
                    _send_append(raft, follower)
            if follower.commit_sent < committed and follower.wants_commit():
                _send_commit(raft, follower)
            if 0 < follower.awaited_commit <= follower.match:
                follower.awaited_commit = 0
                _send_heartbeats(raft, (follower,))  # its commit index overtakes the entries in flight


def _read_recipients(raft: Raft) -> Iterable[Progress]:
    """Returns the followers that were chosen to confirm reads, or all if one of those is busy."""
    chosen = []
    for member_id in raft.reads.recipients:
        follower = raft.replication.followers[member_id]
        if follower.is_busy:
            return raft.replication.followers.values()
        chosen.append(follower)
    return chosen


def _send_heartbeats(raft: Raft, receivers: Iterable[Progress]) -> None:
    log = raft.log
    read_round = raft.reads.newest_round if raft.reads.rounds else 0
    for follower in receivers:
        raft.outbox.messages.append(
            Heartbeat(
                sender=raft.member_id,
                receiver=follower.member_id,
                term=raft.term,
                commit=min(follower.match, log.committed),  # beyond `match` the follower's log may differ
                read_round=read_round,
                match_index=follower.match,
                match_term=log.term(follower.match) or 0,
            )
        )


def _send_append(raft: Raft, follower: Progress) -> None:
    """Sends a follower its next entries, or a snapshot if the log no longer has them.

    Figure 2: "If last log index >= nextIndex for a follower: send AppendEntries RPC with log
    entries starting at nextIndex".
    """
    log = raft.log
    previous = follower.next - 1
    previous_term = log.term(previous)
    if previous_term is None:
        _send_snapshot(raft, follower)
        return
    last = _last_to_send(raft, follower)
    entries = log.slice(previous + 1, last) if last > previous else ()
    raft.outbox.messages.append(
        AppendEntries(
            sender=raft.member_id,
            receiver=follower.member_id,
            term=raft.term,
            previous_index=previous,
            previous_term=previous_term,
            commit=log.committed,
            entries=entries,
        )
    )
    follower.sent_append(last, log.size_bytes(previous, last), log.committed)


def _last_to_send(raft: Raft, follower: Progress) -> int:
    """Returns the index at which the follower's next AppendEntries ends."""
    log = raft.log
    previous = follower.next - 1
    if follower.window_full:
        return previous
    missing_bytes = log.size_bytes(previous, log.last_index)
    if missing_bytes > raft.settings.max_probe_bytes and follower.state is ProgressState.PROBE:
        # A probe is repeated with every heartbeat. If a megabyte took two seconds to arrive, twenty copies
        # would be queued behind it by then. An empty probe finds the matching entry just as well.
        return previous
    if missing_bytes > raft.settings.max_append_bytes:
        return log.last_within(previous + 1, raft.settings.max_append_bytes)
    return log.last_index


def _send_commit(raft: Raft, follower: Progress) -> None:
    """Sends the commit index alone, because there is no AppendEntries to include it."""
    commit = min(raft.log.committed, follower.next - 1)
    commit_term = raft.log.term(commit)
    if commit_term is not None:
        raft.outbox.messages.append(
            CommitNotice(
                sender=raft.member_id,
                receiver=follower.member_id,
                term=raft.term,
                commit=commit,
                commit_term=commit_term,
            )
        )
    follower.commit_sent = commit


# Snapshots ---------------------------------------------------------------------------------
def _send_snapshot(raft: Raft, follower: Progress) -> None:
    """Sends a snapshot, because the log no longer holds the follower's next entry (section 7)."""
    snapshot = raft.replication.available_snapshot
    if snapshot is None or snapshot.index < raft.log.compacted_index or not liveness.is_alive(raft, follower):
        follower.become_probe()
        follower.paused = True  # until its next heartbeat reply
        return
    raft.outbox.observations.append(SnapshotNeeded(follower.member_id, follower.next, raft.log.first_index))
    follower.become_snapshot(snapshot.index, raft.ticks)
    raft.outbox.messages.append(
        InstallSnapshot(sender=raft.member_id, receiver=follower.member_id, term=raft.term, snapshot=snapshot)
    )


def snapshot_available(raft: Raft, metadata: SnapshotMetadata) -> None:
    """Records the position of the snapshot that the application can send."""
    raft.replication.available_snapshot = metadata


def snapshot_sent(raft: Raft, member_id: int, succeeded: bool) -> None:
    """Ends a snapshot transfer. The follower's next reply shows whether it has installed the snapshot."""
    follower = raft.replication.followers.get(member_id)
    if follower is None or not follower.pending_snapshot:
        return
    if succeeded:
        follower.contact.progressed()
    else:
        follower.pending_snapshot = follower.snapshot_index = 0
        follower.contact.has_missed_snapshot = True
    follower.become_probe()
    follower.paused = True  # until it has installed the snapshot or replies to a heartbeat


def compact(raft: Raft, up_to: int) -> None:
    """Drops the log up to the index `up_to`, except for entries that follow a snapshot being sent.

    Otherwise each snapshot could be too old by the time it is installed, and the follower would never catch
    up. The entries are kept until it has caught up, within the limits in RaftConfig.
    """
    log = raft.log
    settings = raft.settings
    replication = raft.replication
    index = replication.compaction_index = max(replication.compaction_index, up_to)
    for follower in replication.followers.values():
        if not follower.snapshot_index:
            continue
        reached = max(follower.match, follower.snapshot_index)
        if (
            reached >= replication.compaction_index
            or raft.ticks - follower.snapshot_sent_at >= settings.snapshot_catchup_ticks
            or log.size_bytes(reached, log.last_index) > settings.snapshot_catchup_bytes
        ):
            follower.snapshot_index = 0  # the follower has caught up or is too slow
        else:
            index = min(index, reached)
    log.compact(index)
