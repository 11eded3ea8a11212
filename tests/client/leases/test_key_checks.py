"""How a client finds out that the key of a lock is gone: by reads, and by one watch stream."""

import asyncio
import gc
import itertools
import weakref

import pytest

from miniraft import errors
from miniraft.client.rpcs import (
    MEMBER_LIST,
    RANGE,
    STATUS,
    TXN,
    WATCH,
)
from tests.client.tap import (
    BROKEN,
    REFUSED,
    background_tasks,
    change,
    delay,
    fail,
    hang,
    now,
    once,
    pending,
    tapped,
)

TTL = 6


async def acquire(client, count=1, ttl=TTL):
    locks = [client.lock(f"L{now()}-{number}", ttl=ttl) for number in range(count)]
    await asyncio.gather(*(lock.acquire() for lock in locks))
    return locks


def keys_read(request):
    return [compare.key for compare in request.compare] if hasattr(request, "compare") else [request.key]


def watch_requests(tap, kind):
    messages = [request.message for request in tap.sent(WATCH)]
    return [getattr(message, kind) for message in messages if message.HasField(kind)]


def is_probe(request):
    return request.create_request.start_revision == -1


# Reads --------------------------------------------------------------------------------------
@tapped
async def test_one_request_reads_128_keys(client, tap):
    tap.on_request[WATCH] = hang
    await acquire(client, 130)
    tap.requests.clear()
    await asyncio.sleep(TTL / 3 + 0.1)
    assert [len(keys_read(request.message)) for request in tap.sent(TXN, RANGE)] == [128, 2]


@tapped
async def test_a_key_is_read_every_third_of_the_ttl_and_trusted_from_the_request(client, tap):
    tap.on_response[STATUS] = change(version="3.5.12")  # so the watch proves nothing
    tap.on_response[RANGE] = delay(0.4)
    (lock,) = await acquire(client)
    await asyncio.sleep(5)
    first, second = tap.sent(RANGE)
    assert second.at - first.at == pytest.approx(TTL / 3, abs=0.03)
    assert not second.message.serializable
    assert lock.trouble == ""
    tap.on_request[RANGE] = hang
    await asyncio.sleep(2)
    assert "no member has answered the check of its key" in lock.trouble
    await lock.wait_lost()
    assert now() - second.at == pytest.approx(TTL, abs=0.001)


@tapped
async def test_a_new_holder_trusts_its_key_from_the_request_that_confirmed_its_turn(client, tap):
    tap.on_request = {WATCH: hang, RANGE: hang}
    tap.on_response[TXN] = delay(1)
    (lock,) = await acquire(client)
    await lock.wait_lost()
    assert now() - tap.sent(TXN)[-1].at == pytest.approx(TTL, abs=0.001)


@pytest.mark.parametrize(("count", "replaced"), [(1, [0]), (3, [0]), (3, [2]), (3, [1, 2])], ids=str)
@tapped
async def test_one_read_tells_keys_that_were_created_anew_from_overwritten_ones(
    client, tap, operator, count, replaced
):
    tap.on_request[WATCH] = hang
    locks = await acquire(client, count)
    for number, lock in enumerate(locks):
        pair = await operator.get(lock.key)
        if number in replaced:
            await operator.delete(lock.key)
        await operator.put(lock.key, pair.value, lease=pair.lease)
    tap.requests.clear()
    await asyncio.sleep(TTL / 3 + 0.1)
    assert [number for number, lock in enumerate(locks) if lock.lost] == replaced
    assert len(tap.sent(TXN, RANGE)) == 1


@tapped
async def test_a_key_that_may_not_be_read_ends_only_its_own_lock(client, tap):
    tap.on_request[WATCH] = hang
    locks = await acquire(client, 5)
    forbidden = {locks[1].key, locks[4].key}
    deny = fail(errors.PermissionDenied, when=lambda request: forbidden.intersection(keys_read(request)))
    tap.on_request |= {TXN: deny, RANGE: deny}
    tap.requests.clear()
    await asyncio.sleep(TTL / 3 + 0.2)
    assert {lock.key for lock in locks if lock.lost} == forbidden
    assert "permission denied" in locks[1].trouble
    assert len(tap.sent(TXN, RANGE)) <= 2 * len(locks)


@tapped
async def test_keys_are_read_one_by_one_if_a_full_quota_refuses_transactions(client, tap, operator):
    tap.on_request[WATCH] = hang
    locks = await acquire(client, 3)
    tap.on_request[TXN] = fail(errors.NoSpace)
    await operator.delete(locks[0].key)
    await asyncio.sleep(TTL + 1)
    assert [lock.lost for lock in locks] == [True, False, False]


@tapped
async def test_a_check_that_times_out_is_repeated_and_the_watch_resumes(client, tap):
    (lock,) = await acquire(client)
    await asyncio.sleep(0.2)
    tap.on_request[RANGE] = fail(REFUSED)
    tap.break_streams(WATCH)
    await asyncio.sleep(4.5)
    assert "Connection refused" in lock.trouble
    tap.heal()
    await asyncio.sleep(0.5)
    assert lock.trouble == ""
    assert tap.open_streams(WATCH)


# The watch stream ---------------------------------------------------------------------------
@tapped
async def test_one_stream_watches_each_held_key_once_and_ends_with_the_last(client, tap, operator):
    locks = []
    for _ in range(3):
        locks += await acquire(client, ttl=60)
        await asyncio.sleep(0.2)
    await locks[0].release()
    for _ in range(2):
        locks += await acquire(client, ttl=60)
        await asyncio.sleep(0.2)
    assert [create.key for create in watch_requests(tap, "create_request")] == [lock.key for lock in locks]
    assert [cancel.watch_id for cancel in watch_requests(tap, "cancel_request")] == [0]
    for lock in locks[1:]:
        assert not lock.lost
        await operator.delete(lock.key)
        assert await asyncio.wait_for(lock.wait_lost(), 0.1)
    await asyncio.sleep(0.1)
    assert len(tap.streams(WATCH)) == 1
    assert not tap.open_streams()
    assert not background_tasks()


@tapped
async def test_each_of_a_series_of_locks_is_watched_as_soon_as_the_first(client, tap):
    locks = await acquire(client)
    for _ in range(4):
        await asyncio.sleep(0.15)
        assert tap.open_streams(WATCH)
        await locks[-1].release()
        locks += await acquire(client)


@tapped
async def test_a_long_held_lock_keeps_no_released_ones_in_memory(client):
    _held, released = await acquire(client, 2)
    await asyncio.sleep(1)
    await released.release()
    ticket = weakref.ref(released._ticket)
    del released
    await acquire(client)
    await asyncio.sleep(TTL)
    gc.collect()
    assert ticket() is None


@tapped
async def test_a_steady_flow_of_new_locks_does_not_put_off_the_watch(client, operator):
    (first,) = await acquire(client, ttl=60)
    await operator.delete(first.key)
    for _ in range(6):
        await acquire(client, ttl=60)
        await asyncio.sleep(0.02)
    assert first.lost


@pytest.mark.parametrize("failure", [BROKEN, None], ids=["breaks", "ends"])
@tapped
async def test_all_keys_are_read_at_once_after_the_stream_fails(client, tap, operator, failure):
    """A restore removes keys without an event."""
    removed, kept = await acquire(client, 2, ttl=60)
    await asyncio.sleep(1)
    tap.on_response[WATCH] = hang
    await operator.delete(removed.key)
    tap.break_streams(WATCH, failure)
    assert await removed.wait_lost(0.2)
    assert not kept.lost


@tapped
async def test_a_compaction_before_the_turn_of_a_waiter_does_not_end_its_watch(client, tap, operator):
    async with operator.lock("L"):
        lock = client.lock("L", ttl=60)
        waiting = await pending(lock.acquire())
        await operator.compact((await operator.put("other", "")).revision)
    await waiting
    await asyncio.sleep(1)
    assert [create.key for create in watch_requests(tap, "create_request")].count(lock.key) == 1


@tapped
async def test_a_watch_that_is_refused_is_requested_again(client, tap, operator):
    tap.on_response[WATCH] = once(change(canceled=True))
    (lock,) = await acquire(client, ttl=60)
    await asyncio.sleep(1)
    await operator.delete(lock.key)
    assert await lock.wait_lost(0.1)


@pytest.mark.parametrize("other_voters", [[], [{"ID": 7}]], ids=["one voter", "two voters"])
@tapped
async def test_failing_streams_are_reopened_with_a_backoff_until_one_works(client, tap, other_voters):
    tap.on_request[WATCH] = fail(REFUSED)
    await acquire(client, ttl=60)
    await asyncio.sleep(12)
    pairs = itertools.pairwise(stream.opened_at for stream in tap.streams(WATCH))
    delays = [later - earlier for earlier, later in pairs]
    assert delays == pytest.approx([0.1, 0.2, 0.4, 0.8, 1.6, 3.2, 5], abs=0.03)
    tap.heal()
    tap.on_response[MEMBER_LIST] = change(members=other_voters)
    await asyncio.sleep(12)  # beyond a probe, but before the next read
    tap.break_streams(WATCH)
    await asyncio.sleep(0.2)
    assert tap.open_streams(WATCH)


@tapped
async def test_a_past_outage_does_not_delay_the_watch_of_a_new_lock(client, tap, operator):
    tap.on_request[WATCH] = fail(REFUSED)
    await acquire(client, ttl=60)
    await asyncio.sleep(12)
    tap.heal()
    await asyncio.sleep(12)
    (lock,) = await acquire(client, ttl=60)
    await operator.delete(lock.key)
    assert await lock.wait_lost(0.2)


@pytest.mark.parametrize(("ttl", "interval_seconds"), [(8, 2), (60, 6)])
@tapped
async def test_the_stream_is_probed_and_replaced_if_it_hangs(client, tap, ttl, interval_seconds):
    for each_ttl in 90, ttl, 90:  # the shortest counts
        await acquire(client, ttl=each_ttl)
    await asyncio.sleep(2.5 * interval_seconds)
    first, second = (request.at for request in tap.sent(WATCH) if is_probe(request.message))
    assert second - first == pytest.approx(interval_seconds, abs=0.01)
    tap.on_request[WATCH] = once(hang)
    await asyncio.sleep(interval_seconds / 2 + 3.5)
    assert [stream.is_open for stream in tap.streams(WATCH)] == [False, True]


# The stream as proof, while reads fail ------------------------------------------------------
async def without_a_cluster_id(response):
    response.header.cluster_id = 0


async def with_progress_behind(response):
    if response.watch_id == -1 and not response.created:
        response.header.revision -= 1


async def with_progress_of_another_watch(response):
    if response.watch_id == -1 and not response.created:
        response.watch_id = 99


PROOFS = {
    "3.4.30": (STATUS, change(version="3.4.30"), False),
    "3.4.31": (STATUS, change(version="3.4.31"), True),
    "3.5.0": (STATUS, change(version="3.5.0"), False),
    "3.5.12": (STATUS, change(version="3.5.12"), False),
    "3.5.13": (STATUS, change(version="3.5.13"), True),
    "3.6.0": (STATUS, change(version="3.6.0"), True),
    "a learner": (MEMBER_LIST, change(members=[{"ID": 7, "isLearner": True}]), True),
    "a second voter": (MEMBER_LIST, change(members=[{"ID": 7}]), False),
    "the gRPC proxy": (MEMBER_LIST, without_a_cluster_id, False),
    "another member answers": (WATCH, change(header={"member_id": 7}), False),
    "events are outstanding": (WATCH, with_progress_behind, False),
    "progress of another watch": (WATCH, with_progress_of_another_watch, False),
}


@pytest.mark.parametrize("case", PROOFS)
@tapped
async def test_only_reliable_progress_of_a_sole_voter_proves_that_a_key_exists(client, tap, case):
    rpc, hook, is_proof = PROOFS[case]
    tap.on_response[rpc] = hook
    tap.on_request[RANGE] = hang
    (lock,) = await acquire(client, ttl=3)
    assert await lock.wait_lost(4) != is_proof


@tapped
async def test_the_stream_stops_being_proof_when_a_second_voter_joins(client, tap):
    tap.on_request[RANGE] = hang
    tap.on_request[TXN] = fail(REFUSED, when=lambda request: len(request.compare) > 1)
    lock, other = await acquire(client, 2, ttl=3)
    assert not await lock.wait_lost(4)
    assert not other.lost
    tap.on_response[MEMBER_LIST] = change(members=[{"ID": 7}])
    assert await lock.wait_lost(4)
    assert tap.sent(MEMBER_LIST)[-1].message.linearizable


@tapped
async def test_proof_by_the_stream_counts_from_the_probe(client, tap):
    tap.on_request[RANGE] = hang
    tap.on_response[WATCH] = delay(0.2)
    (lock,) = await acquire(client)
    await asyncio.sleep(2.5)
    (probed_at,) = (request.at for request in tap.sent(WATCH) if is_probe(request.message))
    tap.on_response[WATCH] = hang
    await lock.wait_lost()
    assert now() - probed_at == pytest.approx(TTL, abs=0.001)
