"""The Raft state of one member: events go in, `Ready` comes out.

`HANDLERS` lists the handler of each message type for each role. Before that, `Raft.step` compares the
message's term with the current one (figure 2, "All servers"):

    message's term   effect
    higher           the member becomes a follower in that term; for vote requests, their handler decides this
    lower            a leader's message gets a reply with the current term; other messages are dropped unless
                     they are in `_VALID_IN_A_LATER_TERM` (proposals.py relies on that for proposals)
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from miniraft.raft import (
    election,
    following,
    leadership,
    liveness,
    proposals,
    read_index,
    recovery,
    replication,
)
from miniraft.raft.entry import EntryKind
from miniraft.raft.log import Durability, restore_log
from miniraft.raft.message import (
    AppendEntries,
    AppendEntriesRejection,
    AppendEntriesReply,
    CommitNotice,
    ForwardProposals,
    ForwardRefusal,
    Handover,
    Heartbeat,
    HeartbeatReply,
    InstallSnapshot,
    ProgressQuery,
    ProgressReport,
    ReadIndex,
    ReadIndexReply,
    RecoveryReply,
    RecoveryRequest,
    RequestVote,
    RequestVoteReply,
    TimeoutNow,
    TransferLeadership,
)
from miniraft.raft.progress import ProgressState, ProgressView
from miniraft.raft.quorum import is_quorum
from miniraft.raft.ready import take_ready
from miniraft.raft.state import NO_MEMBER, InvariantViolation, Role

if TYPE_CHECKING:
    import random
    from collections.abc import Callable, Collection, Container, Sequence

    from miniraft.raft.log import RestoredState
    from miniraft.raft.message import Message
    from miniraft.raft.observation import Observation
    from miniraft.raft.progress import Progress
    from miniraft.raft.read_index import ReadState
    from miniraft.raft.ready import Ready
    from miniraft.raft.state import ConfigState, RaftConfig, SnapshotMetadata


def _second_leader(raft: Raft, message: Message) -> None:
    raise InvariantViolation(f"two leaders in term {raft.term}: {raft.member_id} and {message.sender}")


Handlers = dict[type, "Callable[[Raft, Any], None]"]

_FROM_A_LEADER = frozenset({AppendEntries, CommitNotice, Heartbeat, InstallSnapshot})
_NOT_LEADING: Handlers = {
    RequestVote: election.handle_vote_request,
    AppendEntries: following.handle_append_entries,
    CommitNotice: following.handle_commit_notice,
    Heartbeat: following.handle_heartbeat,
    InstallSnapshot: following.handle_install_snapshot,
    ReadIndex: read_index.refuse_read_index,
    ReadIndexReply: read_index.handle_read_index_reply,
    ForwardRefusal: proposals.handle_forward_refusal,
    RecoveryReply: recovery.handle_reply,
    ProgressQuery: liveness.handle_query,
    Handover: liveness.handle_handover,
}
HANDLERS: dict[str, Handlers] = {
    Role.FOLLOWER: _NOT_LEADING | {TimeoutNow: election.handle_timeout_now},
    Role.PRE_CANDIDATE: _NOT_LEADING
    | {TimeoutNow: election.handle_timeout_now, RequestVoteReply: election.handle_vote_reply},
    Role.CANDIDATE: _NOT_LEADING | {RequestVoteReply: election.handle_vote_reply},
    Role.LEADER: {
        RequestVote: election.handle_vote_request,
        AppendEntriesReply: replication.handle_append_reply,
        AppendEntriesRejection: replication.handle_append_rejection,
        HeartbeatReply: replication.handle_heartbeat_reply,
        ForwardProposals: proposals.handle_forward_proposals,
        ReadIndex: read_index.handle_read_index,
        TransferLeadership: leadership.handle_transfer_leadership,
        RecoveryRequest: recovery.handle_request,
        ProgressReport: liveness.handle_report,
        **dict.fromkeys(_FROM_A_LEADER, _second_leader),
    },
}

# Handled even if the sender's term is lower. A vote reply names the campaign that it belongs to; the others
# belong to client requests, which do not depend on the term.
_VALID_IN_A_LATER_TERM = frozenset({RequestVoteReply, ReadIndex, ReadIndexReply, TransferLeadership})
# Ignored unless the sender is a member, so that a removed member cannot raise the term. Messages of leaders
# and candidates are accepted from any sender: it may have been added by a change not applied here yet.
_FROM_MEMBERS_ONLY = frozenset(
    {
        AppendEntriesReply,
        AppendEntriesRejection,
        HeartbeatReply,
        RequestVoteReply,
        ForwardProposals,
        ReadIndex,
        TransferLeadership,
        RecoveryRequest,
        ProgressReport,
    }
)


class Raft:
    """The consensus state of one member. Methods report events; `ready` returns the resulting work.

    The other modules of this package implement elections, replication and reads as functions on this object,
    because they share the term, the log and the timers. Code outside the package must not modify it.

    Invariants, also checked under `python -O`:
    - `applied <= min(committed, durable)`, `committed <= last_index`.
    - The term never decreases, and at most one vote is granted in each term.
    - A leader never overwrites or removes entries of its own log.
    """

    def __init__(
        self,
        settings: RaftConfig,
        restored: RestoredState,
        random: random.Random,
        first_forward_number: int = 1,
        start_id: int = 0,
    ) -> None:
        """`random` is for election timeouts and nonces. `start_id` must differ after each start: it tells
        this process's messages, and the replies to them, from those of earlier ones. Without it, and for a
        leader up to release 0.6.0, `first_forward_number` must exceed all numbers that were used before.

        Raises InvariantViolation if the restored state is inconsistent: acknowledged entries are missing, or
        there is a gap between the state machine and the log.
        """
        term, vote, _ = restored.hard_state
        if term < restored.snapshot.term:  # crashed between writing a snapshot and its term
            term, vote = restored.snapshot.term, NO_MEMBER
        self.settings = settings
        self.random = random
        self.member_id = settings.member_id
        self.start_id = start_id
        self.config = restored.applied_config  # as of the last applied membership change
        self.term = term  # currentTerm; never decreases
        self.vote = vote  # votedFor in `term`; set once in a term
        self.log = restore_log(restored, term)
        self.durability = Durability(self.log.last_index, *restored.hard_state)
        self.role = Role.FOLLOWER
        self.leader = NO_MEMBER  # of `term`, if known; a term has at most one

        # Timers, in ticks
        self.ticks = 0  # since this member started
        self.election_elapsed = 0  # since the leader's last message; on a leader, since its last quorum check
        self.election_timeout = 0
        self.timer_reason = "timeout"  # only reported; "disconnected" if that has shortened the timer
        self.leader_heard_at = 0  # the tick of the last message from a leader
        self.leader_gone = False  # the leader's connection has closed since then
        self.starved_until = 0  # only reported; before this tick, the leader's entries count as not arriving
        self.handovers = liveness.Handovers()

        # Candidacy
        self.campaign_term = 0  # the term for which votes are requested
        self.campaign_is_transfer = False
        self.campaign_reason = ""  # only reported: see `ElectionStarted`
        self.votes: dict[int, bool] = {}  # the first reply of each voter: granted or not
        self.recovering_voters: set[int] = set()  # those of them whose vote counts only if all agree

        # Leadership
        self.followers: dict[int, Progress] = {}  # every other member; empty unless this one leads
        self.term_start_index = 0  # the no-op that started this leader's term
        self.config_change_barrier = 0  # a membership change may be proposed once this is applied
        self.transfer: leadership.Transfer | None = None
        self.received: dict[tuple[int, int], proposals.Received] = {}  # by follower and its start id
        self.barriers: dict[int, recovery.Barrier] = {}  # of the followers that it does not count
        self.heartbeat_due = False
        self.append_due = False  # a follower's progress, the log or the commit index has changed
        self.available_snapshot: SnapshotMetadata | None = None  # a snapshot sent now covers at least this
        self.compaction_index = 0  # the application no longer needs the log up to here

        # Following
        self.recovery: recovery.Recovery | None = None  # while this member may have forgotten something
        self.pending_ack: int | None = None  # the index to acknowledge in the next Ready
        self.installing: SnapshotMetadata | None = None  # meanwhile no entries are accepted
        self.installing_handed_out = False

        # For the next Ready
        self.idle = False  # the next `ready` returns None; every event resets this
        self.reads = read_index.Reads()
        self.read_states: list[ReadState] = []
        self.forwarding = proposals.Forwarding(first_forward_number)
        self.refused: list[proposals.Refused] = []
        self.messages: list[Message] = []  # depend on no durable state but the term
        self.messages_after_persist: list[Message] = []  # depend on a durable vote or durable entries
        self.observations: list[Observation] = []
        self.restart_election_timer()

    # State --------------------------------------------------------------------------------
    @property
    def committed(self) -> int:
        """commitIndex."""
        return self.log.committed

    @property
    def applied(self) -> int:
        """lastApplied: the last entry reported by `advance_applied`."""
        return self.log.applied

    @property
    def durable(self) -> int:
        """The last entry known to be on this member's disk."""
        return self.durability.index

    @property
    def last_index(self) -> int:
        """The last entry of the log."""
        return self.log.last_index

    @property
    def first_index(self) -> int:
        """The first entry still in the log; compaction advances it."""
        return self.log.first_index

    @property
    def must_not_confirm(self) -> bool:
        """Whether this member recovers, and the leader would still count what it acknowledges."""
        return self.recovery is not None and not self.recovery.is_known_in(self.term)

    def is_quorum(self, agreeing: Collection[int]) -> bool:
        """Returns whether these voters are enough for this leader."""
        # A change that this leader has inherited may be committed without its knowing.
        maybe_committed = max(self.log.committed, self.term_start_index)
        is_settled = not self.log.config_changes(self.log.applied, maybe_committed)
        return is_quorum(agreeing, self.config.voters, self.barriers, is_settled=is_settled)

    def is_own(self, start_id: int) -> bool:
        """Returns whether a reply is meant for this process. Releases up to 0.6.0 do not say, and send 0."""
        return start_id in (self.start_id, 0)

    def has_committed_in_term(self) -> bool:
        """Returns whether this leader has committed an entry of its term.

        Until then it may not know all committed entries (section 8).
        """
        return self.log.committed >= self.term_start_index

    def progress(self) -> Sequence[ProgressView]:
        """Returns the leader's view of all members, itself included, sorted by id; empty on other members."""
        if self.role != Role.LEADER:
            return ()
        match = {member_id: follower.match for member_id, follower in self.followers.items()}
        match[self.member_id] = self.durable
        return [
            ProgressView(member_id, match[member_id], member_id in self.config.learners)
            for member_id in sorted(match)
        ]

    # Events: time and messages ------------------------------------------------------------
    def tick(self) -> None:
        """Reports that one tick has passed."""
        self.idle = False
        self.ticks += 1
        self.durability.tick()
        if self.role == Role.LEADER:
            if self.barriers:
                recovery.count_again(self)
            leadership.tick(self)
        else:
            if self.recovery is not None:
                recovery.finish_if_whole(self, self.recovery)
            election.tick(self)
        if self.compaction_index > self.log.compacted_index:
            replication.compact(self)

    def step(self, message: Message) -> None:
        """Handles a message from another member. A message that is invalid in the current state is ignored.

        Raises InvariantViolation.
        """
        self.idle = False
        kind, sender = type(message), message.sender
        if message.receiver != self.member_id or sender in (self.member_id, NO_MEMBER):
            return
        if kind in _FROM_MEMBERS_ONLY and sender not in self.config.voters + self.config.learners:
            return
        if message.term != self.term and kind is not RequestVote:
            if message.term > self.term:
                # Figure 2: "If RPC request or response contains term T > currentTerm: set
                # currentTerm = T, convert to follower".
                leader = sender if kind in _FROM_A_LEADER else NO_MEMBER
                election.become_follower(self, message.term, leader, "higher term")
            elif kind in _FROM_A_LEADER:
                following.reply_to_stale_leader(self, message)
                return
            elif kind not in _VALID_IN_A_LATER_TERM:
                return
        if self.recovery is not None and self.must_not_confirm and kind in _FROM_A_LEADER:
            recovery.announce(self, self.recovery, message)
            return
        handler = HANDLERS[self.role].get(kind)
        if handler is not None:
            handler(self, message)

    def report_unreachable(self, member_id: int) -> None:
        """Reports that messages to this member were lost.

        A leader then probes the member until it replies. If the member is the leader, a follower fails the
        reads that it has forwarded to it.
        """
        self.idle = False
        follower = self.followers.get(member_id)
        if follower is not None:
            read_index.messages_lost(self, member_id)
            if follower.state is ProgressState.REPLICATE:
                follower.become_probe()
                self.append_due = True
        elif member_id == self.leader:
            read_index.fail_forwarded(self)

    def report_connected(self, member_id: int) -> None:
        """Reports that messages reach this member from now on. A leader does not wait for its next tick."""
        if member_id in self.followers:
            self.idle = False
            self.followers[member_id].connected()
            self.heartbeat_due = True

    def report_receiving(self, member_id: int) -> None:
        """Reports that more of an incomplete message has arrived from this member since the last tick."""
        self.idle = False
        liveness.data_arrives(self, member_id)

    def report_disconnected(self, member_id: int) -> None:
        """Reports that this member closed its connection, most likely because its process ended.

        If it was the leader, an election starts within a few ticks instead of a full timeout. Followers that
        still hear from the leader refuse their pre-votes, so a single broken connection does little harm. If
        it was the target of a leadership transfer, the transfer is aborted.
        """
        self.idle = False
        if member_id == self.leader:
            election.leader_disconnected(self)
        elif self.transfer is not None and self.transfer.target == member_id:
            leadership.abort_transfer(self)

    def recover(self, witness: int = NO_MEMBER) -> None:
        """Reports that this member may have forgotten votes and entries: see recovery.py.

        `witness` is the peer that knows better. The application must durably record that `recovery` is set,
        before it writes the next Ready, and call this after a restart.
        """
        self.idle = False
        recovery.start(self, witness)

    def campaign(self) -> None:
        """Starts an election now, as if the election timeout had passed. Has no effect on a leader."""
        self.idle = False
        if self.role != Role.LEADER:
            election.campaign(self)

    def campaign_first(self, connected: Container[int]) -> None:
        """Like `campaign`, on one of the `connected` members of a cluster that has never had an election."""
        self.idle = False
        election.campaign_first(self, connected)

    def restart_election_timer(self) -> None:
        """Restarts the election timer with a new random timeout (section 5.2)."""
        self.election_elapsed = 0
        ticks = self.settings.election_ticks
        self.election_timeout = self.random.randrange(ticks, 2 * ticks)
        self.timer_reason = "timeout"

    def shorten_first_timeout(self) -> None:
        """Skips most of the election timeout if no leader is known: a cluster that just started has none."""
        if self.leader == NO_MEMBER:
            self.election_elapsed = max(self.election_elapsed, self.settings.election_ticks - 2)

    # Events: requests ---------------------------------------------------------------------
    def propose(self, payloads: Sequence[bytes]) -> int:
        """Proposes NORMAL entries: a leader appends them and returns 0, a follower forwards them.

        A follower returns the number of the forwarded message, which `Ready.refused` may name later. Raises
        ProposalDropped if the proposals were not accepted; none of them was appended or forwarded then.
        """
        self.idle = False
        return proposals.propose(self, EntryKind.NORMAL, payloads)

    def propose_config_change(self, payload: bytes) -> int:
        """Proposes a CONFIG_CHANGE entry; see `propose`.

        At most one unapplied change may be in the log, and a leader accepts none before it has committed an
        entry of its own term (thesis 4.1). Raises ProposalDropped.
        """
        self.idle = False
        return proposals.propose_config_change(self, payload)

    def check_forwarded(self) -> None:
        """Asks the leader whether all forwarded proposals arrived; lost ones appear in `Ready.refused`."""
        self.idle = False
        proposals.check_forwarded(self)

    def read_index(self, context: int) -> None:
        """Requests a read index (thesis 6.4); the reply is a ReadState with this context.

        `context` must be unique in this member and not 0. Requests made before the next `ready` share one
        round. A leader that has not yet committed an entry of its term delays them until it has; a member
        that knows no leader fails them.
        """
        self.idle = False
        read_index.request(self, context)

    def transfer_leadership(self, target: int) -> None:
        """Starts a leadership transfer. Ignored if `target` is the leader or not a voter."""
        self.idle = False
        leadership.transfer(self, target)

    # Events: disk and state machine -------------------------------------------------------
    def persisted(self, sequence: int) -> None:
        """Reports that everything in the Readys up to `sequence` is durable."""
        self.idle = False
        self.durability.persisted(sequence)
        if self.role == Role.LEADER and self.durability.index > self.log.committed:
            replication.advance_commit(self)

    def advance_applied(self, index: int) -> None:
        """Reports that the state machine has applied all entries up to `index`."""
        self.log.mark_applied(index)

    def apply_config_change(self, kind: int, member_id: int) -> ConfigState:
        """Applies a committed membership change (`kind` as in ConfigChangeKind); returns the new membership.

        Must be called when its entry is applied. ConfigState is unchanged if the kind is UPDATE or the change
        is not possible, for instance because the member already exists.
        """
        self.idle = False
        self.config = self.config.changed(kind, member_id)
        if self.role == Role.LEADER:
            leadership.membership_changed(self)
        return self.config

    def snapshot_available(self, metadata: SnapshotMetadata) -> None:
        """Reports that the keyspace on disk includes all entries up to `metadata.index`.

        A snapshot sent to a follower from now on covers at least these.
        """
        self.available_snapshot = metadata

    def report_snapshot_sent(self, member_id: int, succeeded: bool) -> None:
        """Reports that a snapshot transfer to this member has ended."""
        self.idle = False
        replication.snapshot_sent(self, member_id, succeeded)

    def snapshot_installed(self, metadata: SnapshotMetadata) -> None:
        """Reports that the snapshot in `Ready.snapshot` has been installed in the state machine."""
        self.idle = False
        following.snapshot_installed(self, metadata)

    def compact(self, index: int) -> None:
        """Reports that the application no longer needs the log up to and including `index` (<= applied).

        These entries are dropped from memory now, or once a follower that is being sent a snapshot has
        caught up.
        """
        if index > self.log.applied:
            raise InvariantViolation(f"log cannot be compacted at {index}, applied is {self.log.applied}")
        self.compaction_index = max(self.compaction_index, index)
        replication.compact(self)

    # Output -------------------------------------------------------------------------------
    def ready(self) -> Ready | None:
        """Returns the work that has accumulated since the last call, or None if there is none."""
        return None if self.idle else take_ready(self)
