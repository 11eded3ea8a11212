"""Writes in a cluster: when they are answered, how they time out, and when they are refused."""

import pytest

from miniraft import errors
from miniraft.member.commands import RequestKind
from miniraft.member.config import Limits
from miniraft.pb.log_pb2 import ConfigChange
from miniraft.pb.rpc_pb2 import LeaseRevokeRequest, PutRequest, RangeRequest, TxnRequest
from miniraft.raft.message import AppendEntries, ForwardProposals, ProgressQuery, TimeoutNow
from miniraft.raft.state import ProposalDropped
from tests.member.harness import TICKS_TO_TIMEOUT, MemoryCluster, put


def value_of(node, key=b"k"):
    kvs = node.member.keyspace.range(RangeRequest(key=key)).kvs
    return kvs[0] if kvs else None


def test_bytes_of_a_put_reach_the_keyspace():
    cluster = MemoryCluster(1)
    node = cluster.nodes[0]
    node.member.requests.propose("a", RequestKind.PUT, put(b"k", b"some value"), b"", 0)
    cluster.pump()
    assert b"some value" in value_of(node)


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


def test_each_acknowledgement_waits_for_its_own_log_record_and_none_follows_a_stop():
    cluster = MemoryCluster(3)
    leader, follower = cluster.elect(), cluster.nodes[1]
    follower.hold_log = True
    leader.put("a")
    cluster.pump()
    first_sequence, first_index = follower.written, follower.member.raft.last_index
    leader.put("b")
    cluster.pump()
    assert follower.written > first_sequence
    assert {reply.match_index for reply in follower.member.persisted(first_sequence)} == {first_index}
    follower.member.stop()
    assert follower.member.persisted(follower.written) == []


def test_a_repeated_message_is_not_acknowledged_while_only_an_earlier_record_is_durable():
    cluster = MemoryCluster(2)
    leader, follower = cluster.elect(), cluster.nodes[1]
    follower.hold_log = True
    leader.put("a")
    cluster.pump()
    first_sequence, sent = follower.written, []
    cluster.lose = sent.append
    leader.put("b")
    cluster.pump()
    cluster.send(follower, follower.member.persisted(first_sequence))
    cluster.send(leader, [message for message in sent if type(message) is AppendEntries])
    cluster.pump()
    assert [*leader.answers.replies] == ["a"]


def test_a_committed_put_is_not_applied_before_it_is_durable_locally():
    cluster = MemoryCluster(3)
    leader = cluster.elect()
    leader.hold_log = True
    leader.put("a")
    cluster.pump()
    status = leader.member.status()
    assert status.commit_index > status.applied_index == leader.member.raft.applied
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


@pytest.mark.parametrize(("unreachable", "error"), [(1, errors.TimedOut), (2, errors.TimedOutConnectionLost)])
def test_a_timeout_on_the_leader_reports_a_lost_connection_only_without_a_quorum(unreachable, error):
    cluster = MemoryCluster(3)
    leader = cluster.elect()
    followers = [node.member.member_id for node in cluster.nodes[1:]]
    for follower in followers:
        leader.member.report_unreachable(follower)  # before the write, so it does not count
    cluster.tick(30)
    cluster.lose = lambda message: type(message) in (AppendEntries, ProgressQuery)  # or it would give way
    leader.put("a", now_ms=cluster.now_ms)
    cluster.pump()
    for follower in followers[:unreachable]:
        leader.member.report_unreachable(follower)
    cluster.tick(TICKS_TO_TIMEOUT)
    assert leader.member.raft.role == "leader"
    assert leader.answers.error("a") == error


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


def test_the_default_limits_are_the_documented_ones():
    config = MemoryCluster(1).nodes[0].config
    limits = config.limits
    mib = 1024 * 1024
    assert config.max_buffered_bytes == 256 * mib
    assert config.catchup_bytes == 64 * mib
    assert limits.max_unstored_bytes == 256 * mib
    assert limits.max_unapplied_entries == 5000
    assert limits.max_request_bytes == 1.5 * mib
    assert limits.max_txn_operations == 128
    assert limits.effective_quota_bytes == 2048 * mib
    assert limits.effective_uncompressed_quota_bytes == 8 * 2048 * mib
    assert limits.effective_max_response_bytes == 2048 * mib - 1
    assert Limits(quota_backend_bytes=mib).effective_max_response_bytes == 256 * mib
    assert Limits(quota_backend_bytes=500 * mib).effective_max_response_bytes == 500 * mib


def test_a_write_at_a_limit_is_applied_and_one_beyond_it_never_is():
    limits = Limits(max_request_bytes=len(put(b"k", b"v")), max_unapplied_entries=1)
    cluster = MemoryCluster(3, limits=limits)
    leader = cluster.elect()
    leader.hold_log = True
    leader.put("large", value=b"vv")
    leader.member.requests.propose("with a user", RequestKind.PUT, put(b"k"), b"\x0a\x00", 0)
    leader.change_members("change", kind="ADD_LEARNER", member_id=77, peer_urls=["http://n4:2380"])
    for number in range(3):
        leader.put(number)
        cluster.pump()
    cluster.release(leader)
    assert {*map(leader.answers.error, ("large", "with a user", "change"))} == {errors.RequestTooLarge}
    assert [*map(leader.answers.error, range(3))] == [None, None, errors.TooManyRequests]
    assert leader.member.keyspace.revision == 3


def test_answered_writes_do_not_count_as_pending():
    cluster = MemoryCluster(1, max_buffered_bytes=1000)
    node = cluster.elect()
    for number in range(3):
        node.put(number, value=bytes(600))
        cluster.pump()
    assert node.answers.result(2).revision == 4


@pytest.mark.parametrize("is_withdrawn", [False, True], ids=["timed out", "withdrawn"])
def test_a_write_that_ends_while_there_is_no_leader_is_answered_and_never_proposed(is_withdrawn):
    cluster = MemoryCluster(3)
    node = cluster.nodes[0]
    node.put("a")
    if is_withdrawn:
        node.member.requests.writes.withdraw("a")
    else:
        node.member.requests.writes.time_out({"a": 0}, node.member.raft)
    cluster.tick()
    assert node.answers.error("a") is (errors.DeadlineExceeded if is_withdrawn else errors.TimedOut)
    assert node.member.stalls.texts == []
    cluster.elect()
    assert value_of(node) is None


def test_a_leaders_own_entry_is_appended_only_in_its_term():
    cluster = MemoryCluster(2)
    leader, follower = cluster.elect().member, cluster.nodes[1].member
    term = leader.raft.term

    def is_appended(member, term):
        return member.requests.writes.append_own(member.raft, RequestKind.PUT, put(b"k"), term) != 0

    assert not is_appended(follower, term)
    assert not is_appended(leader, term - 1)
    assert is_appended(leader, term)


def test_entries_that_are_reported_lost_are_sent_again_without_a_tick():
    cluster = MemoryCluster(2)
    leader, follower = cluster.elect(), cluster.nodes[1]
    cluster.down = {follower}
    leader.put("lost")
    cluster.pump()
    cluster.down = set()
    leader.member.report_unreachable(follower.member.member_id)
    cluster.pump()
    assert leader.answers.result("lost").revision == 2
