"""The thread that writes the log: order, grouping, snapshots, failure and shutdown."""

import asyncio
import errno
import threading
from itertools import count

import pytest

from miniraft.datadir.disk import RealDisk
from miniraft.datadir.log_writer import _LARGE_BYTES, LogWriter, merge
from miniraft.member.effects import Persist
from miniraft.member.monitoring.counters import StorageMetrics
from miniraft.raft.entry import Entry
from miniraft.raft.state import HardState, SnapshotMetadata
from miniraft.storage.log.write_ahead_log import create_log, open_log
from tests.storage.log.log_building import BOOTSTRAP, CONFIG, METADATA, entries
from tests.support.lossy_disk import LossyDisk
from tests.support.patience import PATIENCE_SECONDS
from tests.support.waiting import eventually, run_with_timeout


class GatedLog:
    """A real log whose syncs wait until they are let through."""

    def __init__(self, log):
        self.log = log
        self.gate = threading.Semaphore(0)
        self.syncing = threading.Event()
        self.calls = []
        self.appending_thread = None

    def append(self, hard_state, new, snapshot=None):
        self.appending_thread = threading.current_thread()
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


class Harness:
    """A LogWriter on a LossyDisk and a record of its callbacks."""

    def __init__(self, **options):
        self.loop = asyncio.get_running_loop()
        self.disk = LossyDisk()
        self.log = GatedLog(create_log(self.disk, METADATA, BOOTSTRAP, segment_bytes=4000))
        self.durable, self.failures, self.done = [], [], []
        self.writer = LogWriter(self.log, self.report(self.durable), self.report(self.failures), **options)

    def report(self, where):
        def add(value):
            assert threading.current_thread() is threading.main_thread()
            where.append(value)

        return add

    async def stop(self):
        self.log.gate.release(1000)
        await self.writer.stop()


def persist(sequence, new=(), hard_state=None):
    return Persist(sequence, hard_state, new)


@pytest.mark.real_time
@pytest.mark.parametrize(
    ("new", "hard_state"),
    [(entries(1, 2), HardState(1, 1, 0)), ([], HardState(2, 3, 0)), ([], HardState(2, 0, 0))],
    ids=["entries", "only a vote", "only a term"],
)
def test_persists_are_durable_when_reported(new, hard_state):
    async def scenario():
        harness = Harness()
        harness.log.gate.release()
        harness.writer.submit(persist(1, new, hard_state))
        await eventually(lambda: harness.durable == [1])
        recovered = open_log(harness.disk.after_power_loss(lambda: False))[1]
        assert recovered.entries == new
        assert recovered.hard_state == hard_state
        await harness.stop()

    asyncio.run(scenario())


@pytest.mark.real_time
def test_queued_writes_share_one_append_and_one_sync():
    async def scenario():
        harness = Harness()
        harness.writer.submit(persist(1, entries(1, 1)))
        assert await harness.loop.run_in_executor(None, harness.log.syncing.wait, 10)
        for sequence in range(2, 11):
            harness.writer.submit(persist(sequence, entries(sequence, 1), HardState(1, 1, sequence - 1)))
        harness.log.gate.release(2)
        await eventually(lambda: harness.durable[-1:] == [10])
        assert harness.durable == [1, 10]
        assert harness.log.calls == [
            ("append", None, entries(1, 1), None),
            ("sync",),
            ("append", HardState(1, 1, 9), entries(2, 9), None),
            ("sync",),
        ]
        await harness.stop()

    asyncio.run(scenario())


@pytest.mark.real_time
def test_a_snapshot_is_written_in_order_and_is_durable_before_the_purge():
    async def scenario():
        harness = Harness(keep_segments=1)
        harness.log.gate.release(1000)
        for index in range(1, 30):
            harness.writer.submit(persist(index, entries(index, 1, data=b"x" * 1000)))
            await eventually(lambda: harness.durable and harness.durable[-1] == index)  # noqa: B023
        before = harness.disk.list()
        harness.log.calls.clear()
        snapshot = SnapshotMetadata(25, 1, CONFIG)
        harness.writer.submit(persist(30, entries(30, 1)))
        harness.writer.submit_snapshot(snapshot, harness.report(harness.done))
        harness.writer.submit(persist(31, entries(31, 1)))
        await eventually(lambda: harness.durable[-1] == 31)
        removed = harness.done[0]
        assert removed == before[: len(removed)]
        assert len(removed) > 1
        calls = [call for call in harness.log.calls if call[0] != "append" or call[3] or call[2]]
        snapshot_at = calls.index(("append", None, [], snapshot))
        assert calls[snapshot_at + 1 : snapshot_at + 3] == [("sync",), ("purge", 25, 1)]
        assert calls[snapshot_at - 1] == ("sync",)
        recovered = open_log(harness.disk.after_power_loss(lambda: False))[1]
        assert recovered.snapshot == snapshot
        assert recovered.entries[-1].index == 31
        await harness.stop()

    asyncio.run(scenario())


@pytest.mark.real_time
@pytest.mark.parametrize("job", ["persist", "snapshot"])
def test_a_failure_is_reported_once_and_nothing_after_it_is_durable(job):
    async def scenario():
        harness = Harness()
        harness.log.gate.release(1000)
        harness.writer.submit(persist(1, entries(1, 1)))
        await eventually(lambda: harness.durable == [1])
        harness.disk.fails_in = 0
        if job == "persist":
            harness.writer.submit(persist(2, entries(2, 1)))
        else:
            harness.writer.submit_snapshot(SnapshotMetadata(1, 1, CONFIG), harness.report(harness.done))
        harness.writer.submit(persist(3, entries(3, 1)))
        await eventually(lambda: harness.failures)
        harness.disk.fails_in = None
        harness.writer.submit(persist(4, entries(4, 1)))
        await harness.stop()
        assert [failure.errno for failure in harness.failures] == [errno.ENOSPC]
        assert harness.durable == [1]
        assert harness.done == []
        assert open_log(harness.disk.after_power_loss(lambda: True))[1].entries == entries(1, 1)

    asyncio.run(scenario())


@pytest.mark.real_time
def test_stop_writes_what_was_submitted_and_closes_the_log():
    async def scenario():
        harness = Harness()
        for sequence in range(1, 6):
            harness.writer.submit(persist(sequence, entries(sequence, 1)))
        await harness.stop()
        assert harness.durable[-1] == 5
        assert harness.log.calls[-1] == ("close",)
        assert len(open_log(harness.disk.after_power_loss(lambda: False))[1].entries) == 5

    asyncio.run(scenario())


@pytest.mark.real_time
def test_stop_ends_the_thread_of_an_unused_writer():
    async def scenario():
        before = set(threading.enumerate())
        harness = Harness()
        (thread,) = [thread for thread in set(threading.enumerate()) - before if thread.name == "log"]
        await harness.stop()
        assert not thread.is_alive()

    run_with_timeout(scenario())


@pytest.mark.real_time
@pytest.mark.parametrize("failing_call", [0, 1], ids=["write", "sync"])
def test_stop_reports_a_failure_even_if_the_thread_ends_at_once(monkeypatch, failing_call):
    async def without_yielding(function):
        function()

    monkeypatch.setattr(asyncio, "to_thread", without_yielding)

    async def scenario():
        harness = Harness()
        harness.disk.fails_in = failing_call
        harness.writer.submit(persist(1, entries(1, 1)))
        await harness.stop()
        assert len(harness.failures) == 1

    run_with_timeout(scenario())


@pytest.mark.real_time
def test_stop_returns_if_the_last_sync_fails():
    async def scenario():
        harness = Harness()
        harness.writer.submit(persist(1, entries(1, 1)))
        harness.disk.fails_in = 0
        await harness.stop()
        assert harness.durable == []
        assert len(harness.failures) == 1

    run_with_timeout(scenario())


@pytest.mark.real_time
@pytest.mark.parametrize(
    ("sync_seconds", "first_bytes", "second_bytes", "is_on_loop"),
    [(0, 1, 1, True), (1, 1, 1, False), (0, 5000, 1, False), (0, 1, 1 << 20, False)],
    ids=["small", "after a slow sync", "new segment", "large"],
)
def test_a_write_that_may_block_stays_off_the_event_loop_and_is_as_durable(
    monkeypatch, sync_seconds, first_bytes, second_bytes, is_on_loop
):
    monkeypatch.setattr("miniraft.datadir.log_writer.perf_counter", count(step=sync_seconds).__next__)

    async def scenario():
        harness = Harness()
        harness.log.gate.release()
        harness.writer.submit(persist(1, entries(1, 1, data=bytes(first_bytes))))
        await eventually(lambda: harness.durable)
        harness.writer.submit(persist(2, entries(2, 1, data=bytes(second_bytes)), HardState(2, 3, 1)))
        await harness.stop()
        assert (harness.log.appending_thread is threading.current_thread()) is is_on_loop
        _, recovered = open_log(harness.disk.after_power_loss(lambda: False))
        assert (recovered.hard_state, recovered.last_index) == (HardState(2, 3, 1), 2)

    run_with_timeout(scenario())


@pytest.mark.real_time
def test_writes_and_syncs_are_measured():
    async def scenario():
        seconds, metrics = [], StorageMetrics()
        harness = Harness(on_synced=seconds.append, metrics=metrics)
        harness.log.gate.release(1000)
        harness.writer.submit(persist(1, entries(1, 1, data=b"x" * 1000)))
        await eventually(lambda: harness.durable == [1])
        harness.writer.submit_snapshot(SnapshotMetadata(1, 1, CONFIG), harness.report(harness.done))
        await eventually(lambda: harness.done)
        await harness.stop()
        assert len(seconds) == metrics.log_sync_seconds.count == 2
        assert 0 <= seconds[0] < 10
        assert sum(seconds) == metrics.log_sync_seconds.sum
        assert metrics.log_write_seconds.count == 2
        assert metrics.log_written_bytes == harness.log.bytes_written > 1000
        assert metrics.snapshot_sync_seconds.count == metrics.snapshot_save_seconds.count == 1
        assert metrics.snapshot_sync_seconds.sum <= metrics.snapshot_save_seconds.sum

    asyncio.run(scenario())


# On a real disk ---------------------------------------------------------------------------
class RealDiskHarness(Harness):
    """A LogWriter on a real directory, with small segments."""

    def __init__(self, directory):
        self.loop = asyncio.get_running_loop()
        self.disk = RealDisk(directory)
        self.log = create_log(self.disk, METADATA, BOOTSTRAP, segment_bytes=4000)
        self.durable, self.failures, self.done = [], [], []
        self.writer = LogWriter(self.log, self.report(self.durable), self.report(self.failures))

    async def stop(self):
        await self.writer.stop()


@pytest.mark.real_time
def test_only_what_may_block_is_written_in_the_thread(tmp_path, monkeypatch):
    # After a slow sync, everything is written in the thread. This machine's disk must not decide that.
    monkeypatch.setattr("miniraft.datadir.log_writer._SLOW_SYNC_SECONDS", float("inf"))
    in_thread = []
    original = LogWriter._append_and_sync
    monkeypatch.setattr(
        LogWriter, "_append_and_sync", lambda *work: in_thread.append(work) or original(*work)
    )

    async def scenario():
        harness = RealDiskHarness(tmp_path)
        for sequence in range(1, 60):
            harness.writer.submit(persist(sequence, entries(sequence, 1, data=b"x" * 500)))
            if sequence == 30:
                harness.writer.submit_snapshot(SnapshotMetadata(20, 1, CONFIG), harness.report(harness.done))
            if sequence % 3 == 0:
                await eventually(lambda: harness.durable and harness.durable[-1] == sequence)  # noqa: B023
        harness.writer.submit(persist(60, entries(60, 1, data=bytes(_LARGE_BYTES + 1))))
        await harness.stop()
        assert harness.durable == sorted(harness.durable)
        assert harness.durable[-1] == 60
        assert len(harness.done) == 1
        recovered = open_log(harness.disk)[1]
        assert recovered.snapshot.index == 20
        assert [entry.index for entry in recovered.entries] == list(range(21, 61))
        # The snapshot, the large entry, and the first group of each segment: the others ran on the loop.
        assert 2 <= len(in_thread) <= 12

    asyncio.run(scenario())


@pytest.mark.real_time
def test_a_sync_that_fails_is_final(tmp_path, monkeypatch):
    def failing(descriptor):
        raise OSError(errno.EIO, "Input/output error")

    async def scenario():
        harness = RealDiskHarness(tmp_path)
        for sequence in range(1, 4):
            if sequence == 3:
                monkeypatch.setattr("miniraft.common.system.sync_data", failing)
            harness.writer.submit(persist(sequence, entries(sequence, 1)))
            await eventually(lambda: harness.durable[-1:] == [sequence] or harness.failures)  # noqa: B023
        harness.writer.submit(persist(4, entries(4, 1)))
        harness.writer.submit_snapshot(SnapshotMetadata(1, 1, CONFIG), harness.report(harness.done))
        await asyncio.sleep(0)
        await harness.stop()
        assert (harness.durable, harness.done) == ([1, 2], [])
        assert [failure.errno for failure in harness.failures] == [errno.EIO]
        assert len(open_log(harness.disk)[1].entries) == 3

    asyncio.run(scenario())


def test_merging_is_equivalent_to_writing_in_sequence():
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
    assert len(persists[0].entries) == 5  # the submitted ones are not modified
