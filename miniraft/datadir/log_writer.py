"""Writes the Raft log with group commit.

Persists that arrive during a sync are queued, and the next write takes all of them as one group: one
write and one sync, however many Persists it holds.

The event loop writes a group to the page cache itself, which takes a few microseconds, and syncs it
in a thread (syncs.py). Work that may block is done entirely in that thread: large groups, groups that
follow a slow sync, the start of a segment, snapshot records and the removal of segments.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections import deque
from functools import partial
from time import perf_counter
from typing import TYPE_CHECKING, NamedTuple

from miniraft.datadir.syncs import Worker
from miniraft.member.effects import Persist, merge
from miniraft.member.monitoring.counters import StorageMetrics

if TYPE_CHECKING:
    from collections.abc import Callable

    from miniraft.raft.state import SnapshotMetadata
    from miniraft.storage.log.write_ahead_log import WriteAheadLog

_LARGE_BYTES = 256 << 10
_SLOW_SYNC_SECONDS = 0.05


_NOTHING_NEW = Persist(0, None, ())


class _SnapshotJob(NamedTuple):
    metadata: SnapshotMetadata
    done: Callable[[list[str]], None]


class _Written(NamedTuple):
    """A group that is durable, and how long that took."""

    notify: Callable[[], None]
    write_seconds: float
    sync_seconds: float


class LogWriter:
    """Writes a log. All methods must be called on the event loop; only `stop` waits.

    `on_durable` is called with the last durable sequence number. `on_failure` is called once, with the
    error that made the log unusable (OSError or WalError); nothing is written after that. `on_synced` is
    called with the duration of each sync, in seconds.

    Invariants: Persists and snapshots are written in the order of submission, one group or snapshot at
    a time; `_is_busy` is set while one is being written or is about to be.
    """

    def __init__(
        self,
        log: WriteAheadLog,
        on_durable: Callable[[int], None],
        on_failure: Callable[[Exception], None],
        *,
        keep_segments: int = 5,
        metrics: StorageMetrics | None = None,
        on_synced: Callable[[float], None] | None = None,
    ) -> None:
        self._log = log
        self._loop = asyncio.get_running_loop()
        self._on_durable = on_durable
        self._on_failure = on_failure
        self._keep_segments = keep_segments
        self._metrics = metrics or StorageMetrics()
        self._on_synced = on_synced
        self._waiting: deque[Persist | _SnapshotJob] = deque()
        self._is_busy = False
        self._has_failed = False
        self._idle = asyncio.Event()
        self._disk_is_slow = False
        self._worker = Worker(self._loop)

    def submit(self, work: Persist | _SnapshotJob) -> None:
        """Queues a Persist; `on_durable` reports when it is durable."""
        if self._has_failed:
            return
        self._waiting.append(work)
        if not self._is_busy:
            self._is_busy = True
            self._idle.clear()
            self._write_next()

    def submit_snapshot(self, metadata: SnapshotMetadata, done: Callable[[list[str]], None]) -> None:
        """Queues a snapshot record; once it is durable, purges the log and calls `done`.

        The keyspace must already be durable up to the snapshot. Purging removes segments without later
        entries, except the newest `keep_segments`. `done` is called with the names of the removed files.
        """
        self.submit(_SnapshotJob(metadata, done))

    async def stop(self) -> None:
        """Writes everything submitted and closes the log. A failure is reported before this returns."""
        if self._is_busy:
            await self._idle.wait()
        await asyncio.to_thread(self._worker.stop)
        with contextlib.suppress(OSError):
            self._log.close()

    # The queue --------------------------------------------------------------------------------
    def _write_next(self) -> None:
        """Writes the next snapshot record, or all Persists queued before one."""
        waiting = self._waiting
        if not waiting:
            self._is_busy = False
            self._idle.set()
            return
        work = waiting.popleft()
        if isinstance(work, _SnapshotJob):
            self._in_thread(partial(self._write_snapshot, work))
            return
        persists = [work]
        while waiting and isinstance(work := waiting[0], Persist):
            persists.append(work)
            waiting.popleft()
        self._write_group(merge(persists))

    def _ended(self, written: _Written | None, error: Exception | None) -> None:
        if error is not None or written is None:
            self._fail(error or OSError("the log was not written"))
            return
        self._write_next()  # first, so that the disk works while `notify` runs
        written.notify()
        metrics = self._metrics
        metrics.log_write_seconds.observe(written.write_seconds)
        metrics.log_written_bytes = self._log.bytes_written
        metrics.log_sync_seconds.observe(written.sync_seconds)
        self._disk_is_slow = written.sync_seconds > _SLOW_SYNC_SECONDS
        if self._on_synced is not None:
            self._on_synced(written.sync_seconds)

    def _fail(self, error: Exception) -> None:
        self._has_failed = True
        self._waiting.clear()
        self._loop.call_soon(self._on_failure, error)
        self._loop.call_soon(self._idle.set)  # afterwards, because `stop` waits for it

    # Groups -----------------------------------------------------------------------------------
    def _write_group(self, group: Persist) -> None:
        log = self._log
        notify = partial(self._on_durable, group.sequence)
        if log.is_segment_full or self._disk_is_slow or _is_large(group):
            self._in_thread(partial(self._append_and_sync, group, notify))
            return
        began = perf_counter()
        try:
            log.append(group.hard_state, group.entries)
        except Exception as error:  # noqa: BLE001 (a member cannot run without a log)
            self._fail(error)
            return
        self._in_thread(partial(self._sync, notify, perf_counter() - began))

    # In the thread ----------------------------------------------------------------------------
    def _in_thread(self, work: Callable[[], _Written]) -> None:
        self._worker.do(work, self._ended)

    def _append_and_sync(
        self, group: Persist, notify: Callable[[], None], snapshot: SnapshotMetadata | None = None
    ) -> _Written:
        began = perf_counter()
        self._log.append(group.hard_state, group.entries, snapshot)
        return self._sync(notify, perf_counter() - began)

    def _sync(self, notify: Callable[[], None], write_seconds: float) -> _Written:
        began = perf_counter()
        self._log.sync()
        return _Written(notify, write_seconds, perf_counter() - began)

    def _write_snapshot(self, job: _SnapshotJob) -> _Written:
        removed: list[str] = []
        written = self._append_and_sync(_NOTHING_NEW, partial(job.done, removed), job.metadata)
        removed += self._log.purge(job.metadata.index, self._keep_segments)
        self._metrics.snapshot_sync_seconds.observe(written.sync_seconds)
        self._metrics.snapshot_save_seconds.observe(written.write_seconds + written.sync_seconds)
        return written


def _is_large(group: Persist) -> bool:
    """Whether writing the group to the page cache could block the event loop."""
    return sum([len(entry.data) for entry in group.entries]) > _LARGE_BYTES
