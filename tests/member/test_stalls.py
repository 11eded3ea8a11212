"""A leader whose entries do not arrive gives way, and whatever holds up writes shows in the status."""

from types import SimpleNamespace

import pytest

from miniraft.member.backpressure import Backpressure
from miniraft.member.config import Limits
from miniraft.member.stalls import Stalls
from miniraft.raft.message import (
    BULK_MESSAGES,
    AppendEntries,
    AppendEntriesReply,
    ForwardProposals,
    ProgressQuery,
    ProgressReport,
    Reception,
)
from tests.member.harness import TICKS_TO_TIMEOUT, MemoryCluster

GIVE_WAY_TICKS = 25


def ids(*nodes):
    return {node.member.member_id for node in nodes}


def errors_of(node):
    return " ".join(node.member.status().errors)


def without_bulk_path(count=3, unreached=slice(1, None)):
    """Returns a cluster and its leader, whose entries do not reach some followers. A write is pending."""
    cluster = MemoryCluster(count)
    leader = cluster.elect()
    cluster.lose = lambda message: (
        type(message) in BULK_MESSAGES
        and message.sender in ids(leader)
        and message.receiver in ids(*cluster.nodes[unreached])
    )
    leader.put("stuck", now_ms=cluster.now_ms)
    return cluster, leader


def term_of(cluster):
    return max(node.member.raft.term for node in cluster.nodes)


def test_a_leader_whose_entries_do_not_arrive_gives_way():
    cluster, leader = without_bulk_path()
    term = term_of(cluster)
    cluster.tick(GIVE_WAY_TICKS - 5)
    assert leader.member.raft.role == "leader"
    cluster.tick(5)
    assert leader.member.raft.leader in ids(*cluster.nodes[1:])
    cluster.nodes[1].put("next", now_ms=cluster.now_ms)
    cluster.tick(100)
    assert cluster.nodes[1].answers.result("next")
    assert term_of(cluster) == term + 1


def test_its_successor_is_not_blamed():
    cluster, leader = without_bulk_path()
    for _ in range(2 * GIVE_WAY_TICKS):
        cluster.tick()
        errors = " ".join(map(errors_of, cluster.nodes[1:]))
        assert "leader n2" not in errors
        assert "leader n3" not in errors
    assert leader.member.raft.role == "follower"


def test_it_gives_way_if_one_follower_waits_for_its_disk_and_the_rest_are_a_majority():
    cluster, leader = without_bulk_path(5, slice(3, None))
    cluster.nodes[1].hold_log = True
    cluster.tick(GIVE_WAY_TICKS)
    assert leader.member.raft.role == "follower"


def test_it_stays_while_it_can_commit_and_the_starved_follower_says_why_it_is_behind():
    cluster, leader = without_bulk_path(unreached=slice(2, None))
    term = term_of(cluster)
    cluster.tick(100)
    assert (term_of(cluster), errors_of(leader)) == (term, "")
    assert "heartbeats of the leader n1 arrive, but its entries do not" in errors_of(cluster.nodes[2])
    cluster.lose = lambda message: False
    cluster.tick(10)
    assert errors_of(cluster.nodes[2]) == ""


def test_it_stays_if_the_others_are_no_majority():
    cluster, leader = without_bulk_path()
    cluster.down = {cluster.nodes[2]}
    cluster.tick(100)
    assert leader.member.raft.role == "leader"
    assert "n2 receives heartbeats but no entries" in errors_of(leader)
    assert "n3 does not answer" in errors_of(leader)


def test_it_stays_if_the_followers_wait_for_their_disks():
    cluster = MemoryCluster(3)
    leader, term = cluster.elect(), term_of(cluster)
    for follower in cluster.nodes[1:]:
        follower.hold_log = True
    leader.put("stuck", now_ms=cluster.now_ms)
    cluster.tick(100)
    assert term_of(cluster) == term
    assert "n2 waits for its disk" in errors_of(leader)
    assert "a sync of the WAL does not end" in errors_of(cluster.nodes[1])


def test_it_stays_beside_followers_of_a_release_that_does_not_report_its_progress():
    cluster, leader = without_bulk_path()
    cluster.lose = lambda message: type(message) in (AppendEntries, ProgressQuery)
    cluster.tick(100)
    assert leader.member.raft.role == "leader"


def test_a_slow_transfer_is_no_failure_even_while_no_heartbeat_arrives():
    cluster, leader = without_bulk_path()
    term = term_of(cluster)
    cluster.lose = lambda message: message.sender in ids(leader)
    for _ in range(100):
        for follower in cluster.nodes[1:]:
            follower.member.report_receiving(leader.member.member_id)
        cluster.tick()
    assert (term_of(cluster), leader.member.raft.role, errors_of(leader)) == (term, "leader", "")


def test_data_of_followers_stands_in_for_their_replies_only_for_a_while():
    cluster = MemoryCluster(3)
    leader = cluster.elect()
    cluster.lose = lambda message: message.receiver in ids(leader)
    roles = []
    for _ in range(2):
        for _ in range(25):
            leader.member.report_receiving(cluster.nodes[1].member.member_id)
            cluster.tick(nodes=[leader])
        roles.append(leader.member.raft.role == "leader")
    assert roles == [True, False]


def test_leadership_does_not_bounce_between_members_with_the_same_problem():
    cluster, _ = without_bulk_path()
    term = term_of(cluster)
    cluster.lose = lambda message: type(message) in BULK_MESSAGES
    cluster.tick(1200)
    assert term_of(cluster) == term + 3  # after 2 s, 8 s and 32 s


def with_lost_forwards(writer_count):
    """Returns a cluster and its leader, which the writes of the first followers do not reach."""
    cluster = MemoryCluster(3)
    leader = cluster.elect()
    cluster.lose = lambda message: type(message) is ForwardProposals and message.receiver in ids(leader)
    for node in cluster.nodes[1 : 1 + writer_count]:
        node.put("forwarded", now_ms=cluster.now_ms)
    return cluster, leader


def test_a_leader_that_the_writes_of_a_majority_do_not_reach_gives_way():
    cluster, leader = with_lost_forwards(2)
    cluster.tick(GIVE_WAY_TICKS - 7)
    assert leader.member.raft.role == "leader"
    cluster.tick(7)
    assert all(node.answers.result("forwarded") for node in cluster.nodes[1:])


def test_it_stays_if_one_follower_cannot_forward_and_only_that_one_reports_an_error():
    cluster, leader = with_lost_forwards(1)
    cluster.tick(GIVE_WAY_TICKS)
    assert "writes forwarded to the leader n1 do not" in errors_of(cluster.nodes[1])
    assert errors_of(leader) == errors_of(cluster.nodes[2]) == ""
    cluster.tick(TICKS_TO_TIMEOUT)
    cluster.nodes[2].put("after the other has given up", now_ms=cluster.now_ms)
    cluster.tick(GIVE_WAY_TICKS)
    assert (leader.member.raft.role, errors_of(cluster.nodes[1])) == ("leader", "")


def test_a_stall_is_reported_after_two_election_timeouts():
    cluster, leader = without_bulk_path()
    cluster.tick(18)
    assert errors_of(leader) == ""
    cluster.tick(3)
    assert "writes wait for a majority" in errors_of(leader)


def test_data_in_each_election_timeout_keeps_a_follower_alive():
    cluster = MemoryCluster(3)
    leader = cluster.elect()
    cluster.lose = lambda message: message.receiver in ids(leader)
    for _ in range(3):
        leader.member.report_receiving(cluster.nodes[1].member.member_id)
        cluster.tick(10, nodes=[leader])
    assert leader.member.raft.role == "leader"


def test_it_does_not_give_way_to_a_majority_with_a_recovering_member():
    cluster, leader = without_bulk_path()
    cluster.nodes[2].member.raft.recover()
    cluster.tick(2 * GIVE_WAY_TICKS)
    assert leader.member.raft.liveness.handover_count == 0


def test_it_gives_way_if_its_own_disk_hangs_and_one_follower_is_starved():
    cluster, leader = without_bulk_path(unreached=slice(2, None))
    leader.hold_log = True
    cluster.tick(GIVE_WAY_TICKS)
    assert leader.member.raft.role == "follower"


def test_it_stays_while_forwarded_writes_arrive_slowly():
    cluster, leader = with_lost_forwards(2)
    for _ in range(2 * GIVE_WAY_TICKS):
        leader.member.report_receiving(cluster.nodes[1].member.member_id)
        cluster.tick()
    assert (leader.member.raft.role, errors_of(cluster.nodes[1])) == ("leader", "")


def test_forwarded_writes_that_wait_for_a_disk_are_not_blamed_on_the_network():
    cluster = MemoryCluster(3)
    cluster.elect()
    follower = cluster.nodes[1]
    follower.hold_log = True
    follower.put("forwarded", now_ms=cluster.now_ms)
    cluster.tick(2 * GIVE_WAY_TICKS)
    assert "MTU" not in errors_of(follower)


@pytest.mark.parametrize("has_failed_once", [False, True])
def test_a_snapshot_transfer_is_not_blamed_on_the_network(has_failed_once):
    cluster, leader = without_bulk_path(unreached=slice(2, None))
    cluster.tick(6)  # the follower reports that it receives no entries
    raft, (follower_id,) = leader.member.raft, ids(cluster.nodes[2])
    if has_failed_once:
        raft.replication.followers[follower_id].become_snapshot(raft.applied, raft.ticks)
        raft.report_snapshot_sent(follower_id, False)
    raft.replication.followers[follower_id].become_snapshot(raft.applied, raft.ticks)
    cluster.tick(2 * GIVE_WAY_TICKS)
    assert errors_of(cluster.nodes[2]) == ""


@pytest.mark.parametrize("was_queued", [False, True])
def test_a_follower_says_that_its_forwarded_writes_are_lost(was_queued):
    cluster = MemoryCluster(3)
    cluster.elect()
    cluster.tick(30)
    cluster.lose = lambda message: type(message) is ForwardProposals
    cluster.nodes[1].put("lost", now_ms=cluster.now_ms)
    if was_queued:
        cluster.pump()
        follower = cluster.nodes[1].member
        follower.requests.writes.time_out({"lost": cluster.now_ms}, follower.raft)
    cluster.tick(1 if was_queued else TICKS_TO_TIMEOUT)
    assert "forwarded to the leader time out" in errors_of(cluster.nodes[1])
    assert "forwarded-writes-time-out" in [line.cause for line in cluster.nodes[1].member.stalls.lines]


@pytest.mark.parametrize(
    ("settings", "cause", "text"),
    [
        ({"max_buffered_bytes": 1}, "too-much-pending", "take too much memory"),
        ({"limits": Limits(max_unstored_bytes=1)}, "too-much-unstored", "wait for a commit of the keyspace"),
        ({"limits": Limits(max_unapplied_entries=-1)}, "too-much-unapplied", "not applied yet"),
    ],
)
def test_each_limit_that_refuses_writes_is_logged(settings, cause, text):
    cluster = MemoryCluster(1, **settings)
    cluster.tick(2)
    cluster.nodes[0].put("refused", now_ms=cluster.now_ms)
    assert errors_of(cluster.nodes[0]) == "", "a busy member is not unhealthy"
    stalls = cluster.nodes[0].member.stalls
    stalls.tick()
    assert text in " ".join(line.message for line in stalls.lines)
    assert [line.cause for line in stalls.lines] == [cause]


def test_a_write_that_is_timed_out_early_is_answered_once():
    cluster, leader = without_bulk_path()
    leader.put("later", now_ms=cluster.now_ms)
    cluster.pump()
    leader.member.requests.writes.time_out({"stuck": 0}, leader.member.raft)
    cluster.lose = lambda message: False
    cluster.tick(5)
    assert "timed out" in leader.answers.replies["stuck"].error.message
    assert leader.answers.result("later")


def test_a_cause_is_logged_once_a_minute_and_when_it_ends():
    stalls, lines = Stalls(), []
    for _ in range(700):
        stalls.note("disk", "it hangs: check it")
        stalls.tick()
        lines += stalls.lines
    for _ in range(5):
        stalls.tick()
        lines += stalls.lines
    assert lines == [*[("warn", "it hangs: check it", "disk")] * 2, ("info", "no longer: it hangs", "disk")]
    assert stalls.texts == []


def test_a_hung_commit_delays_an_acknowledgement_for_an_election_timeout_and_is_named():
    cluster = MemoryCluster(3)
    leader, follower = cluster.elect(), cluster.nodes[1]
    committer = SimpleNamespace(is_committing=True, committed=follower.member.applied_snapshot)
    backpressure = Backpressure(follower.member, committer, max_unstored_bytes=1000)
    leader.put("large", value=bytes(2000))
    cluster.pump()
    reply = AppendEntriesReply(2, 1, 2, 7)
    sent = backpressure.filter([reply, ProgressReport(2, 1, 2, Reception.STARVED)])
    assert sent == [ProgressReport(2, 1, 2, Reception.STORING)]
    released = []
    for _ in range(20):
        backpressure.tick()
        released.append(backpressure.filter([]))
    assert released == [[]] * 9 + [[reply]] + [[]] * 10
    assert "a commit of the keyspace does not end" in errors_of(follower)


def warnings_in(cluster, tick_count):
    """Returns the causes that each node logs in this time."""
    causes = [[] for _ in cluster.nodes]
    for _ in range(tick_count):
        cluster.tick()
        for found, node in zip(causes, cluster.nodes, strict=True):
            found += [line.cause for line in node.member.stalls.lines]
    return causes


def test_a_hung_disk_is_logged_on_both_sides_after_two_election_timeouts():
    cluster = MemoryCluster(2)
    leader = cluster.elect()
    cluster.nodes[1].hold_log = True
    leader.put("stuck", now_ms=cluster.now_ms)
    cluster.pump()
    assert warnings_in(cluster, 19) == [[], []]
    assert warnings_in(cluster, 1) == [["no-majority-acknowledges"], ["wal-sync-stalled"]]


def test_lost_entries_are_logged_with_the_same_cause_in_both_directions():
    for cluster, _ in (without_bulk_path(unreached=slice(1, 2)), with_lost_forwards(1)):
        assert warnings_in(cluster, GIVE_WAY_TICKS) == [[], ["entries-do-not-arrive"], []]


def test_a_leader_near_its_limit_of_uncommitted_entries_logs_that_but_is_healthy():
    cluster = MemoryCluster(1, max_uncommitted_bytes=10_000)
    leader = cluster.elect()
    leader.hold_log = True
    leader.put("below", value=bytes(8500))
    assert warnings_in(cluster, 2) == [[]]
    leader.put("near", value=bytes(600))
    assert warnings_in(cluster, 2) == [["too-much-uncommitted"]]
    assert errors_of(leader) == ""


def test_a_cause_that_comes_and_goes_is_also_logged_only_once_a_minute():
    stalls, logged = Stalls(), []
    for tick in range(601):
        if tick % 10 == 0:
            stalls.note("disk", "it hangs")
        stalls.tick()
        logged += [(tick, line.level) for line in stalls.lines]
    assert logged == [(0, "warn"), (3, "info"), (600, "warn")]
