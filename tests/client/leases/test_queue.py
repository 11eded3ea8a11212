"""Acquiring and releasing locks and leaderships while requests fail or time runs out."""

import asyncio
from contextlib import AsyncExitStack

import pytest

from miniraft.client import (
    LeaseExpiredError,
    RefusedError,
    UnavailableError,
    prefix,
)
from miniraft.client.rpcs import (
    LEASE_GRANT,
    LEASE_KEEP_ALIVE,
    LEASE_REVOKE,
    RANGE,
    TXN,
    WATCH,
)
from miniraft.client.transport.interfaces import RpcFailure
from miniraft.errors import Code
from miniraft.testing import SimulatedEtcd
from tests.client.tap import (
    ALL,
    BROKEN,
    DROP,
    REFUSED,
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


async def queue(operator):
    return [pair.key for pair in await operator.get_range(prefix("L/"), sort_by="create")]


# Acquiring ----------------------------------------------------------------------------------
@tapped
async def test_waiters_take_turns_in_order_and_each_watches_only_the_one_before(client, tap, operator):
    locks = [client.lock("L", ttl=60) for _ in range(3)]
    async with operator.lock("L") as holder:
        waits = [await pending(lock.acquire(), 0.2) for lock in locks]
        watched = [request.message.create_request.key for request in tap.sent(WATCH)]
        assert watched == [holder.key, locks[0].key, locks[1].key]
        assert len(tap.open_streams(WATCH)) == 3
        assert not await client.transaction(if_=[locks[0].held])
    for lock, wait in zip(locks, waits, strict=True):
        await asyncio.wait_for(wait, 0.1)
        assert [other for other in locks if not other.lost] == [lock]
        assert lock.token == (await operator.get(lock.key)).create_revision
        await lock.release()
    assert not tap.open_streams(WATCH)


@tapped
async def test_a_lost_response_changes_neither_the_key_nor_the_token(client, tap, operator):
    async def lose_after_another_write(response):
        await operator.put("other", "")
        await fail(BROKEN)(response)

    tap.on_response[TXN] = once(lose_after_another_write)
    async with client.lock("L") as lock:
        pair = await operator.get(lock.key)
        assert (pair.version, pair.create_revision) == (1, lock.token)
    assert len(tap.sent(LEASE_GRANT)) == 1


@tapped
async def test_a_waiter_is_woken_only_by_a_deletion_and_then_watches_its_own_key(client, tap, operator):
    lock = client.lock("L", ttl=60)
    async with operator.election("L").campaign("a") as leadership:
        waiting = await pending(lock.acquire())
        await leadership.proclaim("b")
        await asyncio.sleep(0.5)
        assert len(tap.streams(WATCH)) == 1
    await waiting
    await operator.delete(lock.key)
    assert await lock.wait_lost(0.5)


@tapped
async def test_a_release_just_before_the_waiter_watches_is_noticed_at_once(client, tap, operator):
    tap.on_request[WATCH] = delay(1)
    async with operator.lock("L"):
        waiting = await pending(client.lock("L", ttl=60).acquire(), 0.5)
    await asyncio.wait_for(waiting, 1)


@pytest.mark.parametrize("is_interrupted", [True, False])
@tapped
async def test_a_waiter_notices_a_release_without_an_event(client, tap, operator, is_interrupted):
    """As after a restore: when its watch resumes, and in any case within its TTL."""

    async def drop_events(response):
        return DROP if response.events else None

    tap.on_response[WATCH] = drop_events
    async with operator.lock("L"):
        waiting = await pending(client.lock("L", ttl=TTL).acquire())
    if is_interrupted:
        tap.break_streams(WATCH)
    await asyncio.wait_for(waiting, 0.5 if is_interrupted else TTL)


@tapped
async def test_a_waiter_outlasts_a_compaction_of_its_watch(client, tap, operator):
    tap.on_response[WATCH] = once(change(canceled=True, compact_revision=9))
    async with operator.lock("L"):
        waiting = await pending(client.lock("L").acquire())
    await waiting


@tapped
async def test_a_waiter_whose_key_was_just_deleted_does_not_take_the_lock_without_one(client, operator):
    lock = client.lock("L", ttl=60)
    async with operator.lock("L"):
        waiting = await pending(lock.acquire())
        await operator.delete(lock.key)
    await asyncio.wait_for(waiting, 0.5)
    assert await queue(operator) == [lock.key]


@tapped
async def test_a_lock_that_expires_while_its_turn_is_confirmed_is_acquired_anew(client, tap):
    async def confirm_late(response):
        if response.responses[0].HasField("response_range"):
            await asyncio.sleep(4)
            tap.heal()

    tap.on_request[LEASE_KEEP_ALIVE] = hang
    tap.on_response[TXN] = confirm_late
    async with client.lock("L", ttl=3) as lock:
        assert not lock.lost


@pytest.mark.parametrize("failure", [REFUSED, RpcFailure(Code.UNKNOWN, "something new")], ids=str)
@tapped
async def test_a_waiter_keeps_its_place_in_an_outage_that_its_lease_survives(client, tap, operator, failure):
    lock = client.within(1).lock("L", ttl=60)
    async with operator.lock("L"):
        waiting = await pending(lock.acquire())
        place = lock.key
        tap.on_request[TXN] = fail(failure)
    await asyncio.sleep(3)
    tap.heal()
    await waiting
    assert lock.key == place


@tapped
async def test_a_waiter_that_cannot_rejoin_says_why_and_leaves_no_lease(client, tap, operator):
    lock = client.within(2).lock("L", ttl=60)
    async with operator.lock("L"):
        waiting = await pending(lock.acquire())
        tap.on_request[TXN] = fail(REFUSED, when=lambda request: request.success[0].HasField("request_put"))
        await operator.delete(lock.key)
    for cause in ("its key was deleted", "Connection refused"):
        await asyncio.sleep(1.5)
        assert lock.trouble.startswith("it has to rejoin the queue")
        assert cause in lock.trouble
    await lock.release()
    with pytest.raises(UnavailableError):
        await asyncio.wait_for(waiting, 2)
    assert await operator.leases.list() == ()


@pytest.mark.parametrize("timeout", [None, 0, 30])
@pytest.mark.parametrize("step", ["request_put", "request_range"])
@tapped
async def test_an_outage_before_any_waiting_ends_with_the_clients_timeout(
    client, tap, operator, step, timeout
):
    tap.on_request[TXN] = fail(REFUSED, when=lambda request: request.success[0].HasField(step))
    with pytest.raises(UnavailableError, match="gave up after 2 s"):
        await asyncio.wait_for(client.within(2).lock("L", timeout=timeout).acquire(), 3)
    assert await operator.leases.list() == ()


@tapped
async def test_a_timeout_of_zero_tries_once_however_slow_the_member_is(client, tap, operator):
    tap.on_request[ALL] = delay(1.5)
    async with operator.lock("L") as holder:
        with pytest.raises(TimeoutError, match="not free within 0 s"):
            await client.lock("L", ttl=60, timeout=0).acquire()
        assert await queue(operator) == [holder.key]
    assert not tap.streams(WATCH)
    await client.lock("L", ttl=60, timeout=0).acquire()


@pytest.mark.parametrize("slow", [None, LEASE_REVOKE, ALL], ids=["healthy", "slow revocation", "all slow"])
@tapped
async def test_a_waiter_times_out_at_most_a_second_late_and_leaves_the_queue(client, tap, operator, slow):
    async with operator.lock("L") as holder:
        began = now()
        waiting = await pending(client.election("L").campaign("", ttl=60, timeout=2).__aenter__())
        tap.on_request[slow] = delay(3)
        with pytest.raises(TimeoutError, match="within 2 s"):
            await waiting
        assert 2 <= now() - began <= 3
        assert not tap.open_streams(WATCH)
        tap.heal()
        await asyncio.sleep(4)
        assert await queue(operator) == [holder.key]


@pytest.mark.parametrize("is_key_deleted", [False, True], ids=["in the queue", "rejoining"])
@tapped
async def test_a_waiter_times_out_while_its_requests_fail(client, tap, operator, is_key_deleted):
    lock = client.lock("L", timeout=2)
    async with operator.lock("L"):
        waiting = await pending(lock.acquire())
        tap.on_request[LEASE_GRANT if is_key_deleted else TXN] = fail(REFUSED)
        if is_key_deleted:
            await operator.delete(lock.key)
    with pytest.raises(TimeoutError, match=r"not acquired within 2 s: .*Connection refused"):
        await asyncio.wait_for(waiting, 2)


@tapped
async def test_a_cancellation_just_after_the_timeout_stays_a_cancellation(client, tap):
    tap.on_request[ALL] = hang
    waiting = await pending(client.lock("L", timeout=1).acquire(), 1.2)
    waiting.cancel()
    await asyncio.wait([waiting])
    assert waiting.cancelled()


@tapped
async def test_a_lock_that_is_in_use_cannot_be_acquired_again(client):
    async with client.lock("L") as lock:
        with pytest.raises(ValueError, match="already in use"):
            await lock.acquire()
        lock.check()


# Holding and releasing ----------------------------------------------------------------------
@tapped
async def test_a_key_that_was_created_anew_guards_no_write_and_the_release_raises(client, tap, operator):
    tap.on_request[WATCH] = hang
    lock = client.lock("L", ttl=60)
    await lock.acquire()
    await operator.delete(lock.key)
    await operator.put(lock.key, "")
    assert not await client.transaction(if_=[lock.held])
    with pytest.raises(LeaseExpiredError, match="lost before it was released: its key was deleted"):
        await lock.release()
    assert await operator.leases.list() == ()


@pytest.mark.parametrize("error", [None, KeyError])
@tapped
async def test_a_block_whose_lock_was_lost_raises_but_hides_no_other_error(client, tap, operator, error):
    async def work():
        async with client.lock("L") as lock:
            await operator.leases.revoke((await operator.get(lock.key)).lease)
            if error:
                raise error

    with pytest.raises(error or LeaseExpiredError):
        await work()
    await asyncio.sleep(0.1)
    assert len(tap.sent(LEASE_REVOKE)) == 1


def test_a_blocking_clients_block_whose_lock_was_lost_raises_but_hides_no_other_error():
    with SimulatedEtcd() as etcd:
        with pytest.raises(LeaseExpiredError), etcd.client.lock("L") as lock:
            etcd.client.delete(lock.key)
        with pytest.raises(KeyError), etcd.client.lock("L") as lock:
            raise KeyError(etcd.client.delete(lock.key))


@tapped
async def test_a_release_during_an_outage_ends_in_time_and_revokes_in_the_background(client, tap, operator):
    async with client.within(2).lock("L", ttl=60):
        began = now()
        tap.on_request[ALL] = fail(REFUSED)
    assert now() - began <= 2
    await asyncio.sleep(0.5)
    tap.heal()
    await asyncio.sleep(1)
    assert await queue(operator) == []


@tapped
async def test_a_release_during_an_outage_beyond_the_ttl_raises(client, tap):
    lock = client.within(100).lock("L", ttl=3)
    await lock.acquire()
    tap.on_request[ALL] = hang
    with pytest.raises(LeaseExpiredError, match="could not be renewed in time"):
        await asyncio.wait_for(lock.release(), 7)


@tapped
async def test_proclaiming_keeps_the_lease_and_needs_the_leadership(client, tap, operator):
    async with client.election("L").campaign("a", ttl=60) as leadership:
        await leadership.proclaim("b")
        assert not await leadership.wait_lost(1)
        tap.on_response[WATCH] = hang
        await operator.leases.revoke((await operator.get(leadership.key)).lease)
        with pytest.raises(LeaseExpiredError, match="no longer leads"):
            await leadership.proclaim("c")
        assert leadership.lost
        assert await queue(operator) == []


@tapped
async def test_an_observer_sees_each_leader_once_and_no_other_candidate(client, tap, operator):
    async with client.election("L").observe() as leaders:
        await operator.put("L/2", "first", ttl=60)
        await operator.put("L/1", "second", ttl=60)
        assert (await leaders.next(1)).text == (await client.election("L").leader()).text == "first"
        await operator.put("L/2", "proclaimed", ttl=60)
        assert (await leaders.next(1)).text == "proclaimed"
        await operator.put("L/3", "third", ttl=60)
        await operator.delete("L/2")
        assert (await leaders.next(1)).text == "second"
        await operator.delete(prefix("L/"))
        with pytest.raises(TimeoutError):
            await leaders.next(1)
        waiting = await pending(leaders.next())
    assert await waiting is None
    assert not tap.open_streams()


SIMILAR_NAMES = ("job2", "job.", "job0", "job", "jo", "job22")  # "." and "0" are the neighbours of "/"


@tapped
async def test_locks_whose_names_are_prefixes_of_each_other_are_independent(client, tap, operator):
    async with AsyncExitStack() as held:
        for name in SIMILAR_NAMES:
            await held.enter_async_context(client.lock(name, timeout=1))
        assert len(await operator.get_range(prefix("jo"))) == len(SIMILAR_NAMES)


@tapped
async def test_elections_whose_names_are_prefixes_of_each_other_are_independent(client, tap, operator):
    async with AsyncExitStack() as held:
        for name in SIMILAR_NAMES:
            election = client.election(name)
            assert await election.leader() is None
            await held.enter_async_context(election.campaign(name, timeout=1))
            async with election.observe() as leaders:
                assert (await leaders.next(1)).text == (await election.leader()).text == name


@tapped
async def test_an_observer_reads_the_candidates_once_and_not_after_closing(client, tap, operator):
    closed = client.election("L").observe()
    await closed.close()
    assert await closed.next() is None
    async with client.election("L").observe() as leaders:
        for value in "ab":
            await operator.put("L/1", value, ttl=60)
            assert (await leaders.next(1)).text == value
    assert len(tap.sent(RANGE)) == 1


# Other keys below the name ------------------------------------------------------------------
async def put_settings(operator, count):
    for number in range(count):
        await operator.put(f"L/setting-{number}", "")


@tapped
async def test_an_election_ignores_nested_elections_and_plain_data(client, operator):
    election = client.election("L")
    await put_settings(operator, 20)
    await operator.put("L/session", "", ttl=60)
    async with operator.election("L/eu").campaign("nested"), election.observe() as leaders:
        assert await election.leader() is None
        async with election.campaign("own", timeout=1):
            assert (await leaders.next(1)).text == (await election.leader()).text == "own"


@pytest.mark.parametrize("holder", ["L/694d7a", "L/-694d7a", "L/nested/694d7a", "L/of another library"])
@tapped
async def test_a_lock_waits_for_any_key_with_a_lease_but_not_for_plain_data(client, operator, holder):
    await operator.put("L/interval", "60")
    await operator.put(holder, "", ttl=60)
    await put_settings(operator, 20)
    lock = client.lock("L")
    waiting = await pending(lock.acquire())
    assert (holder in lock.trouble) == (holder not in ("L/694d7a", "L/-694d7a"))
    await operator.delete(holder)
    await asyncio.wait_for(waiting, 1)
    assert lock.trouble == ""


@tapped
async def test_a_key_that_may_be_data_or_a_holder_is_named_in_an_error(client, operator):
    await operator.put("L/17", "")
    election = client.election("L")
    for call in election.leader, election.observe().next, client.lock("L").acquire:
        with pytest.raises(RefusedError, match=r"L/17.* has no lease"):
            await call()
    assert await queue(operator) == [b"L/17"]
