"""A member whose data differs finds that out, and the others go on unless there is no majority."""

from unittest.mock import Mock

import pytest

from miniraft.common.tasks import InlineFuture
from miniraft.errors import CorruptCluster
from miniraft.member.commands import RequestKind
from miniraft.member.maintenance.alarms import CORRUPT, Alarm, alarm_request
from miniraft.member.maintenance.corruption_checks import (
    UNKNOWN_MEMBER,
    DataCheck,
    DataDiffers,
    check_periodically,
    find_majority,
)
from miniraft.pb.rpc_pb2 import CompactionRequest, PutRequest
from miniraft.storage.keyspace.hashes import RevisionHash
from tests.member.driven import DrivenCluster, error_of
from tests.member.harness import TICK_MS, entries_for, put

SECOND = 1000 // TICK_MS  # in ticks
NO_MAJORITY = (Alarm(UNKNOWN_MEMBER, CORRUPT),)

both_checks = pytest.mark.parametrize("compare", [DataCheck.compare_data, DataCheck.compare_compaction])


def cluster_with(values, *, writes_later=True):
    """Puts one letter on each member without the log, and compacts at that revision. The first one leads."""
    cluster = DrivenCluster(len(values))
    for node, value in zip(cluster.nodes, values, strict=True):
        node.member.keyspace.put(PutRequest(key=b"k", value=value.encode()))
    leader = cluster.nodes[0]
    compaction = CompactionRequest(revision=leader.service.revision)
    if writes_later:
        leader.put(object(), b"later", now_ms=cluster.now_ms)
    leader.propose(object(), RequestKind.COMPACT, compaction)
    cluster.tick(4)
    return cluster


def begin(cluster, node, compare=DataCheck.compare_data):
    """Returns the future that lets a start go on, and that of the whole check."""
    check = DataCheck(node.service)
    return check.may_serve, cluster.run(compare(check))


def outcomes(cluster, compare=DataCheck.compare_data):
    """Returns a letter for each member: `x` if it gives up its keyspace, and `a` if it keeps it."""
    letters = {None: "a", DataDiffers: "x"}
    return "".join(letters[error_of(begin(cluster, node, compare)[1])] for node in cluster.nodes)


def alarms(cluster):
    return cluster.nodes[0].member.alarms.all()


def write_error(cluster):
    return error_of(cluster.run(cluster.nodes[0].service.propose(RequestKind.PUT, put(b"new"))))


async def never_answer(*_):
    await InlineFuture()


def test_a_majority_is_one_of_all_voters():
    def majority_of(letters, voter_count):
        hashes = {number: RevisionHash(ord(letter), -1, 5) for number, letter in enumerate(letters)}
        return find_majority(hashes, range(voter_count))

    assert majority_of("aab", 3) == {0, 1}
    assert majority_of("baa", 3) == {1, 2}
    assert majority_of("aa", 3) == {0, 1}
    assert majority_of("ab", 2) == majority_of("abc", 3) == majority_of("aabb", 4) == frozenset()
    assert majority_of("aab", 5) == frozenset(), "two of five do not decide"
    assert majority_of("abb", 1) == {0}, "learners do not outvote a voter"
    assert majority_of("aba", 2) == frozenset(), "nor do they break a tie"
    assert majority_of("aaa", 2) == {0, 1, 2}


@both_checks
@pytest.mark.parametrize("values", ["aaa", "aax", "xaa", "xaaax"])
def test_only_a_member_that_differs_from_the_majority_gives_up(compare, values):
    cluster = cluster_with(values)
    assert outcomes(cluster, compare) == values
    cluster.tick(12 * SECOND)
    assert (alarms(cluster), write_error(cluster)) == ((), None)


def test_a_member_that_differs_never_serves_and_knows_whom_to_copy():
    cluster = cluster_with("xaaax")
    may_serve, checked = begin(cluster, cluster.nodes[0])
    with pytest.raises(DataDiffers, match=r"differs from that of the majority \(n2, n3, n4\)") as caught:
        checked.result()
    assert caught.value.intact_ids == {node.member.member_id for node in cluster.nodes[1:4]}
    cluster.tick(5 * SECOND)
    assert not may_serve.is_done


@both_checks
def test_a_healthy_member_logs_which_one_differs(compare):
    cluster = cluster_with("aax")
    cluster.nodes[1].driver.log = log = Mock()
    begin(cluster, cluster.nodes[1], compare)
    (line,) = [call.kwargs for call in log.mock_calls if call.args[0] == "error"]
    assert (line["cause"], line["differing"]) == ("data-differs", ["n3"])


@both_checks
@pytest.mark.parametrize("values", ["ab", "abc", "aabb"])
def test_without_a_majority_the_alarm_is_raised_once_after_ten_seconds(compare, values):
    cluster = cluster_with(values)
    may_serve, checked = begin(cluster, cluster.nodes[1], compare)
    cluster.tick(10 * SECOND - 1)
    assert (alarms(cluster), may_serve.is_done) == ((), False)
    cluster.tick(2)
    assert (alarms(cluster), may_serve.is_done) == (NO_MAJORITY, True)
    assert write_error(cluster) is CorruptCluster
    last_index = cluster.nodes[0].member.raft.last_index
    cluster.tick(15 * SECOND)
    assert (cluster.nodes[0].member.raft.last_index, checked.is_done) == (last_index, False)


@pytest.mark.parametrize(("down_seconds", "meanwhile"), [(5, ()), (30, NO_MAJORITY)])
def test_a_member_that_returns_breaks_the_tie_and_ends_the_alarm(down_seconds, meanwhile):
    cluster = cluster_with("axa")
    cluster.down = {cluster.nodes[2]}
    (_, of_healthy), (_, of_odd) = (begin(cluster, node) for node in cluster.nodes[:2])
    cluster.tick(down_seconds * SECOND)
    assert alarms(cluster) == meanwhile
    cluster.down = set()
    cluster.tick(2 * SECOND)
    assert (of_healthy.result(), error_of(of_odd)) == (True, DataDiffers)
    assert (alarms(cluster), write_error(cluster)) == ((), None)


def test_a_majority_ends_the_alarm_of_a_member_that_is_gone_but_not_one_that_names_a_member():
    cluster = cluster_with("aaa")
    leader = cluster.nodes[0]
    for member_id in (UNKNOWN_MEMBER, 7):
        cluster.run(leader.service.propose(RequestKind.ALARM, alarm_request(member_id, CORRUPT)))
    begin(cluster, leader, DataCheck.compare_compaction)
    assert alarms(cluster) == (Alarm(7, CORRUPT),)


@pytest.mark.parametrize("trouble", ["down", "hangs"])
def test_a_start_does_not_wait_for_one_peer_of_two(trouble):
    cluster = cluster_with("aaa")
    if trouble == "down":
        cluster.down = {cluster.nodes[2]}
    else:
        cluster.nodes[2].service.answer_peer = never_answer
    may_serve, _ = begin(cluster, cluster.nodes[1])
    assert may_serve.is_done
    assert cluster.nodes[1].driver.warnings == []


def test_a_start_that_gets_no_hash_serves_after_three_seconds_warns_once_and_compares_later():
    cluster = cluster_with("aax")
    cluster.do_calls_fail = True
    may_serve, checked = begin(cluster, cluster.nodes[2])
    cluster.tick(3 * SECOND - 1)
    assert not may_serve.is_done
    cluster.tick(2)
    assert may_serve.is_done
    cluster.tick(240 * SECOND)
    assert (cluster.nodes[2].driver.warnings, alarms(cluster)) == (["hash-check-failed"], ())
    cluster.do_calls_fail = False
    cluster.tick(61 * SECOND)
    assert error_of(checked) is DataDiffers


def test_a_sole_voter_hashes_nothing():
    cluster = cluster_with("a")
    may_serve, checked = begin(cluster, cluster.nodes[0])
    assert (may_serve.is_done, checked.result()) == (True, False)
    assert cluster.nodes[0].member.metrics.hash_seconds.count == 0


@pytest.mark.parametrize("values", ["aax", "aaa"])
def test_a_member_that_has_restarted_since_a_compaction_at_the_current_revision_is_compared(values):
    cluster = cluster_with(values, writes_later=False)
    cluster.nodes[2].member.keyspace.compaction_hashes.clear()
    assert outcomes(cluster) == values


def test_all_data_is_compared_if_a_restarted_member_lacks_the_hash_that_would_decide():
    cluster = cluster_with("axa")
    cluster.nodes[2].member.keyspace.compaction_hashes.clear()
    assert outcomes(cluster, DataCheck.compare_compaction) == "axa"
    assert alarms(cluster) == ()


def test_a_compaction_is_compared_once_and_without_hashing_anything_again():
    cluster = cluster_with("aaa")
    node = cluster.nodes[1]
    node.driver.call_peer = call_peer = Mock(wraps=node.driver.call_peer)
    cluster.run(check_periodically(node.service, 200, DataCheck(node.service).compare_compaction))
    cluster.tick(10)
    assert (call_peer.call_count, node.member.metrics.hash_seconds.count) == (2, 0)


@pytest.mark.parametrize(("have_the_write", "expected"), [((0, 1), "aax"), ((2,), "aax"), ((1, 2), "xaa")])
def test_a_last_revision_that_is_missing_or_extra_is_a_difference(have_the_write, expected):
    cluster = cluster_with("aaa")
    for number in have_the_write:
        cluster.nodes[number].member.keyspace.put(PutRequest(key=b"not in the log"))
    assert outcomes(cluster) == expected


def test_a_member_that_lags_neither_differs_nor_is_logged():
    cluster = cluster_with("aaa")
    leader, _, last = cluster.nodes
    leader.driver.log = log = Mock()
    cluster.lose = entries_for(last)
    leader.put("missed", now_ms=cluster.now_ms)
    cluster.pump()
    (_, of_leader), (_, of_last) = begin(cluster, leader), begin(cluster, last)
    cluster.tick(2)
    cluster.lose = lambda message: False
    cluster.tick(2 * SECOND)
    assert (of_leader.result(), of_last.result()) == (True, True)
    assert {call.args[0] for call in log.mock_calls} <= {"debug", "info"}
