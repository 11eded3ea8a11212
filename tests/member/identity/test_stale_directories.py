"""What a member records while it catches up, and how a split brain with the same ids is detected."""

from random import Random

import pytest

from miniraft.member.identity.ids import new_identity
from miniraft.member.identity.introduction import Introduction, Record
from miniraft.member.identity.log_summary import LogSummary, are_out_of_order, contradicts, summarise
from miniraft.member.identity.stale_directories import is_stale
from miniraft.raft.entry import Entry
from miniraft.raft.message import AppendEntries, Heartbeat
from tests.member.harness import MemoryCluster
from tests.raft.harness import Cluster


def told_by_its_leader(can_store):
    cluster = MemoryCluster()
    leader, follower = cluster.elect().member, cluster.nodes[1]
    member, stored = follower.member, []
    member.recognition.store_identity = lambda directory: stored.append(directory.is_catching_up) or can_store
    member.receive(
        [Heartbeat(leader.member_id, member.member_id, leader.raft.term, leader.raft.last_index + 1)]
    )
    cluster.pump()
    return cluster, follower, stored


def test_the_beginning_and_the_end_of_a_recovery_are_recorded():
    cluster, follower, stored = told_by_its_leader(can_store=True)
    assert stored == [True]
    assert follower.member.status().errors == ("catching up from a stale copy, without a vote",)
    cluster.tick(3)
    assert (stored, follower.stopped, follower.member.status().errors) == ([True, False], "", ())


def test_a_member_that_cannot_record_a_recovery_stops():
    _, follower, _ = told_by_its_leader(can_store=False)
    assert "cannot record that in member/identity" in follower.stopped


@pytest.mark.parametrize(("held_index", "is_copy"), [(5, True), (8, False), (None, False)])
def test_a_copy_is_recognised_by_its_commit_index_however_long_its_log_is(held_index, is_copy):
    witness = Introduction(1, 2, "n2", records=(Record(1, held_index=8),))
    assert is_stale(Introduction(1, 1, "n1", last_index=60, held_index=held_index), witness) == is_copy


def test_a_member_reports_only_what_a_crash_cannot_take():
    cluster = MemoryCluster(directory=new_identity(Random(1), is_established=True))
    node = cluster.elect()
    cluster.tick(3)
    assert node.member.cluster.member(node.member.member_id).held_index == 0
    node.commit_store()
    stored = node.member.raft.applied
    cluster.tick(3)
    assert node.member.cluster.member(node.member.member_id).held_index == stored


def test_a_recorded_recovery_goes_on_after_a_restart():
    identity = MemoryCluster().nodes[0].config.directory._replace(is_catching_up=True)
    assert MemoryCluster(directory=identity).nodes[0].member.raft.recovery is not None


def test_a_sole_voter_waits_for_callers_before_it_leads():
    cluster = MemoryCluster(1, alone_wait_ms=4000)
    config, raft = cluster.nodes[0].config, cluster.nodes[0].member.raft
    cluster.tick(config.alone_wait_ms // config.tick_ms - 1)
    assert not raft.leader
    cluster.tick()
    assert raft.leader


def test_a_member_that_its_leader_contradicts_says_what_to_do():
    cluster = MemoryCluster()
    leader, follower = cluster.elect().member, cluster.nodes[1].member
    term = leader.raft.term + 1
    follower.receive([AppendEntries(leader.member_id, follower.member_id, term, 2, term, 0)])
    reason = follower.drain().stop_reason
    assert "has data that has diverged from its cluster's" in reason
    assert f"etcdctl member remove {follower.member_id:x}" in reason


def raft_with(entries, committed):
    """`entries`: a digit for the term, and a letter for the request, if any."""
    log = [Entry(int(word[0]), index, 0, word[1:].encode()) for index, word in enumerate(entries.split(), 1)]
    raft = Cluster(logs={1: log}, terms={1: 9})[1]
    raft.log.commit_to(committed)
    return raft


@pytest.mark.parametrize(
    ("entries", "committed", "is_other"),
    [
        ("1a 1b", 2, False),
        ("1a 1b 2 2c 2d 2e", 3, False),
        ("1a 1b 1x 1y", 2, False),  # the end of a deposed leader's log
        ("1a 1b 1x", 3, True),
        ("1a 1b 2 2x", 2, True),  # two leaders in term 2
        ("1a 1x 2", 3, True),  # the empty entries are equal
    ],
)
def test_a_longer_log_tells_whether_another_belongs_to_its_history(entries, committed, is_other):
    longer = raft_with("1a 1b 2 2c 2d", 5)
    assert contradicts(longer.log, summarise(raft_with(entries, committed))) == is_other


def test_fewer_committed_entries_of_a_later_term_are_another_history():
    def at(index, term):
        return LogSummary(commit_index=index, commit_term=term)

    assert are_out_of_order(at(5, 3), at(900, 2))
    assert are_out_of_order(at(900, 2), at(5, 3))
    assert not are_out_of_order(at(5, 2), at(900, 3))
    assert not are_out_of_order(at(5, 3), LogSummary())
