"""Members publish themselves, are added and removed, and stop on request or after a fatal error."""

from random import Random

import pytest

from miniraft import errors
from miniraft.common.version import CLUSTER_VERSION
from miniraft.member.commands import RequestKind
from miniraft.member.member import REMOVED
from miniraft.member.membership.member_list import RemovalGracePeriod
from miniraft.member.position import load_position
from miniraft.member.proposals import encode_proposal
from miniraft.member.start.restore import restore_member
from miniraft.pb.log_pb2 import ConfigChange
from miniraft.raft.message import AppendEntries
from miniraft.raft.state import HardState, InvariantViolation
from miniraft.storage.log.records import WalMetadata
from miniraft.storage.log.recovery import RecoveredLog
from tests.member.harness import TICKS_TO_TIMEOUT, MemoryCluster


# Membership --------------------------------------------------------------------------------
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


@pytest.mark.parametrize(("limit", "learners"), [({}, (77,)), ({"max_learners": 2}, (77, 78))])
def test_the_own_limit_on_learners_applies_only_to_entries_of_earlier_releases(limit, learners):
    cluster = MemoryCluster(3)
    leader = cluster.elect()
    for member_id in (77, 78):
        change = ConfigChange(kind="ADD_LEARNER", member_id=member_id, peer_urls=[str(member_id)], **limit)
        leader.member.raft.propose_config_change(change.SerializeToString())
        cluster.pump()
    assert leader.member.raft.config.learners == learners


def test_concurrent_membership_changes_each_get_their_own_answer():
    cluster = MemoryCluster(1)
    node = cluster.elect()
    node.change_members("add", kind="ADD_LEARNER", member_id=77, peer_urls=["http://n2:2380"])
    node.change_members("remove", kind="REMOVE", member_id=78)
    cluster.tick(2)
    assert len(node.answers.result("add")) == 2
    assert node.answers.error("remove") is errors.MemberNotFound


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
    assert [effects.is_removed for effects in removed.effects if effects.stop_reason] == [True]
    others = [node for node in cluster.nodes if node is not removed]
    assert all(len(node.member.cluster.members()) == 2 and not node.stopped for node in others)
    cluster.tick(40)
    others[0].put("after", now_ms=cluster.now_ms)
    cluster.tick(30)
    assert others[0].answers.result("after").revision == 2


@pytest.mark.parametrize(("led", "term", "ticks"), [(False, 2, 10), (False, 3, 50), (True, 2, 50)])
def test_a_removed_member_stays_for_a_second_or_else_for_five_election_timeouts(led, term, ticks):
    period = RemovalGracePeriod(led, term=2, election_ticks=10)
    assert [period.is_over(term) for _ in range(ticks)] == [False] * (ticks - 1) + [True]


def tick_running(cluster, count):
    for _ in range(count):
        cluster.tick(1, [node for node in cluster.nodes if node not in cluster.down])
        cluster.down.update(node for node in cluster.nodes if node.stopped)


@pytest.mark.parametrize(("count", "number"), [(2, 0), (4, 3)], ids=["the leader", "a follower"])
def test_a_removed_member_that_has_elected_a_leader_stays_for_its_first_commit(count, number):
    cluster = MemoryCluster(count)
    leader = cluster.elect()
    removed = cluster.nodes[number]
    others = [node for node in cluster.nodes if node not in (leader, removed)]
    before = leader.member.raft.committed
    cluster.lose = lambda message: (
        leader.member.raft.committed > before and message.receiver != removed.member.member_id
    )
    leader.change_members("remove", kind="REMOVE", member_id=removed.member.member_id)
    cluster.pump()
    assert removed.member.is_leaving

    def slow_down_disk_after_the_election(_message):
        removed.hold_log = any(node.member.raft.role == "leader" for node in others)
        return False

    cluster.lose = slow_down_disk_after_the_election
    if leader is not removed:
        cluster.down.add(leader)
    for node in cluster.nodes[1:]:
        node.member.report_disconnected(leader.member.member_id)
    tick_running(cluster, 10)
    assert removed.hold_log
    assert {len(node.member.raft.config.voters) for node in others} == {count}
    cluster.lose = lambda message: False
    tick_running(cluster, 1)
    assert not removed.stopped
    cluster.release(removed)
    tick_running(cluster, 40)
    assert removed.stopped == REMOVED
    others[0].put("after", now_ms=cluster.now_ms)
    tick_running(cluster, 30)
    assert others[0].answers.result("after").revision == 2


def test_the_only_voter_can_change_its_address():
    cluster = MemoryCluster(1)
    node = cluster.elect()
    node.change_members("move", kind="UPDATE", member_id=node.member.member_id, peer_urls=["http://m:2380"])
    cluster.pump()
    assert [member.peer_urls for member in node.answers.result("move")] == [("http://m:2380",)]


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
    # For five election timeouts, peers that have not learned of the removal can get its vote.
    assert reasons[:50] == [""] * 49 + [REMOVED]


# Stopping ----------------------------------------------------------------------------------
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
    leader.member.stop()
    cluster.tick(TICKS_TO_TIMEOUT)


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (b"short", "shorter than its prefix"),
        (encode_proposal(1, 4242, b""), "kind 4242"),
        (encode_proposal(1, RequestKind.PUT, b"", b"header")[:-1], "is truncated"),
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


def test_a_stopped_member_neither_writes_nor_applies_nor_compacts_its_log():
    cluster = MemoryCluster(1, snapshot_count=1, catchup_entries=0)
    node = cluster.elect()
    node.put("committed")
    cluster.step(node)
    node.member.stop()
    node.commit_store()
    effects = node.member.drain()
    assert (effects.persist, effects.compacted_snapshot) == (None, None)
    assert node.member.keyspace.revision == 1


def test_stop_also_fails_confirmed_reads_and_later_changes_and_renewals():
    cluster = MemoryCluster(3)
    leader = cluster.elect()
    requests = leader.member.requests
    leader.hold_log = True
    leader.put("write")
    cluster.pump()
    requests.read_index("confirmed", cluster.now_ms)
    cluster.pump()
    requests.read_index("queued", cluster.now_ms)
    leader.member.stop()
    leader.change_members("change", kind="REMOVE", member_id=77)
    requests.ask_about_leases("renewal", [7], cluster.now_ms, renew=True)
    leader.put("late write")
    requests.read_index("late read", cluster.now_ms)
    requests.transfer_leadership("move", 77, cluster.now_ms)
    cluster.pump()
    assert [*map(leader.answers.error, leader.answers.replies)] == [errors.ServerStopped] * 8
    leader.member.stop()
    assert not leader.member.drain().replies


def test_an_invariant_that_is_violated_during_a_drain_stops_the_member(monkeypatch):
    def violate(_raft):
        raise InvariantViolation("the log has a gap")

    member = MemoryCluster(1).nodes[0].member
    monkeypatch.setattr(type(member.raft), "ready", violate)
    effects = member.drain()
    assert "the log has a gap" in effects.stop_reason
    assert not effects.is_removed
