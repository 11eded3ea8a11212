"""The corruption checks find the member whose data differs."""

from functools import partial

import pytest

from miniraft.errors import TimedOut
from miniraft.member.commands import RequestKind
from miniraft.member.maintenance.alarms import CORRUPT
from miniraft.member.maintenance.corruption_checks import (
    UNKNOWN_MEMBER,
    CompactionCheck,
    CorruptDataError,
    check_before_serving,
    check_once,
    check_periodically,
)
from miniraft.pb.rpc_pb2 import CompactionRequest, PutRequest
from miniraft.raft.message import HeartbeatReply
from tests.member.driven import DrivenCluster
from tests.member.harness import entries_for


def check_compactions(service):
    return CompactionCheck(service).check()


both_checks = pytest.mark.parametrize("check", [check_once, check_compactions])


def diverge(cluster, values):
    """Puts one letter on each member without the log, and compacts at that revision."""
    for node, value in zip(cluster.nodes, values, strict=True):
        node.member.keyspace.put(PutRequest(key=b"k", value=value.encode()))
    leader = cluster.nodes[0]
    compaction = CompactionRequest(revision=leader.service.revision)
    leader.put(object(), b"later", now_ms=cluster.now_ms)
    leader.propose(object(), RequestKind.COMPACT, compaction)
    cluster.tick(4)


def cluster_with(values):
    cluster = DrivenCluster(len(values))
    diverge(cluster, values)
    return cluster


def blamed(cluster):
    member = cluster.nodes[0].member
    return sorted(member.name_of(alarm.member_id) for alarm in member.alarms.all(CORRUPT))


@both_checks
@pytest.mark.parametrize(("values", "names"), [("aaa", []), ("aax", ["n3"]), ("xaa", ["n1"])])
def test_the_alarm_names_the_member_that_differs_from_the_majority(check, values, names):
    cluster = cluster_with(values)
    leader = cluster.nodes[0]
    cluster.run(check(leader.service)).result()
    assert blamed(cluster) == names
    last_index = leader.member.raft.last_index
    cluster.run(check(leader.service)).result()
    assert leader.member.raft.last_index == last_index, "an alarm is raised only once"


@pytest.mark.parametrize(
    ("check", "names"), [(check_once, ["n2", "n3", "n4"]), (check_compactions, [str(UNKNOWN_MEMBER)])]
)
def test_half_of_the_members_are_no_majority(check, names):
    cluster = cluster_with("abbc")
    cluster.run(check(cluster.nodes[0].service)).result()
    assert blamed(cluster) == names


@both_checks
def test_a_check_waits_for_a_missing_hash_only_if_that_decides(check):
    for values, names in (("aaa", []), ("xaa", ["n1"])):
        cluster = cluster_with(values)
        cluster.down = {cluster.nodes[2]}
        checked = cluster.run(check(cluster.nodes[0].service))
        cluster.tick()
        assert checked.is_done == (not names)
        cluster.down = set()
        cluster.tick(2)
        assert blamed(cluster) == names


def test_a_compaction_is_checked_again_until_all_members_have_answered():
    cluster = cluster_with("aaa")
    check = CompactionCheck(cluster.nodes[0].service).check
    assert not cluster.run(check()).result()
    diverge(cluster, "aax")
    cluster.down = {cluster.nodes[2]}
    assert not cluster.run(check()).result()
    cluster.down = set()
    cluster.run(check())
    assert blamed(cluster) == ["n3"]


def test_a_member_that_has_lost_a_revision_is_blamed_but_not_one_that_lags():
    cluster = DrivenCluster()
    leader, _, last = cluster.nodes
    cluster.lose = entries_for(last)
    leader.put("missed")
    cluster.pump()
    assert not cluster.run(check_once(leader.service)).result()
    assert leader.driver.warnings == ["hash-check-failed"]
    cluster.lose = lambda message: False
    cluster.tick(8)
    for node in cluster.nodes[:2]:
        node.member.keyspace.put(PutRequest(key=b"lost"))
    cluster.run(check_once(leader.service))
    assert blamed(cluster) == ["n3"]


def test_a_member_that_differs_does_not_start():
    intact, corrupt = cluster_with("aaa"), cluster_with("aax")
    assert intact.run(check_before_serving(intact.nodes[2].service)).result() == 2
    with pytest.raises(CorruptDataError, match=r"differs from that of n[12], n[12]"):
        corrupt.run(check_before_serving(corrupt.nodes[2].service)).result()


def test_only_the_leader_checks_in_each_period_even_after_an_error():
    cluster = DrivenCluster(2)
    checks = []

    async def check(node):
        checks.append((node.name, cluster.now_ms - started_ms))
        raise TimedOut

    started_ms = cluster.now_ms
    for node in cluster.nodes:
        cluster.run(check_periodically(node.service, 200, partial(check, node)))
    cluster.tick(5)
    assert checks == [("n1", 200), ("n1", 400)]
    assert cluster.nodes[0].driver.warnings == ["hash-check-failed"] * 2


def test_a_leader_that_is_not_confirmed_blames_nobody():
    cluster = cluster_with("aax")
    cluster.lose = lambda message: type(message) is HeartbeatReply
    assert not cluster.run(check_once(cluster.nodes[0].service)).is_done
    assert blamed(cluster) == []
