"""One test for each rule in Figure 2 of the Raft paper, the summary of the algorithm."""

from __future__ import annotations

import pytest

from miniraft.raft.message import (
    AppendEntries,
    AppendEntriesRejection,
    AppendEntriesReply,
    Heartbeat,
    RejectReason,
    RequestVote,
    RequestVoteReply,
    VoteResult,
)
from miniraft.raft.state import HardState
from tests.raft.harness import RaftCluster, entries_of
from tests.raft.single import LEADER_MESSAGES, ack, drain, lead, member, of_type, receive, step


# Figure 2: AppendEntries ---------------------------------------------------------------------
def test_figure_2_append_1_replies_false_to_a_lower_term():
    raft = member(term=5)
    [reply] = step(raft, AppendEntries, term=4, entries=entries_of(4))
    assert reply == AppendEntriesRejection(1, 2, 5, 0, RejectReason.TERM_BEHIND)
    assert raft.last_index == 0


@pytest.mark.parametrize(("index", "log_term"), [(3, 1), (2, 2)], ids=["missing", "other term"])
def test_figure_2_append_2_replies_false_without_a_matching_previous_entry(index, log_term):
    raft = member(entries_of(1, 1), term=1)
    [reply] = step(
        raft,
        AppendEntries,
        term=2,
        previous_index=index,
        previous_term=log_term,
        entries=entries_of(2, first=index + 1),
    )
    assert type(reply) is AppendEntriesRejection
    assert (reply.previous_index, reply.reason) == (index, RejectReason.LOG_MISMATCH)
    assert raft.last_index == 2


def test_figure_2_append_3_deletes_a_conflicting_entry_and_all_that_follow():
    raft = member(entries_of(1, 1, 1, 1), term=1)
    [reply] = step(
        raft, AppendEntries, term=2, previous_index=1, previous_term=1, entries=entries_of(2, first=2)
    )
    assert reply == AppendEntriesReply(1, 2, raft.term, 2)
    assert raft.last_index == 2


def test_figure_2_append_3_keeps_matching_entries():
    raft = member(entries_of(1, 1, 1, 1), term=1)
    [reply] = step(raft, AppendEntries, term=1, previous_index=0, entries=entries_of(1, 1))
    assert reply == AppendEntriesReply(1, 2, raft.term, 2)
    assert raft.last_index == 4


def test_figure_2_append_4_appends_only_new_entries():
    raft = member(entries_of(1, 1), term=1)
    [reply] = step(
        raft, AppendEntries, term=1, previous_index=1, previous_term=1, entries=entries_of(1, 1, 1, first=2)
    )
    assert reply.match_index == raft.last_index == 4


@pytest.mark.parametrize(("commit", "expected"), [(1, 1), (3, 3), (4, 3)])
def test_figure_2_append_5_commits_up_to_the_leaders_index_or_the_last_new_entry(commit, expected):
    """An entry after the last new one may be from an old leader and still be overwritten."""
    raft = member(entries_of(1, 1, 1, 1), term=1)
    step(
        raft,
        AppendEntries,
        term=2,
        previous_index=2,
        previous_term=1,
        entries=entries_of(1, first=3),
        commit=commit,
    )
    assert raft.committed == expected


def test_figure_2_append_5_never_moves_the_commit_index_back():
    raft = member(entries_of(1, 1), term=1, commit=2)
    step(raft, AppendEntries, term=1, previous_index=2, previous_term=1, commit=1)
    assert raft.committed == 2


# Figure 2: RequestVote -----------------------------------------------------------------------
def test_figure_2_vote_1_replies_false_to_a_lower_term():
    [reply] = step(member(term=5), RequestVote, term=4, last_index=9, last_term=4)
    assert (reply.granted, reply.term, reply.result) == (False, 5, VoteResult.TERM_BEHIND)


def test_figure_2_vote_2_grants_one_vote_in_a_term_first_come_first_served():
    raft = member()
    [first] = step(raft, RequestVote, 2, term=1)
    [second] = step(raft, RequestVote, 3, term=1)
    [again] = step(raft, RequestVote, 2, term=1)
    assert [first.granted, second.granted, again.granted] == [True, False, True]
    assert second.result == VoteResult.ALREADY_VOTED


@pytest.mark.parametrize(
    ("index", "log_term", "granted"),
    [(2, 3, True), (3, 3, True), (1, 4, True), (1, 3, False), (9, 2, False)],
    ids=["same", "longer", "later term", "shorter", "longer of an earlier term"],
)
def test_figure_2_vote_2_and_5_4_1_grants_only_to_a_log_at_least_as_up_to_date(index, log_term, granted):
    raft = member(entries_of(2, 3), term=3)
    [reply] = step(raft, RequestVote, term=9, last_index=index, last_term=log_term)
    assert reply.granted is granted
    assert reply.result == (VoteResult.GRANTED if granted else VoteResult.LOG_BEHIND)


# Figure 2: persistent state ------------------------------------------------------------------
def test_figure_2_state_a_vote_is_durable_before_it_is_sent():
    raft = member()
    receive(raft, RequestVote, term=3)
    ready = raft.ready()
    assert ready.hard_state == HardState(3, 2, 0)
    assert ready.persists
    assert not ready.messages
    assert [*map(type, ready.messages_after_persist)] == [RequestVoteReply]


def test_figure_2_state_entries_are_durable_before_they_are_acknowledged():
    raft = member(term=1)
    receive(raft, AppendEntries, term=1, entries=entries_of(1, 1))
    ready = raft.ready()
    assert [entry.index for entry in ready.entries] == [1, 2]
    assert not ready.messages
    assert [message.match_index for message in ready.messages_after_persist] == [2]


def test_figure_2_state_a_candidates_term_and_own_vote_are_durable_before_it_requests_votes():
    raft = member()
    raft.campaign()
    ready = raft.ready()
    assert ready.hard_state == HardState(1, 1, 0)
    assert not ready.messages
    assert {(type(m), m.pre_vote) for m in ready.messages_after_persist} == {(RequestVote, False)}


def test_figure_2_state_survives_a_restart():
    raft = member(entries_of(1, 1), term=7, vote=3, commit=1)
    assert (raft.term, raft.last_index, raft.committed) == (7, 2, 1)
    [reply] = step(raft, RequestVote, 2, term=7, last_index=9, last_term=7)
    assert reply.result == VoteResult.ALREADY_VOTED


# Figure 2: rules for servers -----------------------------------------------------------------
def test_figure_2_all_1_applies_committed_entries_in_order_and_once():
    raft = member(entries_of(1, 1, 1), term=1)
    receive(raft, AppendEntries, term=1, previous_index=3, previous_term=1, commit=2)
    ready = raft.ready()
    assert [entry.index for entry in ready.committed] == [1, 2]
    receive(raft, AppendEntries, term=1, previous_index=3, previous_term=1, commit=3)
    assert [entry.index for entry in raft.ready().committed] == [3]


@pytest.mark.parametrize(
    "kind", [*LEADER_MESSAGES, RequestVote, AppendEntriesReply, AppendEntriesRejection, RequestVoteReply]
)
def test_figure_2_all_2_a_higher_term_makes_a_follower(kind):
    raft = lead(member())
    step(raft, kind, term=9)
    assert (raft.role, raft.term) == ("follower", 9)


def test_figure_2_followers_2_starts_an_election_only_without_leader_and_vote():
    raft = member()
    for _ in range(100):
        raft.tick()
        step(raft, Heartbeat, term=1)
    assert (raft.role, raft.term) == ("follower", 1)
    for _ in range(20):
        raft.tick()
    assert raft.role == "candidate"


def test_figure_2_followers_2_granting_a_vote_restarts_the_timeout_refusing_does_not():
    for log_term, role in ((1, "follower"), (0, "candidate")):
        raft = member(entries_of(1), term=1)
        elapsed = raft.timer.timeout - 1
        for _ in range(elapsed):
            raft.tick()
        step(raft, RequestVote, term=2, last_index=1, last_term=log_term)
        raft.tick()
        assert raft.role == role


def test_figure_2_candidates_1_increments_the_term_votes_for_itself_and_requests_votes():
    raft = member(entries_of(1, 2), term=4, voters=(1, 2, 3, 4))
    raft.campaign()
    requests = drain(raft)
    assert raft.term == 5
    assert sorted(message.receiver for message in requests) == [2, 3, 4]
    assert {(message.term, message.last_index, message.last_term) for message in requests} == {(5, 2, 2)}


def test_figure_2_candidates_2_leads_with_a_majority_each_voter_counted_once():
    raft = member(voters=(1, 2, 3, 4, 5))
    raft.campaign()
    for _ in range(5):
        step(raft, RequestVoteReply, 2, term=1, campaign_term=1)
    assert raft.role == "candidate"
    step(raft, RequestVoteReply, 3, term=1, campaign_term=1)
    assert raft.role == "leader"


def test_figure_2_candidates_2_votes_of_an_earlier_term_do_not_count():
    raft = member()
    raft.campaign()
    raft.campaign()
    assert raft.term == 2
    step(raft, RequestVoteReply, 2, term=1, campaign_term=1)
    assert raft.role == "candidate"


@pytest.mark.parametrize("kind", LEADER_MESSAGES)
def test_figure_2_candidates_3_follows_a_leader_of_its_term(kind):
    raft = member()
    raft.campaign()
    step(raft, kind, 3, term=1)
    assert (raft.role, raft.leader, raft.term) == ("follower", 3, 1)


def test_figure_2_candidates_4_starts_over_after_another_timeout():
    raft = member()
    raft.campaign()
    for _ in range(20):
        raft.tick()
    assert (raft.role, raft.term) == ("candidate", 2)


def test_figure_2_leaders_1_sends_appends_at_once_and_then_heartbeats():
    raft = member()
    raft.campaign()
    drain(raft)
    sent = step(raft, RequestVoteReply, 2, term=1, campaign_term=1)
    assert sorted(message.receiver for message in of_type(AppendEntries, sent)) == [2, 3]
    raft.tick()
    assert sorted(message.receiver for message in of_type(Heartbeat, drain(raft))) == [2, 3]


def test_figure_2_leaders_2_answers_only_when_applied():
    cluster = RaftCluster()
    cluster.elect(1)
    cluster.hosts[2].auto_sync = cluster.hosts[3].auto_sync = False
    cluster.propose(1, "a")
    assert b"a" not in cluster.hosts[1].store.data
    cluster.hosts[2].sync()
    cluster.settle()
    assert b"a" in cluster.hosts[1].store.data


def test_figure_2_leaders_3_sends_from_next_index_and_moves_match_index_with_success():
    raft = lead(member())
    raft.propose([b"a", b"b"])
    drain(raft)
    sent = ack(raft, 2, 1)
    assert [(m.receiver, [e.index for e in m.entries]) for m in of_type(AppendEntries, sent)] == [(2, [2, 3])]
    ack(raft, 2, 3)
    assert next(view for view in raft.progress() if view.member_id == 2).match == 3


def test_figure_2_leaders_3_steps_next_index_back_after_a_rejection():
    raft = lead(member(entries_of(1, 1, 1), term=1))
    sent = step(raft, AppendEntriesRejection, 2, term=raft.term, previous_index=3, hint_index=1, hint_term=1)
    assert [(m.receiver, m.previous_index, m.previous_term) for m in sent] == [(2, 1, 1)]


def test_figure_2_leaders_4_and_5_4_2_counts_only_entries_of_its_own_term():
    raft = lead(member(entries_of(1, 1), term=1, voters=(1, 2, 3, 4, 5)))
    ack(raft, 2, 2)
    ack(raft, 3, 2)
    assert raft.committed == 0
    ack(raft, 2, 3)
    assert raft.committed == 0
    ack(raft, 3, 3)
    assert raft.committed == 3
