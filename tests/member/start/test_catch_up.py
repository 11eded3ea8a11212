"""A member that starts holds clients back until it has applied what the cluster had committed by then."""

import pytest

from miniraft.member.start.catch_up import CatchUp
from miniraft.raft.message import AppendEntries, InstallSnapshot, ReadIndex, ReadIndexReply
from miniraft.raft.read_index import FAILED, ReadState
from tests.member.harness import TICKS_TO_TIMEOUT, FakeRaft, MemoryCluster


def cluster_with_a_late_member(**settings):
    """Returns a cluster, its leader, and a member that has heard nothing of its 20 writes."""
    cluster = MemoryCluster(3, **settings)
    late = cluster.nodes[2]
    cluster.down = {late}
    leader = cluster.elect()
    write(cluster, leader, 20)
    cluster.down = set()
    return cluster, leader, late


def write(cluster, leader, count):
    for _ in range(count):
        leader.put(object())
        cluster.pump()


def entries_for(node, above=0):
    return lambda message: (
        type(message) is AppendEntries
        and message.receiver == node.member.member_id
        and any(entry.index > above for entry in message.entries)
    )


@pytest.mark.parametrize("count", [1, 3])
def test_a_new_cluster_is_caught_up_without_a_tick_after_its_election(count):
    cluster = MemoryCluster(count)
    assert not any(node.member.is_caught_up for node in cluster.nodes)
    cluster.nodes[0].member.raft.campaign()
    cluster.pump()
    assert all(node.member.is_caught_up for node in cluster.nodes)


def test_applying_all_that_it_knows_to_be_committed_is_not_enough():
    cluster, leader, late = cluster_with_a_late_member(max_append_bytes=1)
    cluster.lose = entries_for(late, above=10)
    cluster.tick(5)
    raft = late.member.raft
    assert raft.leader
    assert raft.applied == raft.committed < leader.member.raft.committed
    assert not late.member.is_caught_up
    cluster.lose = lambda message: False
    cluster.tick(8)
    assert late.member.is_caught_up


@pytest.mark.parametrize("lost", [ReadIndex, ReadIndexReply])
def test_it_asks_again_at_the_next_tick_and_never_after_an_answer(lost):
    cluster, _, late = cluster_with_a_late_member()
    cluster.lose = lambda message: type(message) is lost
    cluster.tick(5)
    assert not late.member.is_caught_up
    cluster.lose = lambda message: False
    cluster.tick()
    assert late.member.is_caught_up
    sent = set()
    cluster.lose = lambda message: sent.add(type(message))
    cluster.tick(TICKS_TO_TIMEOUT + 1)
    assert ReadIndex not in sent


def test_an_index_that_took_long_to_apply_is_replaced_by_a_newer_one():
    cluster, leader, late = cluster_with_a_late_member(max_append_bytes=1)
    cluster.lose = entries_for(late)
    cluster.tick(2)
    first = leader.member.raft.committed
    write(cluster, leader, 5)
    cluster.tick(TICKS_TO_TIMEOUT)
    cluster.lose = entries_for(late, above=first)
    cluster.tick(8)
    assert late.member.raft.applied == first
    assert not late.member.is_caught_up


def test_a_snapshot_catches_it_up():
    cluster, leader, late = cluster_with_a_late_member(snapshot_count=5, catchup_entries=1)
    leader.commit_store()
    sent = set()
    cluster.lose = lambda message: sent.add(type(message))
    cluster.tick(8)
    assert InstallSnapshot in sent
    assert late.member.is_caught_up
    assert late.member.keyspace.revision == leader.member.keyspace.revision


def test_a_failed_request_gives_no_index_and_later_reads_do_not_raise_it():
    catch_up = CatchUp(lambda: 1, retry_ms=100, timeout_ms=7000)
    raft = FakeRaft()
    catch_up.answered([ReadState(1, FAILED), ReadState(2, 5), ReadState(3, 9)], 0)
    catch_up.ask(raft, 6999)
    catch_up.applied_up_to(4)
    assert not catch_up.is_done
    catch_up.applied_up_to(5)
    assert catch_up.is_done
    assert raft.read_contexts == []


def test_entries_that_are_committed_but_not_applied_do_not_count():
    cluster, leader, late = cluster_with_a_late_member()
    cluster.lose = lambda message: type(message) is ReadIndex
    cluster.tick(8)
    late.hold_log = True
    write(cluster, leader, 1)
    cluster.lose = lambda message: False
    cluster.tick(2)
    assert late.member.raft.committed == leader.member.raft.committed
    assert not late.member.is_caught_up
    cluster.release(late)
    assert late.member.is_caught_up
