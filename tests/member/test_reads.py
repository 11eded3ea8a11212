"""Linearizable reads in a cluster: batching, retries and timeouts."""

import pytest

from miniraft import errors
from miniraft.raft.message import AppendEntries, ReadIndex
from tests.member.harness import TICKS_TO_TIMEOUT, MemoryCluster


@pytest.mark.parametrize("number", [0, 1])
def test_linearizable_read_sees_what_was_acknowledged_elsewhere(number):
    cluster = MemoryCluster(3)
    leader = cluster.elect()
    reader = cluster.nodes[number]
    cluster.lose = lambda message: message.receiver == reader.member.member_id
    leader.put("a", value=b"new")
    if reader is not leader:
        cluster.pump()
        assert leader.answers.result("a").revision == 2
        assert reader.member.keyspace.revision == 1
    reader.member.requests.read_index("read", cluster.now_ms)
    cluster.pump()
    assert "read" not in reader.answers.replies
    cluster.lose = lambda message: False
    cluster.tick(8)
    assert reader.answers.result("read") is None
    assert reader.member.keyspace.revision == 2


def test_a_confirmed_read_waits_until_the_follower_has_applied_its_read_index():
    cluster = MemoryCluster(3)
    leader, follower = cluster.elect(), cluster.nodes[1]
    cluster.lose = lambda message: (
        type(message) is AppendEntries and message.receiver == follower.member.member_id
    )
    leader.put("a")
    cluster.pump()
    assert leader.answers.result("a").revision == 2
    follower.member.requests.read_index("read", cluster.now_ms)
    cluster.tick(2)
    assert "read" not in follower.answers.replies
    cluster.lose = lambda message: False
    cluster.tick(8)
    assert follower.answers.result("read") is None
    assert follower.member.keyspace.revision == 2


def test_many_reads_share_one_round():
    cluster = MemoryCluster(3)
    cluster.elect()
    follower = cluster.nodes[1]
    asked = []
    cluster.lose = lambda message: type(message) is ReadIndex and bool(asked.append(message))
    for number in range(50):
        follower.member.requests.read_index(number, cluster.now_ms)
    cluster.pump()
    assert len(asked) == 1
    assert all(follower.answers.error(number) is None for number in range(50))


def test_a_lost_read_index_request_is_retried():
    cluster = MemoryCluster(3)
    cluster.elect()
    follower = cluster.nodes[1]
    cluster.lose = lambda message: type(message) is ReadIndex
    follower.member.requests.read_index("a", cluster.now_ms)
    cluster.pump()
    cluster.lose = lambda message: False
    cluster.tick(4)
    assert "a" not in follower.answers.replies
    cluster.tick(8)
    assert follower.answers.error("a") is None


def test_read_without_leader_times_out():
    cluster = MemoryCluster(3)
    cluster.down.update(cluster.nodes)
    node = cluster.nodes[0]
    node.member.requests.read_index("a", 0)
    cluster.tick(TICKS_TO_TIMEOUT)
    assert node.answers.error("a") == errors.TimedOut


def test_read_that_waited_for_an_election_is_served_by_the_new_leader():
    cluster = MemoryCluster(3)
    node = cluster.nodes[1]
    node.member.requests.read_index("a", 0)
    cluster.pump()
    cluster.elect()
    assert node.answers.result("a") is None


def test_a_pending_read_survives_an_election_after_a_partition():
    cluster = MemoryCluster(3)
    leader = cluster.elect()
    other = cluster.nodes[1]
    cluster.lose = lambda message: type(message) is ReadIndex
    other.member.requests.read_index("a", cluster.now_ms)
    cluster.pump()
    cluster.down.add(leader)
    for _ in range(60):
        cluster.tick(1)
        if "a" in other.answers.replies:
            break
    cluster.lose = lambda message: False
    cluster.pump()
    assert other.answers.result("a") is None


def test_no_two_rounds_share_a_context_whatever_they_are_for_and_whenever_the_member_started(monkeypatch):
    """Otherwise the response to an earlier round would confirm a later one."""
    cluster = MemoryCluster(1)
    member = cluster.nodes[0].member
    contexts = []
    monkeypatch.setattr(type(member.raft), "read_index", lambda _raft, context: contexts.append(context))
    cluster.pump()  # it asks how far it has to catch up
    member.requests.read_index("read", 0)
    member.requests.ask_about_leases("renewal", [7], 0, renew=True)
    cluster.pump()
    assert len(set(contexts)) == 3
    assert min(contexts) >= member.start_id
