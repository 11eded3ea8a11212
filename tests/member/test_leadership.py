"""Requests to transfer leadership."""

from miniraft import errors
from miniraft.raft.message import TimeoutNow
from tests.member.harness import TICKS_TO_TIMEOUT, MemoryCluster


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
