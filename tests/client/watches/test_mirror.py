"""A mirror of a real member in virtual time: reloading, ending, and what its waits do then."""

import asyncio

import pytest

from miniraft import errors
from miniraft.client import (
    PermissionDeniedError,
)
from miniraft.client.rpcs import (
    RANGE,
    WATCH,
)
from miniraft.client.transport.interfaces import RpcFailure
from miniraft.errors import Code
from tests.client.tap import (
    REFUSED,
    change,
    fail,
    once,
    pending,
    tapped,
)

compaction = change(canceled=True, compact_revision=1)


@pytest.mark.parametrize("failure", [REFUSED, RpcFailure(Code.UNKNOWN, "something new")], ids=str)
@tapped
async def test_a_reload_outlasts_an_outage_and_says_why(client, tap, operator, failure):
    async with client.within(1).mirror("a") as mirror:
        tap.on_response[WATCH] = once(compaction)
        tap.on_request[RANGE] = fail(failure)
        revision = (await operator.put("a", "1")).revision
        await asyncio.sleep(3)
        assert failure.message in mirror.trouble
        assert "a" not in mirror
        tap.heal()
        await mirror.wait_for(revision, 2)
        assert "a" in mirror
        assert 7 not in mirror


@pytest.mark.parametrize("writes", [0, 1])
@tapped
async def test_a_reload_without_a_restore_ends_no_wait_early(client, tap, operator, writes):
    async with client.mirror("a") as mirror:
        waiting = await pending(mirror.wait_for(mirror.revision + 2))
        tap.on_response[WATCH] = once(compaction)
        tap.break_streams()
        for _ in range(writes):
            await operator.put("a", "1")
        await asyncio.sleep(1)
        assert (len(mirror), waiting.done()) == (writes, False)


@tapped
async def test_a_mirror_that_is_opened_again_notices_a_restore_and_keeps_one_stream(client, tap, operator):
    await operator.put("a", "1")
    async with client.mirror("a") as mirror:
        seen = mirror.revision
        await asyncio.sleep(0.5)
        tap.on_response[RANGE] = change(header={"revision": 1})
        async with mirror:
            await mirror.wait_for(seen + 1, 1)
            await asyncio.sleep(0.5)
            assert (mirror.trouble, len(tap.open_streams())) == ("", 1)


@tapped
async def test_closing_a_mirror_ends_its_waits_and_leaves_it_readable(client, tap, operator):
    await operator.put("a", "1")
    mirror = await client.mirror("a").__aenter__()
    waiting = await pending(mirror.wait_for(100))
    await mirror.close()
    await asyncio.wait_for(waiting, 0.1)
    assert not tap.open_streams()
    await client.close()
    assert mirror["a"].text == "1"


@tapped
async def test_a_permanent_refusal_is_raised_by_a_wait(client, tap):
    async with client.mirror("a") as mirror:
        waiting = await pending(mirror.wait_for(100))
        tap.on_request[RANGE] = fail(errors.PermissionDenied)
        tap.break_streams()
        with pytest.raises(PermissionDeniedError):
            await asyncio.wait_for(waiting, 1)
        assert not tap.open_streams()
