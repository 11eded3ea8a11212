"""Compaction of the keyspace's history and of the log.

If auto-compaction is on, the leader decides when the keyspace is compacted (`AutoCompaction`). Every member
then drops the compacted revisions in small steps (`Member.continue_compaction`). Each member also removes log
entries that its store has durably committed (`LogCompactor`).
"""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, NamedTuple

from miniraft.member.position import FIRST_TERM, load_position
from miniraft.raft.state import SnapshotMetadata
from miniraft.storage.keyspace.keyspace import Keyspace
from miniraft.storage.thresholds import DEFAULT_THRESHOLDS, Thresholds

if TYPE_CHECKING:
    from miniraft.member.config import MemberConfig
    from miniraft.raft.log import RaftLog
    from miniraft.raft.state import ConfigState
    from miniraft.storage.store import Store


_HOUR_MS = 3_600_000
_SAMPLES_PER_INTERVAL = 10
REVISION_INTERVAL_MS = 300_000


def may_compact_at(position: SnapshotMetadata) -> bool:
    """Whether a keyspace at this position may continue a compaction.

    A restored one may not before its first entry, because until then its hash is what ties it to its log
    (`datadir/mixtures.py`).
    """
    return position.term > FIRST_TERM


def load_keyspace(store: Store, thresholds: Thresholds = DEFAULT_THRESHOLDS) -> Keyspace:
    """Returns the keyspace of a member's store. Raises StoreDamaged, ValueError."""
    return Keyspace(store, thresholds, may_compact=may_compact_at(load_position(store)))


class AutoCompaction:
    """Decides on auto-compactions (--auto-compaction-mode, --auto-compaction-retention).

    This base class never compacts.
    """

    def due(self, now_ms: int, revision: int, compacted: int, leads: bool) -> int:  # noqa: ARG002
        """Returns the revision to compact to now, or 0. `compacted`: the revision of the last compaction.

        Called at every tick on every member, so that a new leader knows the earlier revisions. Only if this
        member `leads` can the result be other than 0.
        """
        return 0


class PeriodicCompaction(AutoCompaction):
    """Keeps the history of at least one period, as etcd does.

    The interval is the period, but at most an hour. Once per interval, the keyspace is compacted to the
    revision that was current one period ago. To know it, the revision is sampled ten times per interval.

    Invariant: samples are in order of time; the first one is the newest that is at least a period old, if
    there is one.
    """

    def __init__(self, period_ms: int) -> None:
        """Derives how often to compact and to sample. Raises ValueError if the period is not positive."""
        if period_ms <= 0:
            raise ValueError(f"period_ms {period_ms} must be positive")
        self._period_ms = period_ms
        self._interval_ms = min(period_ms, _HOUR_MS)
        self._sample_ms = max(1, self._interval_ms // _SAMPLES_PER_INTERVAL)
        self._samples: deque[tuple[int, int]] = deque()  # (time, revision)
        self._next_sample_ms: int | None = None
        self._compact_at_ms = 0
        self._pending = 0  # the revision returned last, until it has been compacted
        self._pending_since_ms = 0

    def due(self, now_ms: int, revision: int, compacted: int, leads: bool) -> int:
        """Returns the revision that was current one period ago if a compaction is due now, else 0.

        `compacted` is the revision of the last compaction. Only a member that `leads` compacts. A compaction
        that was not applied is due again at the next sample.
        """
        if self._next_sample_ms is None:
            self._compact_at_ms = now_ms + self._period_ms
        elif now_ms < self._next_sample_ms:
            return 0
        self._next_sample_ms = now_ms + self._sample_ms
        target = self._sample(now_ms, revision)
        if self._pending and compacted >= self._pending:
            self._pending = 0
            self._compact_at_ms = self._pending_since_ms + self._interval_ms
        if not leads or now_ms < self._compact_at_ms or target <= max(compacted, 0):
            return 0
        self._pending = target
        self._pending_since_ms = now_ms
        return target

    def _sample(self, now_ms: int, revision: int) -> int:
        """Records the revision; returns the newest one that is at least a period old, or 0."""
        self._samples.append((now_ms, revision))
        old_ms = now_ms - self._period_ms
        while len(self._samples) > 1 and self._samples[1][0] <= old_ms:
            self._samples.popleft()
        sampled_ms, oldest = self._samples[0]
        return oldest if sampled_ms <= old_ms else 0


class RevisionCompaction(AutoCompaction):
    """Keeps a fixed number of revisions; checked every five minutes, as in etcd."""

    def __init__(self, kept_revisions: int) -> None:
        """Sets how many revisions to keep. Raises ValueError if that number is not positive."""
        if kept_revisions <= 0:
            raise ValueError(f"kept_revisions {kept_revisions} must be positive")
        self._kept_revisions = kept_revisions
        self._next_ms: int | None = None

    def due(self, now_ms: int, revision: int, compacted: int, leads: bool) -> int:
        if self._next_ms is None:
            self._next_ms = now_ms + REVISION_INTERVAL_MS
        if now_ms < self._next_ms:
            return 0
        self._next_ms = now_ms + REVISION_INTERVAL_MS
        target = revision - self._kept_revisions
        return target if leads and target > max(compacted, 0) else 0


def auto_compaction(period_ms: int, kept_revisions: int) -> AutoCompaction:
    """Returns the auto-compaction for these settings; if both are 0, there is none."""
    if period_ms:
        return PeriodicCompaction(period_ms)
    return RevisionCompaction(kept_revisions) if kept_revisions else AutoCompaction()


class LogCompaction(NamedTuple):
    """A log compaction that is due."""

    first: SnapshotMetadata  # the log's new start: entries up to here are removed
    available: SnapshotMetadata  # the durable state of the store, which followers can be sent as a snapshot


class LogCompactor:
    """Decides when the log is compacted: every `snapshot_count` applied entries, or when it gets too large.

    Some of the stored entries are kept, so that a follower that was briefly disconnected does not need a
    snapshot. Since a compacted log starts with the term and configuration at its first index, their changes
    are remembered.

    Invariant: `_changes` is in ascending order. Its first element is at or before the log's start, or as far
    back as is known since the member started.
    """

    __slots__ = ("_changes", "_compacted_at", "_config")

    def __init__(self, config: MemberConfig, log_start: int, applied: SnapshotMetadata) -> None:
        """Starts at the store's position `applied`, with a log whose first entry follows `log_start`."""
        self._config = config
        self._compacted_at = log_start  # the applied index at the last compaction
        self._changes = deque([applied])

    def applied(self, index: int, term: int, config: ConfigState) -> None:
        """Records the term and configuration as of the applied entry at `index`."""
        last = self._changes[-1]
        if term != last.term or config is not last.config:
            self._changes.append(SnapshotMetadata(index, term, config))

    def restarted(self, snapshot: SnapshotMetadata) -> None:
        """Continues from a snapshot that has replaced the log."""
        self._compacted_at = snapshot.index
        self._changes = deque([snapshot])

    def committed(self, index: int, log: RaftLog) -> LogCompaction | None:
        """Returns the compaction that is due, if any, when the store is durable up to `index`."""
        config = self._config
        slack_bytes = config.catchup_bytes // 8  # so that not every large entry causes a compaction
        excess_bytes = log.size_bytes(log.compacted_index, index) - config.catchup_bytes
        is_too_large = excess_bytes > 0 and log.size_bytes(self._compacted_at, index) > slack_bytes
        if index - self._compacted_at < config.snapshot_count and not is_too_large:
            return None
        first_index = max(index - config.catchup_entries, log.first_within(index, config.catchup_bytes) - 1)
        if first_index < self._changes[0].index:  # before the member's start: the configuration is unknown
            if excess_bytes <= slack_bytes:
                return None  # a later compaction will get past it
            first_index = self._changes[0].index
        available = self._at(index)
        while len(self._changes) > 1 and self._changes[1].index <= first_index:
            self._changes.popleft()
        self._compacted_at = index
        return LogCompaction(self._at(first_index), available)

    def _at(self, index: int) -> SnapshotMetadata:
        found = self._changes[0]
        for change in self._changes:
            if change.index > index:
                break
            found = change
        return SnapshotMetadata(index, found.term, found.config)
