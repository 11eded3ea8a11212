"""A write that a running member has accepted is applied exactly once, whatever happens to the leader."""

import pytest

from miniraft import errors
from miniraft.pb.kv_pb2 import KeyValue
from miniraft.pb.rpc_pb2 import RangeRequest
from miniraft.raft.message import (
    AppendEntries,
    CommitNotice,
    ForwardProposals,
    Heartbeat,
    HeartbeatReply,
    ReadIndex,
)
from tests.member.harness import MemoryCluster
from tests.member.leases.helpers import replace_leader

CARRY_COMMIT_INDEX = (AppendEntries, CommitNotice, Heartbeat)


@pytest.fixture
def cluster():
    cluster = MemoryCluster(3)
    cluster.elect()
    return cluster


def versions(node, key=b"k"):
    """How often the key was written."""
    found = node.member.keyspace.range(RangeRequest(key=key))
    return [KeyValue.FromString(pair).version for pair in found.kvs]


def test_a_write_that_never_reached_the_old_leader_is_proposed_again(cluster):
    leader, follower, successor = cluster.nodes
    cluster.down.add(leader)
    follower.put("a", now_ms=cluster.now_ms)
    cluster.pump()
    assert "a" not in follower.answers.replies
    replace_leader(cluster, leader, successor)
    assert follower.answers.result("a").revision == 2
    assert versions(successor) == [1]


def test_a_withdrawn_write_is_not_proposed_again(cluster):
    """A user who got the error that there is no leader does not expect the value to appear later."""
    leader, follower, successor = cluster.nodes
    cluster.down.add(leader)
    for future in ("lost with the leader", "kept"):
        follower.put(future, key=future.encode(), now_ms=cluster.now_ms)
    cluster.pump()
    follower.member.report_disconnected(leader.member.member_id)
    follower.put("without a leader", key=b"without a leader", now_ms=cluster.now_ms)
    cluster.pump()
    for future in ("lost with the leader", "without a leader"):
        follower.member.requests.writes.withdraw(future)
    replace_leader(cluster, leader, successor)
    failed = {future: follower.answers.error(future) is not None for future in follower.answers.replies}
    assert failed == {"kept": False, "lost with the leader": True, "without a leader": True}
    assert [len(versions(successor, key)) for key in (b"lost with the leader", b"without a leader")] == [0, 0]
    assert follower.member.status().pending_proposals == 0


def test_a_write_that_is_withdrawn_too_late_is_pending_until_it_is_applied(cluster):
    """Admission control counts it for so long."""
    leader = cluster.nodes[0]
    lose, cluster.lose = cluster.lose, lambda message: type(message) is AppendEntries
    leader.put("a", now_ms=cluster.now_ms)
    cluster.pump()
    leader.member.requests.writes.withdraw("a")
    cluster.tick()
    assert "a" not in leader.answers.replies
    cluster.lose = lose
    for _ in range(20):
        cluster.tick()
    assert "a" in leader.answers.replies
    assert leader.answers.error("a") is None


def test_a_write_that_only_the_old_leader_appended_is_proposed_again(cluster):
    leader, follower, successor = cluster.nodes
    cluster.lose = lambda message: type(message) is AppendEntries
    follower.put("a", now_ms=cluster.now_ms)
    cluster.pump()
    assert leader.member.raft.last_index > leader.member.raft.committed
    cluster.lose = lambda message: False
    replace_leader(cluster, leader, successor)
    assert follower.answers.error("a") is None
    cluster.down.clear()
    cluster.tick(5)
    assert [versions(node) for node in cluster.nodes] == [[1], [1], [1]]


def test_a_write_that_the_old_leader_replicated_is_not_proposed_again(cluster):
    leader, follower, successor = cluster.nodes
    committed = leader.member.raft.committed
    cluster.lose = lambda message: type(message) in CARRY_COMMIT_INDEX and message.commit > committed
    follower.put("a", now_ms=cluster.now_ms)
    cluster.pump()
    assert leader.member.raft.committed > committed
    assert "a" not in follower.answers.replies
    cluster.lose = lambda message: False
    last_index = successor.member.raft.last_index
    replace_leader(cluster, leader, successor)
    assert follower.answers.error("a") is None
    assert versions(successor) == [1]
    assert successor.member.raft.last_index == last_index + 1, "the new leader's own entry"


def test_a_partitioned_leader_later_forwards_its_writes_to_its_successor(cluster):
    leader, _, successor = cluster.nodes
    cluster.down.add(leader)
    leader.put("a", now_ms=cluster.now_ms)
    cluster.pump()
    replace_leader(cluster, leader, successor)
    assert "a" not in leader.answers.replies
    cluster.down.clear()
    cluster.tick(3)
    assert leader.answers.error("a") is None
    assert [versions(node) for node in cluster.nodes] == [[1], [1], [1]]


def test_a_reelected_leader_commits_its_earlier_entries_once(cluster):
    leader, voter, _ = cluster.nodes
    cluster.lose = lambda message: type(message) is AppendEntries
    leader.put("a", now_ms=cluster.now_ms)
    cluster.pump()
    cluster.lose = lambda message: False
    own_id, term = leader.member.member_id, leader.member.raft.term
    leader.member.receive([HeartbeatReply(voter.member.member_id, own_id, term + 1)])
    assert leader.member.raft.role == "follower"
    for node in cluster.nodes[1:]:
        node.member.report_disconnected(own_id)
    leader.member.raft.campaign()
    cluster.tick(3)
    assert leader.member.raft.role == "leader"
    assert leader.answers.error("a") is None
    assert versions(leader) == [1]


def test_forwarded_proposals_of_an_earlier_term_are_ignored(cluster):
    leader, follower, successor = cluster.nodes
    late = []
    cluster.lose = lambda message: type(message) is ForwardProposals and not late.append(message)
    follower.put("a", now_ms=cluster.now_ms)
    cluster.pump()
    cluster.lose = lambda message: False
    replace_leader(cluster, leader, successor)
    assert follower.answers.error("a") is None
    cluster.down.clear()
    cluster.tick(3)
    successor.member.requests.transfer_leadership("back", leader.member.member_id, cluster.now_ms)
    cluster.pump()
    assert leader.member.raft.role == "leader"
    late[0].previous = 0  # as if it had been the first in its term: only the term shows that it is stale
    leader.member.receive(late)
    cluster.tick(3)
    assert versions(successor) == [1]


def test_lost_forwarded_proposals_are_resent_to_the_same_leader(cluster):
    leader, follower, _ = cluster.nodes
    lost = []
    cluster.lose = lambda message: type(message) is ForwardProposals and not lost and not lost.append(message)
    follower.put("a", now_ms=cluster.now_ms)
    cluster.pump()
    assert "a" not in follower.answers.replies
    cluster.tick(2)
    assert follower.answers.error("a") is None
    leader.member.receive(lost)
    cluster.tick()
    assert versions(leader) == [1]


def test_a_write_waits_for_a_leadership_transfer(cluster):
    leader, follower, target = cluster.nodes
    target.hold_log = True  # so that it takes a while
    leader.put("before", key=b"other", now_ms=cluster.now_ms)
    cluster.pump()
    leader.member.requests.transfer_leadership("move", target.member.member_id, cluster.now_ms)
    follower.put("a", now_ms=cluster.now_ms)
    cluster.tick(2)
    assert "a" not in follower.answers.replies
    cluster.release(target)
    cluster.tick(3)
    assert target.member.raft.role == "leader"
    assert follower.answers.error("a") is None
    assert versions(leader) == [1]


@pytest.mark.parametrize("is_committed", [False, True])
def test_a_write_that_may_be_in_a_snapshot_fails_early_and_is_not_proposed_again(is_committed):
    cluster = MemoryCluster(3, snapshot_count=5, catchup_entries=0)
    leader, lagging, successor = cluster.nodes
    cluster.elect()
    own_id = lagging.member.member_id
    cluster.lose = lambda message: (
        message.receiver == own_id or (type(message) is ForwardProposals and not is_committed)
    )
    lagging.put("a", now_ms=cluster.now_ms)
    cluster.pump()
    cluster.lose = lambda message: own_id in (message.receiver, message.sender)
    for node in (leader, successor):
        node.member.raft.timer.leader_gone = True
    leader.member.requests.transfer_leadership("move", successor.member.member_id, cluster.now_ms)
    cluster.pump()
    for number in range(10):
        successor.put(number, key=b"other", now_ms=cluster.now_ms)
        cluster.pump()
    for node in (leader, successor):
        node.commit_store()
    cluster.lose = lambda message: False
    cluster.tick(5)
    assert any(effects.install_snapshot for effects in lagging.effects)
    assert lagging.answers.error("a") == errors.TimedOutLeaderFailure
    cluster.tick(5)
    assert versions(lagging) == [1] * is_committed


def test_unanswered_forwarded_writes_are_bounded():
    cluster = MemoryCluster(3, max_buffered_bytes=1000)
    leader, follower, _ = cluster.nodes
    cluster.elect()
    cluster.down.add(leader)
    for number in range(20):
        follower.put(number, value=b"x" * 100, now_ms=cluster.now_ms)
        cluster.pump()
    refused = [number for number in range(20) if number in follower.answers.replies]
    assert 0 < len(refused) < 20
    assert {follower.answers.error(number) for number in refused} == {errors.TooManyRequests}


def test_a_read_is_retried_with_the_next_leader(cluster):
    leader, reader, successor = cluster.nodes
    cluster.lose = lambda message: type(message) is ReadIndex
    reader.member.requests.read_index("read", cluster.now_ms)
    cluster.pump()
    cluster.lose = lambda message: False
    replace_leader(cluster, leader, successor)
    assert reader.answers.error("read") is None


def test_waiting_writes_and_reads_go_to_a_new_leader_without_a_tick(cluster):
    leader, reader, successor = cluster.nodes
    cluster.lose = lambda message: type(message) is ReadIndex and message.receiver == leader.member.member_id
    reader.member.requests.read_index("read", cluster.now_ms)
    cluster.pump()
    leader.member.requests.transfer_leadership("move", successor.member.member_id, cluster.now_ms)
    leader.put("write", now_ms=cluster.now_ms)
    cluster.pump()
    assert leader.answers.result("write").revision == 2
    assert reader.answers.result("read") is None
