"""What a watch asks a real member when it is idle or resumes, and what it makes of the answers."""

import asyncio
import contextlib

import pytest

from miniraft import errors
from miniraft.client import (
    PermissionDeniedError,
    RestoredError,
    delete,
    prefix,
    put,
)
from miniraft.client import messages as pb
from miniraft.client.rpcs import (
    AUTHENTICATE,
    RANGE,
    STATUS,
    WATCH,
)
from miniraft.client.transport.interfaces import RpcFailure
from miniraft.errors import Code
from tests.client.tap import (
    ALL,
    DROP,
    REFUSED,
    change,
    fail,
    hang,
    once,
    pending,
    tapped,
)
from tests.client.watches.helpers import DENIED, idle, refuse

EXPIRED = "rpc error: code = Unauthenticated desc = etcdserver: invalid auth token"


async def hide_events(response):
    del response.events[:]


# Silence ------------------------------------------------------------------------------------
@tapped
async def test_after_six_seconds_of_silence_an_empty_range_is_requested(client, tap):
    tap.on_response[STATUS] = change(version="3.5.12")
    async with client.watch("a") as watch:
        await idle(watch, 13)
    creation, *probes = tap.sent(WATCH)
    assert [round(probe.at - creation.at, 1) for probe in probes] == [6, 12]
    probe = probes[0].message.create_request
    assert (probe.start_revision, probe.watch_id, probe.key) == (-1, -1, probe.range_end)
    assert creation.message.create_request.progress_notify
    assert creation.message.create_request.fragment


@tapped
async def test_a_watch_that_is_not_confirmed_moves_to_a_new_connection_even_if_polled(client, tap, operator):
    async with client.watch("a") as watch:
        tap.on_request[WATCH] = once(hang)
        tap.break_streams(failure=None)
        await operator.put("a", "1")
        for _ in range(4):
            await asyncio.wait_for(idle(watch, 1), 1.01)
        assert tap.reconnections == 0
        assert (await watch.next(2)).text == "1"
        assert (tap.reconnections, len(tap.open_streams()), watch.trouble) == (1, 1, "")


@tapped
async def test_a_response_that_is_slower_than_a_probe_gets_more_time_on_the_next_stream(
    client, tap, operator
):
    """grpcio does not show that a large response is arriving."""
    tap.on_response[WATCH] = lambda response: asyncio.sleep(11 if response.events else 0)
    async with client.watch("a") as watch:
        await operator.put("a", "1")
        assert (await watch.next(21)).text == "1"
        await idle(watch, 7)
        tap.on_response[WATCH] = hang
        await idle(watch, 9)
        assert "no answer within 3 s" in watch.trouble


@tapped
async def test_a_poll_finds_an_event_behind_progress_notifications(client, operator):
    async with client.watch("a", start=1) as watch:
        await asyncio.sleep(2)  # the simulated member reports its progress several times a second
        await operator.put("a", "1")
        await asyncio.sleep(0.1)
        assert (await watch.next(0)).text == "1"


@tapped
async def test_progress_after_an_event_advances_the_revision_and_never_takes_it_back(client, tap, operator):
    async with client.watch("a") as watch:
        await operator.put("a", "1")
        await watch.next(1)
        revision = (await operator.put("other", "")).revision
        await idle(watch, 7)
        assert watch.revision == revision
        tap.on_response[WATCH] = change(header={"revision": 1})  # a member that lags
        await idle(watch, 7)
        assert watch.revision == revision


@tapped
async def test_the_version_is_asked_again_after_a_failure_and_for_each_stream(client, tap, operator):
    def has_asked_for_progress():
        return any(request.message.HasField("progress_request") for request in tap.sent(WATCH))

    async def drop_progress(response):
        return None if response.created else DROP

    tap.on_request[STATUS] = fail(REFUSED)
    tap.on_response[WATCH] = drop_progress
    async with client.within(1).watch("a") as watch:
        await operator.put("other", "")  # or there would be no progress to ask for
        await idle(watch, 3)
        tap.on_request.clear()
        await idle(watch, 9)
        assert has_asked_for_progress()
        tap.on_response[STATUS] = change(version="3.5.12")
        tap.break_streams()
        tap.requests.clear()
        await idle(watch, 12)
        assert not has_asked_for_progress()


# Tokens -------------------------------------------------------------------------------------
@pytest.mark.parametrize(
    "refusal",
    [refuse(EXPIRED), refuse(errors.InvalidAuthToken.message), refuse(DENIED, watch_id=0)],
    ids=["member", "gRPC proxy", "before 3.5.6"],
)
@tapped
async def test_a_watch_with_an_expired_token_logs_in_again(tap, refusal):
    client = tap.client(user="ann", password="x")
    for watch in client.watch("a"), client.watch_responses(pb.WatchCreateRequest(key=b"a")):
        tap.on_request[WATCH] = once(refusal)
        await watch.__aenter__()
    assert len(tap.sent(AUTHENTICATE)) == 3


@pytest.mark.parametrize(
    ("login", "watch_id", "reads"),
    [({"user": "ann"}, 0, [(b"a", b"b", True)]), ({"user": "ann"}, -1, []), ({"token": "given"}, 0, [])],
)
@tapped
async def test_only_an_ambiguous_denial_is_checked_by_a_read(tap, login, watch_id, reads):
    tap.on_request = {WATCH: refuse(DENIED, watch_id), RANGE: fail(errors.PermissionDenied)}
    with pytest.raises(PermissionDeniedError):
        await tap.client(**login).watch(prefix("a"), start=1).next()
    assert [(read.key, read.range_end, read.count_only) for *_, read in tap.sent(RANGE)] == reads


@tapped
async def test_a_watch_outlasts_a_login_that_hangs_and_keeps_its_timeouts(tap, operator):
    async with tap.client(user="ann", password="x").watch("a") as watch:
        tap.on_request = {WATCH: refuse(EXPIRED), AUTHENTICATE: hang}
        tap.break_streams()
        await idle(watch, 1)
        waiting = await pending(watch.next(), 11)  # beyond the timeout of the login
        tap.heal()
        await operator.put("a", "1")
        assert (await asyncio.wait_for(waiting, 4)).text == "1"


# The check of the history -------------------------------------------------------------------
@pytest.mark.parametrize("failure", [REFUSED, RpcFailure(Code.UNKNOWN, "something new")], ids=str)
@tapped
async def test_nothing_is_delivered_until_the_history_is_checked(client, tap, operator, failure):
    async with client.within(1).watch("a") as watch:
        tap.on_request[RANGE] = fail(failure)
        tap.break_streams()
        await operator.put("a", "1")
        await idle(watch, 3)
        assert failure.message in watch.trouble
        tap.heal()
        assert (await watch.next(2)).text == "1"
    assert not any(request.message.serializable for request in tap.sent(RANGE))


@tapped
async def test_closing_a_watch_ends_the_wait_for_its_check(client, tap):
    async with client.watch("a") as watch:
        tap.on_request[RANGE] = hang
        tap.break_streams()
        waiting = await pending(watch.next())
    assert await asyncio.wait_for(waiting, 0.1) is None


@pytest.mark.parametrize("header", [{"cluster_id": 7}, {"revision": 1}], ids=str)
@tapped
async def test_a_restore_between_the_first_read_and_the_first_stream_is_found(client, tap, operator, header):
    async def restore(_):
        tap.on_response[ALL] = change(header=header)

    await operator.put("other", "")
    tap.on_request[WATCH] = restore
    with pytest.raises(RestoredError):
        await client.watch("a").next(1)
    assert not tap.open_streams()


@pytest.mark.parametrize("header", [{"cluster_id": 7}, {"revision": 1}], ids=str)
@pytest.mark.parametrize("start", [3, 100])
@tapped
async def test_a_watch_from_a_given_revision_tells_a_restore_from_a_failover(
    client, tap, operator, start, header
):
    await operator.put("a", "before its start")
    async with client.watch("a", start=start) as watch:
        tap.break_streams()
        await idle(watch, 0.5)
        tap.on_response[ALL] = change(header=header)
        tap.break_streams()
        with pytest.raises(RestoredError):
            await watch.next(1)


@pytest.mark.parametrize(
    "difference", [{"value": b"other"}, {"mod_revision": 1}, {"lease": 7}, None], ids=str
)
@tapped
async def test_the_last_put_must_be_in_the_history_unchanged(client, tap, operator, difference):
    async def restore(response):
        if response.kvs and response.kvs[0].key == b"w/last":
            if difference:
                await change(**difference)(response.kvs[0])
            else:
                del response.kvs[:]

    async with client.watch(prefix("w/")) as watch:
        await operator.transaction(then=[put("w/first", "1"), put("w/last", "1")])
        await watch.next(1)
        await watch.next(1)
        tap.on_response[RANGE] = restore
        tap.break_streams()
        with pytest.raises(RestoredError):
            await watch.next(1)


@tapped
async def test_the_last_deletion_must_be_in_the_history(client, tap, operator):
    await operator.put("a", "1")
    async with client.watch("a", puts=False) as watch:
        await operator.delete("a")
        await watch.next(1)
        tap.on_response[RANGE] = change(kvs=[{"key": b"a"}])
        tap.break_streams()
        with pytest.raises(RestoredError):
            await watch.next(1)


@pytest.mark.parametrize("is_compacted", [False, True])
@tapped
async def test_a_missed_put_is_found_after_an_event_and_although_its_key_is_gone(
    client, tap, operator, is_compacted
):
    async with client.watch(prefix("w/"), deletes=False) as watch:
        await operator.put("w/seen", "")
        await watch.next(1)
        tap.on_response[WATCH] = hide_events
        missed = await operator.put("w/missed", "")
        await idle(watch, 0.5)
        tap.break_streams()
        await operator.delete(prefix("w/"))
        if is_compacted:
            await operator.compact(missed.revision)
        with pytest.raises(RestoredError):
            await watch.next(1)


@tapped
async def test_a_put_just_before_the_watch_began_is_not_a_missed_one(client, tap, operator):
    await operator.put("a", "")
    async with client.watch("a") as watch:
        tap.break_streams()
        await idle(watch, 1)


@tapped
async def test_a_watch_that_starts_at_a_lagging_member_outlasts_a_long_outage(client, tap, operator):
    await operator.put("a", "1")
    tap.on_response[WATCH] = once(change(header={"revision": 1}))
    async with client.within(1, wait_for_ready=False).watch("a") as watch:
        tap.on_request[ALL] = fail(REFUSED)
        await idle(watch, 5)
        tap.heal()
        await operator.put("a", "2")
        assert (await watch.next(2)).text == "2"


@tapped
async def test_a_header_without_a_cluster_id_is_not_another_cluster(client, tap):
    async def as_the_grpc_proxy(response):
        response.header.cluster_id = 0

    tap.on_response[WATCH] = as_the_grpc_proxy
    async with client.watch("a", start=2) as watch:
        tap.break_streams()
        await idle(watch, 1)


@pytest.mark.parametrize(
    ("keys", "error"), [(1, RestoredError), (10_000, RestoredError), (10_001, TimeoutError)]
)
@tapped
async def test_a_missed_put_is_found_among_up_to_10_000_keys(client, tap, operator, keys, error):
    tap.on_response = {WATCH: hide_events, RANGE: change(count=keys)}
    async with client.watch(prefix("w/")) as watch:
        await operator.put("w/a", "")
        await idle(watch, 0.5)
        tap.break_streams()
        with pytest.raises(error):
            await watch.next(1)


@pytest.mark.parametrize("is_compacted", [False, True])
@pytest.mark.parametrize("options", [{}, {"puts": False}, {"deletes": False}], ids=str)
@tapped
async def test_filters_and_compactions_are_not_taken_for_a_restore(
    client, tap, operator, options, is_compacted
):
    await operator.put("w/a", "")
    async with client.watch(prefix("w/"), **options) as watch:
        await operator.delete("w/a")
        await operator.put("w/b", "")
        await operator.put("other", "")
        with contextlib.suppress(TimeoutError):
            while True:
                await watch.next(7)  # long enough to learn the last revision
        tap.break_streams()
        missed = await operator.transaction(then=[put("w/c", ""), delete("w/b")])
        if is_compacted:
            await operator.compact(missed.revision)
        assert (await watch.next(1)).revision == missed.revision


# Raw responses ------------------------------------------------------------------------------
@pytest.mark.parametrize("start", [0, 2])
@tapped
async def test_raw_responses_resume_without_a_gap_a_repeat_or_a_check(client, tap, operator, start):
    async def next_values():
        while not (response := await responses.next(2)).events:
            assert not response.canceled
        return [event.kv.value for event in response.events]

    async def drop_events(response):
        return DROP if response.events else None

    await operator.put("a", "old")
    tap.on_response[WATCH] = drop_events
    async with client.watch_responses(pb.WatchCreateRequest(key=b"a", start_revision=start)) as responses:
        await operator.put("a", "1")
        await responses.ask_for_progress()  # its answer overtakes the events, as before 3.5.13
        await asyncio.sleep(0.5)
        tap.heal()
        tap.break_streams()
        assert await next_values() == ([b"old", b"1"] if start else [b"1"])
        tap.on_request[WATCH] = once(refuse(errors.NoLeader.message))
        tap.break_streams()
        await operator.put("a", "2")
        assert await next_values() == [b"2"]
        assert responses.trouble == ""
    assert not tap.sent(RANGE)


@pytest.mark.parametrize(("user", "reason"), [("", ""), ("ann", DENIED), ("", EXPIRED)])
@tapped
async def test_raw_responses_end_with_the_cancellation(tap, user, reason):
    client = tap.client(user=user, token="given" if user else "")
    tap.on_request[WATCH] = refuse(reason)
    async with client.watch_responses(pb.WatchCreateRequest(key=b"a")) as responses:
        assert (await responses.next(1)).cancel_reason == reason
        assert await responses.next(1) is None


@tapped
async def test_raw_responses_resume_after_their_last_progress_notification(client, tap, operator):
    request = pb.WatchCreateRequest(key=b"a", progress_notify=True)
    async with client.watch_responses(request) as responses:
        revision = (await operator.put("other", "")).revision
        while (await responses.next()).header.revision < revision:
            pass
        tap.break_streams()
        assert (await responses.next()).created
        assert tap.sent(WATCH)[-1].message.create_request.start_revision == revision + 1
