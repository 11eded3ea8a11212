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

from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING

from miniraft.raft import read_index, replication, succession
from miniraft.raft.message import RequestVote, RequestVoteReply, VoteResult, is_granted
from miniraft.raft.observation import (
    HIGHER_TERM,
    RAISING_TERM,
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
from miniraft.raft.state import NO_MEMBER, ConfigChangeKind, InvariantViolation, Role

if TYPE_CHECKING:
    from collections.abc import Container

    from miniraft.raft.message import TimeoutNow
    from miniraft.raft.raft import Raft


@dataclass(slots=True)
class Candidacy:
    """This member's current or last campaign."""

    # The term for which votes are requested. In a pre-vote, that is one more than the current term.
    term: int = 0
    # Whether the leader has asked for this election, to transfer its leadership.
    is_transfer: bool = False
    # Why the election began. It is only reported, in `ElectionStarted`.
    start_reason: str = ""
    votes: dict[int, bool] = field(default_factory=dict)  # the first reply of each voter: granted or not
    recovering_voters: set[int] = field(default_factory=set)  # their votes count only if all voters agree
    # The unanswered request of a rival that saw the leader disconnect before this member did.
    early_request: RequestVote | None = None
    # The ticks for which `early_request` has waited.
    early_request_ticks: int = 0

    def full_votes(self) -> int:
        """Returns the number of granted votes, without those of recovering voters."""
        return sum(granted for voter, granted in self.votes.items() if voter not in self.recovering_voters)


# Following ---------------------------------------------------------------------------------
def become_follower(raft: Raft, term: int, leader: int, reason: str) -> None:
    """Makes this member a follower in `term`. `leader` is NO_MEMBER if it is unknown.

    `reason` is for the log, if the member steps down.
    """
    previous = raft.role
    if previous == Role.LEADER:
        read_index.fail_received(raft)
        raft.transfer = None
        replication.stop_leading(raft)
        raft.timer.leader_heard_at = raft.ticks
    if term < raft.term:
        raise InvariantViolation(f"the term would decrease from {raft.term} to {term}")
    if term > raft.term:
        read_index.fail_forwarded(raft)  # even if the same member is elected again
        raft.term = term
        raft.vote = NO_MEMBER
    raft.role = Role.FOLLOWER
    raft.following.drop_ack()
    if previous != Role.FOLLOWER:
        raft.candidacy.votes = {}
        raft.restart_election_timer()
        raft.outbox.observations.append(SteppedDown(raft.term, previous, reason))
    set_leader(raft, leader)


def follow(raft: Raft, leader: int) -> None:
    """Records that `leader`, which leads this term, is alive."""
    was_pre_vote_needless = succession.doubts_leader(raft) and raft.candidacy.term > raft.term
    if raft.role != Role.FOLLOWER:
        become_follower(raft, raft.term, leader, "leader found")
    elif raft.leader != leader:
        if raft.leader != NO_MEMBER:
            raise InvariantViolation(f"two leaders in term {raft.term}: {raft.leader} and {leader}")
        set_leader(raft, leader)
    if was_pre_vote_needless:  # observers have seen an election start, and wait for its result
        raft.outbox.observations.append(LeaderChanged(raft.term, leader, leader))
    if raft.timer.leader_gone:
        raft.timer.leader_gone = False
        raft.restart_election_timer()
    raft.timer.leader_heard(raft.ticks)


def set_leader(raft: Raft, leader: int, *, is_news: bool = True) -> None:
    """Records the current leader. Reads forwarded to the previous one fail.

    Without `is_news`, the change is not reported: a leader that only raises its term has not been lost.
    """
    if leader == raft.leader:
        return
    read_index.fail_forwarded(raft)
    raft.following.drop_ack()
    raft.liveness.leader_changed()
    previous, raft.leader = raft.leader, leader
    if is_news and leader != raft.member_id:
        raft.outbox.observations.append(LeaderChanged(raft.term, leader, previous))


def leader_disconnected(raft: Raft) -> None:
    """Campaigns in this member's turn instead of after the timeout: the leader's process has probably ended.

    See `succession.py`. The leader's next message restores the normal timeout.
    """
    if raft.role != Role.FOLLOWER or raft.leader == NO_MEMBER:
        return
    raft.timer.leader_gone = True
    raft.timer.skip_to(raft.settings.election_ticks)
    raft.timer.expire_in(succession.ticks_until_turn(raft))
    _answer_early_request(raft)
    if raft.timer.elapsed >= raft.timer.timeout:
        campaign(raft)


def _answer_early_request(raft: Raft) -> None:
    request, raft.candidacy.early_request = raft.candidacy.early_request, None
    raft.candidacy.early_request_ticks = 0
    if request is not None:
        handle_vote_request(raft, replace(request, saw_disconnect=False))  # so that it does not wait again


def _give_up_turn(raft: Raft) -> None:
    raft.timer.leader_gone = False
    become_follower(raft, raft.term, NO_MEMBER, "another candidate goes first")
    raft.restart_election_timer()


# Campaigning -------------------------------------------------------------------------------
def tick(raft: Raft) -> None:
    """Advances the timers of a member that does not lead."""
    read_index.expire_forwarded(raft)
    if raft.candidacy.early_request is not None:
        raft.candidacy.early_request_ticks += 1
        if raft.candidacy.early_request_ticks >= succession.TURN_TICKS:
            _answer_early_request(raft)
    if succession.has_lost_leader(raft):
        set_leader(raft, NO_MEMBER)
    if raft.timer.advance() >= raft.timer.timeout:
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
        and raft.following.installing is None
        and not raft.log.config_changes(raft.log.applied, raft.log.committed)
    )


def campaign_first(raft: Raft, connected: Container[int]) -> None:
    """Starts a new cluster's first election now, if this member is the lowest id of a connected majority.

    Our addition. Only that member skips the timeout, so that members that start together do not split the
    votes. If it fails, the normal timeouts apply.
    """
    voters = raft.config.voters
    present = [voter for voter in voters if voter == raft.member_id or voter in connected]
    is_due = len(present) >= max(2, majority(len(voters))) and min(present) == raft.member_id
    if is_due and raft.role == Role.FOLLOWER and raft.leader == NO_MEMBER:
        campaign(raft, reason="first")


def campaign(raft: Raft, transfer: bool = False, *, reason: str = "") -> None:
    """Starts an election. A member that may not campaign only forgets its silent leader.

    `transfer`: the leader has asked for it, so the pre-vote is skipped. `reason` is only reported. Without
    one, it is the transfer or the timer.
    """
    if not may_campaign(raft):
        if not succession.doubts_leader(raft):
            set_leader(raft, NO_MEMBER)
        raft.timer.skip_to(raft.timer.timeout)  # retry on every tick
        return
    raft.candidacy.is_transfer = transfer
    raft.candidacy.start_reason = reason or ("transfer" if transfer else raft.timer.expiry_reason)
    wants_pre_vote = raft.settings.pre_vote or succession.doubts_leader(raft)
    # A member that recovers learns from the pre-votes which terms it may have led already.
    if raft.recovery is not None or (wants_pre_vote and not transfer):
        _start(raft, Role.PRE_CANDIDATE, raft.term + 1)
    else:
        _become_candidate(raft)


def campaign_in(raft: Raft, term: int, reason: str) -> None:
    """Lets a leader skip to `term`, as if it had lost the elections in between, and transfer to itself.

    Our addition, for a restored or forced cluster. Terms need not be consecutive, so Raft's rules still hold.
    While the member may not campaign, it stays the leader, and the caller has to try again.
    """
    if not may_campaign(raft):
        return
    set_leader(raft, NO_MEMBER, is_news=False)
    become_follower(raft, raft.term, NO_MEMBER, RAISING_TERM)  # reported in the term that it has led
    become_follower(raft, term - 1, NO_MEMBER, RAISING_TERM)
    campaign(raft, transfer=True, reason=reason)


def handle_timeout_now(raft: Raft, message: TimeoutNow) -> None:
    """Campaigns at once, because the leader is transferring leadership to this member (thesis 3.10)."""
    if raft.leader in (NO_MEMBER, message.sender) and raft.recovery is None and may_campaign(raft):
        campaign(raft, transfer=True)


def _become_candidate(raft: Raft) -> None:
    """Starts an election for the next term.

    Figure 2: "On conversion to candidate, start election: increment currentTerm, vote for self,
    reset election timer, send RequestVote RPCs to all other servers".
    """
    raft.term += 1
    raft.vote = raft.member_id
    _start(raft, Role.CANDIDATE, raft.term)


def _start(raft: Raft, role: str, term: int) -> None:
    """Begins a round of pre-votes or votes for `term`, in which this member votes for itself."""
    candidacy, pre_vote = raft.candidacy, role == Role.PRE_CANDIDATE
    silent_ticks = raft.ticks - raft.timer.leader_heard_at
    raft.outbox.observations.append(ElectionStarted(term, pre_vote, silent_ticks, candidacy.start_reason))
    raft.role = role
    candidacy.term = term
    candidacy.votes = {}
    candidacy.recovering_voters = set()
    raft.restart_election_timer()
    if not (pre_vote and succession.doubts_leader(raft)):
        set_leader(raft, NO_MEMBER)
    _count_vote(raft, raft.member_id, _granted_vote(raft))
    if raft.role == role:  # a cluster with a single voter has already elected it
        _request_votes(raft, pre_vote)


def _request_votes(raft: Raft, pre_vote: bool) -> None:
    log = raft.log
    raft.outbox.messages_after_persist.extend(
        RequestVote(
            sender=raft.member_id,
            receiver=voter,
            term=raft.candidacy.term,
            last_index=log.last_index,
            last_term=log.last_term,
            pre_vote=pre_vote,
            is_transfer=raft.candidacy.is_transfer,
            commit=log.committed,
            commit_term=log.term(log.committed) or 0,
            start_id=raft.start_id,
            saw_disconnect=pre_vote and raft.timer.leader_gone,
        )
        for voter in raft.config.voters
        if voter != raft.member_id
    )


# Counting votes ----------------------------------------------------------------------------
def handle_vote_reply(raft: Raft, message: RequestVoteReply) -> None:
    """Counts a reply to this candidate's (or pre-candidate's) vote request."""
    if not raft.is_own(message.start_id):
        return  # a member on a stale data directory may campaign in the same term again
    if message.result != VoteResult.GRANTED:
        learn_commit(raft, message.commit, message.commit_term)
    if not may_campaign(raft):
        become_follower(raft, raft.term, raft.leader, "membership changed")
        return
    if message.pre_vote != (raft.role == Role.PRE_CANDIDATE) or message.campaign_term != raft.candidacy.term:
        return  # a reply to an earlier round
    _count_vote(raft, message.sender, message.result)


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


def _count_vote(raft: Raft, voter: int, result: int) -> None:
    """Records one member's vote, and ends the round if that decides it."""
    candidacy, pre_vote = raft.candidacy, raft.role == Role.PRE_CANDIDATE
    if voter in raft.config.voters:
        candidacy.votes.setdefault(voter, is_granted(result))
    else:
        result = VoteResult.NOT_A_VOTER
    if result == VoteResult.GRANTED_WHILE_RECOVERING:
        candidacy.recovering_voters.add(voter)
    count = tally(candidacy.votes, raft.config.voters)
    raft.outbox.observations.append(
        VoteReceived(
            term=candidacy.term,
            voter=voter,
            pre_vote=pre_vote,
            result=result,
            granted_count=candidacy.full_votes(),
            rejected_count=count.rejected,
            quorum=max(count.quorum, candidacy.full_votes() + _missing_remaining_votes(raft)),
        )
    )
    has_won = count.won and _has_quorum(raft)
    if has_won and pre_vote:
        _become_candidate(raft)
    elif has_won:
        _become_leader(raft)
    elif count.lost:
        become_follower(raft, raft.term, raft.leader, "election lost")


def _has_quorum(raft: Raft) -> bool:
    """Returns whether the granted votes elect this member, given the rules in recovery.py."""
    voters, log = raft.config.voters, raft.log
    granted = [voter for voter in voters if raft.candidacy.votes.get(voter)]
    is_settled = not log.config_changes(log.applied, log.last_index)
    # A candidate that recovers needs all: a voter that it has not heard may hold one of its forgotten votes.
    uncounted = raft.candidacy.recovering_voters if raft.recovery is None else voters
    has_quorum = is_quorum(granted, voters, uncounted, is_settled=is_settled)
    return has_quorum and _missing_remaining_votes(raft) <= 0


def _missing_remaining_votes(raft: Raft) -> int:
    """Returns how many votes are missing for a majority of the voters that remain after a removal in the log.

    Our addition. Say entry 9 removes C, and only B knows that it is committed. If A and C elected C in term
    5, and A were then rolled back, A and B could elect B in term 5 too. So C also needs B's vote. That costs
    no availability: once elected, C would commit entry 9, and nothing more would be committed without B.
    """
    log = raft.log
    remaining = raft.config
    for index in log.config_changes(log.applied, log.last_index):
        (change,) = log.slice(index, index)
        remaining = remaining.changed(ConfigChangeKind.REMOVE, raft.removed_by(change.data))
    count = tally(raft.candidacy.votes, remaining.voters)
    return count.quorum - count.granted


def _become_leader(raft: Raft) -> None:
    if len(raft.candidacy.recovering_voters) >= majority(len(raft.config.voters)):
        raft.outbox.observations.append(
            MajorityForgot(raft.log.last_index, tuple(sorted(raft.candidacy.recovering_voters)))
        )
    if raft.recovery is not None:  # no voter has anything that this member lacks
        raft.recovery = None
        raft.outbox.observations.append(RecoveryFinished(raft.log.last_index))
    raft.role = Role.LEADER
    raft.timer.leader_gone = False  # it referred to the previous leader
    raft.candidacy.votes = {}
    raft.timer.reset()
    set_leader(raft, raft.member_id)
    raft.outbox.observations.append(LeaderElected(raft.term))
    raft.barriers = {}
    raft.proposals.start_term(raft.log.last_index)
    replication.start_leading(raft)


# Voting ------------------------------------------------------------------------------------
def handle_vote_request(raft: Raft, message: RequestVote) -> None:
    """Grants or refuses a vote (figure 2, "RequestVote RPC") or pre-vote.

    The candidate need not be a known member: it may have been added by a change that this member has not
    applied yet, and may need this vote for a majority.
    """
    pre_vote, candidate = message.pre_vote, message.sender
    if raft.role != Role.LEADER and raft.following.installing is None:
        learn_commit(raft, message.commit, message.commit_term)
    result = _refusal_of_election(raft, message)
    is_early = result == VoteResult.LEADER_ALIVE and message.saw_disconnect and raft.role == Role.FOLLOWER
    if is_early and raft.candidacy.early_request is None:
        raft.candidacy.early_request = message
        return
    if result is None:
        if not pre_vote and message.term > raft.term:
            if message.is_transfer and candidate == raft.leader:  # to itself: see `campaign_in`
                set_leader(raft, NO_MEMBER, is_news=False)
            become_follower(raft, message.term, NO_MEMBER, HIGHER_TERM)
        result = _refusal_of_candidate(raft, message)
    if result is None:
        result = _granted_vote(raft)
        if not pre_vote:
            raft.vote = candidate
            raft.timer.reset()
    _reply(raft, message, result)
    if pre_vote and is_granted(result) and succession.gives_way(raft, message):
        _give_up_turn(raft)


def _reply(raft: Raft, request: RequestVote, result: VoteResult) -> None:
    reply = RequestVoteReply(
        sender=raft.member_id,
        receiver=request.sender,
        term=raft.term,
        campaign_term=request.term,
        pre_vote=request.pre_vote,
        result=result,
        start_id=request.start_id,
    )
    if result != VoteResult.GRANTED:  # see `learn_commit`
        reply.commit = raft.log.committed
        reply.commit_term = raft.log.term(raft.log.committed) or 0
    raft.outbox.messages_after_persist.append(reply)
    raft.outbox.observations.append(
        VoteCast(
            term=request.term,
            candidate=request.sender,
            pre_vote=request.pre_vote,
            result=result,
        )
    )


def _granted_vote(raft: Raft) -> VoteResult:
    """Returns the result with which this member grants a vote: it says if the member is recovering."""
    return VoteResult.GRANTED if raft.recovery is None else VoteResult.GRANTED_WHILE_RECOVERING


def _refusal_of_election(raft: Raft, message: RequestVote) -> VoteResult | None:
    """Returns why this member refuses without even adopting the request's term, or None."""
    # Figure 2, RequestVote 1: "Reply false if term < currentTerm".
    if message.term < raft.term:
        return VoteResult.TERM_BEHIND
    # Section 6: "if a server receives a RequestVote RPC within the minimum election timeout of hearing
    # from a current leader, it does not update its term or grant its vote".
    if (
        (raft.settings.check_quorum or message.pre_vote)
        and not message.is_transfer
        and not succession.doubts_leader(raft)
        and raft.leader not in (NO_MEMBER, message.sender)  # the sender no longer leads if it campaigns
        and raft.timer.elapsed < raft.settings.election_ticks
    ):
        return VoteResult.LEADER_ALIVE
    return None


def _refusal_of_candidate(raft: Raft, message: RequestVote) -> VoteResult | None:
    """Returns why this member cannot vote for this candidate, or None if it can."""
    # Figure 2, RequestVote 2: "If votedFor is null or candidateId, and candidate's log is at least as
    # up-to-date as receiver's log, grant vote".
    if message.term == raft.term and raft.vote not in (NO_MEMBER, message.sender):
        return VoteResult.ALREADY_VOTED
    if not raft.log.is_up_to_date(message.last_index, message.last_term):
        return VoteResult.LOG_BEHIND
    return None
