"""The thread that writes the log: order, grouping, snapshots, failure and the end."""

import asyncio
import errno
import threading

import pytest

from miniraft.member.effects import Persist
from miniraft.member.figures import StorageFigures
from miniraft.raft.entry import Entry
from miniraft.raft.state import HardState, SnapshotMetadata
from miniraft.server.storage.disk import RealDisk
from miniraft.server.storage.log_writer import _LARGE_BYTES, LogWriter, merge
from miniraft.server.storage.syncs import Syncs
from miniraft.storage.log.write_ahead_log import create_log, open_log
from tests.storage.log.log_building import BOOTSTRAP, CONFIG, METADATA, entries
from tests.support.lossy_disk import LossyDisk
from tests.support.patience import PATIENCE_SECONDS


class GatedLog:
    """A real log whose syncs wait until they are let through."""

    def __init__(self, log):
        self.log = log
        self.gate = threading.Semaphore(0)
        self.syncing = threading.Event()
        self.calls = []

    def append(self, hard_state, new, snapshot=None):
        self.calls.append(("append", hard_state, list(new), snapshot))
        self.log.append(hard_state, new, snapshot)

    def sync(self):
        self.syncing.set()
        assert self.gate.acquire(timeout=PATIENCE_SECONDS)
        self.calls.append(("sync",))
        self.log.sync()

    def purge(self, snapshot_index, keep_segments):
        self.calls.append(("purge", snapshot_index, keep_segments))
        return self.log.purge(snapshot_index, keep_segments)

    def __getattr__(self, name):
        return getattr(self.log, name)

    def close(self):
        self.calls.append(("close",))
        self.log.close()


class Run:
    """A LogWriter on a LossyDisk with what it reported."""

    def __init__(self, **options):
        self.loop = asyncio.get_running_loop()
        self.disk = LossyDisk()
        self.log = GatedLog(create_log(self.disk, METADATA, BOOTSTRAP, segment_bytes=4000))
        self.durable, self.failures, self.done = [], [], []
        self.changed = asyncio.Event()
        self.writer = LogWriter(self.log, self.report(self.durable), self.report(self.failures), **options)

    def report(self, where):
        def add(value):
            assert threading.current_thread() is threading.main_thread()
            where.append(value)
            self.changed.set()

        return add

    async def until(self, condition):
        async with asyncio.timeout(PATIENCE_SECONDS):
            while not condition():
                self.changed.clear()
                await self.changed.wait()

    async def stop(self):
        self.log.gate.release(1000)
        await self.writer.stop()


def persist(sequence, new=(), hard_state=None):
    return Persist(sequence, hard_state, new)


def test_persists_are_durable_when_reported():
    async def scenario():
        run = Run()
        run.log.gate.release()
        run.writer.submit(persist(1, entries(1, 2), HardState(1, 1, 0)))
        await run.until(lambda: run.durable == [1])
        recovered = open_log(run.disk.after_power_loss(lambda: False))[1]
        assert recovered.entries == entries(1, 2)
        assert recovered.hard_state == HardState(1, 1, 0)
        await run.stop()

    asyncio.run(scenario())


def test_what_waits_is_written_and_synced_as_one():
    async def scenario():
        run = Run()
        run.writer.submit(persist(1, entries(1, 1)))
        assert await run.loop.run_in_executor(None, run.log.syncing.wait, 10)
        for sequence in range(2, 11):
            run.writer.submit(persist(sequence, entries(sequence, 1), HardState(1, 1, sequence - 1)))
        run.log.gate.release(2)
        await run.until(lambda: run.durable[-1:] == [10])
        assert run.durable == [1, 10]
        assert run.log.calls == [
            ("append", None, entries(1, 1), None),
            ("sync",),
            ("append", HardState(1, 1, 9), entries(2, 9), None),
            ("sync",),
        ]
        await run.stop()

    asyncio.run(scenario())


def test_a_snapshot_is_durable_before_the_log_is_purged_and_keeps_its_place():
    async def scenario():
        run = Run(keep_segments=1)
        run.log.gate.release(1000)
        for index in range(1, 30):
            run.writer.submit(persist(index, entries(index, 1, data=b"x" * 1000)))
            await run.until(lambda: run.durable and run.durable[-1] == index)  # noqa: B023
        before = run.disk.list()
        run.log.calls.clear()
        snapshot = SnapshotMetadata(25, 1, CONFIG)
        run.writer.submit(persist(30, entries(30, 1)))
        run.writer.submit_snapshot(snapshot, run.report(run.done))
        run.writer.submit(persist(31, entries(31, 1)))
        await run.until(lambda: run.durable[-1] == 31)
        removed = run.done[0]
        assert removed == before[: len(removed)]
        assert len(removed) > 1
        calls = [call for call in run.log.calls if call[0] != "append" or call[3] or call[2]]
        snapshot_at = calls.index(("append", None, [], snapshot))
        assert calls[snapshot_at + 1 : snapshot_at + 3] == [("sync",), ("purge", 25, 1)]
        assert calls[snapshot_at - 1] == ("sync",)
        recovered = open_log(run.disk.after_power_loss(lambda: False))[1]
        assert recovered.snapshot == snapshot
        assert recovered.entries[-1].index == 31
        await run.stop()

    asyncio.run(scenario())


@pytest.mark.parametrize("job", ["persist", "snapshot"])
def test_a_failure_is_reported_once_and_nothing_after_it_is_durable(job):
    async def scenario():
        run = Run()
        run.log.gate.release(1000)
        run.writer.submit(persist(1, entries(1, 1)))
        await run.until(lambda: run.durable == [1])
        run.disk.fails_in = 0
        if job == "persist":
            run.writer.submit(persist(2, entries(2, 1)))
        else:
            run.writer.submit_snapshot(SnapshotMetadata(1, 1, CONFIG), run.report(run.done))
        run.writer.submit(persist(3, entries(3, 1)))
        await run.until(lambda: run.failures)
        run.disk.fails_in = None
        run.writer.submit(persist(4, entries(4, 1)))
        await run.stop()
        assert [failure.errno for failure in run.failures] == [errno.ENOSPC]
        assert run.durable == [1]
        assert run.done == []
        assert open_log(run.disk.after_power_loss(lambda: True))[1].entries == entries(1, 1)

    asyncio.run(scenario())


def test_stop_writes_what_was_submitted_and_closes_the_log():
    async def scenario():
        run = Run()
        for sequence in range(1, 6):
            run.writer.submit(persist(sequence, entries(sequence, 1)))
        await run.stop()
        assert run.durable[-1] == 5
        assert run.log.calls[-1] == ("close",)
        assert len(open_log(run.disk.after_power_loss(lambda: False))[1].entries) == 5

    asyncio.run(scenario())


def test_figures_for_metrics():
    async def scenario():
        seconds, figures = [], StorageFigures()
        run = Run(on_synced=seconds.append, figures=figures)
        run.log.gate.release(1000)
        run.writer.submit(persist(1, entries(1, 1, data=b"x" * 1000)))
        await run.until(lambda: run.durable == [1])
        run.writer.submit_snapshot(SnapshotMetadata(1, 1, CONFIG), run.report(run.done))
        await run.until(lambda: run.done)
        await run.stop()
        assert len(seconds) == figures.log_sync_seconds.count == 2
        assert 0 <= seconds[0] < 10
        assert sum(seconds) == figures.log_sync_seconds.sum
        assert figures.log_write_seconds.count == 2
        assert figures.log_written_bytes == run.log.bytes_written > 1000
        assert figures.snapshot_sync_seconds.count == figures.snapshot_save_seconds.count == 1
        assert figures.snapshot_sync_seconds.sum <= figures.snapshot_save_seconds.sum

    asyncio.run(scenario())


# On a real disk ---------------------------------------------------------------------------
class RealRun(Run):
    """A LogWriter on a folder, with as many segments as it takes."""

    def __init__(self, folder):
        self.loop = asyncio.get_running_loop()
        self.disk = RealDisk(folder)
        self.log = create_log(self.disk, METADATA, BOOTSTRAP, segment_bytes=4000)
        self.durable, self.failures, self.done = [], [], []
        self.changed = asyncio.Event()
        self.writer = LogWriter(self.log, self.report(self.durable), self.report(self.failures))

    async def stop(self):
        await self.writer.stop()


def test_only_what_may_block_is_written_in_the_thread(tmp_path, monkeypatch):
    in_thread = []
    whole = LogWriter._in_thread
    monkeypatch.setattr(
        LogWriter, "_in_thread", lambda self, work: (in_thread.append(work), whole(self, work))
    )

    async def scenario():
        run = RealRun(tmp_path)
        for sequence in range(1, 60):
            run.writer.submit(persist(sequence, entries(sequence, 1, data=b"x" * 500)))
            if sequence == 30:
                run.writer.submit_snapshot(SnapshotMetadata(20, 1, CONFIG), run.report(run.done))
            if sequence % 3 == 0:
                await run.until(lambda: run.durable and run.durable[-1] == sequence)  # noqa: B023
        run.writer.submit(persist(60, entries(60, 1, data=bytes(_LARGE_BYTES + 1))))
        await run.stop()
        assert run.durable == sorted(run.durable)
        assert run.durable[-1] == 60
        assert len(run.done) == 1
        recovered = open_log(run.disk)[1]
        assert recovered.snapshot.index == 20
        assert [entry.index for entry in recovered.entries] == list(range(21, 61))
        # The snapshot, the large entry, and the first group of each segment: the others took no thread.
        assert 2 <= len(in_thread) <= 12

    asyncio.run(scenario())


def test_a_sync_that_fails_is_final(tmp_path, monkeypatch):
    start = Syncs.start
    count = 0

    def failing(syncs, descriptor, done):
        nonlocal count
        count += 1
        failure = OSError(errno.EIO, "Input/output error") if count > 2 else None
        start(syncs, descriptor, lambda error: done(error or failure))

    monkeypatch.setattr(Syncs, "start", failing)

    async def scenario():
        run = RealRun(tmp_path)
        for sequence in range(1, 4):
            run.writer.submit(persist(sequence, entries(sequence, 1)))
            await run.until(lambda: run.durable[-1:] == [sequence] or run.failures)  # noqa: B023
        run.writer.submit(persist(4, entries(4, 1)))
        run.writer.submit_snapshot(SnapshotMetadata(1, 1, CONFIG), run.report(run.done))
        await asyncio.sleep(0)
        await run.stop()
        assert (run.durable, run.done) == ([1, 2], [])
        assert [failure.errno for failure in run.failures] == [errno.EIO]
        assert len(open_log(run.disk)[1].entries) == 3

    asyncio.run(scenario())


def test_merging_is_what_writing_one_after_another_would_leave():
    persists = [
        persist(1, entries(1, 5, term=1), HardState(1, 1, 0)),
        persist(2, entries(6, 2, term=1)),
        persist(3, hard_state=HardState(2, 0, 3)),
        persist(4, entries(4, 2, term=2)),
    ]
    group = merge(persists)
    assert group == (4, HardState(2, 0, 3), [*entries(1, 3, term=1), *entries(4, 2, term=2)])
    assert merge(persists[:1]) == (1, HardState(1, 1, 0), entries(1, 5, term=1))
    assert merge([*persists, persist(5, entries(1, 1, term=3))]).entries == entries(1, 1, term=3)
    assert isinstance(persists[0].entries[0], Entry)
    assert len(persists[0].entries) == 5  # the submitted ones are left alone
