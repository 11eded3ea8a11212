"""After a member has installed the leader's snapshot, all its parts work with the new data."""

import pytest

from miniraft import errors
from miniraft.api.direct import DirectStreamCall
from miniraft.member.commands import RequestKind
from miniraft.member.config import Limits
from miniraft.member.position import load_position
from miniraft.pb import rpc_pb2 as rpc
from miniraft.raft.message import InstallSnapshot
from miniraft.raft.quorum import majority
from miniraft.storage.keyspace.keyspace import Keyspace
from miniraft.storage.thresholds import Thresholds
from tests.member.driven import DrivenCluster, error_of
from tests.member.harness import ANN_TOKEN, enable_authentication


class Lagging(DrivenCluster):
    """A minority with the node `late` is partitioned, and has missed a put."""

    def __init__(self, **settings):
        super().__init__(snapshot_count=1, catchup_entries=0, **settings)
        self.leader, *_, self.late = self.nodes
        self.down = set(self.nodes[majority(len(self.nodes)) :])
        self.leader.put("missed")
        self.pump()

    def send_snapshot(self):
        """Returns the metadata of the snapshot, which `late` has received but not handled."""
        self.leader.commit_store()
        snapshot = self.leader.member.applied_snapshot
        ids = self.leader.member.member_id, self.late.member.member_id
        self.down.remove(self.late)
        self.send(self.leader, [InstallSnapshot(*ids, snapshot.term, snapshot)])
        return snapshot

    def install(self):
        self.pump()
        self.send_snapshot()
        self.pump()
        assert self.late.member.store is self.late.store


def test_authentication_that_was_enabled_meanwhile_is_enforced():
    cluster = Lagging()
    enable_authentication(cluster.leader)
    cluster.install()
    read = cluster.call(cluster.late, "KV/Range", rpc.RangeRequest(key=b"k", serializable=True))
    assert error_of(read) is errors.UserNameEmpty


def test_the_keys_of_a_lease_in_the_snapshot_are_protected():
    cluster = Lagging()
    cluster.leader.service.grant_lease(7, 60)
    cluster.leader.propose("attach", RequestKind.PUT, rpc.PutRequest(key=b"secret", lease=7))
    cluster.pump()
    enable_authentication(*cluster.nodes)
    cluster.install()
    revoked = cluster.call(cluster.late, "Lease/LeaseRevoke", rpc.LeaseRevokeRequest(ID=7), ANN_TOKEN)
    assert error_of(revoked) is errors.PermissionDenied


def test_a_watch_gets_the_events_in_the_snapshot_and_later_ones():
    cluster = Lagging()
    responses = []
    watch = DirectStreamCall(cluster.late.driver.context, "/etcdserverpb.Watch/Watch", responses.append, None)
    watch.add_request(rpc.WatchRequest(create_request={"key": b"k"}).SerializeToString())
    cluster.install()
    cluster.late.put("later")
    cluster.tick(6)
    while cluster.late.member.watches.replay_step():
        cluster.settle()
    cluster.tick()
    events = [event for response in responses for event in rpc.WatchResponse.FromString(response).events]
    assert [event.kv.mod_revision for event in events] == [2, 3]


def test_the_limit_on_responses_still_holds():
    cluster = Lagging(limits=Limits(max_response_bytes=100_000))
    for key in (b"a", b"b"):
        cluster.leader.put(key, key, bytes(600_000))
    cluster.install()
    for node in (cluster.leader, cluster.late):
        with pytest.raises(errors.EtcdError, match="max-response-bytes"):
            cluster.call(node, "KV/Range", rpc.RangeRequest(key=b"a", range_end=b"z")).result()


def test_a_physical_compaction_that_the_snapshot_completes_is_answered():
    cluster = Lagging()
    late = cluster.late
    cluster.down = set()
    cluster.tick(6)
    late.propose("compact", RequestKind.COMPACT, rpc.CompactionRequest(revision=2, physical=True))
    cluster.pump()
    cluster.down = {late}
    cluster.leader.put("missed too")
    assert "compact" not in late.answers.replies
    cluster.install()
    cluster.tick()
    assert late.answers.error("compact") is None


def test_the_new_members_reach_the_connections_and_the_next_log_compaction():
    cluster = Lagging()
    late = cluster.late
    cluster.leader.change_members("add", kind="ADD_LEARNER", member_id=77, peer_urls=["http://n4:2380"])
    cluster.install()
    assert late.driver.peers == cluster.leader.answers.result("add")
    late.put("later")
    cluster.pump()
    late.commit_store()
    cluster.pump()
    assert late.driver.log_start == cluster.leader.member.applied_snapshot


def test_the_log_is_not_compacted_during_the_installation():
    cluster = Lagging()
    member = cluster.late.member
    stored_index = member.raft.applied
    assert cluster.send_snapshot() == member.drain().install_snapshot
    member.store_committed(stored_index)
    assert member.drain().compacted_snapshot is None


def test_the_driver_is_told_to_continue_a_compaction_in_the_snapshot():
    cluster = Lagging()
    assert not cluster.late.member.compaction_unfinished
    cluster.install()
    assert cluster.late.member.compaction_unfinished
    cluster.down = {cluster.late}
    cluster.leader.put("missed too")
    cluster.pump()
    cluster.send_snapshot()
    assert cluster.late.member.drain().install_snapshot
    assert not cluster.late.member.compaction_unfinished, "its store is being replaced"


def test_data_that_is_not_that_of_the_snapshot_is_refused():
    cluster = Lagging()
    member = cluster.late.member
    old = member.store
    snapshot = cluster.send_snapshot()
    member.drain()
    with pytest.raises(ValueError, match="by its data"):
        member.snapshot_installed(snapshot, Keyspace(old), old)
    with pytest.raises(ValueError, match="expected"):
        member.snapshot_installed(load_position(old), Keyspace(old), old)


def test_committed_writes_are_answered_before_the_snapshot_replaces_the_keyspace():
    cluster = Lagging(thresholds=Thresholds(step_entries=1))
    late = cluster.late
    cluster.down = set()
    cluster.tick(6)
    late.hold_log = True
    for number in range(5):
        late.put(number)
    cluster.tick()
    cluster.down = {late}
    cluster.leader.put("missed too")
    cluster.pump()
    late.member.persisted(late.written)
    assert late.member.drain().is_unfinished
    cluster.send_snapshot()
    cluster.pump()
    assert late.answers.result(4).revision == 7
    assert late.member.keyspace.revision == 8
    assert not late.stopped


def test_the_member_can_pass_the_snapshot_on_when_it_leads():
    cluster = Lagging(count=5)
    cluster.install()
    cluster.leader.member.raft.transfer_leadership(cluster.late.member.member_id)
    cluster.pump()
    cluster.down = set()
    cluster.tick(6)
    assert cluster.late.service.leads
    assert {node.service.revision for node in cluster.nodes} == {2}


def test_a_member_that_learns_of_its_removal_from_the_snapshot_stops():
    cluster = Lagging()
    cluster.leader.change_members("remove", kind="REMOVE", member_id=cluster.late.member.member_id)
    cluster.install()
    assert cluster.late.member.is_leaving


def test_a_snapshot_whose_transfer_has_failed_is_sent_again():
    cluster = Lagging()
    cluster.leader.commit_store()
    cluster.down = set()
    cluster.lose = lambda message: type(message) is InstallSnapshot
    cluster.tick(8)
    cluster.lose = lambda message: False
    cluster.leader.member.report_snapshot_sent(cluster.late.member.member_id, False)
    cluster.tick(12)
    assert cluster.late.service.revision == 2
