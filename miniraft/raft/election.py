"""Leader election: section 5.2, the election restriction (5.4.1) and pre-vote (thesis 9.6).

    follower --timeout--> pre-candidate --majority--> candidate --majority--> leader
        ^                       |                         |                     |
        +-----------------------+-------------------------+---------------------+
              a higher term, a leader of this term, a lost election, a lost quorum

In a pre-vote, a member asks whether it could win an election in the next term, without incrementing its own
term yet. So a member that cannot reach a majority, or whose leader is alive, does not disturb the cluster.
Voters that hear from a leader refuse (section 6, check-quorum), unless the leader itself asked the candidate
to campaign.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from miniraft.raft import liveness, read_index, replication
from miniraft.raft.message import RejectReason, RequestVote, RequestVoteReply
from miniraft.raft.observation import (
    ElectionStarted,
    LeaderChanged,
    LeaderElected,
    MajorityForgot,
    RecoveryFinished,
    SteppedDown,
    VoteCast,
    VoteReceived,
)
from miniraft.raft.quorum import is_quorum, majority, tally
from miniraft.raft.state import NO_MEMBER, InvariantViolation, Role

if TYPE_CHECKING:
    from collections.abc import Container

    from miniraft.raft.message import TimeoutNow
    from miniraft.raft.raft import Raft

EARLY_ELECTION_TICKS = 3  # an election that does not wait for the timeout starts within this many ticks


# Following ---------------------------------------------------------------------------------
def become_follower(raft: Raft, term: int, leader: int, reason: str) -> None:
    """Makes this member a follower in `term`. `leader` is NO_MEMBER if it is unknown."""
    previous = raft.role
    if previous == Role.LEADER:
        read_index.fail_received(raft)
        raft.transfer = None
        raft.followers = {}
        raft.heartbeat_due = raft.append_due = False
        raft.leader_heard_at = raft.ticks
    if term < raft.term:
        raise InvariantViolation(f"the term would decrease from {raft.term} to {term}")
    if term > raft.term:
        read_index.fail_forwarded(raft)  # even if the same member is elected again
        raft.term = term
        raft.vote = NO_MEMBER
    raft.role = Role.FOLLOWER
    raft.pending_ack = None
    if previous != Role.FOLLOWER:
        raft.votes = {}
        raft.restart_election_timer()
        raft.observations.append(SteppedDown(raft.term, previous, reason))
    set_leader(raft, leader)


def follow(raft: Raft, leader: int) -> None:
    """Records that `leader`, which leads this term, is alive."""
    if raft.role != Role.FOLLOWER:
        become_follower(raft, raft.term, leader, "leader found")
    elif raft.leader != leader:
        if raft.leader != NO_MEMBER:
            raise InvariantViolation(f"two leaders in term {raft.term}: {raft.leader} and {leader}")
        set_leader(raft, leader)
    if raft.leader_gone:
        raft.leader_gone = False
        raft.restart_election_timer()
    liveness.leader_is_alive(raft)


def set_leader(raft: Raft, leader: int) -> None:
    """Records the current leader. Reads forwarded to the previous one fail."""
    if leader == raft.leader:
        return
    read_index.fail_forwarded(raft)
    raft.pending_ack = None
    previous, raft.leader = raft.leader, leader
    if leader != raft.member_id:
        raft.observations.append(LeaderChanged(raft.term, leader, previous))


def leader_disconnected(raft: Raft) -> None:
    """Starts an election soon instead of waiting for the timeout: the leader's process has probably ended.

    Our addition. The followers whose connections closed now consider the leader dead and grant each other's
    pre-votes. They still campaign at random times. The leader's next message restores the normal timeout.
    """
    if raft.role != Role.FOLLOWER or raft.leader == NO_MEMBER:
        return
    raft.leader_gone = True
    raft.election_elapsed = max(raft.election_elapsed, raft.settings.election_ticks)
    _campaign_soon(raft)


def _campaign_soon(raft: Raft) -> None:
    raft.election_timeout = raft.election_elapsed + 1 + raft.random.randrange(EARLY_ELECTION_TICKS)
    raft.timer_reason = "disconnected"


# Campaigning -------------------------------------------------------------------------------
def tick(raft: Raft) -> None:
    """Advances the timers of a member that does not lead."""
    read_index.expire_forwarded(raft)
    raft.election_elapsed += 1
    if raft.election_elapsed >= raft.election_timeout:
        campaign(raft)


def may_campaign(raft: Raft) -> bool:
    """Returns whether this member may campaign.

    It may not while a committed membership change is unapplied. Its membership could then be two changes
    older than another leader's, and quorums that are two changes apart need not overlap. For example, A, B
    and C grow by D and then by E. A and B are a majority of the first three, and C, D and E of all five.
    """
    if raft.recovery is not None and len(raft.config.voters) == 1:
        return False  # see recovery.py
    return (
        raft.member_id in raft.config.voters
        and raft.installing is None
        and not raft.log.config_changes(raft.log.applied, raft.log.committed)
    )


def campaign_first(raft: Raft, connected: Container[int]) -> None:
    """Starts a new cluster's first election without a timeout, if this member is the one to do so.

    Our addition. That is the lowest id among a connected majority, so that members that start together do not
    split the votes. If it fails, the timeouts take over.
    """
    voters = raft.config.voters
    present = [voter for voter in voters if voter == raft.member_id or voter in connected]
    is_due = len(present) >= max(2, majority(len(voters))) and min(present) == raft.member_id
    if is_due and raft.role == Role.FOLLOWER and raft.leader == NO_MEMBER:
        campaign(raft, first=True)


def campaign(raft: Raft, transfer: bool = False, *, first: bool = False) -> None:
    """Starts an election. A member that may not campaign only forgets its silent leader."""
    if not may_campaign(raft):
        set_leader(raft, NO_MEMBER)
        raft.election_elapsed = max(raft.election_elapsed, raft.election_timeout)  # retry on every tick
        return
    raft.campaign_is_transfer = transfer
    raft.campaign_reason = "transfer" if transfer else "first" if first else raft.timer_reason
    # A member that recovers learns from the pre-votes which terms it may have led already.
    if raft.recovery is not None or (raft.settings.pre_vote and not transfer):
        _start(raft, Role.PRE_CANDIDATE, raft.term + 1)
    else:
        _become_candidate(raft)


def handle_timeout_now(raft: Raft, message: TimeoutNow) -> None:
    """The leader transfers leadership to this member, whose log is complete (thesis 3.10)."""
    if raft.leader in (NO_MEMBER, message.sender) and raft.recovery is None and may_campaign(raft):
        campaign(raft, transfer=True)


def _become_candidate(raft: Raft) -> None:
    """Figure 2: "On conversion to candidate, start election: increment currentTerm, vote for self,
    reset election timer, send RequestVote RPCs to all other servers".
    """
    raft.term += 1
    raft.vote = raft.member_id
    _start(raft, Role.CANDIDATE, raft.term)


def _start(raft: Raft, role: str, term: int) -> None:
    pre_vote = role == Role.PRE_CANDIDATE
    silent_ticks = raft.ticks - raft.leader_heard_at
    raft.observations.append(ElectionStarted(term, pre_vote, silent_ticks, raft.campaign_reason))
    raft.role = role
    raft.campaign_term = term
    raft.votes = {}
    raft.recovering_voters = set()
    raft.restart_election_timer()
    set_leader(raft, NO_MEMBER)
    _count_vote(raft, raft.member_id, _consent(raft))
    if raft.role == role:  # a cluster with a single voter has already elected it
        own_id, is_transfer, log = raft.member_id, raft.campaign_is_transfer, raft.log
        last, commit = (log.last_index, log.last_term), (log.committed, log.term(log.committed) or 0)
        raft.messages_after_persist += [
            RequestVote(own_id, voter, term, *last, pre_vote, is_transfer, *commit, raft.start_id)
            for voter in raft.config.voters
            if voter != own_id
        ]


# Counting votes ----------------------------------------------------------------------------
def handle_vote_reply(raft: Raft, message: RequestVoteReply) -> None:
    """Counts a reply to this candidate's (or pre-candidate's) vote request."""
    if not raft.is_own(message.start_id):
        return  # a member on a stale data directory may campaign in the same term again
    if not message.granted:
        learn_commit(raft, message.commit, message.commit_term)
    if not may_campaign(raft):
        become_follower(raft, raft.term, NO_MEMBER, "membership changed")
    elif (
        message.pre_vote == (raft.role == Role.PRE_CANDIDATE) and message.campaign_term == raft.campaign_term
    ):
        _count_vote(raft, message.sender, message.reason)
        if raft.role == Role.CANDIDATE and message.reason == RejectReason.ALREADY_VOTED and raft.leader_gone:
            # Two members saw the leader's connection close at the same time and split the votes. Retry soon,
            # but only once: if that fails too, disks or network are slow and need the full timeout.
            raft.leader_gone = False
            _campaign_soon(raft)


def learn_commit(raft: Raft, index: int, term: int) -> None:
    """Advances the commit index to `index`, if this log has that entry with the same `term` (log matching).

    Our addition: vote requests and refusals carry the sender's last committed entry. A membership change
    takes effect only once a member knows that it is committed, and without a leader nobody else tells it.

    Why refusals do: A leads A and B, commits its own removal, and steps down before B learns of the commit.
    B still needs A's vote, which A refuses if its log is longer. The refusal tells B that it now votes alone.

    Why requests do: A leads A and B, commits the promotion of the learner C, and dies. B knows of the commit,
    and C does not. If C's log is longer, it refuses B its vote, but as a learner it never campaigns. B's
    request tells C that it is a voter.
    """
    if index > raft.log.committed and raft.log.term(index) == term:
        raft.log.commit_to(index)


def _count_vote(raft: Raft, voter: int, reason: int) -> None:
    pre_vote = raft.role == Role.PRE_CANDIDATE
    if voter not in raft.config.voters:
        reason = RejectReason.NOT_A_VOTER
    elif reason == RejectReason.RECOVERING:
        raft.recovering_voters.add(voter)
        raft.votes.setdefault(voter, True)
    else:
        raft.votes.setdefault(voter, reason == RejectReason.NONE)
    result = tally(raft.votes, raft.config.voters)
    raft.observations.append(
        VoteReceived(
            raft.campaign_term,
            voter,
            reason == RejectReason.NONE,
            pre_vote,
            reason,
            sum(granted for voter, granted in raft.votes.items() if voter not in raft.recovering_voters),
            result.rejected,
            result.quorum,
        )
    )
    has_won = result.won and _has_quorum(raft)
    if has_won and pre_vote:
        _become_candidate(raft)
    elif has_won:
        _become_leader(raft)
    elif result.lost:
        become_follower(raft, raft.term, NO_MEMBER, "election lost")


def _has_quorum(raft: Raft) -> bool:
    voters, log = raft.config.voters, raft.log
    granted = [voter for voter in voters if raft.votes.get(voter)]
    is_settled = not log.config_changes(log.applied, log.last_index)
    # A candidate that recovers needs all: a voter that it has not heard may hold one of its forgotten votes.
    uncounted = raft.recovering_voters if raft.recovery is None else voters
    return is_quorum(granted, voters, uncounted, is_settled=is_settled)


def _become_leader(raft: Raft) -> None:
    if len(raft.recovering_voters) >= majority(len(raft.config.voters)):
        raft.observations.append(MajorityForgot(raft.log.last_index, tuple(sorted(raft.recovering_voters))))
    if raft.recovery is not None:  # no voter has anything that this member lacks
        raft.recovery = None
        raft.observations.append(RecoveryFinished(raft.log.last_index))
    raft.role = Role.LEADER
    raft.leader_gone = False  # it referred to the previous leader
    raft.votes = {}
    raft.election_elapsed = 0
    set_leader(raft, raft.member_id)
    raft.observations.append(LeaderElected(raft.term))
    replication.start_leading(raft)


# Voting ------------------------------------------------------------------------------------
def handle_vote_request(raft: Raft, message: RequestVote) -> None:
    """Grants or refuses a vote (figure 2, "RequestVote RPC") or pre-vote.

    The candidate need not be a known member: it may have been added by a change that this member has not
    applied yet, and may need this vote for a majority.
    """
    pre_vote, candidate = message.pre_vote, message.sender
    if raft.role != Role.LEADER and raft.installing is None:
        learn_commit(raft, message.commit, message.commit_term)
    reason = _stale_or_unneeded(raft, message)
    if reason == RejectReason.NONE and not pre_vote and message.term > raft.term:
        become_follower(raft, message.term, NO_MEMBER, "higher term")
    if reason == RejectReason.NONE:
        reason = _refusal(raft, message)
    if reason == RejectReason.NONE:
        reason = _consent(raft)
        if not pre_vote:
            raft.vote = candidate
            raft.election_elapsed = 0
    reply = RequestVoteReply(raft.member_id, candidate, raft.term, message.term, pre_vote, reason)
    reply.start_id = message.start_id
    if not reply.granted:
        reply.commit = raft.log.committed
        reply.commit_term = raft.log.term(raft.log.committed) or 0
    raft.observations.append(VoteCast(message.term, candidate, reply.granted, pre_vote, reason))
    raft.messages_after_persist.append(reply)


def _consent(raft: Raft) -> RejectReason:
    """Returns how this member says yes. An earlier release takes RECOVERING for a refusal."""
    return RejectReason.NONE if raft.recovery is None else RejectReason.RECOVERING


def _stale_or_unneeded(raft: Raft, message: RequestVote) -> RejectReason:
    # Figure 2, RequestVote 1: "Reply false if term < currentTerm".
    if message.term < raft.term:
        return RejectReason.TERM_BEHIND
    # Section 6: "if a server receives a RequestVote RPC within the minimum election timeout of hearing
    # from a current leader, it does not update its term or grant its vote".
    if (
        (raft.settings.check_quorum or message.pre_vote)
        and not message.is_transfer
        and raft.leader not in (NO_MEMBER, message.sender)  # the sender no longer leads if it campaigns
        and raft.election_elapsed < raft.settings.election_ticks
    ):
        return RejectReason.LEADER_ALIVE
    return RejectReason.NONE


def _refusal(raft: Raft, message: RequestVote) -> RejectReason:
    # Figure 2, RequestVote 2: "If votedFor is null or candidateId, and candidate's log is at least as
    # up-to-date as receiver's log, grant vote".
    if message.term == raft.term and raft.vote not in (NO_MEMBER, message.sender):
        return RejectReason.ALREADY_VOTED
    if not raft.log.is_up_to_date(message.last_index, message.last_term):
        return RejectReason.LOG_BEHIND
    return RejectReason.NONE
