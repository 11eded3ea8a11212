"""The log in memory, and how much of it is durable (sections 5.3 and 7).

    compacted | first_index ... applied ... delivered ... committed ... last_index

Entries are kept in one list, so that a batch needs one slice or one `extend`. A parallel list of cumulative
sizes finds the number of entries that fit into a message by binary search.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import deque
from itertools import accumulate
from typing import TYPE_CHECKING, NamedTuple

from miniraft.raft.entry import ENTRY_DATA, ENTRY_KIND, ENTRY_OVERHEAD_BYTES, ENTRY_TERM, EntryKind
from miniraft.raft.state import InvariantViolation

if TYPE_CHECKING:
    from collections.abc import Sequence

    from miniraft.raft.entry import Entry
    from miniraft.raft.state import ConfigState, HardState, SnapshotMetadata


class RaftLog:
    """The entries in memory, and the commit and apply positions.

    Invariants: indexes are consecutive, terms never decrease, and
    `compacted_index <= applied <= delivered <= committed <= last_index`.
    """

    __slots__ = (
        "_ends",
        "_entries",
        "_slice",
        "_slice_first",
        "_slice_last",
        "applied",
        "committed",
        "compacted_index",
        "compacted_term",
        "delivered",
        "last_index",
        "last_term",
        "newest_config_change",
    )

    def __init__(self, compacted_index: int, compacted_term: int) -> None:
        self.compacted_index = compacted_index  # the last entry that was dropped
        self.compacted_term = compacted_term  # needed as prevLogTerm for the next entry
        self.last_index = compacted_index
        self.last_term = compacted_term
        self.committed = compacted_index  # commitIndex
        # The last entry that a Ready has handed to the application, which may not have applied it yet.
        self.delivered = compacted_index
        self.applied = compacted_index  # lastApplied: reported as applied
        # No entry after this index is a membership change.
        self.newest_config_change = 0
        self._entries: list[Entry] = []
        self._ends = [0]  # _ends[n] - _ends[0]: the size of the first n entries' data
        self._slice: Sequence[Entry] = ()  # cache: the entries _slice_first.._slice_last
        self._slice_first = self._slice_last = 0

    # Reading ------------------------------------------------------------------------------
    @property
    def first_index(self) -> int:
        """The first index after the compacted part; the log may be empty."""
        return self.compacted_index + 1

    def term(self, index: int) -> int | None:
        """Returns the term of the entry at `index`, or None if it was compacted or does not exist yet."""
        if index == self.last_index:
            return self.last_term
        position = index - self.compacted_index - 1
        if position < -1 or index > self.last_index:
            return None
        return self.compacted_term if position == -1 else self._entries[position].term

    def slice(self, first: int, last: int) -> Sequence[Entry]:
        """Returns the entries `first`..`last`, inclusive, which must be in the log.

        The last result is cached, because the disk, every follower and the state machine get the same batch.
        Callers must not modify it.
        """
        if first != self._slice_first or last != self._slice_last:
            offset = self.compacted_index + 1
            if first < offset or last > self.last_index:
                raise InvariantViolation(
                    f"entries {first}..{last} requested, but the log holds {offset}..{self.last_index}"
                )
            self._slice = self._entries[first - offset : last + 1 - offset]
            self._slice_first = first
            self._slice_last = last
        return self._slice

    def last_within(self, first: int, max_bytes: int) -> int:
        """Returns the largest `last` for which `first`..`last` fit into `max_bytes`; at least `first`."""
        after = first - 1
        fitting = bisect_right(
            range(first, self.last_index + 1), max_bytes, key=lambda last: self.size_bytes(after, last)
        )
        return after + max(fitting, 1)

    def first_within(self, last: int, max_bytes: int) -> int:
        """Returns the smallest `first` for which `first`..`last` fit into `max_bytes`, or `last` + 1."""
        fitting = bisect_right(
            range(last - self.compacted_index),
            max_bytes,
            key=lambda count: self.size_bytes(last - count - 1, last),
        )
        return last + 1 - fitting

    def size_bytes(self, after: int, last: int) -> int:
        """Returns the size of the entries after `after` up to `last`, including ENTRY_OVERHEAD_BYTES each."""
        ends, origin = self._ends, self.compacted_index
        return ends[last - origin] - ends[after - origin] + ENTRY_OVERHEAD_BYTES * (last - after)

    def last_with_term_at_most(self, index: int, term: int) -> int:
        """Returns the index of the last entry up to `index` whose term is at most `term`.

        If another log has `term` at `index`, the two can only match at or before the result. This lets a
        leader back off by whole terms (section 5.3, end). The compacted part is unknown, so the result there
        is `index`, or the index before the last compacted entry.
        """
        index = min(index, self.last_index)
        if index <= self.compacted_index:
            return index
        offset = self.compacted_index + 1
        count = bisect_right(self._entries, term, 0, index + 1 - offset, key=ENTRY_TERM)
        if count == 0 and self.compacted_term > term:
            return self.compacted_index - 1
        return self.compacted_index + count

    def is_up_to_date(self, index: int, term: int) -> bool:
        """Returns whether a log ending with this entry is at least as up to date as this one (5.4.1)."""
        return (term, index) >= (self.last_term, self.last_index)

    def config_changes(self, after: int, last: int) -> list[int]:
        """Returns the indexes of the membership changes after `after` up to `last`."""
        last = min(last, self.newest_config_change)
        if last <= after:
            return []
        entries = self.slice(after + 1, last)
        return [entry.index for entry in entries if entry.kind == EntryKind.CONFIG_CHANGE]

    def count_known(self, previous: int, entries: Sequence[Entry]) -> int:
        """Returns how many of `entries`, which start after `previous`, this log already has.

        If two logs have an entry with the same index and term, they are identical up to that entry (log
        matching, section 5.3).
        """
        overlap = min(len(entries), self.last_index - previous)
        if overlap == 0 or self.term(previous + overlap) == entries[overlap - 1].term:
            return overlap
        count = 0
        while self.term(previous + count + 1) == entries[count].term:
            count += 1
        return count

    # Changing -----------------------------------------------------------------------------
    def append(self, entries: Sequence[Entry]) -> None:
        """Appends consecutive entries, of which only the first is checked.

        `slice` may return `entries` itself, so the caller must not modify it afterwards.
        """
        term, index, kind, data = entries[0]
        if index != self.last_index + 1 or term < self.last_term:
            raise InvariantViolation(
                f"entry {index} of term {term} appended after {self.last_index} of term {self.last_term}"
            )
        self._slice = entries
        self._slice_first = index
        self._entries.extend(entries)
        ends = self._ends
        if len(entries) == 1:  # fast path: a single client waits for each of its writes
            ends.append(ends[-1] + len(data))
        else:
            ends.extend(accumulate(map(len, map(ENTRY_DATA, entries)), initial=ends.pop()))
            term, index, *_ = entries[-1]
            kind = any(map(ENTRY_KIND, entries))
        if kind:
            self.newest_config_change = index
        self.last_term = term
        self.last_index = index
        self._slice_last = index

    def truncate(self, last: int) -> None:
        """Removes all entries after `last`, none of which may be committed."""
        if last < self.committed:
            raise InvariantViolation(f"cannot remove entry {last + 1}, committed is {self.committed}")
        term = self.term(last)
        if term is None:
            raise InvariantViolation(f"cannot truncate the log after {last}, it ends at {self.last_index}")
        keep = last - self.compacted_index
        del self._entries[keep:]
        del self._ends[keep + 1 :]
        self.last_index = last
        self.last_term = term
        self.newest_config_change = min(self.newest_config_change, last)
        self._forget_slice()

    def commit_to(self, index: int) -> None:
        """Advances the commit index; a lower `index` has no effect."""
        if index <= self.committed:
            return
        if index > self.last_index:
            raise InvariantViolation(f"commit index {index} is beyond the log's end {self.last_index}")
        self.committed = index

    def mark_applied(self, index: int) -> None:
        """Records that the state machine has applied all entries up to `index`."""
        if index > self.delivered:
            raise InvariantViolation(
                f"applied {index}, but only entries up to {self.delivered} were delivered"
            )
        if index > self.applied:
            self.applied = index

    def compact(self, index: int) -> None:
        """Drops entries up to and including `index`, which must be applied."""
        if index > self.applied:
            raise InvariantViolation(f"log cannot be compacted at {index}, applied is {self.applied}")
        term = self.term(index)
        if term is None or index == self.compacted_index:
            return  # already compacted
        drop = index - self.compacted_index
        del self._entries[:drop]
        del self._ends[:drop]
        self.compacted_index = index
        self.compacted_term = term
        self._forget_slice()  # it would keep dropped entries in memory

    def _forget_slice(self) -> None:
        self._slice = ()
        self._slice_first = 0
        self._slice_last = 0


class Durability:
    """Tracks which of the state returned in Readys is durable.

    Several writes may be in progress; they become durable in order. If a new leader replaces entries that
    are still being written, the recorded end of those writes is reduced. Otherwise their completion would
    mark the replacements, at the same indexes, as durable too early.

    Invariants: `index <= written <= ` the log's last index; neither includes a removed entry.
    """

    __slots__ = (
        "_writes",
        "commit",
        "index",
        "sequence",
        "stalled_ticks",
        "term",
        "vote",
        "written",
        "written_commit",
        "written_term",
        "written_vote",
    )

    def __init__(self, index: int, term: int, vote: int, commit: int) -> None:
        # Durable
        self.index = index  # the last durable entry
        self.term = term
        self.vote = vote
        self.commit = commit
        # As of the newest write, which may not be durable yet
        self.written = index
        self.written_term = term
        self.written_vote = vote
        self.written_commit = commit
        # The sequence number of the newest write to the disk.
        self.sequence = 0
        self.stalled_ticks = 0  # the time since a write last completed, while any are in progress
        # Writes in progress: the sequence, and the state once it is durable (last index, term, vote, commit).
        self._writes: deque[tuple[int, int, int, int, int]] = deque()

    def write(self, last_index: int, term: int, vote: int, commit: int) -> int:
        """Records a new write that ends at `last_index`; returns its sequence number."""
        self.sequence += 1
        self.written = last_index
        self.written_term = term
        self.written_vote = vote
        self.written_commit = commit
        self._writes.append((self.sequence, last_index, term, vote, commit))
        return self.sequence

    def persisted(self, sequence: int) -> None:
        """Records that all writes up to `sequence` are durable."""
        if sequence > self.sequence:
            raise InvariantViolation(f"write {sequence} reported durable, the newest is {self.sequence}")
        writes = self._writes
        while writes and writes[0][0] <= sequence:
            _, last_index, self.term, self.vote, commit = writes.popleft()
            self.stalled_ticks = 0
            if last_index > self.index:
                self.index = last_index
            if commit > self.commit:
                self.commit = commit

    def tick(self) -> None:
        """Records that one tick has passed."""
        if self._writes:
            self.stalled_ticks += 1

    def truncate(self, last_index: int) -> None:
        """Records that the log was truncated after `last_index`."""
        self.index = min(self.index, last_index)
        self.written = min(self.written, last_index)
        self._writes = deque(
            (sequence, min(end, last_index), term, vote, commit)
            for sequence, end, term, vote, commit in self._writes
        )

    def reset(self, index: int) -> None:
        """Records that a durable snapshot at `index` has replaced the log."""
        self.truncate(0)
        self.index = self.written = self.commit = self.written_commit = index


class RestoredState(NamedTuple):
    """The durable state of a member when it starts (a new one: zeroes and the bootstrap ConfigState)."""

    hard_state: HardState
    snapshot: SnapshotMetadata  # the log starts after it
    entries: Sequence[Entry]
    applied: int  # the last entry applied to the state machine
    applied_config: ConfigState  # the membership as of `applied`


def restore_log(restored: RestoredState, term: int) -> RaftLog:
    """Returns the log of a member that starts in `term`.

    Raises InvariantViolation if the log and the state machine are inconsistent.
    """
    snapshot_index, snapshot_term, _ = restored.snapshot
    log = RaftLog(snapshot_index, snapshot_term)
    # If the snapshot replaced a log that conflicted with the leader's, the old entries after it have lower
    # terms than the snapshot and were never committed.
    entries = [entry for entry in restored.entries if entry.term >= snapshot_term]
    if entries:
        expected = range(snapshot_index + 1, snapshot_index + 1 + len(entries))
        if [entry.index for entry in entries] != [*expected]:
            raise InvariantViolation(f"the entries after {snapshot_index} are not consecutive")
        log.append(entries)
    if log.last_term > term:
        raise InvariantViolation(
            f"the log ends in term {log.last_term}, but the term on disk is {term}: a vote may be lost"
        )
    commit, applied = restored.hard_state.commit, restored.applied
    if max(commit, applied) > log.last_index:
        raise InvariantViolation(
            f"the log ends at {log.last_index}, but {commit} is committed and {applied} applied: "
            "acknowledged entries are missing"
        )
    if applied < snapshot_index:
        raise InvariantViolation(
            f"the state machine ends at {applied}, the log begins after {snapshot_index}: "
            "the entries between are missing"
        )
    log.commit_to(commit_at_start(commit, applied, entries))
    log.delivered = log.applied = applied
    return log


def commit_at_start(commit: int, applied: int, entries: Sequence[Entry]) -> int:
    """Returns the commit index with which a member starts, derived from what its disk has."""
    # The second-last membership change is certainly committed, because no leader appends another one before
    # that. With this commit index, the member does not campaign with a membership two changes old.
    changes = [entry.index for entry in entries if entry.kind == EntryKind.CONFIG_CHANGE]
    return max(commit, applied, *changes[-2:-1])
