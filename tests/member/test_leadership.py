"""Requests to transfer leadership."""

import pytest

from miniraft import errors
from miniraft.raft.message import TimeoutNow
from tests.member.driven import DrivenCluster
from tests.member.harness import TICKS_TO_TIMEOUT, MemoryCluster, entries_for
from tests.support.memory_service import MemoryService, VirtualHost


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


def test_a_transfer_ends_only_by_what_happens_to_its_own_target():
    cluster = MemoryCluster(3)
    leader = cluster.elect()
    _, target, other = cluster.nodes
    cluster.down = {target}
    leader.member.requests.transfer_leadership("move", target.member.member_id, cluster.now_ms)
    leader.member.raft.transfer_leadership(other.member.member_id)
    cluster.tick()
    assert other.member.raft.role == "leader"
    leader.member.report_disconnected(other.member.member_id)
    cluster.pump()
    assert "move" not in leader.answers.replies


@pytest.mark.parametrize("stops", [False, True])
def test_a_transfer_to_an_unknown_member_waits_for_committed_membership_changes(stops):
    cluster = MemoryCluster(3)
    leader = cluster.elect()
    leader.hold_log = True
    leader.change_members("add", kind="ADD_LEARNER", member_id=77, peer_urls=["http://n4:2380"])
    cluster.pump()
    leader.member.requests.transfer_leadership("move", 77, cluster.now_ms)
    cluster.tick()
    assert "move" not in leader.answers.replies
    if stops:
        leader.member.stop()
        leader.member.stop()
    cluster.release(leader)
    cluster.tick(2)
    assert leader.answers.error("move") is (errors.ServerStopped if stops else errors.BadLeaderTransferee)


@pytest.mark.parametrize("number", [1, 2])
def test_the_successor_is_the_connected_voter_with_the_longest_log(number):
    cluster = DrivenCluster()
    leader, current, lagging = cluster.nodes[0], cluster.nodes[number], cluster.nodes[3 - number]
    cluster.lose = entries_for(lagging)
    leader.put("missed")
    cluster.pump()
    cluster.down = {current}
    assert leader.service.successor() == lagging.member.member_id
    cluster.down = set()
    assert cluster.run(lagging.service.hand_over()).result() is None
    assert cluster.run(leader.service.hand_over()).result() is None
    assert current.service.leads


def test_a_learner_is_no_successor():
    cluster = DrivenCluster(1)
    (leader,) = cluster.nodes
    leader.change_members("add", kind="ADD_LEARNER", member_id=77, peer_urls=["http://n2:2380"])
    cluster.pump()
    leader.driver.connected_since_ms = lambda _member_id: 5000
    assert leader.service.successor() == 0


def test_each_time_without_a_leader_is_reported_once_after_three_election_timeouts():
    service = MemoryService(host=VirtualHost())
    reports = []
    service.when_leaderless.append(lambda: reports.append(tick))
    for tick in range(1, 81):
        service.member.raft.leader = 1 if tick == 40 else 0
        service.tick(10)
    assert reports == [30, 70]
