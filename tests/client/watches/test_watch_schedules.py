"""Watches under random failures, in virtual time, against a model that knows what must arrive."""

import asyncio
import contextlib
import pickle

import pytest

from miniraft.client import ClosedError, CompactedError, RestoredError, UnavailableError, prefix
from tests.client.virtual import ADDRESSES, VirtualCluster, client, run
from tests.client.watches.helpers import write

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


@pytest.mark.slow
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


@pytest.mark.medium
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


@pytest.mark.medium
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


async def idle(watch, seconds, poll=None):
    """Waits for no change, at once or by polling."""
    for _ in range(int(seconds / poll) if poll else 1):
        with pytest.raises(TimeoutError):
            await watch.next(0 if poll else seconds)
        await asyncio.sleep(poll or 0)


@pytest.mark.parametrize("poll", [None, 0.5])
def test_an_idle_watch_outlasts_a_compaction_and_a_failover(poll):
    async def main(runtime):
        cluster = VirtualCluster(1)
        cluster.notifies = False
        async with client(cluster, runtime).watch(prefix("w/")) as watch:
            write(cluster, "other", "other", "other")
            await idle(watch, 8, poll)
            cluster.compacted = cluster.revision
            cluster.break_streams()
            write(cluster, "w/a")
            assert (await watch.next(5)).key == b"w/a"

    run(main, 1)


@pytest.mark.parametrize("version", ["3.4.23", "3.5.7", ""])
def test_a_member_whose_progress_can_overtake_events_is_not_asked(version):
    async def main(runtime):
        cluster = VirtualCluster(1)
        cluster.version = version
        async with client(cluster, runtime).watch(prefix("w/")) as watch:
            for stream in cluster.streams:
                stream.task.cancel()  # its events are late
            write(cluster, "w/a")
            await idle(watch, 30)
            cluster.break_streams()
            assert (await watch.next(5)).key == b"w/a"

    run(main, 1)


# What was written after the backup, and what after its restore.
RESTORES = {
    "older": (["w/a", "w/a", "w/a"], ["w/b"]),
    "equal": (["w/a"], ["w/b"]),
    "newer": (["w/a"], ["w/b", "other", "other"]),
    "deletion undone": (["-w/kept"], ["other", "other"]),
    "change in a quiet time": (["other", "other"], ["w/b", "other", "other"]),
    "another cluster": ([], []),
}


def restore(cluster, name):
    cluster.restore(2)
    cluster.id += name == "another cluster"
    write(cluster, *RESTORES[name][1])


@pytest.mark.parametrize("timeout", [0, 5])
@pytest.mark.parametrize("name", RESTORES)
def test_a_watch_reports_a_restore(name, timeout):
    async def main(runtime):
        cluster = VirtualCluster(1)
        write(cluster, "w/kept")
        async with client(cluster, runtime).watch(prefix("w/")) as watch:
            write(cluster, *RESTORES[name][0])
            while watch.revision < cluster.revision:
                with contextlib.suppress(TimeoutError):
                    await watch.next(1)
            restore(cluster, name)
            with pytest.raises(RestoredError, match="restored from a backup or replaced") as error:
                await poll(watch)
            assert error.value.revision == cluster.revision + 1

    async def poll(watch):
        for _ in range(10):
            with contextlib.suppress(TimeoutError):
                return await watch.next(timeout)
            await asyncio.sleep(0.1)
        return None

    run(main, 1)


def test_a_watch_goes_on_after_a_restore_that_took_nothing_back():
    async def main(runtime):
        cluster = VirtualCluster(1)
        async with client(cluster, runtime).watch(prefix("w/")) as watch:
            write(cluster, "w/a")
            await watch.next(5)
            cluster.restore(cluster.revision)
            write(cluster, "w/b")
            assert (await watch.next(5)).key == b"w/b"

    run(main, 1)


@pytest.mark.parametrize("is_waiting", [True, False])
@pytest.mark.parametrize("name", [name for name in RESTORES if name != "another cluster"])
def test_a_mirror_follows_a_restore_and_ends_the_wait_for_its_next_change(name, is_waiting):
    """Also a wait that begins after the restore, with a revision from before."""

    async def main(runtime):
        cluster = VirtualCluster(1)
        write(cluster, "w/kept")
        async with client(cluster, runtime).mirror(prefix("w/")) as mirror:
            write(cluster, *RESTORES[name][0])
            await asyncio.sleep(10)
            seen = mirror.revision
            restore(cluster, name)
            await asyncio.sleep(0 if is_waiting else 10)
            await mirror.wait_for(seen + 1, 10)
            assert (mirror.keys(), mirror.trouble) == (cluster.pairs(cluster.revision).keys(), "")
            with pytest.raises(TimeoutError):
                await mirror.wait_for(mirror.revision + 1, 10)

    run(main, 1)


def test_a_mirror_compares_every_value_before_it_is_trusted_again():
    async def main(runtime):
        cluster = VirtualCluster(1)
        write(cluster, "w/a", "w/b")
        async with client(cluster, runtime).mirror(prefix("w/")) as mirror:
            cluster.down = dict.fromkeys(ADDRESSES, "refuses")
            cluster.break_streams()
            cluster.history[0][0].kv.value = b"restored"
            await asyncio.sleep(10)
            cluster.down.clear()
            assert mirror.trouble
            await mirror.wait_for(2, 10)  # as for a write that the program has just made
            assert (mirror["w/a"].text, mirror.trouble) == ("restored", "")
            assert type(pickle.loads(pickle.dumps(mirror.revision))) is int

    run(main, 1)


def test_a_mirror_that_does_not_follow_says_so():
    async def main(runtime):
        cluster = VirtualCluster(1)
        write(cluster, "w/a")
        owner = client(cluster, runtime)
        async with owner.mirror(prefix("w/")) as closed:
            pass
        assert (list(closed), closed.trouble) == ([b"w/a"], "the mirror was closed")
        async with owner.mirror(prefix("w/")) as mirror:
            await asyncio.sleep(1)
            for task in asyncio.all_tasks() - {asyncio.current_task()}:
                task.cancel()
            await asyncio.sleep(1)
            assert "has ended" in mirror.trouble
            with pytest.raises(ClosedError, match="has ended"):
                len(mirror)

    run(main, 1)
