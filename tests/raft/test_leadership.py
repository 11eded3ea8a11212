"""Membership changes, leadership transfer and stepping down."""

from __future__ import annotations

import pytest

from miniraft.raft.entry import Entry
from miniraft.raft.message import (
    AppendEntriesReply,
    Heartbeat,
    RequestVoteReply,
    TimeoutNow,
    VoteResult,
)
from miniraft.raft.observation import ElectionStarted
from miniraft.raft.state import ConfigChangeKind, ConfigState, ProposalDropped
from tests.raft.harness import RaftCluster, entries_of
from tests.raft.single import ack, drain, lead, member, of_type, receive, step


# Membership ----------------------------------------------------------------------------------
@pytest.mark.parametrize(
    ("kind", "target", "expected"),
    [
        (ConfigChangeKind.ADD_VOTER, 4, ((1, 2, 4), (3,))),
        (ConfigChangeKind.ADD_VOTER, 2, ((1, 2), (3,))),
        (ConfigChangeKind.ADD_VOTER, 3, ((1, 2), (3,))),
        (ConfigChangeKind.ADD_LEARNER, 4, ((1, 2), (3, 4))),
        (ConfigChangeKind.ADD_LEARNER, 1, ((1, 2), (3,))),
        (ConfigChangeKind.REMOVE, 2, ((1,), (3,))),
        (ConfigChangeKind.REMOVE, 3, ((1, 2), ())),
        (ConfigChangeKind.REMOVE, 9, ((1, 2), (3,))),
        (ConfigChangeKind.UPDATE, 2, ((1, 2), (3,))),
        (ConfigChangeKind.PROMOTE, 3, ((1, 2, 3), ())),
        (ConfigChangeKind.PROMOTE, 2, ((1, 2), (3,))),
    ],
)
def test_configuration_after_a_change(kind, target, expected):
    cluster = RaftCluster((1, 2), (3,))
    assert cluster[1].apply_config_change(kind, target) == ConfigState(*expected)


def test_the_last_voter_cannot_be_removed():
    raft = member(voters=(1,))
    assert raft.apply_config_change(ConfigChangeKind.REMOVE, 1).voters == (1,)


def test_removing_a_member_can_commit_pending_entries():
    cluster = RaftCluster((1, 2, 3, 4))
    cluster.elect(1)
    cluster.propose(1, "a")
    cluster.cut(4)
    cluster[1].propose_config_change(b"2 4")
    cluster[1].propose([b"b"])
    cluster.cut(3)
    cluster.run()
    receive(cluster.hosts[1].raft, AppendEntriesReply, term=1, match_index=4)
    receive(cluster.hosts[1].raft, AppendEntriesReply, 3, term=1, match_index=3)
    cluster.hosts[1].run()
    assert cluster[1].config.voters == (1, 2, 3)
    assert cluster[1].committed == 4


def test_a_removed_follower_is_not_part_of_the_quorum():
    cluster = RaftCluster((1, 2, 3))
    cluster.elect(1)
    cluster.change(1, ConfigChangeKind.REMOVE, 3)
    cluster.cut(2)
    cluster.propose(1, "a")
    assert cluster[1].committed == 2
    assert [view.member_id for view in cluster[1].progress()] == [1, 2]


def test_votes_of_non_voters_do_not_count():
    raft = member(voters=(1, 2, 3))
    raft.apply_config_change(ConfigChangeKind.ADD_LEARNER, 4)
    raft.campaign()
    for sender in (4, 5):
        step(raft, RequestVoteReply, sender, term=1, campaign_term=1)
    assert raft.role == "candidate"


# Transfer ------------------------------------------------------------------------------------
def test_a_transfer_is_for_voters_only():
    cluster = RaftCluster((1, 2), (3,))
    cluster.elect(1)
    for target in (1, 3, 9):
        cluster[1].transfer_leadership(target)
        cluster.settle()
        cluster.propose(1, "a")
    assert cluster[1].role == "leader"


def test_a_learner_ignores_timeout_now():
    raft = member(voters=(2, 3))
    step(raft, Heartbeat, 2, term=1)
    step(raft, TimeoutNow, 2, term=1)
    assert (raft.role, raft.leader, raft.term) == ("follower", 2, 1)


def test_a_transfer_waits_for_the_target_and_drops_proposals_meanwhile():
    raft = lead(member())
    ack(raft, 2, 1)
    raft.propose([b"a"])
    drain(raft)
    raft.transfer_leadership(2)
    assert not of_type(TimeoutNow, drain(raft))
    with pytest.raises(ProposalDropped, match="being transferred"):
        raft.propose([b"b"])
    sent = ack(raft, 2, 2)
    assert [m.receiver for m in of_type(TimeoutNow, sent)] == [2]
    for _ in range(10):
        raft.tick()
    raft.propose([b"b"])


def test_a_transfer_survives_a_lost_timeout_now():
    cluster = RaftCluster()
    cluster.elect(1)
    cluster.cut(3)
    cluster[1].transfer_leadership(3)
    cluster.settle()
    cluster.heal()
    cluster.tick()
    assert cluster.leader() == 3


def test_members_that_have_a_leader_still_vote_in_a_transfer():
    cluster = RaftCluster()
    cluster.elect(1)
    cluster.tick(3)
    cluster[1].transfer_leadership(3)
    cluster.settle()
    assert (cluster.leader(), cluster[3].term) == (3, 2)


def test_a_candidate_that_learns_of_its_own_removal_steps_down():
    """The commit index in a refusal commits the removal, so later votes do not count."""
    removal = Entry(1, 2, 1, b"2 1")
    raft = member(log=[*entries_of(1), removal], term=1, voters=(1, 2, 3, 4))
    raft.campaign()
    drain(raft)
    assert raft.role == "candidate"
    step(
        raft,
        RequestVoteReply,
        2,
        term=2,
        campaign_term=2,
        result=VoteResult.LOG_BEHIND,
        commit=2,
        commit_term=1,
    )
    assert raft.committed == 2
    for voter in (3, 4):
        step(raft, RequestVoteReply, voter, term=2, campaign_term=2)
    assert raft.role == "follower"


def test_a_candidate_ignores_a_commit_index_that_does_not_match_its_log():
    raft = member(log=entries_of(1, 1), term=1)
    raft.campaign()
    drain(raft)
    step(
        raft,
        RequestVoteReply,
        2,
        term=2,
        campaign_term=2,
        result=VoteResult.LOG_BEHIND,
        commit=2,
        commit_term=2,
    )
    step(
        raft,
        RequestVoteReply,
        2,
        term=2,
        campaign_term=2,
        result=VoteResult.LOG_BEHIND,
        commit=9,
        commit_term=1,
    )
    assert raft.committed == 0


@pytest.mark.parametrize(("knows_leader", "skipped_ticks"), [(False, 8), (True, 0)])
def test_the_first_timeout_is_shortened_unless_there_is_a_leader(knows_leader, skipped_ticks):
    def waited(*, shortened):
        raft = member(term=1)
        if knows_leader:
            step(raft, Heartbeat, 2, term=1)
        if shortened:
            raft.shorten_first_timeout()
        while not (started := of_type(ElectionStarted, raft.outbox.observations)):
            raft.tick()
            assert raft.ticks < 100
        assert started[0].ticks_without_leader == raft.ticks  # skipped ticks are not counted
        return raft.ticks

    assert waited(shortened=False) - waited(shortened=True) == skipped_ticks


def test_an_election_after_a_full_timeout_is_not_attributed_to_the_closed_connection():
    raft = member(term=1, pre_vote=True)
    step(raft, Heartbeat, 2, term=1)
    raft.report_disconnected(2)
    for _ in range(3 * raft.settings.election_ticks):
        raft.tick()
    reasons = [started.reason for started in of_type(ElectionStarted, raft.outbox.observations)]
    assert reasons[:2] == ["disconnected", "timeout"]


def test_becoming_leader_clears_the_disconnect_of_the_previous_leader():
    raft = member(term=1, check_quorum=True)
    step(raft, Heartbeat, 2, term=1)
    raft.report_disconnected(2)
    step(raft, RequestVoteReply, 3, term=1, campaign_term=2, pre_vote=True)
    lead(raft)
    raft.outbox.observations.clear()
    while not (started := of_type(ElectionStarted, raft.outbox.observations)):  # no replies, so it steps down
        raft.tick()
        assert raft.ticks < 100
    assert started[0].reason == "timeout"


def test_a_leader_that_is_elected_again_has_forgotten_its_transfer():
    raft = lead(member())
    raft.transfer_leadership(2)
    step(raft, Heartbeat, term=2)
    lead(raft).propose([b"accepted"])
    assert not of_type(TimeoutNow, ack(raft, 2, raft.last_index))


@pytest.mark.parametrize(("disconnected", "continues"), [(2, False), (3, True)])
def test_a_transfer_ends_only_if_its_target_disconnects(disconnected, continues):
    raft = lead(member())
    raft.transfer_leadership(2)
    raft.report_disconnected(disconnected)
    assert bool(of_type(TimeoutNow, ack(raft, 2, 1))) == continues


def test_a_transfer_ends_when_its_target_is_removed():
    raft = lead(member())
    raft.transfer_leadership(2)
    raft.apply_config_change(ConfigChangeKind.REMOVE, 2)
    assert raft.transfer is None


def test_repeating_a_transfer_does_not_block_writes_for_longer():
    raft = lead(member())
    for _ in range(raft.settings.election_ticks):
        raft.transfer_leadership(2)
        raft.tick()
    assert raft.transfer is None


def test_short_waits_for_the_disk_do_not_add_up_to_a_transfer():
    raft = lead(member())
    for _ in range(2 * raft.settings.election_ticks):
        raft.propose([b"put"])
        write = raft.ready()
        for follower in (2, 3):
            ack(raft, follower, raft.last_index)
        raft.tick()
        raft.persisted(write.sequence)
    assert raft.transfer is None


def test_a_leader_without_replies_steps_down_after_one_election_timeout():
    raft = lead(member(check_quorum=True))
    for _ in range(raft.settings.election_ticks):
        assert raft.role == "leader"
        raft.tick()
    assert raft.role == "follower"
