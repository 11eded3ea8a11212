"""Leases in a cluster: grants, renewals and expiry, and how a leader change affects them."""

import pytest

from miniraft.errors import NotPrimaryLessor, TimedOut
from miniraft.member.commands import RequestKind
from miniraft.member.config import MemberConfig
from miniraft.member.leases import primary_lessor
from miniraft.member.leases.deadlines import LeaseTimes
from miniraft.member.leases.primary_lessor import AWAITS_ENTRY
from miniraft.member.proposals import decode_proposal, encode_proposal
from miniraft.pb.kv_pb2 import KeyValue
from miniraft.pb.log_pb2 import ProposalHeader
from miniraft.pb.rpc_pb2 import LeaseCheckpointRequest, LeaseRevokeRequest, PutRequest, RangeRequest
from miniraft.raft.entry import Entry, EntryKind
from miniraft.raft.message import AppendEntries, HeartbeatReply
from miniraft.raft.state import RaftConfig
from tests.member.harness import TICK_MS, MemoryCluster
from tests.member.leases.helpers import (
    change_leader,
    checkpoints,
    exists,
    grant,
    lease_times,
    renew,
    ticks,
    time_left,
)

ELECTION_MS = 1000
PASS_MS = 500


@pytest.fixture
def cluster():
    cluster = MemoryCluster()
    cluster.elect()
    return cluster


def put(cluster, key, lease, node=None):
    request = PutRequest(key=key, lease=lease).SerializeToString()
    propose(cluster, node or cluster.nodes[0], RequestKind.PUT, request)


def propose(cluster, node, kind, request, header=b""):
    future = f"{kind} {len(node.answers.replies)} {cluster.now_ms}"
    node.member.requests.propose(future, kind, request, header, cluster.now_ms)
    cluster.pump()
    return future


def keys(node):
    result = node.member.keyspace.range(RangeRequest(key=b"\0", range_end=b"\0"))
    return [KeyValue.FromString(pair).key for pair in result.kvs]


# Granting --------------------------------------------------------------------------------------
def test_a_lease_is_granted_through_any_member_and_exists_on_all(cluster):
    granted = grant(cluster, 7, 60, cluster.nodes[1])
    assert granted == (7, 60)
    assert exists(cluster, 7)


def test_a_short_ttl_is_raised_to_etcds_minimum(cluster):
    assert grant(cluster, 1, 1).ttl_seconds == 2  # an election timeout and a half, in whole seconds
    assert grant(cluster, 2, 0).ttl_seconds == 2
    assert grant(cluster, 3, -5).ttl_seconds == 2
    slow = MemberConfig(cluster_id=1, raft=RaftConfig(1, election_ticks=10), tick_ms=500)
    assert slow.min_lease_ttl_seconds == 8


def test_generated_ids_are_positive_and_unique_across_members(cluster):
    chosen = [grant(cluster, 0, 60, node).lease_id for node in cluster.nodes for _ in range(2)]
    assert len(set(chosen)) == 6
    assert all(0 < lease_id < 1 << 63 for lease_id in chosen)


# Expiry ----------------------------------------------------------------------------------------
def test_a_lease_expires_after_its_ttl_and_its_keys_are_deleted_in_one_revision(cluster):
    grant(cluster, 7, 5)
    for key in (b"b", b"a", b"c"):
        put(cluster, key, 7)
    put(cluster, b"other", 0)
    before = cluster.nodes[0].member.keyspace.revision
    started = cluster.now_ms
    while cluster.now_ms + TICK_MS < started + 5000:
        cluster.tick()
        assert exists(cluster, 7)
    cluster.tick(ticks(PASS_MS) + 2)
    assert not exists(cluster, 7)
    for node in cluster.nodes:
        assert keys(node) == [b"other"]
        assert node.member.keyspace.revision == before + 1
    counters = cluster.nodes[0].member.requests.lessor.counters
    assert (counters.granted_ttl_seconds.count, counters.revoked, counters.expired) == (1, 1, 1)
    assert cluster.nodes[1].member.requests.lessor.counters.expired == 0


def test_a_lease_does_not_expire_while_it_is_renewed(cluster):
    grant(cluster, 7, 3)
    for _ in range(10):
        cluster.tick(ticks(2000))
        future = renew(cluster, 7)
        assert lease_times(cluster.nodes[0], future).granted_ttl_seconds == 3
    cluster.tick(ticks(3000 + PASS_MS) + 2)
    assert not exists(cluster, 7)


def test_renewals_of_a_session_stay_out_of_the_log(cluster):
    grant(cluster, 7, 30)
    renew(cluster, 7)
    cluster.tick(ticks(1000))
    before = cluster.nodes[0].member.raft.last_index
    for _ in range(12):
        cluster.tick(ticks(10_000))
        renew(cluster, 7)
    assert cluster.nodes[0].member.raft.last_index - before <= 10  # the first interval's checkpoints


def test_an_unknown_lease_is_answered_with_none(cluster):
    assert lease_times(cluster.nodes[0], renew(cluster, 99)) is None
    assert time_left(cluster, 99) is None


def test_the_renewal_of_an_expired_lease_waits_for_its_revocation(cluster):
    grant(cluster, 7, 2)
    cluster.tick(ticks(2000) + 1)
    leader = cluster.nodes[0]
    assert exists(cluster, 7)  # expired, but not revoked until the next pass
    future = renew(cluster, 7)
    assert future not in leader.answers.replies
    cluster.tick(ticks(PASS_MS))
    assert lease_times(leader, future) is None
    assert not exists(cluster, 7)


def test_a_batch_of_renewals_is_answered_once_all_its_entries_are_applied(cluster):
    """Lease 1 has a checkpoint to clear, 2 has expired, 3 needs no entry, and 4 does not exist."""
    grant(cluster, 1, 60)
    cluster.tick(ticks(45_000))
    grant(cluster, 2, 2)
    cluster.tick(ticks(2000) + 1)
    grant(cluster, 3, 30)
    leader = cluster.nodes[0]
    leader.member.requests.ask_about_leases("at once", (1, 2, 3, 4), cluster.now_ms, renew=True, at_once=True)
    cluster.pump()
    assert leader.answers.result("at once") == [AWAITS_ENTRY, AWAITS_ENTRY, LeaseTimes(30, 30), None]
    assert cluster.nodes[1].member.keyspace.leases.find(1).seconds_left < 30
    leader.member.requests.ask_about_leases("all", (1, 2, 3, 4, 2), cluster.now_ms, renew=True)
    cluster.pump()
    assert "all" not in leader.answers.replies  # the second is still to be revoked
    assert cluster.nodes[1].member.keyspace.leases.find(1).seconds_left == 60
    cluster.tick(ticks(PASS_MS))
    answers = leader.answers.result("all")
    assert [times and times.granted_ttl_seconds for times in answers] == [60, None, 30, None, None]


@pytest.mark.parametrize("end", ["timeout", "stop", "another leader"])
def test_a_question_that_waits_for_several_entries_fails_once(cluster, end):
    grant(cluster, 1, 60)
    cluster.tick(ticks(45_000))
    grant(cluster, 2, 2)
    cluster.tick(ticks(2000) + 1)
    leader = cluster.nodes[0]
    cluster.lose = lambda message: type(message) is AppendEntries and bool(message.entries)
    leader.member.requests.ask_about_leases("both", (1, 2, 2), cluster.now_ms, renew=True)
    cluster.pump()
    assert "both" not in leader.answers.replies
    if end == "timeout":
        cluster.tick(ticks(8000))
    elif end == "stop":
        leader.member.stop()
        leader.member.stop()  # the driver also stops a member that has stopped by itself
        leader.answers.take(leader.member.drain().replies)
    else:
        change_leader(cluster, cluster.nodes[1])
        cluster.down.clear()
        cluster.lose = lambda message: False
        cluster.tick(2)
    assert leader.answers.error("both") is not None  # the harness refuses a second answer


def drafted(cluster, *lease_ids):
    """Returns a function that settles a draft of the leader's, and the answers in that draft."""
    lessor = cluster.nodes[0].member.requests.lessor
    draft = lessor.draft(lease_ids, cluster.now_ms)
    return lambda: lessor.settle(draft, cluster.now_ms), draft.answers


def test_a_draft_that_still_holds_is_the_answer_and_counts_once(cluster):
    grant(cluster, 7, 10)
    counters = cluster.nodes[0].member.requests.lessor.counters
    settle, answers = drafted(cluster, 7, 8)
    assert (answers, counters.renewed) == ([LeaseTimes(10, 10), None], 0)
    assert settle() is answers
    assert counters.renewed == 1


def test_a_draft_is_made_again_after_a_revocation_or_a_grant(cluster):
    grant(cluster, 7, 10)
    settle, _ = drafted(cluster, 7, 8)
    propose(cluster, cluster.nodes[0], RequestKind.LEASE_REVOKE, LeaseRevokeRequest(ID=7).SerializeToString())
    assert settle() == [None, None]
    settle, _ = drafted(cluster, 7, 8)
    grant(cluster, 8, 20)
    assert settle() == [None, LeaseTimes(20, 20)]


def test_the_ttl_of_a_drafted_renewal_begins_when_it_is_settled(cluster):
    grant(cluster, 7, 60)
    settle, _ = drafted(cluster, 7)
    cluster.tick(ticks(2500))
    assert settle() == [LeaseTimes(60, 60)]
    assert time_left(cluster, 7).remaining_ttl_seconds == 60


def test_a_deposed_leader_settles_no_draft(cluster):
    grant(cluster, 7, 60)
    settle, _ = drafted(cluster, 7)
    change_leader(cluster, cluster.nodes[1])
    cluster.down.clear()
    cluster.tick(2)
    with pytest.raises(NotPrimaryLessor):
        settle()


def test_time_to_live_returns_whole_seconds(cluster):
    grant(cluster, 7, 10)
    cluster.tick(ticks(2500))
    assert time_left(cluster, 7) == LeaseTimes(granted_ttl_seconds=10, remaining_ttl_seconds=7)


def test_a_follower_answers_not_primary_lessor(cluster):
    grant(cluster, 7, 10)
    follower = cluster.nodes[1]
    assert follower.answers.error(renew(cluster, 7, follower)) == NotPrimaryLessor


def test_leases_are_listed_by_remaining_time(cluster):
    def listed(node):
        return [lease_id for _, lease_id in sorted(node.member.leases())]

    for lease_id, ttl_seconds in ((1, 30), (2, 10), (3, 20)):
        grant(cluster, lease_id, ttl_seconds)
    assert [listed(node) for node in cluster.nodes] == [[2, 3, 1]] * 3
    cluster.tick(ticks(5000))
    renew(cluster, 2)
    renew(cluster, 3)
    cluster.tick()
    assert listed(cluster.nodes[0]) == [2, 3, 1]


def test_mass_expiry_does_not_delay_writes(cluster):
    leader = cluster.nodes[0]
    for number in range(1, 2001):
        leader.member.requests.grant_lease(("grant", number), number, 2, b"", cluster.now_ms)
    cluster.pump()
    cluster.tick(ticks(2000))
    largest_batch = 0
    for _ in range(60):
        before, seen = leader.member.raft.last_index, len(leader.effects)
        cluster.tick()
        leader.put(f"w{cluster.now_ms}", now_ms=cluster.now_ms)
        cluster.pump()
        assert leader.answers.result(f"w{cluster.now_ms}").revision
        for effects in leader.effects[seen:]:
            if effects.persist is not None:
                largest_batch = max(largest_batch, len(effects.persist.entries))
        assert leader.member.raft.last_index - before <= 500 + 10  # one pass at most
    assert largest_batch <= 64 + 1
    assert not list(leader.member.keyspace.leases)


def test_expiry_keeps_up_with_any_rate_of_grants(cluster, monkeypatch):
    monkeypatch.setattr(primary_lessor, "_MAX_EXPIRIES_PER_PASS", 50)
    leader, each_tick = cluster.nodes[0].member, 20  # twice what expires without grants
    for tick in range(ticks(8000)):
        for number in range(tick * each_tick + 1, (tick + 1) * each_tick + 1):
            leader.requests.grant_lease(("grant", number), number, 2, b"", cluster.now_ms)
        cluster.pump()
        cluster.tick()
    assert len(leader.keyspace.leases) <= each_tick * ticks(2000 + 2 * PASS_MS)


def test_a_lease_granted_between_two_ticks_does_not_expire_early(cluster):
    """The leader reads its clock only when it ticks; a grant through a follower arrives later."""
    follower = cluster.nodes[1]
    granted_ms = {}
    for lease_id in range(1, 7):
        cluster.tick()
        granted_ms[lease_id] = cluster.now_ms + TICK_MS - 1
        follower.member.requests.grant_lease(lease_id, lease_id, 3, b"", granted_ms[lease_id])
        cluster.pump()
    while granted_ms:
        cluster.tick()
        for lease_id in [lease_id for lease_id in granted_ms if not exists(cluster, lease_id)]:
            assert cluster.now_ms >= granted_ms.pop(lease_id) + 3000


def test_a_leader_change_neither_shortens_nor_resets_the_remaining_ttl(cluster):
    grant(cluster, 7, 60)
    granted = cluster.now_ms
    cluster.tick(ticks(30_000))
    new = cluster.nodes[1]
    change_leader(cluster, new)
    left = time_left(cluster, 7, new).remaining_ttl_seconds
    exactly = 60 - (cluster.now_ms - granted) / 1000
    assert exactly - 1 <= left <= exactly + 60 / 20 + 2 * ELECTION_MS / 1000 + 2


def test_repeated_leader_changes_do_not_keep_a_lease_alive():
    cluster = MemoryCluster(5)
    cluster.elect()
    grant(cluster, 7, 20)
    granted = cluster.now_ms
    leader = cluster.nodes[0]
    for new in (cluster.nodes[1], cluster.nodes[2], cluster.nodes[1], cluster.nodes[2]):
        cluster.tick(ticks(3000))
        leader.member.requests.transfer_leadership(
            f"to {cluster.now_ms}", new.member.member_id, cluster.now_ms
        )
        cluster.tick(2)
        leader = new
        assert leader.member.raft.role == "leader"
    cluster.tick(ticks(20_000 + 4 * (ELECTION_MS + 1000 + 1000) + PASS_MS - (cluster.now_ms - granted)))
    assert not exists(cluster, 7)


def test_a_renewal_after_a_checkpoint_survives_a_leader_change(cluster):
    grant(cluster, 7, 20)
    cluster.tick(ticks(15_000))
    assert cluster.nodes[1].member.keyspace.leases.find(7).seconds_left < 10
    future = renew(cluster, 7)
    renewed = cluster.now_ms
    assert lease_times(cluster.nodes[0], future).granted_ttl_seconds == 20
    change_leader(cluster, cluster.nodes[1])
    while cluster.now_ms < renewed + 20_000:
        cluster.tick(nodes=cluster.nodes[1:])
        assert exists(cluster, 7)
    cluster.tick(ticks(10_000), nodes=cluster.nodes[1:])
    assert not exists(cluster, 7)


def test_a_new_leader_first_applies_the_entries_of_the_old_one(cluster):
    """The next leader has the renewal in its log, but does not know that it is committed."""
    old, new = cluster.nodes[0], cluster.nodes[1]
    grant(cluster, 7, 20)
    cluster.tick(ticks(15_000))
    renewal = old.member.raft.last_index + 1
    cluster.lose = lambda message: (
        message.sender == old.member.member_id and getattr(message, "commit", 0) >= renewal
    )
    future = renew(cluster, 7)
    renewed = cluster.now_ms
    assert lease_times(old, future).granted_ttl_seconds == 20
    assert new.member.raft.last_index == renewal > new.member.raft.committed
    change_leader(cluster, new)
    while cluster.now_ms < renewed + 20_000:
        cluster.tick(nodes=cluster.nodes[1:])
        assert exists(cluster, 7)


def test_a_renewal_is_answered_only_after_the_checkpoint_is_cleared(cluster):
    grant(cluster, 7, 20)
    cluster.tick(ticks(15_000))
    leader = cluster.nodes[0]
    cluster.lose = lambda message: type(message) is AppendEntries and bool(message.entries)
    future = renew(cluster, 7)
    assert future not in leader.answers.replies
    cluster.lose = lambda message: False
    cluster.tick(2)
    assert lease_times(leader, future).granted_ttl_seconds == 20
    assert cluster.nodes[1].member.keyspace.leases.find(7).seconds_left == 20


def test_a_renewal_also_clears_an_uncommitted_checkpoint(cluster):
    """The renewal comes when the checkpoint is in the leader's log, and nowhere else yet."""
    grant(cluster, 7, 20)
    cluster.tick(ticks(900))
    leader = cluster.nodes[0]
    cluster.lose = lambda message: type(message) is AppendEntries and bool(message.entries)
    cluster.tick(ticks(600))
    assert checkpoints(leader), "it should be in the leader's log by now"
    assert leader.member.keyspace.leases.find(7).seconds_left == 20
    future = renew(cluster, 7)
    cluster.lose = lambda message: False
    cluster.tick(3)
    assert lease_times(leader, future).granted_ttl_seconds == 20
    assert cluster.nodes[1].member.keyspace.leases.find(7).seconds_left == 20


def test_a_partitioned_leader_renews_nothing(cluster):
    grant(cluster, 7, 20)
    leader = cluster.nodes[0]
    cluster.down.add(leader)
    future = renew(cluster, 7)
    cluster.tick(ticks(3 * ELECTION_MS))
    assert leader.answers.error(future) == NotPrimaryLessor


def test_a_resumed_leader_does_not_revoke_a_lease_that_its_successor_has_renewed(cluster):
    old, new = cluster.nodes[0], cluster.nodes[1]
    grant(cluster, 7, 3)
    change_leader(cluster, new)  # `old` is paused: it gets no ticks and no messages
    for _ in range(4):
        cluster.tick(ticks(2000), nodes=cluster.nodes[1:])
        assert lease_times(new, renew(cluster, 7, new)).granted_ttl_seconds == 3
    # It resumes with its clock far ahead, and for some ticks still believes that it leads.
    for _ in range(8):
        old.member.tick(cluster.now_ms)
        cluster.step(old)
    assert old.member.raft.role == "leader"
    cluster.down.clear()
    cluster.tick(ticks(1000))
    assert old.member.raft.leader == new.member.member_id
    lease_times(new, renew(cluster, 7, new))
    cluster.tick(ticks(1000))
    assert exists(cluster, 7)


def test_a_deposed_leaders_proposals_have_no_effect_in_a_later_term(cluster):
    """Its revocation reaches the successor's log after all, forwarded as a follower's proposal."""
    grant(cluster, 7, 60)
    term = cluster.nodes[0].member.raft.term
    stale = ProposalHeader(leader_term=term - 1).SerializeToString()
    revoke = LeaseRevokeRequest(ID=7).SerializeToString()
    propose(cluster, cluster.nodes[1], RequestKind.LEASE_REVOKE, revoke, stale)
    request = LeaseCheckpointRequest()
    request.checkpoints.add(ID=7, remaining_TTL=1)
    propose(cluster, cluster.nodes[1], RequestKind.LEASE_CHECKPOINT, request.SerializeToString(), stale)
    assert exists(cluster, 7)
    assert cluster.nodes[0].member.keyspace.leases.find(7).seconds_left == 60
    valid = ProposalHeader(leader_term=term).SerializeToString()
    propose(cluster, cluster.nodes[1], RequestKind.LEASE_REVOKE, revoke, valid)
    assert not exists(cluster, 7)


def test_a_pause_of_the_leader_does_not_count_against_leases():
    cluster = MemoryCluster(1)
    leader = cluster.nodes[0]
    cluster.tick(2)
    grant(cluster, 7, 10)
    cluster.tick(ticks(5000))
    cluster.now_ms += 60_000  # suspended
    cluster.tick(2)
    assert exists(cluster, 7)
    assert lease_times(leader, renew(cluster, 7)).granted_ttl_seconds == 10
    cluster.tick(ticks(10_000 + PASS_MS) + 2)
    assert not exists(cluster, 7)


def test_stop_fails_pending_renewals(cluster):
    grant(cluster, 7, 2)
    cluster.tick(ticks(2000) + 1)
    leader = cluster.nodes[0]
    late = renew(cluster, 7)
    leader.member.requests.ask_about_leases("unconfirmed", (7,), cluster.now_ms, renew=True)
    leader.member.stop()
    leader.answers.take(leader.member.drain().replies)
    assert {leader.answers.error(future).message for future in (late, "unconfirmed")} == {
        "etcdserver: server stopped"
    }


def test_a_renewal_fails_unless_a_majority_confirms_the_leader(cluster):
    grant(cluster, 7, 60)
    leader = cluster.nodes[0]
    cluster.lose = lambda message: type(message) is HeartbeatReply
    future = renew(cluster, 7)
    cluster.tick(ticks(8000), nodes=[leader])
    assert leader.answers.error(future) is not None


def test_the_revocation_of_an_expired_lease_carries_the_leaders_term(cluster):
    """This is part of the log's format."""
    grant(cluster, 7, 2)
    cluster.tick(ticks(2000 + PASS_MS) + 2)
    term = cluster.nodes[0].member.raft.term
    revocations = [
        decode_proposal(entry.data)
        for effects in cluster.nodes[0].effects
        if effects.persist
        for entry in effects.persist.entries
        if entry.kind == EntryKind.NORMAL
        and entry.data
        and decode_proposal(entry.data).kind == RequestKind.LEASE_REVOKE
    ]
    (revocation,) = revocations
    assert ProposalHeader.FromString(revocation.header).leader_term == term
    assert LeaseRevokeRequest.FromString(revocation.request).ID == 7
    again = encode_proposal(
        revocation.request_id, RequestKind.LEASE_REVOKE, revocation.request, revocation.header
    )
    assert decode_proposal(Entry(1, 1, 0, again).data) == revocation


def hang_followers_disks(cluster):
    for follower in cluster.nodes[1:]:
        follower.hold_log = True


def test_the_clock_stops_while_the_leader_cannot_commit(cluster):
    grant(cluster, 7, 60)
    hang_followers_disks(cluster)
    put(cluster, b"pending", 0)
    cluster.tick(ticks(10_000))
    assert time_left(cluster, 7).remaining_ttl_seconds == 57  # it ran for 2.5 election timeouts


def test_a_renewal_that_waits_for_a_revocation_times_out_once(cluster):
    grant(cluster, 7, 2)
    cluster.tick(ticks(2000) + 1)
    hang_followers_disks(cluster)
    future = renew(cluster, 7)
    cluster.tick(ticks(8000))
    cluster.release(cluster.nodes[1])
    assert cluster.nodes[0].answers.error(future) is TimedOut
