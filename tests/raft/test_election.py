"""Votes beyond figure 2: what requests and replies carry, and what a change of role must keep or forget."""

import pytest

from miniraft.raft.message import (
    AppendEntries,
    AppendEntriesReply,
    Heartbeat,
    RequestVote,
    RequestVoteReply,
    TimeoutNow,
    VoteResult,
)
from tests.raft.harness import RaftCluster, entries_of
from tests.raft.single import drain, lead, member, of_type, receive, step


def test_a_candidate_that_has_lost_does_not_vote_again_in_that_term():
    raft = member()
    raft.campaign()
    for voter in (2, 3):
        step(raft, RequestVoteReply, voter, term=1, campaign_term=1, result=VoteResult.ALREADY_VOTED)
    assert raft.role == "follower"
    [reply] = step(raft, RequestVote, term=1)
    assert reply.result == VoteResult.ALREADY_VOTED


def test_requests_and_replies_name_the_candidates_process():
    cluster, delivered = RaftCluster(), []
    cluster.hosts[1].crash()
    cluster.hosts[1].start()
    cluster.on_deliver = delivered.append
    cluster.elect(1)
    for kind in (RequestVote, RequestVoteReply):
        assert {message.start_id for message in of_type(kind, delivered)} == {2}


def test_a_request_tells_the_voter_what_is_committed():
    candidate, voter = member(entries_of(1, 2), term=2, commit=2), member(entries_of(1, 2, 2), term=2)
    candidate.campaign()
    request, _ = drain(candidate)
    step(voter, RequestVote, term=3, commit=request.commit, commit_term=request.commit_term)
    assert voter.committed == 2


def test_a_live_leader_prevents_a_pre_vote_even_without_check_quorum():
    raft = member()
    step(raft, Heartbeat, term=1)
    [reply] = step(raft, RequestVote, 3, term=2, pre_vote=True)
    assert reply.result == VoteResult.LEADER_ALIVE


def test_only_the_leader_can_ask_for_a_campaign():
    raft = member()
    step(raft, Heartbeat, term=1)
    assert step(raft, TimeoutNow, 3, term=1) == []


def test_a_leader_does_not_campaign():
    raft = lead(member())
    raft.campaign()
    raft.campaign_first({2, 3})
    assert (raft.role, raft.term) == ("leader", 1)


def test_a_new_member_that_has_found_a_leader_starts_no_first_election():
    raft = member()
    step(raft, Heartbeat, term=1)
    raft.campaign_first({2, 3})
    assert (raft.leader, raft.term) == (2, 1)


@pytest.mark.parametrize("next_leader", [2, 3])
def test_entries_of_one_term_are_not_acknowledged_to_the_leader_of_the_next(next_leader):
    raft = member()
    receive(raft, AppendEntries, term=1, entries=entries_of(1))
    assert not of_type(AppendEntriesReply, step(raft, Heartbeat, next_leader, term=3))


def test_a_candidate_acknowledges_no_entries():
    raft = member()
    receive(raft, AppendEntries, term=1, entries=entries_of(1))
    raft.campaign()
    assert not of_type(AppendEntriesReply, drain(raft))


def test_a_leader_that_was_elected_late_has_a_full_election_timeout_to_hear_a_quorum():
    raft = member(check_quorum=True)
    raft.campaign()
    drain(raft)
    for _ in range(9):
        raft.tick()
    step(raft, RequestVoteReply, term=1, campaign_term=1)
    for _ in range(9):
        raft.tick()
    assert raft.role == "leader"
