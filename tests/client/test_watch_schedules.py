"""Watches under random failures, in virtual time, against a model that knows what must arrive."""

import asyncio

import pytest

from miniraft.client import CompactedError, UnavailableError, prefix
from tests.client.virtual import ADDRESSES, VirtualCluster, client, run

SCHEDULES = 300


async def write_with_faults(cluster, *, compactions):
    """Writes while injecting faults; ends with all members healthy and up to date."""
    chance = cluster.random.random
    for _ in range(60):
        await asyncio.sleep(chance() * 0.3)
        cluster.write()
        member = cluster.random.choice(ADDRESSES)
        cluster.catch_up(member)
        if chance() < 0.2:
            cluster.break_streams(member)
        if chance() < 0.1:
            cluster.down[member] = cluster.random.choice(["refuses", "silent"])
            cluster.break_streams(member if chance() < 0.5 else None)
        if chance() < 0.2:
            cluster.down.pop(member, None)
        if compactions and chance() < 0.1:
            cluster.compacted = cluster.random.randint(cluster.compacted, cluster.revision)
    cluster.write("w/end")
    cluster.down.clear()
    cluster.applied = dict.fromkeys(ADDRESSES, cluster.revision)


def seen(event):
    return event.revision, event.key, event.value, event.deleted


def expected(cluster, first, last):
    return [
        (event.kv.mod_revision, event.kv.key, event.kv.value, event.type == 1)
        for event in cluster.watched(first, last)
    ]


@pytest.mark.parametrize("block", range(6))
def test_every_event_arrives_once_and_in_order(block):
    async def main(runtime):
        cluster = VirtualCluster(seed)
        cluster.write()
        async with client(cluster, runtime).watch(prefix("w/")) as watch:
            first = cluster.revision + 1
            writer = asyncio.ensure_future(write_with_faults(cluster, compactions=False))
            events = []
            while not events or events[-1].key != b"w/end":
                batch = await watch.read(1000)
                events += batch
                whole = cluster.watched(batch[0].revision, batch[-1].revision)
                assert len(batch) == len(whole), f"a revision was split: {batch}"
            assert [seen(event) for event in events] == expected(cluster, first, cluster.revision)
            await writer

    for seed in range(block * SCHEDULES // 6, (block + 1) * SCHEDULES // 6):
        run(main, seed)


def test_only_events_reported_as_compacted_are_missing():
    gaps = 0

    async def main(runtime):
        nonlocal gaps
        cluster = VirtualCluster(seed)
        cluster.write()
        position = cluster.revision + 1
        writer = asyncio.ensure_future(write_with_faults(cluster, compactions=True))
        batch = ()
        while not batch or batch[-1].key != b"w/end":
            async with client(cluster, runtime).watch(prefix("w/"), start=position) as watch:
                try:
                    batch = await watch.read(1000)
                except CompactedError as gap:
                    oldest = gap.revision
                else:
                    oldest = 0
            if oldest:
                assert position < oldest <= cluster.compacted
                position, gaps = oldest, gaps + 1
                continue
            assert [seen(event) for event in batch] == expected(cluster, position, batch[-1].revision)
            position = watch.revision + 1
        await writer

    for seed in range(50):
        run(main, seed)
    assert gaps > 20, "compactions were hardly tested"


def test_a_mirror_is_right_at_every_revision():
    """Even when the events it missed were compacted."""

    async def main(runtime):
        cluster = VirtualCluster(seed)
        cluster.write()
        async with client(cluster, runtime).mirror(prefix("w/")) as mirror:
            writer = asyncio.ensure_future(write_with_faults(cluster, compactions=True))
            while not writer.done() or mirror.revision < cluster.revision:
                await mirror.wait_for(mirror.revision + 1)
                copied = {name: pair.value for name, pair in mirror.items()}
                expected = cluster.pairs(mirror.revision)
                assert copied == {name: pair.value for name, pair in expected.items()}

    for seed in range(50):
        run(main, seed)


def test_a_mirror_outlasts_an_outage_in_which_history_is_compacted():
    async def main(runtime):
        cluster = VirtualCluster(1)
        cluster.write("w/a")
        async with client(cluster, runtime, timeout=10).mirror(prefix("w/")) as mirror:
            before = dict(mirror)
            cluster.down = dict.fromkeys(ADDRESSES, "refuses")
            cluster.break_streams()
            for _ in range(5):
                cluster.write()
            cluster.compacted = cluster.revision
            await asyncio.sleep(100)
            assert mirror == before
            assert "Connection refused" in mirror.trouble
            cluster.down.clear()
            await mirror.wait_for(cluster.revision, 100)
            assert mirror.keys() == cluster.pairs(cluster.revision).keys()
            assert not mirror.trouble

    run(main, 1)


def test_an_outage_fails_a_watch_only_when_it_starts():
    async def main(runtime):
        cluster = VirtualCluster(1)
        cluster.down = dict.fromkeys(ADDRESSES, "refuses")
        for start in (0, 2):
            with pytest.raises(UnavailableError, match=r"Connection refused.*gave up after 3 s"):
                await client(cluster, runtime, timeout=3).watch("w/a", start=start).next()
        cluster.down.clear()
        async with client(cluster, runtime, timeout=3).watch("w/a") as watch:
            cluster.down = dict.fromkeys(ADDRESSES, "refuses")
            cluster.break_streams()
            with pytest.raises(TimeoutError, match=r"nothing changed within 60 s .*Connection refused"):
                await watch.next(60)

    run(main, 1)
