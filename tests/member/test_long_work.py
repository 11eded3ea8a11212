"""Long requests are applied in steps, with heartbeats and other requests in between."""

import pytest

from miniraft.member.commands import RequestKind
from miniraft.pb.rpc_pb2 import (
    DeleteRangeRequest,
    LeaseGrantRequest,
    LeaseRevokeRequest,
    PutRequest,
    RangeRequest,
)
from miniraft.raft.message import CommitNotice
from miniraft.storage.thresholds import Thresholds
from tests.member.harness import MemoryCluster
from tests.member.long_work import begin

KEYS = 5000
EVERYTHING = {"key": b"\0", "range_end": b"\0"}


def filled(lease=0):
    """Returns a cluster whose members have many keys, and its leader."""
    cluster = MemoryCluster()
    leader = cluster.elect()
    if lease:
        grant = LeaseGrantRequest(ID=lease, TTL=60)
        leader.member.requests.propose("grant", RequestKind.LEASE_GRANT, grant.SerializeToString(), b"", 0)
        cluster.pump()
    for number in range(KEYS):
        put = PutRequest(key=b"k%05d" % number, value=b"v", lease=lease)
        leader.member.requests.propose(number, RequestKind.PUT, put.SerializeToString(), b"", 0)
    cluster.pump()
    cluster.tick()
    for node in cluster.nodes:
        node.commit_store()
    return cluster, leader


def count(node):
    return node.member.keyspace.range(RangeRequest(**EVERYTHING, count_only=True)).count


def test_heartbeats_and_reads_continue_during_a_large_delete():
    cluster, leader = filled()
    begin(cluster, leader, RequestKind.DELETE_RANGE, DeleteRangeRequest(**EVERYTHING))
    steps = 0
    while leader.effects[-1].is_unfinished:
        steps += 1
        assert count(leader) == KEYS, "all or nothing"
        assert leader.store.begin_commit() is None, "a partial delete is never committed"
        cluster.now_ms += 100
        leader.member.tick(cluster.now_ms)
        cluster.step(leader)
        assert leader.effects[-1].messages, "followers hear from their leader"
    assert steps >= KEYS // 1000
    assert leader.answers.result("long").deleted == KEYS
    cluster.pump()
    assert [count(node) for node in cluster.nodes] == [0, 0, 0]
    assert leader.member.raft.role == "leader"


def test_a_put_waits_for_earlier_entries():
    cluster, leader = filled()
    begin(cluster, leader, RequestKind.DELETE_RANGE, DeleteRangeRequest(**EVERYTHING))
    leader.put("later", b"k00001")
    cluster.step(leader)
    assert "later" not in leader.answers.replies
    cluster.pump()
    assert leader.answers.result("later").revision == leader.answers.result("long").revision + 1
    assert [count(node) for node in cluster.nodes] == [1, 1, 1]


def test_a_lease_with_many_keys_is_revoked_in_steps():
    cluster, leader = filled(lease=7)
    begin(cluster, leader, RequestKind.LEASE_REVOKE, LeaseRevokeRequest(ID=7))
    cluster.pump()
    assert leader.answers.result("long").deleted == KEYS
    assert [list(node.member.leases()) for node in cluster.nodes] == [[], [], []]


def test_a_member_that_stops_during_a_delete_commits_none_of_it():
    cluster, leader = filled()
    begin(cluster, leader, RequestKind.DELETE_RANGE, DeleteRangeRequest(**EVERYTHING))
    leader.member.stop()
    cluster.step(leader)
    assert leader.answers.error("long") is not None
    assert leader.store.begin_commit() is None


def test_entries_go_to_the_disk_before_earlier_ones_are_applied():
    """Otherwise the acknowledgement of an entry would wait for the keyspace as well as for the disk."""
    cluster = MemoryCluster()
    leader = cluster.elect()
    follower = cluster.nodes[1]
    cluster.lose = lambda message: type(message) is CommitNotice
    leader.put("first", b"1")
    cluster.pump()
    assert count(follower) == 0, "it has the entry, and does not know that it is committed"
    leader.put("second", b"2")
    cluster.step(leader)
    cluster.step(follower)
    assert follower.effects[-1].persist.entries
    assert follower.effects[-1].is_unfinished
    assert count(follower) == 0
    cluster.step(follower)
    assert count(follower) == 1


def test_a_long_write_is_logged_after_two_election_timeouts_but_a_backlog_is_not():
    cluster = MemoryCluster(1, thresholds=Thresholds(step_keys=1, step_entries=1))
    node = cluster.elect()

    def logged_in(tick_count):
        causes = []
        for _ in range(tick_count):
            cluster.step(node)
            node.member.tick(cluster.now_ms)
            causes += [line.cause for line in node.member.stalls.lines]
        return causes

    for number in range(30):
        node.put(number, b"k%d" % number)
    assert logged_in(60) == []
    node.propose("long", RequestKind.DELETE_RANGE, DeleteRangeRequest(**EVERYTHING))
    assert logged_in(20) == []
    assert logged_in(1) == ["long-apply"]
    assert node.member.status().errors == ()


@pytest.mark.parametrize("put_count", [0, 1, 2])
def test_only_the_entries_before_a_long_write_count_as_applied_during_it(put_count):
    cluster = MemoryCluster(1, thresholds=Thresholds(step_keys=1))
    node = cluster.elect()
    for number in range(5):
        node.put(object(), b"k%d" % number)
    cluster.pump()
    before = node.member.raft.applied
    for number in range(put_count):
        node.put(number)
    begin(cluster, node, RequestKind.DELETE_RANGE, DeleteRangeRequest(**EVERYTHING))
    assert node.member.raft.applied == before + put_count
    node.member.requests.read_index("read", cluster.now_ms)
    cluster.pump()
    assert [*node.answers.replies][-2:] == ["long", "read"]
