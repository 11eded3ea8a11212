"""A write that a living member has accepted is done, once, whatever becomes of the leader it was given to."""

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
from tests.member.harness import Wired

TELLS_COMMIT = (AppendEntries, CommitNotice, Heartbeat)


@pytest.fixture
def cluster():
    cluster = Wired(3)
    cluster.elect()
    return cluster


def replace(cluster, leader, successor):
    """The leader's process ends, as the others notice, and one of them is elected."""
    cluster.down.add(leader)
    for node in cluster.nodes:
        node.member.report_disconnected(leader.member.member_id)
    successor.member.raft.campaign()
    cluster.pump()
    cluster.tick(3)
    assert successor.member.raft.role == "leader"


def versions(node, key=b"k"):
    """How often the key was written."""
    found = node.member.keyspace.range(RangeRequest(key=key))
    return [KeyValue.FromString(pair).version for pair in found.kvs]


def test_what_the_dead_leader_never_got_is_given_to_the_next(cluster):
    leader, follower, successor = cluster.nodes
    cluster.down.add(leader)
    follower.put("a", now_ms=cluster.now_ms)
    cluster.pump()
    assert "a" not in follower.answers.replies
    replace(cluster, leader, successor)
    assert follower.answers.result("a").revision == 2
    assert versions(successor) == [1]


def test_what_its_client_has_given_up_is_not_given_to_the_next(cluster):
    """Nobody would expect it any more, least of all a user who was told that there is no leader."""
    leader, follower, successor = cluster.nodes
    cluster.down.add(leader)
    for handle in ("lost with the leader", "kept"):
        follower.put(handle, key=handle.encode(), now_ms=cluster.now_ms)
    cluster.pump()
    follower.member.report_disconnected(leader.member.member_id)
    follower.put("without a leader", key=b"without a leader", now_ms=cluster.now_ms)
    cluster.pump()
    for handle in ("lost with the leader", "without a leader"):
        follower.member.requests.writes.withdraw(handle)
    replace(cluster, leader, successor)
    assert set(follower.answers.replies) == {"kept"}
    assert [len(versions(successor, key)) for key in (b"lost with the leader", b"without a leader")] == [0, 0]
    assert follower.member.status().pending_proposals == 0


def test_what_the_dead_leader_appended_alone_is_given_to_the_next(cluster):
    leader, follower, successor = cluster.nodes
    cluster.lose = lambda message: type(message) is AppendEntries
    follower.put("a", now_ms=cluster.now_ms)
    cluster.pump()
    assert leader.member.raft.last_index > leader.member.raft.committed
    cluster.lose = lambda message: False
    replace(cluster, leader, successor)
    assert follower.answers.error("a") is None
    cluster.down.clear()
    cluster.tick(5)
    assert [versions(node) for node in cluster.nodes] == [[1], [1], [1]]


def test_what_the_dead_leader_replicated_is_not_proposed_again(cluster):
    leader, follower, successor = cluster.nodes
    committed = leader.member.raft.committed
    cluster.lose = lambda message: type(message) in TELLS_COMMIT and message.commit > committed
    follower.put("a", now_ms=cluster.now_ms)
    cluster.pump()
    assert leader.member.raft.committed > committed
    assert "a" not in follower.answers.replies
    cluster.lose = lambda message: False
    last_index = successor.member.raft.last_index
    replace(cluster, leader, successor)
    assert follower.answers.error("a") is None
    assert versions(successor) == [1]
    assert successor.member.raft.last_index == last_index + 1, "the new leader's own entry"


def test_a_leader_that_was_cut_off_and_lives_on_has_its_writes_done_by_the_next(cluster):
    leader, _, successor = cluster.nodes
    cluster.down.add(leader)
    leader.put("a", now_ms=cluster.now_ms)
    cluster.pump()
    replace(cluster, leader, successor)
    assert "a" not in leader.answers.replies
    cluster.down.clear()
    cluster.tick(3)
    assert leader.answers.error("a") is None
    assert [versions(node) for node in cluster.nodes] == [[1], [1], [1]]


def test_a_leader_that_is_elected_again_has_its_entries_still(cluster):
    leader, voter, _ = cluster.nodes
    cluster.lose = lambda message: type(message) is AppendEntries
    leader.put("a", now_ms=cluster.now_ms)
    cluster.pump()
    cluster.lose = lambda message: False
    own_id, term = leader.member.member_id, leader.member.raft.term
    leader.member.receive(
        [HeartbeatReply(voter.member.member_id, own_id, term + 1)]
    )  # it hears of a new term
    assert leader.member.raft.role == "follower"
    for node in cluster.nodes[1:]:
        node.member.report_disconnected(own_id)
    leader.member.raft.campaign()
    cluster.tick(3)
    assert leader.member.raft.role == "leader"
    assert leader.answers.error("a") is None
    assert versions(leader) == [1]


def test_a_message_that_arrives_terms_later_counts_for_nothing(cluster):
    leader, follower, successor = cluster.nodes
    late = []
    cluster.lose = lambda message: type(message) is ForwardProposals and not late.append(message)
    follower.put("a", now_ms=cluster.now_ms)
    cluster.pump()
    cluster.lose = lambda message: False
    replace(cluster, leader, successor)
    assert follower.answers.error("a") is None
    cluster.down.clear()
    cluster.tick(3)
    successor.member.requests.transfer_leadership("back", leader.member.member_id, cluster.now_ms)
    cluster.pump()
    assert leader.member.raft.role == "leader"
    late[0].previous = 0  # as if it had been the first in its term: nothing else would tell that it is late
    leader.member.receive(late)
    cluster.tick(3)
    assert versions(successor) == [1]


def test_a_lost_message_is_made_up_for_while_the_leader_lives(cluster):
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


def test_a_write_waits_out_a_handover(cluster):
    leader, follower, target = cluster.nodes
    leader.hold_log = False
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
def test_what_a_snapshot_may_hold_ends_soon_and_is_not_proposed_again(is_committed):
    cluster = Wired(3, snapshot_count=5, catchup_entries=0)
    leader, behind, successor = cluster.nodes
    cluster.elect()
    own_id = behind.member.member_id
    cluster.lose = lambda message: (
        message.receiver == own_id or (type(message) is ForwardProposals and not is_committed)
    )
    behind.put("a", now_ms=cluster.now_ms)
    cluster.pump()
    cluster.lose = lambda message: own_id in (message.receiver, message.sender)
    for node in (leader, successor):
        node.member.raft.leader_gone = True
    leader.member.requests.transfer_leadership("move", successor.member.member_id, cluster.now_ms)
    cluster.pump()
    for number in range(10):
        successor.put(number, key=b"other", now_ms=cluster.now_ms)
        cluster.pump()
    for node in (leader, successor):
        node.commit_store()
    cluster.lose = lambda message: False
    cluster.tick(5)
    assert any(effects.install_snapshot for effects in behind.effects)
    assert behind.answers.error("a") == errors.TimedOutLeaderFailure
    cluster.tick(5)
    assert versions(behind) == [1] * is_committed


def test_what_waits_for_an_answer_is_bounded():
    cluster = Wired(3, max_buffered_bytes=1000)
    leader, follower, _ = cluster.nodes
    cluster.elect()
    cluster.down.add(leader)
    for number in range(20):
        follower.put(number, value=b"x" * 100, now_ms=cluster.now_ms)
        cluster.pump()
    refused = [number for number in range(20) if number in follower.answers.replies]
    assert 0 < len(refused) < 20
    assert {follower.answers.error(number) for number in refused} == {errors.TooManyRequests}


def test_a_read_is_asked_of_the_next_leader(cluster):
    leader, reader, successor = cluster.nodes
    cluster.lose = lambda message: type(message) is ReadIndex
    reader.member.requests.read_index("read", cluster.now_ms)
    cluster.pump()
    cluster.lose = lambda message: False
    replace(cluster, leader, successor)
    assert reader.answers.error("read") is None
