"""Committed entries are checked and recorded in the same way, however they are batched."""

import pytest

from miniraft import errors
from miniraft.member.commands import RequestKind
from miniraft.member.config import Limits
from miniraft.member.position import load_position
from miniraft.pb import rpc_pb2 as rpc
from miniraft.pb.log_pb2 import ProposalHeader
from miniraft.storage.thresholds import Thresholds
from tests.member.harness import MemoryCluster, enable_authentication

PUT = rpc.PutRequest(key=b"k", value=b"v")
fast_paths = pytest.mark.parametrize(
    ("kind", "write"),
    [(RequestKind.PUT, PUT), (RequestKind.TXN, rpc.TxnRequest(success=[{"request_put": PUT}]))],
    ids=["put", "txn"],
)


@fast_paths
def test_an_entry_without_a_user_is_refused_even_right_after_one_of_root(kind, write):
    cluster = MemoryCluster(1)
    node = cluster.elect()
    enable_authentication(node)
    root = ProposalHeader(username="root", auth_revision=node.member.authorization.users.revision)
    node.propose("root", kind, write, root.SerializeToString())
    node.propose("anonymous", kind, write)
    cluster.pump()
    assert node.answers.error("anonymous") is errors.UserNameEmpty
    assert node.answers.result("root").revision == node.member.keyspace.revision == 2


@fast_paths
def test_an_entry_that_is_bound_to_another_term_has_no_effect(kind, write):
    cluster = MemoryCluster(1)
    node = cluster.elect()
    node.propose("stale", kind, write, ProposalHeader(leader_term=1).SerializeToString())
    cluster.pump()
    assert node.answers.error("stale") is errors.LeaderReplaced
    assert node.member.keyspace.revision == 1


def test_a_backlog_is_applied_in_steps_that_each_record_their_position():
    cluster = MemoryCluster(1, thresholds=Thresholds(step_entries=2))
    node = cluster.elect()
    before = node.member.raft.applied
    for number in range(5):
        node.put(number)
    cluster.step(node)
    for applied_count in (2, 4, 5):
        cluster.step(node)
        assert len(node.answers.replies) == applied_count
        assert load_position(node.store).index == before + applied_count
        assert node.effects[-1].is_unfinished == (applied_count < 5)


def test_a_compacted_log_starts_with_the_term_and_the_members_of_its_first_entry():
    cluster = MemoryCluster(1, snapshot_count=1, catchup_entries=0)
    node = cluster.elect()
    node.change_members("add", kind="ADD_LEARNER", member_id=77, peer_urls=["http://n2:2380"])
    cluster.pump()
    node.commit_store()
    start = node.member.drain().compacted_snapshot
    assert start == load_position(node.store)
    assert (start.term, start.config.learners) == (node.member.raft.term, (77,))


def test_beyond_the_quota_a_delete_works_and_a_failed_write_keeps_its_own_error():
    cluster = MemoryCluster(1, limits=Limits(quota_backend_bytes=1))
    node = cluster.elect()
    node.commit_store()
    node.propose("delete", RequestKind.DELETE_RANGE, rpc.DeleteRangeRequest(key=b"k"))
    node.propose("put", RequestKind.PUT, rpc.PutRequest(key=b"k", lease=7))
    cluster.tick(2)
    assert node.answers.error("delete") is None
    assert node.answers.error("put") is errors.LeaseNotFound
    assert node.member.alarms.all() == ()
