from random import Random

import pytest

from miniraft import errors
from miniraft.member.commands import RequestKind
from miniraft.member.config import Limits
from miniraft.member.member import REMOVED
from miniraft.member.position import load_position
from miniraft.member.proposals import encode_proposal
from miniraft.member.restore import restore_member
from miniraft.pb.log_pb2 import ConfigChange
from miniraft.pb.rpc_pb2 import CompactionRequest, LeaseRevokeRequest, PutRequest, RangeRequest, TxnRequest
from miniraft.raft.message import AppendEntries, ForwardProposals, ReadIndex, TimeoutNow
from miniraft.raft.state import HardState, ProposalDropped
from miniraft.storage.log.records import WalMetadata
from miniraft.storage.log.recovery import RecoveredLog
from miniraft.version import CLUSTER_VERSION
from tests.member.harness import TICK_MS, MemoryCluster, put

TIMEOUT_MS = 5000 + 2 * 1000
TICKS_TO_TIMEOUT = TIMEOUT_MS // TICK_MS


def value_of(node, key=b"k"):
    kvs = node.member.keyspace.range(RangeRequest(key=key)).kvs
    return kvs[0] if kvs else None


# Writes ------------------------------------------------------------------------------------
def test_single_member_leads_at_once_and_answers_a_put():
    cluster = MemoryCluster(1)
    node = cluster.nodes[0]
    node.put("a")
    cluster.pump()
    assert node.member.raft.role == "leader"
    assert node.answers.result("a").revision == 2


def test_a_put_at_a_follower_is_forwarded_and_answered_only_there():
    cluster = MemoryCluster(3)
    cluster.elect()
    follower = cluster.nodes[1]
    follower.put("a")
    cluster.pump()
    assert follower.answers.result("a").revision == 2
    assert all("a" not in node.answers.replies for node in cluster.nodes if node is not follower)
    cluster.tick()  # the others learn the commit
    assert {node.member.keyspace.revision for node in cluster.nodes} == {2}


def test_put_is_not_answered_before_it_is_durable_on_a_majority():
    cluster = MemoryCluster(3)
    leader = cluster.elect()
    for node in cluster.nodes[1:]:
        node.hold_log = True
    leader.put("a")
    cluster.pump()
    cluster.tick(3)
    assert "a" not in leader.answers.replies
    cluster.release(cluster.nodes[2])
    assert leader.answers.result("a").revision == 2


def test_a_committed_put_is_not_applied_before_it_is_durable_locally():
    cluster = MemoryCluster(3)
    leader = cluster.elect()
    leader.hold_log = True
    leader.put("a")
    cluster.pump()
    assert leader.member.raft.committed > leader.member.raft.applied
    assert "a" not in leader.answers.replies
    cluster.release(leader)
    assert leader.answers.result("a").revision == 2


def test_a_put_waits_for_an_election():
    cluster = MemoryCluster(3)
    node = cluster.nodes[2]
    node.put("a")
    cluster.pump()
    assert "a" not in node.answers.replies
    cluster.elect()
    assert node.answers.result("a").revision == 2


def test_all_writes_of_one_drain_make_one_record():
    cluster = MemoryCluster(1)
    cluster.pump()
    node = cluster.nodes[0]
    for number in range(100):
        node.put(number)
    node.effects.clear()
    cluster.pump()
    records = [effects.persist for effects in node.effects if effects.persist is not None]
    assert [len(record.entries) for record in records] == [100]
    assert [node.answers.result(number).revision for number in range(100)] == list(range(2, 102))


def test_without_a_leader_a_put_fails_with_deadline_exceeded():
    cluster = MemoryCluster(3)
    cluster.down.update(cluster.nodes)
    node = cluster.nodes[0]
    node.put("a")
    cluster.tick(TICKS_TO_TIMEOUT - 1)
    assert "a" not in node.answers.replies
    cluster.tick(1)
    assert node.answers.error("a") == errors.DeadlineExceeded


def test_a_put_that_timed_out_without_a_leader_is_not_proposed_later():
    cluster = MemoryCluster(3)
    cluster.down.update(cluster.nodes)
    node = cluster.nodes[0]
    node.put("a")
    cluster.tick(TICKS_TO_TIMEOUT)
    cluster.down.clear()
    cluster.elect()
    cluster.tick(3)
    assert value_of(node) is None


def test_a_forwarded_put_times_out_when_nothing_reaches_the_leader():
    cluster = MemoryCluster(3)
    cluster.elect()
    follower = cluster.nodes[1]
    cluster.tick(30)  # so that the timeout is not attributed to the election
    cluster.lose = lambda message: type(message) is ForwardProposals
    follower.put("a", now_ms=cluster.now_ms)
    cluster.tick(TICKS_TO_TIMEOUT)
    assert follower.answers.error("a") == errors.TimedOut
    cluster.lose = lambda message: False
    cluster.tick(3)
    assert value_of(follower) is None, "a put that has timed out is not retried"


def test_a_timeout_during_a_leader_change_reports_leader_failure():
    cluster = MemoryCluster(3)
    leader = cluster.elect()
    follower, successor = cluster.nodes[1:]
    cluster.tick(30)
    cluster.lose = lambda message: type(message) is ForwardProposals
    follower.put("a", now_ms=cluster.now_ms)
    cluster.tick(5)
    leader.member.raft.transfer_leadership(successor.member.member_id)
    cluster.tick(TICKS_TO_TIMEOUT)
    assert successor.member.raft.role == "leader"
    assert follower.answers.error("a") == errors.TimedOutLeaderFailure


def test_a_timeout_after_lost_messages_reports_a_lost_connection():
    cluster = MemoryCluster(3)
    leader = cluster.elect()
    cluster.tick(30)
    follower = cluster.nodes[1]
    cluster.lose = lambda message: type(message) is ForwardProposals
    follower.put("a", now_ms=cluster.now_ms)
    cluster.pump()
    follower.member.report_unreachable(leader.member.member_id)
    cluster.tick(TICKS_TO_TIMEOUT)
    assert follower.answers.error("a") == errors.TimedOutConnectionLost


def test_request_size_and_apply_backlog_are_limited():
    cluster = MemoryCluster(3, limits=Limits(max_request_bytes=100, max_unapplied_entries=2))
    leader = cluster.elect()
    leader.put("large", value=b"x" * 100)
    cluster.pump()
    assert leader.answers.error("large") == errors.RequestTooLarge
    leader.hold_log = True  # the followers commit entries that the leader may not apply yet
    for number in range(4):
        leader.put(number)
    cluster.pump()
    assert leader.member.raft.committed - leader.member.raft.applied > 2
    leader.put("many")
    cluster.pump()
    assert leader.answers.error("many") == errors.TooManyRequests


@pytest.mark.parametrize("prefers", [False, True])
def test_revocations_can_have_priority_under_overload(prefers):
    """Feature gate PriorityRequest. A membership change is always accepted."""
    cluster = MemoryCluster(3, limits=Limits(max_unapplied_entries=2), prefers_revocations=prefers)
    leader = cluster.elect()
    leader.hold_log = True
    revoke = LeaseRevokeRequest(ID=7).SerializeToString()
    for number in range(3):
        leader.put(number)
    cluster.pump()
    assert leader.member.raft.committed - leader.member.raft.applied == 3

    leader.put("put")
    leader.member.requests.propose("revoke", RequestKind.LEASE_REVOKE, revoke, b"", cluster.now_ms)
    cluster.pump()
    assert leader.answers.error("put") == errors.TooManyRequests
    assert ("revoke" in leader.answers.replies) is not prefers
    change = ConfigChange(kind=ConfigChange.UPDATE, member_id=77).SerializeToString()
    leader.member.requests.propose_config_change("change", change, cluster.now_ms)
    cluster.pump()
    assert "change" not in leader.answers.replies
    leader.member.requests.propose("too late", RequestKind.LEASE_REVOKE, revoke, b"", cluster.now_ms)
    cluster.pump()
    assert leader.answers.error("too late") == errors.TooManyRequests, "their limit is twice as high"

    cluster.release(leader)
    cluster.tick()
    assert leader.answers.error("change").message == errors.MemberNotFound.message
    expected = errors.LeaseNotFound if prefers else errors.TooManyRequests
    assert leader.answers.error("revoke").message == expected.message


def test_writes_are_refused_while_the_store_has_too_many_uncommitted_bytes():
    cluster = MemoryCluster(1, limits=Limits(max_unstored_bytes=10_000))
    (node,) = cluster.nodes
    cluster.elect()
    for number in range(30):
        node.put(number, b"k", b"v" * 1000)
        cluster.pump()
    refused = [number for number in range(30) if node.answers.error(number) is errors.TooManyRequests]
    assert refused == [*range(refused[0], 30)]
    assert 5 < refused[0] < 11
    node.commit_store()
    node.put("after", b"k", b"v")
    cluster.pump()
    assert node.answers.error("after") is None


def test_writes_waiting_for_a_leader_are_bounded():
    cluster = MemoryCluster(3, max_buffered_bytes=1000)
    node = cluster.nodes[0]
    for number in range(20):
        node.put(number, value=b"x" * 100)
    cluster.pump()
    refused = [number for number in range(20) if number in node.answers.replies]
    assert 0 < len(refused) < 20
    assert {node.answers.error(number) for number in refused} == {errors.TooManyRequests}


def test_a_put_that_raft_drops_during_a_transfer_is_offered_again():
    cluster = MemoryCluster(3)
    leader, target = cluster.elect(), cluster.nodes[1]
    cluster.lose = lambda message: type(message) is TimeoutNow
    leader.member.requests.transfer_leadership("move", target.member.member_id, cluster.now_ms)
    with pytest.raises(ProposalDropped):
        leader.member.raft.propose([b""])
    leader.put("a", now_ms=cluster.now_ms)
    cluster.pump()
    assert "a" not in leader.answers.replies
    cluster.tick(15)  # the transfer is aborted
    assert leader.answers.result("a").revision == 2


def test_a_failed_command_is_answered_with_its_error():
    cluster = MemoryCluster(1)
    node = cluster.nodes[0]
    request = PutRequest(key=b"missing", ignore_value=True).SerializeToString()
    node.member.requests.propose("a", RequestKind.PUT, request, b"", 0)
    node.member.requests.propose("b", RequestKind.TXN, TxnRequest().SerializeToString(), b"", 0)
    cluster.pump()
    assert node.answers.error("a").message == errors.KeyNotFound.message
    assert node.answers.result("b").succeeded
    assert node.member.keyspace.revision == 1


# Reads -------------------------------------------------------------------------------------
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


# Leadership --------------------------------------------------------------------------------
def test_leadership_moves_and_the_request_is_answered():
    cluster = MemoryCluster(3)
    leader, target = cluster.elect(), cluster.nodes[2]
    leader.member.requests.transfer_leadership("move", target.member.member_id, cluster.now_ms)
    cluster.pump()
    assert target.member.raft.role == "leader"
    assert leader.answers.result("move") is None


def test_leadership_transfer_refusals():
    cluster = MemoryCluster(3)
    leader = cluster.elect()
    own = leader.member.member_id
    cluster.nodes[1].member.requests.transfer_leadership("not here", own, 0)
    leader.member.requests.transfer_leadership("unknown", 12345, 0)
    leader.member.requests.transfer_leadership("itself", own, 0)
    cluster.pump()
    assert cluster.nodes[1].answers.error("not here") == errors.NotLeader
    assert leader.answers.error("unknown") == errors.BadLeaderTransferee
    assert leader.answers.error("itself") is None


def test_leadership_transfer_times_out():
    cluster = MemoryCluster(3)
    leader = cluster.elect()
    cluster.lose = lambda message: type(message) is TimeoutNow
    leader.member.requests.transfer_leadership("move", cluster.nodes[1].member.member_id, cluster.now_ms)
    cluster.tick(TICKS_TO_TIMEOUT)
    assert leader.answers.error("move") == errors.TransferTimedOut


def test_a_transfer_fails_immediately_if_its_target_disconnects():
    cluster = MemoryCluster(3)
    leader = cluster.elect()
    cluster.lose = lambda message: type(message) is TimeoutNow
    target = cluster.nodes[1].member.member_id
    leader.member.requests.transfer_leadership("move", target, cluster.now_ms)
    cluster.pump()
    leader.member.report_disconnected(target)
    leader.put("a", now_ms=cluster.now_ms)
    cluster.pump()
    assert leader.answers.error("move") == errors.TransferTimedOut
    assert leader.answers.result("a").revision == 2  # writes wait during a transfer


# Membership and housekeeping ---------------------------------------------------------------
def test_members_publish_themselves_and_agree_on_a_version():
    cluster = MemoryCluster(3)
    cluster.elect()
    cluster.tick(3)
    for node in cluster.nodes:
        assert node.member.cluster.version == CLUSTER_VERSION
        assert [member.client_urls for member in node.member.cluster.members()] == [
            (f"http://{member.name}:2379",) for member in node.member.cluster.members()
        ]


def add_learner(cluster, leader, member_id=77):
    change = ConfigChange(
        kind=ConfigChange.ADD_LEARNER, member_id=member_id, peer_urls=[f"http://x{member_id}:2380"]
    )
    leader.member.requests.propose_config_change(
        f"add {member_id}", change.SerializeToString(), cluster.now_ms
    )
    cluster.pump()
    return f"add {member_id}"


def test_membership_change_is_answered_with_the_members():
    cluster = MemoryCluster(3)
    leader = cluster.elect()
    future = add_learner(cluster, leader)
    members = leader.answers.result(future)
    assert [member.id for member in members] == sorted([77, *cluster.by_id])
    assert leader.member.raft.config.learners == (77,)
    assert any(effects.membership_changed for effects in leader.effects)
    assert load_position(leader.store).config.learners == (77,)


def test_refused_membership_change_does_not_block_the_next():
    cluster = MemoryCluster(3)
    leader = cluster.elect()
    add_learner(cluster, leader)
    refused = add_learner(cluster, leader, 78)
    assert leader.answers.error(refused).message == errors.TooManyLearners.message
    assert 78 not in leader.member.raft.config.learners
    remove = ConfigChange(kind=ConfigChange.REMOVE, member_id=77).SerializeToString()
    leader.member.requests.propose_config_change("remove", remove, cluster.now_ms)
    cluster.pump()
    assert leader.answers.error("remove") is None
    assert leader.member.raft.config.learners == ()


@pytest.mark.parametrize("number", [0, 1])
def test_removed_member_stops_after_the_others_know(number):
    cluster = MemoryCluster(3)
    leader = cluster.elect()
    removed = cluster.nodes[number]
    change = ConfigChange(kind=ConfigChange.REMOVE, member_id=removed.member.member_id)
    leader.member.requests.propose_config_change("remove", change.SerializeToString(), cluster.now_ms)
    cluster.pump()
    assert leader.answers.error("remove") is None
    assert not removed.stopped
    cluster.tick(11 if number else 51)  # a leader stays longer: its successor may need its vote
    assert removed.stopped == REMOVED
    others = [node for node in cluster.nodes if node is not removed]
    assert all(len(node.member.cluster.members()) == 2 and not node.stopped for node in others)
    cluster.tick(40)
    others[0].put("after", now_ms=cluster.now_ms)
    cluster.tick(30)
    assert others[0].answers.result("after").revision == 2


def test_a_removed_member_that_is_started_again_stops_by_itself():
    """All peers that it knows may be gone too, so it cannot rely on them to report its removal."""
    cluster = MemoryCluster(3)
    leader = cluster.elect()
    removed = next(node for node in cluster.nodes if node is not leader)
    change = ConfigChange(kind=ConfigChange.REMOVE, member_id=removed.member.member_id)
    leader.member.requests.propose_config_change("remove", change.SerializeToString(), cluster.now_ms)
    cluster.pump()
    position = removed.member.applied_snapshot
    log = RecoveredLog(
        WalMetadata(removed.initial_state.cluster_id, removed.initial_state.member_id),
        HardState(position.term, 0, position.index),
        position,
        [],
    )
    restarted = restore_member(removed.config, log, removed.store, Random(1), 1 << 50, 0)
    reasons = []
    for now_ms in range(0, 6000, 100):
        restarted.tick(now_ms)
        reasons.append(restarted.drain().stop_reason)
    assert reasons[0] == ""  # peers that have not learned of the removal may still need its vote
    assert REMOVED in reasons


# Compaction --------------------------------------------------------------------------------
def test_physical_compaction_is_answered_when_it_is_done():
    cluster = MemoryCluster(1)
    node = cluster.nodes[0]
    for number in range(3000):
        node.put(number)
    cluster.pump()
    for future, physical in (("recorded", False), ("done", True)):
        request = CompactionRequest(revision=2000 + physical, physical=physical).SerializeToString()
        node.member.requests.propose(future, RequestKind.COMPACT, request, b"", 0)
        cluster.step(node)
        cluster.step(node)
        if future == "recorded":
            assert node.answers.result(future).revision == 3001
    assert "done" not in node.answers.replies
    cluster.tick(10)
    assert node.answers.result("done").revision == 3001


# The log -----------------------------------------------------------------------------------
def test_the_log_is_compacted_only_after_the_store_has_committed():
    cluster = MemoryCluster(1, snapshot_count=100, catchup_entries=30)
    cluster.tick(2)
    node = cluster.nodes[0]
    for number in range(150):
        node.put(number)
    cluster.pump()
    assert node.member.raft.first_index == 2
    node.commit_store()
    applied = node.member.applied_snapshot
    effects = node.member.drain()
    assert effects.compacted_snapshot == (applied.index - 30, applied.term, applied.config)
    assert node.member.raft.first_index == applied.index - 29
    node.commit_store()
    assert node.member.drain().compacted_snapshot is None


def test_follower_far_behind_installs_a_snapshot():
    cluster = MemoryCluster(3, snapshot_count=50, catchup_entries=5)
    leader = cluster.elect()
    lagging = cluster.nodes[2]
    cluster.down.add(lagging)
    for number in range(100):
        leader.put(number, key=b"k%d" % number)
    cluster.pump()
    for node in cluster.nodes[:2]:
        node.commit_store()
    cluster.down.clear()
    lagging.put("while away", now_ms=cluster.now_ms)
    cluster.tick(20)
    assert any(effects.install_snapshot for effects in lagging.effects)
    assert lagging.member.applied_snapshot == leader.member.applied_snapshot
    assert lagging.member.keyspace.hash_kv(0) == leader.member.keyspace.hash_kv(0)
    assert lagging.member.cluster.members() == leader.member.cluster.members()


# The end -----------------------------------------------------------------------------------
def test_stop_fails_every_request_once():
    cluster = MemoryCluster(3)
    leader = cluster.elect()
    leader.hold_log = True
    cluster.down.update(cluster.nodes[1:])
    leader.put("write", now_ms=cluster.now_ms)
    leader.member.requests.read_index("read", cluster.now_ms)
    leader.member.requests.transfer_leadership("move", cluster.nodes[1].member.member_id, cluster.now_ms)
    cluster.pump()
    leader.put("buffered", now_ms=cluster.now_ms)
    leader.member.stop()
    leader.put("late")
    leader.member.requests.read_index("late read", 0)
    leader.member.requests.transfer_leadership("late move", 1, 0)
    cluster.pump()
    futures = ("write", "read", "move", "buffered", "late", "late read", "late move")
    assert {leader.answers.error(future) for future in futures} == {errors.ServerStopped}
    cluster.tick(TICKS_TO_TIMEOUT)


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (b"short", "shorter than its prefix"),
        (encode_proposal(1, 4242, b""), "kind 4242"),
        (encode_proposal(1, RequestKind.PUT, b"\xff\xff\xff"), "could not be applied"),
    ],
)
def test_entry_that_cannot_be_applied_stops_the_member(data, reason):
    cluster = MemoryCluster(1)
    cluster.pump()
    node = cluster.nodes[0]
    node.put("before")
    cluster.pump()
    node.member.raft.propose([data])
    node.put("after")
    cluster.pump()
    assert reason in node.stopped
    assert "log entry" in node.stopped
    assert node.answers.error("after") == errors.ServerStopped
    node.put("late")
    cluster.pump()
    assert node.answers.error("late") == errors.ServerStopped


def test_a_violated_raft_invariant_stops_the_member():
    cluster = MemoryCluster(3)
    leader = cluster.elect()
    sender, receiver = cluster.nodes[1].member.member_id, leader.member.member_id
    impostor = AppendEntries(sender, receiver, leader.member.raft.term, 0, 0, 0)
    leader.put("a", now_ms=cluster.now_ms)
    leader.member.receive([impostor])
    cluster.pump()
    assert "two leaders" in leader.stopped
    assert leader.answers.error("a") == errors.ServerStopped


def test_entries_of_a_stopped_member_stay_unapplied():
    cluster = MemoryCluster(1)
    cluster.pump()
    node = cluster.nodes[0]
    before = load_position(node.store)
    node.member.raft.propose([b"x"])
    cluster.pump()
    assert load_position(node.store) == before


def test_bytes_of_a_put_reach_the_keyspace():
    cluster = MemoryCluster(1)
    node = cluster.nodes[0]
    node.member.requests.propose("a", RequestKind.PUT, put(b"k", b"some value"), b"", 0)
    cluster.pump()
    assert b"some value" in value_of(node)


def test_status_reports_leader_indexes_and_pending_proposals():
    cluster = MemoryCluster(3)
    node = cluster.nodes[0]
    node.put("a")
    status = node.member.status()
    assert (status.leader, status.errors, status.pending_proposals) == (0, ("etcdserver: no leader",), 1)
    leader = cluster.elect(cluster.nodes[1])
    status = node.member.status()
    assert status.leader == leader.member.member_id
    assert status.errors == ()
    assert status.pending_proposals == 0
    assert status.applied_index == status.commit_index > 1
