"""One test for each claim of the Raft paper, named after its section.

Figure 2 is in test_figure_2.py; Figures 7 and 8 are scripts.
"""

from __future__ import annotations

import pytest

from miniraft.raft.entry import Entry
from miniraft.raft.message import (
    AppendEntries,
    AppendEntriesRejection,
    AppendEntriesReply,
    ForwardProposals,
    Heartbeat,
    HeartbeatReply,
    InstallSnapshot,
    ReadIndex,
    RequestVote,
    RequestVoteReply,
    VoteResult,
)
from miniraft.raft.state import (
    ConfigChangeKind,
    ConfigState,
    InvariantViolation,
    ProposalDropped,
    RaftConfig,
    SnapshotMetadata,
)
from tests.raft.harness import RaftCluster, entries_of
from tests.raft.single import (
    BASIC_RAFT,
    LEADER_MESSAGES,
    MESSAGE_TYPES,
    ack,
    drain,
    lead,
    make_message,
    member,
    of_type,
    receive,
    step,
)


# Section 5 -----------------------------------------------------------------------------------
def test_5_1_the_term_never_decreases():
    raft = member(term=5)
    for kind in MESSAGE_TYPES:
        step(raft, kind, term=3)
    assert raft.term == 5


def test_5_2_each_election_has_a_new_random_timeout():
    raft = member(election_ticks=10)
    timeouts = set()
    for _ in range(300):
        before = raft.term
        ticks = 0
        while raft.term == before:
            raft.tick()
            ticks += 1
        timeouts.add(ticks)
    assert timeouts == set(range(10, 20))


def test_5_2_a_candidate_that_cannot_win_any_more_waits_as_a_follower():
    raft = member()
    raft.campaign()
    for voter in (2, 3):
        step(raft, RequestVoteReply, voter, term=1, campaign_term=1, result=VoteResult.LOG_BEHIND)
    assert (raft.role, raft.term) == ("follower", 1)


def test_5_3_a_follower_is_retried_until_it_has_everything():
    cluster = RaftCluster()
    cluster.elect(1)
    cluster.cut(3)
    cluster.propose(1, "a")
    cluster.propose(1, "b")
    cluster.tick(5, [1, 2])
    cluster.heal()
    cluster.tick(3, [1, 2])
    assert cluster.hosts[3].store.data == (b"a", b"b")


def test_5_3_backs_off_by_whole_terms():
    """A hundred entries of one wrong term cost one round, not a hundred."""
    leader_log = entries_of(1, *[3] * 100)
    follower_log = entries_of(1, *[2] * 100)
    cluster = RaftCluster((1, 2), logs={1: leader_log, 2: follower_log}, terms={1: 3, 2: 3})
    delivered = []
    cluster.on_deliver = delivered.append
    cluster.elect(1)
    assert len(of_type(AppendEntriesRejection, delivered)) <= 2
    assert of_type(AppendEntriesReply, delivered)
    assert cluster.hosts[1].log_terms() == cluster.hosts[2].log_terms()


def test_5_4_1_a_member_without_a_committed_entry_cannot_win():
    cluster = RaftCluster(**BASIC_RAFT)
    cluster.elect(1)
    cluster.cut(3)
    cluster.propose(1, "a")
    cluster.heal()
    cluster.hosts[1].crash()
    cluster[3].campaign()
    cluster.settle()
    assert cluster[3].role == "candidate"
    cluster.elect(2)
    assert cluster[3].role == "follower"


def test_5_5_repeated_messages_change_nothing():
    raft = member(term=1)
    append = {"term": 1, "entries": entries_of(1, 1), "commit": 1}
    step(raft, AppendEntries, **append)
    step(raft, AppendEntries, **append)
    assert (raft.last_index, raft.committed) == (2, 1)
    raft = lead(member())
    raft.propose([b"a"])
    for _ in range(3):
        ack(raft, 2, 1)
    assert raft.committed == 1


def test_5_5_a_crashed_member_is_brought_up_to_date():
    cluster = RaftCluster()
    cluster.elect(1)
    cluster.hosts[2].crash()
    cluster.propose(1, "a")
    cluster.hosts[2].start()
    cluster.tick(3)
    assert cluster.hosts[2].store.data == (b"a",)


def test_5_6_a_heartbeat_interval_is_shorter_than_the_election_timeout():
    with pytest.raises(ValueError, match="election_ticks 1 must exceed 1, the heartbeat interval"):
        RaftConfig(1, election_ticks=1)


# Section 6 and the thesis --------------------------------------------------------------------
def test_6_votes_are_refused_while_a_leader_is_heard_from():
    raft = member(check_quorum=True)
    step(raft, Heartbeat, 2, term=1)
    [reply] = step(raft, RequestVote, 3, term=5)
    assert (reply.result, raft.term) == (VoteResult.LEADER_ALIVE, 1)
    for _ in range(10):
        raft.tick()
    step(raft, RequestVote, 3, term=5)
    assert raft.term == 5


def test_6_a_removed_member_does_not_disrupt_the_cluster():
    cluster = RaftCluster((1, 2, 3))
    cluster.elect(1)
    cluster.change(1, ConfigChangeKind.REMOVE, 3)
    cluster.tick(12, [1, 2])
    log_end = {"last_index": 99, "last_term": 50}
    for message in (
        make_message(RequestVote, 3, term=50, **log_end),
        make_message(RequestVote, 3, term=50, pre_vote=True, **log_end),
        make_message(AppendEntriesReply, 3, term=50, match_index=99),
        make_message(AppendEntriesRejection, 3, term=50, previous_index=99),
        make_message(HeartbeatReply, 3, term=50),
        make_message(ForwardProposals, 3, term=50, entries=entries_of(50)),
        make_message(ReadIndex, 3, term=50),
    ):
        cluster[1].step(message)
        cluster.settle()
    assert (cluster[1].role, cluster[1].term) == ("leader", 1)


def test_thesis_4_1_quorums_of_one_change_and_the_next_overlap():
    raft = lead(member())
    with pytest.raises(ProposalDropped, match="committed nothing"):
        raft.propose_config_change(b"0 4")
    ack(raft, 2, 1)
    raft.propose_config_change(b"0 4")
    with pytest.raises(ProposalDropped, match="another membership change"):
        raft.propose_config_change(b"0 5")
    ack(raft, 2, 2)
    raft.apply_config_change(ConfigChangeKind.ADD_VOTER, 4)
    raft.propose_config_change(b"0 5")
    assert raft.config.voters == (1, 2, 3, 4)


def test_thesis_4_1_a_new_leader_waits_for_a_change_that_may_be_in_its_log():
    log = [*entries_of(1), Entry(1, 2, 1, b"0 4")]
    raft = lead(member(log, term=1))
    receive(raft, AppendEntriesReply, term=2, match_index=3)
    assert raft.committed == 2
    with pytest.raises(ProposalDropped, match="try again"):
        raft.propose_config_change(b"0 5")
    drain(raft)
    assert raft.committed == 3
    raft.propose_config_change(b"0 5")


def test_thesis_4_1_does_not_campaign_with_a_committed_change_unapplied():
    raft = member([*entries_of(1), Entry(1, 2, 1, b"0 4")], term=1, commit=2)
    raft.campaign()
    assert raft.role == "follower"
    drain(raft)
    raft.campaign()
    assert raft.role == "candidate"


def test_thesis_4_1_never_campaigns_two_changes_behind_after_a_restart():
    """The commit index on disk lags, but a second change in the log proves that the first is committed."""
    log = [Entry(1, 1, 1, b"0 4"), *entries_of(1, first=2), Entry(1, 3, 1, b"0 5")]
    raft = member(log, term=1)
    assert raft.committed == 1
    raft.campaign()
    assert raft.role == "follower"


def test_thesis_4_2_1_learners_count_in_no_quorum():
    cluster = RaftCluster((1, 2), (3,))
    cluster.elect(1)
    cluster.cut(2)
    cluster.propose(1, "a")
    assert cluster[3].last_index == cluster[1].last_index
    assert b"a" not in cluster.hosts[1].store.data
    cluster.tick(25)
    assert cluster[1].role == "follower"
    assert cluster[3].role == "follower"


def test_thesis_4_2_1_a_learner_that_does_not_know_of_its_promotion_still_votes():
    """Otherwise one failure could stop a cluster of three.

    The promoted member would wait to hear from a leader that cannot be elected without its vote.
    """
    cluster = RaftCluster((1, 2), (3,))
    cluster.elect(1)
    cluster.propose(1, "a")
    cluster.change(1, ConfigChangeKind.PROMOTE, 3)
    cluster.hosts[3].crash()
    cluster.hosts[3].start()  # it has the entry, but does not know that it is committed
    receive(cluster[3], RequestVote, term=2, last_index=99, last_term=1)
    cluster.hosts[3].run()
    assert [message.granted for message in cluster.hosts[3].sent] == [True]


def test_thesis_6_2_a_leader_without_a_quorum_steps_down():
    cluster = RaftCluster()
    cluster.elect(1)
    cluster.cut(1)
    cluster.tick(21, [1])
    assert (cluster[1].role, cluster[1].leader) == ("follower", 0)


def test_thesis_9_6_a_pre_vote_changes_no_term():
    raft = member(entries_of(1), term=1, pre_vote=True)
    raft.campaign()
    requests = drain(raft)
    assert {(type(m), m.pre_vote, m.term) for m in requests} == {(RequestVote, True, 2)}
    assert (raft.role, raft.term) == ("pre-candidate", 1)
    [reply] = step(raft, RequestVote, 2, term=7, last_index=1, last_term=1, pre_vote=True)
    assert (reply.granted, reply.term, raft.term) == (True, 1, 1)


# Section 7 -----------------------------------------------------------------------------------
def test_7_a_snapshot_that_the_log_already_covers_keeps_what_follows():
    config = ConfigState((1, 2, 3))
    raft = member(entries_of(1, 1, 1, 1), term=1)
    [reply] = step(raft, InstallSnapshot, term=1, snapshot=SnapshotMetadata(2, 1, config))
    assert (raft.committed, raft.last_index, reply.match_index) == (2, 4, 2)


def test_7_a_snapshot_that_conflicts_discards_the_whole_log():
    config = ConfigState((1, 2, 3, 4))
    raft = member(entries_of(1, 1, 1, 1), term=1)
    receive(raft, InstallSnapshot, term=3, snapshot=SnapshotMetadata(2, 3, config))
    ready = raft.ready()
    assert ready.snapshot == SnapshotMetadata(2, 3, config)
    assert not ready.entries
    raft.persisted(ready.sequence)
    raft.snapshot_installed(ready.snapshot)
    assert (raft.first_index, raft.last_index, raft.committed, raft.applied, raft.durable) == (3, 2, 2, 2, 2)
    assert raft.config == config
    assert [message.match_index for message in drain(raft)] == [2]


def test_7_an_old_snapshot_changes_nothing():
    raft = member(entries_of(1, 1, 1), term=1, commit=3)
    [reply] = step(raft, InstallSnapshot, term=1, snapshot=SnapshotMetadata(2, 1, ConfigState((1,))))
    assert (reply.match_index, raft.committed, raft.config.voters) == (3, 3, (1, 2, 3))


def test_7_compaction_keeps_the_term_of_the_last_compacted_entry():
    raft = member(entries_of(1, 2, 2), term=2, commit=3)
    drain(raft)
    raft.compact(3)
    assert (raft.first_index, raft.last_index) == (4, 3)
    [reply] = step(
        raft, AppendEntries, term=2, previous_index=3, previous_term=2, entries=entries_of(2, first=4)
    )
    assert reply == AppendEntriesReply(1, 2, 2, 4)


# Section 8 -----------------------------------------------------------------------------------
def test_8_a_leader_opens_its_term_with_a_no_op():
    raft = lead(member(entries_of(1), term=1))
    assert raft.last_index == 2
    ack(raft, 2, 2)
    assert raft.committed == 2


def test_8_no_read_before_an_entry_of_the_current_term_is_committed():
    raft = lead(member())
    raft.read_index(7)
    assert not of_type(Heartbeat, drain(raft))
    receive(raft, AppendEntriesReply, term=1, match_index=1)
    ready = raft.ready()
    assert {message.read_round for message in of_type(Heartbeat, ready.messages)} == {1}


def test_8_a_read_needs_a_majority_that_still_follows():
    raft = lead(member(voters=(1, 2, 3, 4, 5)))
    for follower in (2, 3):
        ack(raft, follower, 1)
    raft.read_index(7)
    drain(raft)
    for sender, context in ((2, 0), (2, 1), (2, 1)):
        receive(raft, HeartbeatReply, sender, term=1, read_round=context)
        assert raft.ready() is None
    receive(raft, HeartbeatReply, 3, term=1, read_round=1)
    assert raft.ready().read_states == [(7, 1)]


# Figure 3 ------------------------------------------------------------------------------------
def test_figure_3_election_safety_a_second_leader_of_a_term_is_a_violation():
    raft = lead(member())
    with pytest.raises(InvariantViolation, match="two leaders in term 1: 1 and 2"):
        step(raft, AppendEntries, term=1)
    raft = member()
    step(raft, Heartbeat, 2, term=1)
    with pytest.raises(InvariantViolation, match="two leaders in term 1: 2 and 3"):
        step(raft, Heartbeat, 3, term=1)


def test_figure_3_leader_append_only():
    raft = lead(member(entries_of(1, 1, 1), term=1))
    before = raft.log.slice(1, raft.last_index)
    for kind in MESSAGE_TYPES:
        if kind not in LEADER_MESSAGES:
            step(raft, kind, term=raft.term)
    step(raft, AppendEntriesRejection, term=raft.term, previous_index=1)
    assert raft.log.slice(1, len(before)) == before
    assert raft.role == "leader"


def test_figure_3_log_matching_same_index_and_term_means_the_same_log():
    logs = {1: entries_of(1, 1, 2), 2: entries_of(1, 1, 1, 1), 3: entries_of(1)}
    cluster = RaftCluster((1, 2, 3), logs=logs, terms={1: 2, 2: 1, 3: 1})
    cluster.elect(1)
    logs = [cluster[number].log for number in (1, 2, 3)]
    assert logs[0].last_index == 4
    assert len({tuple(log.slice(1, 4)) for log in logs}) == 1


def test_figure_3_leader_completeness_a_committed_entry_is_in_every_later_leaders_log():
    cluster = RaftCluster((1, 2, 3, 4, 5))
    cluster.elect(1)
    cluster.cut(4, 5)
    cluster.propose(1, "a")
    cluster.hosts[1].crash()
    cluster.heal()
    for _ in range(40):
        cluster.tick()
        if cluster.leader():
            break
    assert b"a" in [entry.data for entry in cluster[cluster.leader()].log.slice(1, 2)]


def test_figure_3_state_machine_safety_overwriting_a_committed_entry_is_a_violation():
    raft = member(entries_of(1, 1), term=1, commit=2)
    with pytest.raises(InvariantViolation, match="entry 2 is committed with term 1"):
        step(raft, AppendEntries, term=2, previous_index=0, entries=entries_of(1, 2))
