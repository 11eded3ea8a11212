"""What a member does whether it leads, follows or has no leader."""

from unittest.mock import Mock

import pytest

from miniraft import errors
from tests.member.driven import DrivenCluster
from tests.member.harness import TICK_MS


@pytest.fixture
def cluster():
    return DrivenCluster(snapshot_count=1, catchup_entries=0, token_ttl_ms=1000)


@pytest.fixture(params=["leader", "follower", "leaderless"])
def node(request, cluster):
    node = cluster.nodes[0 if request.param == "leader" else 1]
    if request.param == "leaderless":
        cluster.down.add(node)
        cluster.tick(20, nodes=[node])
        assert not node.member.raft.leader
    return node


def test_raft_learns_of_the_connection_to_each_peer(cluster, node, monkeypatch):
    peers = [other.member.member_id for other in cluster.nodes if other is not node]
    for event in ("connected", "disconnected", "unreachable", "receiving"):
        monkeypatch.setattr(type(node.member.raft), f"report_{event}", reported := Mock())
        for peer in peers:
            getattr(node.member, f"report_{event}")(peer)
        assert [call.args[0] for call in reported.call_args_list] == peers


def test_time_passes_for_watches_and_for_the_recognition_of_peers(cluster, node, monkeypatch):
    monkeypatch.setattr(type(node.member.watches), "pass_time", passed := Mock())
    monkeypatch.setattr(type(node.member.recognition), "tick", Mock(return_value="a split brain"))
    cluster.tick(nodes=[node])
    passed.assert_called_once_with(TICK_MS)
    assert node.stopped == "a split brain"


def test_an_unused_token_expires(cluster, node):
    tokens = node.member.authorization.tokens
    token = tokens.create("letters", 1, "ada")
    cluster.tick(20)
    assert tokens.use(token) is None


def test_a_commit_of_the_keyspace_is_recorded_and_lets_the_log_be_purged(cluster, node):
    stored = node.member.applied_snapshot
    node.driver.store_committed(stored.index)
    cluster.settle()
    assert (node.member.own_proposals.stored_index, node.driver.log_start) == (stored.index, stored)


def test_a_stop_answers_every_pending_request(cluster, node):
    cluster.down.add(node)
    for number in (0, 1):
        node.put(("write", number), now_ms=cluster.now_ms)
        node.member.requests.read_index(("read", number), cluster.now_ms)
        cluster.pump()
    node.member.stop()
    cluster.pump()
    answers = [node.answers.error((kind, number)) for kind in ("read", "write") for number in (0, 1)]
    assert answers == [errors.ServerStopped] * 4


def test_the_status_names_a_full_disk_and_a_stall_together(node):
    node.member.shortage = "no space"
    node.member.stalls.note("wal-sync-stalled", "a sync does not end")
    shown = " ".join(node.member.status().errors)
    assert "no space" in shown
    assert "a sync does not end" in shown
