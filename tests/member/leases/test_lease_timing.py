"""When a lease's TTL starts, when its clock runs, and how fast expired leases are revoked."""

import pytest

from miniraft import errors
from miniraft.member.commands import RequestKind
from miniraft.member.leases.clock import LeaseClock
from miniraft.member.leases.deadlines import LeaseTimes
from miniraft.pb.rpc_pb2 import DeleteRangeRequest, LeaseRevokeRequest
from miniraft.raft.message import HeartbeatReply
from miniraft.storage.thresholds import Thresholds
from tests.member.driven import DrivenCluster
from tests.member.harness import TICK_MS, TICKS_TO_TIMEOUT, MemoryCluster
from tests.member.leases.helpers import change_leader, checkpoints, exists, grant, renew, ticks, time_left
from tests.member.long_work import begin


def elected(count=2, **settings):
    cluster = MemoryCluster(count, **settings)
    return cluster, cluster.elect()


def deadline_ms(leader):
    """Returns the deadline of the only lease, on the lease clock."""
    ((found_ms, _),) = leader.member.leases()
    return found_ms


def move_leader(cluster, old, new):
    old.member.raft.transfer_leadership(new.member.member_id)
    cluster.pump()
    assert new.member.raft.role == "leader"


def grant_all(cluster, lease_ids, ttl_seconds):
    for lease_id in lease_ids:
        cluster.nodes[0].member.requests.grant_lease(lease_id, lease_id, ttl_seconds, b"", cluster.now_ms)
    cluster.pump()


# The start of a TTL ----------------------------------------------------------------------------
@pytest.mark.parametrize(("is_renewal", "gain_ms"), [(True, 500), (False, 0)])
def test_a_renewal_counts_from_its_arrival_and_a_query_does_not(is_renewal, gain_ms):
    cluster, leader = elected()
    grant(cluster, 7, 60)
    cluster.tick(1 + ticks(500))
    before_ms = deadline_ms(leader)
    leader.member.requests.ask_about_leases("unconfirmed", [7], cluster.now_ms, renew=is_renewal)
    assert deadline_ms(leader) == before_ms + gain_ms


def test_a_renewal_that_is_answered_between_two_ticks_counts_from_the_second():
    cluster, leader = elected()
    grant(cluster, 7, 60)
    cluster.tick()
    before_ms = deadline_ms(leader)
    renew(cluster, 7)
    cluster.tick(3)
    assert deadline_ms(leader) == before_ms + TICK_MS


@pytest.mark.parametrize("number", [0, 1], ids=["leader", "follower"])
def test_the_report_of_a_waiting_renewal_extends_a_lease_but_revives_none(number):
    cluster = DrivenCluster(2)
    leader = cluster.nodes[0]
    grant(cluster, 7, 60)
    grant(cluster, 8, 2)
    cluster.tick(ticks(2000) + 1)
    cluster.nodes[number].service.extend_leases([6, 8, 7])
    assert [time_left(cluster, lease_id).remaining_ttl_seconds for lease_id in (7, 8)] == [60, 0]
    assert leader.member.requests.lessor.counters.renewed == 0


def test_an_expired_lease_is_not_renewed_even_if_it_has_no_checkpoint():
    cluster, leader = elected(1, lease_checkpoints=False)
    grant(cluster, 7, 2)
    cluster.tick(ticks(2100))
    future = renew(cluster, 7)
    cluster.tick(ticks(500))
    assert leader.answers.result(future) == [None]


def test_a_new_leader_adds_exactly_an_election_timeout():
    cluster, leader = elected()
    grant(cluster, 7, 60)
    successor = cluster.nodes[1]
    move_leader(cluster, leader, successor)
    assert time_left(cluster, 7, successor).remaining_ttl_seconds == 61
    cluster.tick()
    assert time_left(cluster, 7, successor).remaining_ttl_seconds == 60


def test_a_draft_from_before_the_leader_was_elected_is_made_again():
    cluster, leader = elected()
    grant(cluster, 7, 60)
    successor = cluster.nodes[1]
    lessor = successor.member.requests.lessor
    draft = lessor.draft([7], cluster.now_ms)
    move_leader(cluster, leader, successor)
    assert lessor.settle(draft, cluster.now_ms) == [LeaseTimes(60, 60)]


# The clock -------------------------------------------------------------------------------------
def test_the_clock_runs_for_a_limited_time_after_each_start_and_never_backwards():
    clock = LeaseClock(max_silence_ms=500)
    assert clock.start(10_000) == 0
    assert [clock.read(now_ms) for now_ms in (10_300, 10_200, 10_400, 11_000)] == [300, 300, 400, 500]
    assert clock.start(20_000) == 500
    assert [clock.read(now_ms) for now_ms in (20_100, 30_000)] == [600, 1000]


def test_only_half_an_election_timeout_without_a_quorum_counts():
    cluster, leader = elected()
    grant(cluster, 7, 60)
    cluster.tick(9)
    cluster.lose = lambda message: type(message) is HeartbeatReply
    cluster.tick()
    lessor = leader.member.requests.lessor
    lessor.extend([7], cluster.now_ms)
    before_ms = deadline_ms(leader)
    cluster.tick(8)
    lessor.extend([7], cluster.now_ms)
    assert deadline_ms(leader) == before_ms + 500


def test_the_clock_runs_while_the_members_of_a_quorum_reply_in_different_ticks():
    cluster, _ = elected(5)
    grant(cluster, 7, 60)
    for follower in cluster.nodes[1:] * 5:
        cluster.down = set(cluster.nodes[1:]) - {follower}
        cluster.tick()
    cluster.down = set()
    assert time_left(cluster, 7).remaining_ttl_seconds == 58


# Checkpoints -----------------------------------------------------------------------------------
def test_checkpoints_can_be_switched_off_for_a_member():
    cluster, leader = elected(1, lease_checkpoints=False)
    grant(cluster, 7, 10)
    cluster.tick(ticks(3000))
    assert checkpoints(leader) == []


def test_a_renewal_clears_the_checkpoint_of_the_previous_leader():
    cluster, leader = elected()
    grant(cluster, 7, 10)
    cluster.tick(ticks(2000))
    successor = cluster.nodes[1]
    move_leader(cluster, leader, successor)
    lease = leader.member.keyspace.leases.find(7)
    assert lease.seconds_left < 10
    successor.member.requests.ask_about_leases("renewal", [7], cluster.now_ms, renew=True, skip_expired=True)
    cluster.tick()
    assert successor.answers.result("renewal") == [LeaseTimes(10, 10)]
    assert lease.seconds_left == 10


def test_a_checkpoint_that_follows_a_slow_renewal_is_cleared_by_the_next_one():
    cluster, leader = elected(1)
    grant(cluster, 7, 4)
    cluster.tick(ticks(1500))
    leader.hold_log = True
    renew(cluster, 7)
    cluster.tick(ticks(2500))
    cluster.release(leader)
    lease = leader.member.keyspace.leases.find(7)
    assert lease.seconds_left < 4
    renew(cluster, 7)
    assert lease.seconds_left == 4


def test_a_renewal_that_cannot_clear_its_checkpoint_times_out():
    cluster, leader = elected(1)
    grant(cluster, 7, 20)
    cluster.tick(ticks(1500))
    leader.hold_log = True
    future = renew(cluster, 7)
    cluster.tick(TICKS_TO_TIMEOUT - 1)
    assert future not in leader.answers.replies
    cluster.tick()
    cluster.release(leader)
    assert leader.answers.error(future) is errors.TimedOut


def test_a_renewal_times_out_while_the_leader_applies_a_long_write():
    cluster, leader = elected(1, thresholds=Thresholds(step_keys=1))
    for number in range(10):
        leader.put(number, b"k%d" % number)
    cluster.pump()
    begin(cluster, leader, RequestKind.DELETE_RANGE, DeleteRangeRequest(key=b"k", range_end=b"l"))
    leader.member.requests.ask_about_leases("renewal", [7], cluster.now_ms, renew=True)
    cluster.step(leader)
    cluster.now_ms += leader.config.request_timeout_ms
    cluster.tick()
    assert leader.answers.error("renewal") is errors.TimedOut


# Revocation ------------------------------------------------------------------------------------
def test_500_leases_expire_in_half_a_second_and_two_more_for_each_grant():
    cluster, leader = elected(1, lease_checkpoints=False)
    grant_all(cluster, range(1, 1021), 2)
    cluster.tick(ticks(2100))
    grant_all(cluster, range(2001, 2006), 60)
    expired = []
    for _ in range(3):
        cluster.tick(ticks(500))
        expired.append(leader.member.requests.lessor.counters.expired)
    assert expired == [510, 1010, 1020]


def with_a_backlog():
    """Returns a cluster and its leader. The leases 1 to 100 have expired, but nothing commits."""
    cluster, leader = elected(1, lease_checkpoints=False)
    grant_all(cluster, range(1, 101), 2)
    cluster.tick(ticks(2100))
    leader.hold_log = True
    return cluster, leader


def test_64_revocations_are_pending_and_two_more_for_each_grant():
    cluster, leader = with_a_backlog()
    raft = leader.member.raft
    sequences = []
    for lease_ids in ([201, 202], [203]):
        grant_all(cluster, lease_ids, 60)
        sequences.append(leader.written)
    last_grant_index = raft.last_index
    cluster.tick(ticks(1000))
    assert raft.last_index - last_grant_index == 64
    for sequence, pending in zip(sequences, (68, 70), strict=True):
        leader.member.persisted(sequence)
        cluster.pump()
        assert raft.last_index - last_grant_index == pending


def test_a_revocation_that_waits_for_its_turn_does_not_hit_a_later_lease_with_that_id():
    cluster, leader = with_a_backlog()
    leader.propose("revoke", RequestKind.LEASE_REVOKE, LeaseRevokeRequest(ID=90))
    leader.member.requests.grant_lease("again", 90, 60, b"", cluster.now_ms)
    cluster.tick(ticks(500))
    cluster.release(leader)
    assert [lease.id for lease in leader.member.keyspace.leases] == [90]


def test_a_reelected_leader_forgets_the_revocations_of_its_earlier_term():
    cluster, leader = elected(3, lease_checkpoints=False)
    successor = cluster.nodes[1]
    grant_all(cluster, range(1, 101), 2)
    cluster.tick(ticks(2100))
    cluster.down = {leader}
    cluster.tick(ticks(500))
    assert leader.member.raft.last_index > successor.member.raft.last_index
    change_leader(cluster, successor)
    cluster.down = set()
    cluster.tick(6)
    renew(cluster, 100, successor)
    move_leader(cluster, successor, leader)
    cluster.tick(ticks(2000))
    assert exists(cluster, 100)
    cluster.tick(ticks(2000))
    assert not exists(cluster, 100)


def test_a_lease_that_expires_during_a_failed_transfer_is_revoked_after_it():
    cluster, leader = elected(3)
    grant(cluster, 7, 2)
    cluster.tick(ticks(2000))
    cluster.down = {cluster.nodes[2]}
    leader.member.raft.transfer_leadership(cluster.nodes[2].member.member_id)
    cluster.tick(ticks(700))
    assert exists(cluster, 7)
    cluster.tick(ticks(1000))
    assert not exists(cluster, 7)
