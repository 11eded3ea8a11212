"""A mirror of a real member in virtual time: reloading, ending, and what its waits do then."""

import asyncio
import random
import tracemalloc

import pytest

from miniraft import errors
from miniraft.client import (
    PermissionDeniedError,
    delete,
    prefix,
    put,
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


RESTORES = {
    "another value": lambda pairs: setattr(pairs[0], "value", b"other"),
    "another lease": lambda pairs: setattr(pairs[1], "lease", 7),
    "another key": lambda pairs: setattr(pairs[1], "key", b"m/c"),
    "one key more": lambda pairs: pairs.add(key=b"m/c"),
    "one key less": lambda pairs: pairs.pop(),
}


@pytest.mark.parametrize("case", RESTORES)
@tapped
async def test_any_difference_at_the_same_revision_reloads_and_ends_a_wait(client, tap, operator, case):
    async def restore(response):
        if response.kvs:
            RESTORES[case](response.kvs)

    await operator.put("m/a", "1")
    await operator.put("m/b", "1")
    async with client.mirror(prefix("m/")) as mirror:
        seen = mirror.revision
        await asyncio.sleep(0.1)
        tap.on_response[RANGE] = restore
        tap.break_streams()
        await mirror.wait_for(seen + 1, 1)
        assert mirror.revision == seen
        assert list(mirror.values()) == list(await client.get_range(prefix("m/")))


@tapped
async def test_a_mirror_catches_up_with_all_missed_changes_without_a_reload(client, tap, operator):
    await operator.put("m/a", "1")
    async with client.mirror(prefix("m/")) as mirror:
        earlier = mirror.keys()
        await asyncio.sleep(0.1)
        tap.on_request = {WATCH: fail(REFUSED), RANGE: fail(REFUSED)}
        tap.break_streams()
        await operator.put("m/b", "1")
        await operator.delete("m/a")
        revision = (await operator.put("m/b", "2")).revision
        await operator.put("other", "")  # a reload would report this revision
        tap.heal()
        await mirror.wait_for(revision, 2)
        assert mirror.revision == revision
        assert {name: pair.text for name, pair in mirror.items()} == {b"m/b": "2"}
        assert list(earlier) == [b"m/a"]


@tapped
async def test_a_change_does_not_copy_all_keys(client, tap, operator):
    async def add_keys(response):
        for n in range(20_000):
            response.kvs.add(key=b"m/%d" % n)

    async def peak_bytes_of_a_change(value):
        tracemalloc.start()
        try:
            await mirror.wait_for((await operator.put("m/0", value)).revision, 2)
            assert (mirror["m/0"].text, len(mirror), "m/1" in mirror) == (value, 20_000, True)
            return tracemalloc.get_traced_memory()[1]
        finally:
            tracemalloc.stop()

    tap.on_response[RANGE] = add_keys
    async with client.mirror(prefix("m/")) as mirror:
        await peak_bytes_of_a_change("the first also starts the watch")
        view = mirror.items()
        assert await peak_bytes_of_a_change("new") < 200_000  # a copy of the dictionary takes 600,000
        assert dict(view)[b"m/0"].text != "new"


@tapped
async def test_lookups_and_views_agree_with_a_dictionary_and_views_never_change(client, operator):
    chance, keys = random.Random(1), [b"m/%02d" % n for n in range(60)]
    await operator.transaction(then=[put(key, "") for key in keys[:50]])
    expected, views = dict.fromkeys(keys[:50], b""), []
    async with client.mirror(prefix("m/")) as mirror:
        for number in range(200):
            value = b"%d" % number
            written, deleted = chance.sample(keys[45:] if number % 50 < 40 else keys, 2)
            done = await operator.transaction(then=[put(written, value), delete(deleted)])
            expected[written] = value
            expected.pop(deleted, None)
            await mirror.wait_for(done.revision, 2)
            assert {key: mirror[key].value for key in keys if key in mirror} == expected
            assert (len(mirror), mirror.get(deleted)) == (len(expected), None)
            if chance.random() < 0.2:
                views.append((iter(mirror), mirror.values(), list(expected.items())))
    for iterator, pairs, then in views:  # in the order of the dictionary
        assert [(key, pair.value) for key, pair in zip(iterator, pairs, strict=True)] == then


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


@tapped
async def test_the_pairs_of_a_revision_never_change(client, operator):
    """Another thread may be reading them. With this many keys, changes are not merged at once."""
    await operator.transaction(then=[put(f"m/{number}", "old") for number in range(50)])
    async with client.mirror(prefix("m/")) as mirror:
        earlier = mirror._pairs()
        changed = await operator.transaction(then=[put("m/0", "new"), delete("m/1"), put("m/added", "new")])
        await mirror.wait_for(changed.revision, 2)
        assert mirror["m/0"].text == "new"
        assert {key: pair.text for key, pair in earlier.merged().items()} == {
            b"m/%d" % number: "old" for number in range(50)
        }
