"""The deadlines and checkpoints of leases on the leader, in virtual time."""

from itertools import pairwise

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from miniraft.member.leases.deadlines import MAX_EXPIRIES_PER_SECOND, DueQueue, LeaseDeadlines
from miniraft.storage.leases import Lease

NO_LIMIT = 10**6


def expired(deadlines, now_ms):
    return [timed.lease.id for timed in deadlines.take_ended(now_ms, NO_LIMIT)]


def checkpointed(deadlines, now_ms, limit=NO_LIMIT):
    return {timed.lease.id: seconds for timed, seconds in deadlines.take_checkpoints(now_ms, limit)}


def test_a_lease_expires_at_its_deadline_and_is_returned_once():
    deadlines = LeaseDeadlines((), 0, 1000)
    deadlines.granted(Lease(1, 10), 500)
    assert expired(deadlines, 10_499) == []
    assert expired(deadlines, 10_500) == [1]
    assert expired(deadlines, 20_000) == []


def test_a_renewal_restores_the_full_ttl():
    deadlines = LeaseDeadlines((), 0, 1000)
    deadlines.granted(Lease(1, 10), 0)
    deadlines.find(1).renew(9_000)
    assert deadlines.find(1).remaining_ms(9_000) == 10_000
    assert expired(deadlines, 18_999) == []
    assert expired(deadlines, 19_000) == [1]


def test_a_revoked_lease_does_not_expire_and_its_id_can_be_reused():
    deadlines = LeaseDeadlines((), 0, 1000)
    first = Lease(1, 10)
    deadlines.granted(first, 0)
    deadlines.revoked(first)
    assert deadlines.find(1) is None
    deadlines.granted(Lease(1, 60), 5_000)
    assert expired(deadlines, 64_999) == []
    assert expired(deadlines, 65_000) == [1]


def test_a_new_leader_continues_from_the_checkpoint_and_adds_an_election_timeout():
    leases = [Lease(1, 60), Lease(2, 60, 20)]
    deadlines = LeaseDeadlines(leases, 5_000, 1000)
    assert deadlines.find(1).remaining_ms(5_000) == 61_000
    assert deadlines.find(2).remaining_ms(5_000) == 21_000
    assert [lease_id for _, lease_id in sorted(deadlines.each())] == [2, 1]


def test_a_renewal_does_not_take_away_the_time_that_a_new_leader_has_added():
    timed = LeaseDeadlines([Lease(1, 10)], 0, 1000).find(1)
    timed.renew(100)
    assert [timed.remaining_ms(now_ms) for now_ms in (100, 12_000)] == [10_900, 0]


def test_a_failed_revocation_is_retried_at_the_given_time():
    deadlines = LeaseDeadlines([Lease(1, 10)], 0, 0)
    (timed,) = deadlines.take_ended(10_000, NO_LIMIT)
    deadlines.try_again(timed, 17_000)
    assert expired(deadlines, 16_999) == []
    assert expired(deadlines, 17_000) == [1]


def test_an_inherited_or_rarely_renewed_lease_is_checkpointed_after_half_its_ttl():
    deadlines = LeaseDeadlines([Lease(1, 60)], 0, 0)
    assert checkpointed(deadlines, 29_999) == {}
    assert checkpointed(deadlines, 30_000) == {1: 30}
    deadlines.find(1).renew(50_000)
    assert checkpointed(deadlines, 79_999) == {}
    assert checkpointed(deadlines, 80_000) == {1: 30}


def test_a_new_leader_spreads_out_expiries():
    count = 3 * MAX_EXPIRIES_PER_SECOND
    deadlines = LeaseDeadlines([Lease(number, 10) for number in range(1, count + 1)], 0, 1000)
    ends = [len(deadlines.take_ended(now_ms, NO_LIMIT)) for now_ms in range(0, 20_000, 1000)]
    assert sum(ends) == count
    assert max(ends) <= MAX_EXPIRIES_PER_SECOND
    assert not any(ends[:11])  # none early


def test_spreading_does_not_shorten_a_long_lease_behind_many_short_ones():
    short = [Lease(lease_id, 10) for lease_id in range(2, MAX_EXPIRIES_PER_SECOND + 2)]
    assert LeaseDeadlines([Lease(1, 600), *short], 0, 0).find(1).remaining_ms(0) == 600_000


def test_an_abandoned_lease_expires_on_time_among_renewed_and_revoked_ones():
    revoked = [Lease(lease_id, 5) for lease_id in range(100, 200)]
    deadlines = LeaseDeadlines([Lease(1, 10), Lease(2, 11), *revoked], 0, 0)
    deadlines.find(1).renew(9000)
    for lease in revoked:
        deadlines.revoked(lease)
    assert expired(deadlines, 11_000) == [2]


def test_the_queue_is_in_order_from_its_start_and_after_it_was_cleared():
    due_ms = {"late": 20, "early": 10, "last": 30} | dict.fromkeys(range(100), 1000)
    queue = DueQueue(due_ms, due_ms.get)
    assert queue.take(10, NO_LIMIT) == ["early"]
    due_ms.clear()
    due_ms.update(late=40, last=30)
    queue.clear_away(len(due_ms))
    assert queue.take(30, NO_LIMIT) == ["last"]


def test_expiries_beyond_the_limit_are_returned_by_the_next_call():
    deadlines = LeaseDeadlines((), 0, 0)
    for number in range(1, 11):
        deadlines.granted(Lease(number, 1), 0)
    assert len(deadlines.take_ended(1_000, 4)) == 4
    assert len(deadlines.take_ended(1_000, 40)) == 6


# Checkpoints -----------------------------------------------------------------------------------
def test_an_idle_lease_is_checkpointed_every_twentieth_of_its_ttl_rounded_up():
    deadlines = LeaseDeadlines((), 0, 1000)
    deadlines.granted(Lease(1, 60), 0)
    assert checkpointed(deadlines, 2_999) == {}
    assert checkpointed(deadlines, 3_400) == {1: 57}
    assert checkpointed(deadlines, 6_399) == {}
    assert checkpointed(deadlines, 6_400) == {1: 54}


def test_short_leases_are_checkpointed_every_second_and_long_ones_every_five_minutes():
    deadlines = LeaseDeadlines((), 0, 1000)
    deadlines.granted(Lease(1, 5), 0)
    deadlines.granted(Lease(2, 10**9), 0)
    assert checkpointed(deadlines, 999) == {}
    assert checkpointed(deadlines, 1_000) == {1: 4}
    assert checkpointed(deadlines, 300_000) == {2: 10**9 - 300}


def test_a_lease_that_is_kept_alive_stays_out_of_the_log():
    deadlines = LeaseDeadlines((), 0, 1000)
    timed = deadlines.granted(Lease(1, 60), 0)
    for now_ms in range(500, 600_000, 500):
        if now_ms % 20_000 == 0:
            timed.renew(now_ms)
        if now_ms > 20_000:
            assert checkpointed(deadlines, now_ms) == {}
        else:
            checkpointed(deadlines, now_ms)


def test_checkpoints_resume_once_a_renewal_is_overdue():
    deadlines = LeaseDeadlines((), 0, 1000)
    timed = deadlines.granted(Lease(1, 60), 0)
    timed.renew(4_000)
    timed.renew(8_000)  # every 4 s: overdue after 6 s
    assert checkpointed(deadlines, 13_999) == {}
    assert checkpointed(deadlines, 14_000) == {1: 54}


def test_checkpoints_have_a_limit_and_the_rest_comes_later():
    deadlines = LeaseDeadlines((), 0, 1000)
    for number in range(1, 11):
        deadlines.granted(Lease(number, 20), 0)
    first, second = checkpointed(deadlines, 1_000, 6), checkpointed(deadlines, 1_000, 6)
    assert len(first) == 6
    assert set(first) | set(second) == set(range(1, 11))


def test_an_expired_lease_is_not_checkpointed():
    deadlines = LeaseDeadlines((), 0, 1000)
    deadlines.granted(Lease(1, 2), 0)
    assert checkpointed(deadlines, 2_000) == {}


def test_checkpoints_can_be_switched_off():
    deadlines = LeaseDeadlines([Lease(1, 60)], 0, 1000, checkpoints=False)
    deadlines.granted(Lease(2, 60), 0)
    assert checkpointed(deadlines, 59_000) == {}


# The queue -------------------------------------------------------------------------------------
class Item:
    def __init__(self, due_ms):
        self.due_ms = due_ms


def test_renewals_and_revocations_do_not_leak_memory():
    deadlines = LeaseDeadlines((), 0, 1000)
    kept = deadlines.granted(Lease(1, 10**6), 0)
    for number in range(2, 5_000):
        kept.renew(number)
        lease = Lease(number, 10**6)
        deadlines.granted(lease, number)
        deadlines.revoked(lease)
    assert len(deadlines._ends) < 100
    assert len(deadlines._checkpoints) < 100


def test_one_take_reschedules_a_bounded_number_of_items():
    items = [Item(0) for _ in range(1000)]
    queue = DueQueue(items, lambda item: item.due_ms)
    for item in items:
        item.due_ms = 100
    items[-1].due_ms = 0
    assert queue.take(0, 10) == []  # the due item comes after many postponed ones
    taken = [item for _ in range(12) for item in queue.take(0, 10)]
    assert taken == [items[-1]]
    assert len(queue) == 999


STEPS = st.lists(
    st.one_of(
        st.tuples(st.just("grant"), st.integers(1, 8), st.integers(1, 30)),
        st.tuples(st.just("revoke"), st.integers(1, 8), st.just(0)),
        st.tuples(st.just("renew"), st.integers(1, 8), st.just(0)),
        st.tuples(st.just("wait"), st.just(0), st.integers(0, 9_000)),
    ),
    min_size=20,
    max_size=60,
)


@pytest.mark.medium
@given(STEPS, st.integers(1, 3))
def test_against_a_plain_list_of_deadlines(steps, limit):
    """The heap returns exactly the leases that a full scan would find."""
    deadlines, leases, model, now_ms = LeaseDeadlines((), 0, 1000), {}, {}, 0
    revoking = set()  # returned as expired, not revoked yet
    for kind, lease_id, amount in steps:
        if kind == "grant" and lease_id not in leases:
            leases[lease_id] = Lease(lease_id, amount)
            deadlines.granted(leases[lease_id], now_ms)
            model[lease_id] = now_ms + amount * 1000
        elif kind == "revoke" and lease_id in leases:
            deadlines.revoked(leases.pop(lease_id))
            model.pop(lease_id)
            revoking.discard(lease_id)
        elif kind == "renew" and lease_id in leases:
            timed = deadlines.find(lease_id)
            assert timed.has_ended(now_ms) == (model[lease_id] <= now_ms)
            if not timed.has_ended(now_ms):
                timed.renew(now_ms)
                model[lease_id] = now_ms + leases[lease_id].ttl_seconds * 1000
        else:
            now_ms += amount
        taken = [timed.lease.id for timed in deadlines.take_ended(now_ms, limit)]
        assert len(taken) <= limit
        due = {lease_id for lease_id, deadline_ms in model.items() if deadline_ms <= now_ms} - revoking
        assert set(taken) <= due
        assert len(taken) == min(len(due), limit)
        revoking.update(taken)
        assert [lease_id for _, lease_id in sorted(deadlines.each())] == sorted(
            model, key=lambda lease_id: (model[lease_id], lease_id)
        )


@settings(max_examples=20)
@given(st.lists(st.tuples(st.integers(1, 4), st.integers(1, 1000)), max_size=3), st.integers(1, 4))
def test_spreading_limits_the_expiry_rate_and_never_shortens_a_lease(groups, crowded_ttl):
    seconds = [ttl for ttl, count in groups for _ in range(count)]
    seconds += [crowded_ttl] * (MAX_EXPIRIES_PER_SECOND + 1)
    leases = [Lease(number, ttl) for number, ttl in enumerate(seconds, 1)]
    deadlines = LeaseDeadlines(leases, 0, 1000)
    ends = sorted(deadlines.find(lease.id).deadline_ms for lease in leases)
    for lease in leases:
        assert deadlines.find(lease.id).deadline_ms >= 1000 + lease.ttl_seconds * 1000
    assert all(
        later - sooner >= 1000 for sooner, later in zip(ends, ends[MAX_EXPIRIES_PER_SECOND:], strict=False)
    )
    assert ends[0] == 1000 + min(seconds) * 1000
    assert all(sooner <= later for sooner, later in pairwise(ends))
