"""Counters and histograms of a member and its storage, from which the metrics are made when scraped."""

from __future__ import annotations

from typing import TYPE_CHECKING

from miniraft.common.histogram import Histogram, exponential
from miniraft.errors import Compacted
from miniraft.storage.keyspace.results import OperationCounters

if TYPE_CHECKING:
    from collections.abc import Callable

    from miniraft.errors import EtcdError

# Bounds of histograms, as etcd has them
_SHORTEST_SECONDS = 0.0001
_APPLY_SECONDS = exponential(_SHORTEST_SECONDS, 2, 20)
_DB_PAUSE_MS = exponential(1.0, 2, 13)
_DB_TOTAL_MS = exponential(100.0, 2, 14)
_DISK_SECONDS = exponential(0.001, 2, 14)
_HASH_SECONDS = exponential(0.01, 2, 15)
_COPY_SECONDS = exponential(0.01, 2, 17)
_DEFRAGMENT_SECONDS = exponential(0.1, 2, 13)


def _no_clock() -> float:
    return 0.0


def _ignore_slow(_operation: str, _seconds: float) -> None:
    """Does nothing: the default for `ApplyMetrics.on_slow`."""


class ApplyMetrics:
    """Apply durations by command and outcome, and the number of slow requests."""

    __slots__ = (
        "_quick_seconds",
        "_started",
        "clock",
        "failed",
        "on_slow",
        "slow_count",
        "slow_seconds",
        "succeeded",
    )

    def __init__(self, clock: Callable[[], float], slow_seconds: float) -> None:
        self.succeeded: dict[str, Histogram] = {}  # seconds, by the command's name
        self.failed: dict[str, Histogram] = {}
        self.slow_seconds = slow_seconds  # --warning-apply-duration
        self.slow_count = 0
        self.on_slow: Callable[[str, float], None] = _ignore_slow  # called with the operation and its seconds
        self._quick_seconds = min(_SHORTEST_SECONDS, slow_seconds)
        self.clock = clock
        self._started = 0.0

    def begin(self) -> None:
        """Starts timing the next request."""
        self._started = self.clock()

    def total_seconds(self) -> float:
        """Returns the time for which requests have been applied successfully."""
        return sum([histogram.sum for histogram in self.succeeded.values()])

    def applied(self, command: str, error: EtcdError | None, count: int = 1) -> None:
        """Records that `count` requests have been applied together, and starts timing the next one."""
        now = self.clock()
        seconds = (now - self._started) / count
        self._started = now
        # As in etcd, it is not a failure if the revision had already been compacted.
        succeeded = error is None or isinstance(error, Compacted)
        histograms = self.succeeded if succeeded else self.failed
        histogram = histograms.get(command)
        if histogram is None:
            histogram = histograms[command] = Histogram(_APPLY_SECONDS)
        if seconds <= self._quick_seconds:  # fast path for most entries: the first bucket
            histogram.counts[0] += count
            histogram.sum += seconds * count
            return
        for _ in range(count):
            histogram.observe(seconds)
        if seconds > self.slow_seconds:
            self.count_slow(command, seconds)

    def read(self, operation: str, began: float) -> float:
        """Records a read that started at the time `began` of `clock`, and returns its seconds."""
        seconds = self.clock() - began
        if seconds > self.slow_seconds:
            self.count_slow(operation, seconds)
        return seconds

    def count_slow(self, operation: str, seconds: float) -> None:
        """Counts and reports an entry or a read that took longer than `slow_seconds`."""
        self.slow_count += 1
        self.on_slow(operation, seconds)


class CompactionMetrics:
    """How long compactions take and block other work."""

    __slots__ = ("_began", "_clock", "pause_ms", "total_ms")

    def __init__(self, clock: Callable[[], float]) -> None:
        self.pause_ms = Histogram(_DB_PAUSE_MS)  # duration of one step
        self.total_ms = Histogram(_DB_TOTAL_MS)
        self._clock = clock
        self._began: float | None = None

    def time(self, step: Callable[[int], bool], limit: int) -> bool:
        """Runs and times one step of a compaction; returns whether more steps are needed, as `step` does.

        `step` is called with `limit`, the most revisions that it may drop.
        """
        before = self._clock()
        if self._began is None:
            self._began = before
        unfinished = step(limit)
        after = self._clock()
        self.pause_ms.observe((after - before) * 1000)
        if not unfinished:
            self.total_ms.observe((after - self._began) * 1000)
            self._began = None
        return unfinished


class MemberMetrics:
    """Counters and histograms of a member since it started."""

    def __init__(self, clock: Callable[[], float] = _no_clock, slow_seconds: float = 0.1) -> None:
        """Starts all counters at zero. `clock` returns seconds; without one, all durations are 0."""
        self.clock = clock
        self.applies = ApplyMetrics(clock, slow_seconds)
        self.compactions = CompactionMetrics(clock)
        self.hash_seconds = Histogram(_HASH_SECONDS)  # to hash the keyspace at a revision
        self.operations = OperationCounters()
        self.leader_changes = 0
        self.heartbeats_late = 0  # heartbeats that this leader sent late, one for each receiver
        self.learner_promotions = 0  # while this member was the leader
        self.learner_promotion_failures: dict[str, int] = {}  # likewise, by reason
        self.proposals_failed = 0  # timed out
        self.read_rounds_failed = 0  # read index rounds interrupted by a change of leader
        self.read_rounds_slow = 0  # read index rounds that were not answered in time

    def count_failed_promotion(self, reason: str) -> None:
        """Counts a learner that was not promoted. `reason` is an error message, of which there are few."""
        failures = self.learner_promotion_failures
        failures[reason] = failures.get(reason, 0) + 1


class StorageMetrics:
    """Durations and sizes of storage operations. Different fields may be updated by different threads."""

    def __init__(self) -> None:
        # The log
        self.log_sync_seconds = Histogram(_DISK_SECONDS)
        self.log_write_seconds = Histogram(_DISK_SECONDS)
        self.log_written_bytes = 0
        # The log's snapshot record, which corresponds to etcd's snapshot files
        self.snapshot_sync_seconds = Histogram(_DISK_SECONDS)
        self.snapshot_save_seconds = Histogram(_DISK_SECONDS)
        # The keyspace's file
        self.commit_seconds = Histogram(_DISK_SECONDS)
        self.copy_seconds = Histogram(_COPY_SECONDS)  # for snapshots sent to clients and followers
        self.defragment_seconds = Histogram(_DEFRAGMENT_SECONDS)
        self.is_defragmenting = False
        self.is_installing_snapshot = False
        self.compacted_at_unix_seconds = 0  # when the last compaction finished
        self.hash_seconds = Histogram(_HASH_SECONDS)
