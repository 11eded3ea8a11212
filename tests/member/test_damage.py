"""A member that finds damage in its keyspace stops before it can serve damaged data."""

from random import Random

import pytest

from miniraft.errors import ServerStopped
from miniraft.member.commands import RequestKind
from miniraft.pb.rpc_pb2 import CompactionRequest, PutRequest
from miniraft.storage.store import Bucket, StoreDamaged
from tests.member.harness import MemoryCluster


def damaged_follower(*values):
    """Puts the values in one key and damages a revision on a follower; returns cluster, leader, follower."""
    cluster = MemoryCluster()
    leader = cluster.elect()
    for value in values:
        leader.put(value, b"a", value)
        cluster.pump()
    follower = cluster.nodes[1]
    cluster.tick()
    follower.commit_store()
    follower.store.damage_value(Random(1), [Bucket.KEY])
    return cluster, leader, follower


def test_an_entry_that_reads_a_damaged_value_stops_only_that_member():
    cluster, leader, follower = damaged_follower(b"1")
    request = PutRequest(key=b"a", value=b"2", prev_kv=True).SerializeToString()
    follower.member.requests.propose("asked", RequestKind.PUT, request, b"", cluster.now_ms)
    cluster.pump()
    assert "is damaged" in follower.stopped
    assert follower.answers.error("asked").message == ServerStopped.message
    assert isinstance(follower.store.failure, StoreDamaged)
    assert (leader.stopped, cluster.nodes[2].stopped) == ("", "")
    assert leader.member.keyspace.revision == cluster.nodes[2].member.keyspace.revision == 3


def test_a_compaction_that_finds_damage_stops_the_member():
    cluster, leader, follower = damaged_follower(b"1", b"2")
    request = CompactionRequest(revision=3).SerializeToString()
    leader.member.requests.propose("compact", RequestKind.COMPACT, request, b"", cluster.now_ms)
    cluster.pump()
    cluster.tick(2)
    assert "is damaged" in follower.stopped
    assert leader.stopped == ""


def test_damage_that_a_read_has_found_stops_the_member_even_at_an_empty_entry():
    cluster, leader, follower = damaged_follower(b"1")
    with pytest.raises(StoreDamaged):
        follower.member.keyspace.get(b"a")
    leader.member.raft.propose([b""])
    cluster.pump()
    assert "is damaged" in follower.stopped
    assert leader.stopped == ""
