"""Timeouts, cancellation and closing, in virtual time. `test_waits.py` does it with real signals."""

import asyncio

import pytest

from miniraft import errors
from miniraft.client import (
    ClosedError,
    UnavailableError,
)
from miniraft.client import messages as pb
from miniraft.client.rpcs import (
    AUTHENTICATE,
    HEALTH_WATCH,
    LEASE_GRANT,
    LEASE_REVOKE,
    RANGE,
)
from tests.client.tap import (
    ALL,
    BROKEN,
    REFUSED,
    background_tasks,
    delay,
    fail,
    hang,
    now,
    once,
    pending,
    tapped,
)

CALLS = {
    "get": lambda client: client.get("a"),
    "lease": lambda client: client.lease(3).__aenter__(),
    "watch": lambda client: client.watch("a").__aenter__(),
    "mirror": lambda client: client.mirror("a").__aenter__(),
    "put with a TTL": lambda client: client.idempotent().put("a", "", ttl=60),
}
FEEDS = {
    "watch": lambda client: client.watch("a"),
    "watch from a revision": lambda client: client.watch("a", start=1),
    "responses": lambda client: client.watch_responses(pb.WatchCreateRequest(key=b"a")),
    "observation": lambda client: client.election("L").observe(),
    "stream": lambda client: client.stream(HEALTH_WATCH, pb.HealthCheckRequest()),
}
outages = pytest.mark.parametrize("outage", [hang, fail(REFUSED)], ids=["silence", "refusals"])


# Timeouts -----------------------------------------------------------------------------------
@pytest.mark.parametrize("call", CALLS)
@tapped
async def test_the_timeout_covers_the_login_and_all_requests_of_a_call(tap, call):
    is_one_request = call in ("get", "mirror")
    tap.on_request[ALL] = delay(3 if is_one_request else 1.5)
    began = now()
    with pytest.raises(UnavailableError):
        await CALLS[call](tap.client(user="ann", password="x", timeout=4))
    assert now() - began == pytest.approx(4, abs=0.03)


@tapped
async def test_the_timeout_covers_a_second_login(tap):
    async def refuse_late(request):
        await asyncio.sleep(3)
        await fail(errors.InvalidAuthToken)(request)

    client = tap.client(user="ann", password="x", timeout=4)
    await client.get("a")
    tap.on_request = {RANGE: refuse_late, AUTHENTICATE: hang}
    with pytest.raises(UnavailableError):
        await asyncio.wait_for(client.get("a"), 4.01)


@tapped
async def test_a_retry_needs_no_second_login(tap):
    tap.on_request[RANGE] = once(fail(BROKEN))
    await tap.client(user="ann", password="x").get("a")
    assert len(tap.sent(AUTHENTICATE)) == 1


@tapped
async def test_a_call_waits_for_the_login_of_another_until_its_own_timeout(tap):
    client = tap.client(user="ann", password="x")
    tap.on_request[AUTHENTICATE] = once(hang)
    first = await pending(client.get("a"))
    with pytest.raises(UnavailableError, match="no answer to the login"):
        await asyncio.wait_for(client.within(1).get("a"), 1.01)
    second = await pending(client.get("a"))
    first.cancel()
    await asyncio.wait_for(second, 0.1)
    assert len(tap.sent(AUTHENTICATE)) == 2


@outages
@pytest.mark.parametrize("feed", FEEDS)
@tapped
async def test_a_call_with_its_own_timeout_is_at_most_a_second_late(client, tap, feed, outage):
    tap.on_request[ALL] = outage
    began = now()
    with pytest.raises(TimeoutError):
        await FEEDS[feed](client).next(2)
    assert 2 <= round(now() - began, 3) <= 3


@tapped
async def test_the_clients_timeout_is_not_reported_as_the_calls_own(client, tap):
    tap.on_request[ALL] = hang
    with pytest.raises(UnavailableError):
        await client.within(1).watch("a").next(5)


@tapped
async def test_a_timeout_of_zero_leaves_time_for_the_first_requests(client, tap, operator):
    await operator.put("L/1", "leader", ttl=600)
    tap.on_request[ALL] = delay(0.5)
    assert (await client.election("L").observe().next(0)).text == "leader"


# Cancellation -------------------------------------------------------------------------------
@pytest.mark.parametrize(("revocation_seconds", "leases_left"), [(0.5, 0), (5, 1)])
@tapped
async def test_closing_waits_up_to_a_second_for_a_cancelled_revocation(
    client, tap, operator, revocation_seconds, leases_left
):
    lease = await client.lease(60).__aenter__()
    tap.on_request[LEASE_REVOKE] = delay(revocation_seconds)
    closing = await pending(lease.close(), 0.1)
    closing.cancel()
    await asyncio.wait([closing])
    began = now()
    await client.close()
    assert now() - began == pytest.approx(min(revocation_seconds, 1), abs=0.05)
    assert len(await operator.leases.list()) == leases_left


@tapped
async def test_a_cancelled_waiter_is_not_held_up_by_an_outage(client, tap, operator):
    await operator.put("L/holder", "", ttl=600)
    waiting = await pending(client.lock("L", ttl=60).acquire())
    tap.on_request[ALL] = fail(REFUSED)
    waiting.cancel()
    await asyncio.sleep(1)
    assert waiting.cancelled()
    tap.requests.clear()
    await client.close()
    assert tap.sent(LEASE_REVOKE)
    await asyncio.sleep(0.1)
    assert not background_tasks()


@tapped
async def test_a_lease_is_lost_at_once_when_its_renewing_task_is_cancelled(client, tap):
    async with client.lease(60) as lease:
        await asyncio.sleep(1)
        for task in background_tasks():
            task.cancel()
        assert await lease.wait_lost(0.1)
        assert not tap.open_streams()


# Closing ------------------------------------------------------------------------------------
@tapped
async def test_closing_ends_every_call_that_is_retrying(client, tap):
    tap.on_request[ALL] = fail(REFUSED)
    calls = [call(client) for call in CALLS.values()] + [feed(client).next() for feed in FEEDS.values()]
    waiting = await pending(asyncio.gather(*calls, return_exceptions=True), 3)
    await client.close()
    assert set(map(type, await asyncio.wait_for(waiting, 0.01))) == {ClosedError}


@tapped
async def test_a_closed_client_sends_nothing(client, tap):
    await client.close()
    calls = [call(client) for call in CALLS.values()] + [feed(client).next() for feed in FEEDS.values()]
    assert set(map(type, await asyncio.gather(*calls, return_exceptions=True))) == {ClosedError}
    assert not tap.requests


@tapped
async def test_closing_ends_all_background_work_and_leaves_leases_to_expire(client, operator):
    lock = await client.lock("L", ttl=3).__aenter__()
    mirror = await client.mirror("a").__aenter__()
    stream = FEEDS["stream"](client)
    await stream.next()
    waits = mirror.wait_for(100), stream.next(), client.watch("a").next()
    waiting = await pending(asyncio.gather(*waits, return_exceptions=True), 0.5)
    await client.close()
    assert "the client was closed" in lock.trouble
    assert mirror.trouble == "the client was closed"
    with pytest.raises(ClosedError):
        len(mirror)
    assert set(map(type, await waiting)) == {ClosedError}
    await asyncio.sleep(0.1)
    assert not background_tasks()
    assert await operator.get(lock.key)
    await asyncio.sleep(4)
    assert not await operator.get(lock.key)


@tapped
async def test_a_grant_that_arrives_after_closing_opens_no_lease(client, tap):
    tap.on_response[LEASE_GRANT] = lambda _: client.close()
    with pytest.raises(ClosedError):
        await client.lease(60).__aenter__()


@pytest.mark.parametrize("feed", FEEDS)
@tapped
async def test_a_feed_that_is_closed_during_its_login_leaves_no_stream(tap, feed):
    tap.on_request[AUTHENTICATE] = delay(2)
    closed = FEEDS[feed](tap.client(user="ann", password="x"))
    waiting = await pending(closed.next())
    await closed.close()
    assert await waiting is None
    assert not tap.open_streams()


@tapped
async def test_a_stream_is_retried_only_until_its_first_response(client, tap):
    tap.on_request[ALL] = once(fail(BROKEN))
    stream = FEEDS["stream"](client)
    assert await stream.next()
    tap.break_streams()
    with pytest.raises(UnavailableError):
        await stream.next()


@tapped
async def test_a_stream_that_cannot_be_opened_ends_with_the_clients_timeout_even_if_polled(client, tap):
    tap.on_request[ALL] = fail(REFUSED)
    stream = FEEDS["stream"](client.within(3))
    with pytest.raises(TimeoutError):
        await stream.next(2)
    with pytest.raises(UnavailableError):
        await stream.next(2)


@tapped
async def test_closing_a_stream_ends_the_wait_for_its_next_response(client):
    async with FEEDS["stream"](client) as stream:
        await stream.next()
        waiting = await pending(stream.next())
    assert await waiting is None
