"""The write-ahead log: term, vote, entries and snapshot records of one member.

Records are appended to the last segment only. They are durable once `sync` has returned. A new segment is
created only after the previous one is completely durable. recovery.py relies on these rules.
"""

from __future__ import annotations

from bisect import bisect_right
from typing import TYPE_CHECKING

from miniraft.raft.entry import encode_entries
from miniraft.raft.state import HardState
from miniraft.storage.log.records import (
    FORMAT_VERSION,
    RecordKind,
    SegmentHead,
    SnapshotRecord,
    WalError,
    WalMetadata,
    encode_hard_state,
    encode_record,
    encode_snapshot,
    split_entries,
)
from miniraft.storage.log.recovery import RecoveredLog, read_log
from miniraft.storage.log.segment import (
    SEGMENT_BYTES,
    Segment,
    create_segment,
    remove_unfinished,
    segments_in,
)

if TYPE_CHECKING:
    from collections.abc import Sequence

    from miniraft.raft.entry import Entry
    from miniraft.raft.state import SnapshotMetadata
    from miniraft.storage.log.disk import AppendFile, Disk


class _Terms:
    """The term of each entry since the snapshot, stored as the indexes at which the term changes."""

    def __init__(self, snapshot: SnapshotMetadata) -> None:
        self._indexes = [snapshot.index]
        self._terms = [snapshot.term]

    def append(self, entries: Sequence[Entry]) -> None:
        """Records appended entries. They replace existing ones from their first index on."""
        first = entries[0].index
        while self._indexes and self._indexes[-1] >= first:
            self._indexes.pop()
            self._terms.pop()
        if entries[0].term == entries[-1].term:  # terms never decrease, so all are equal
            entries = entries[:1]
        for entry in entries:
            if not self._terms or self._terms[-1] != entry.term:
                self._indexes.append(entry.index)
                self._terms.append(entry.term)

    def at(self, index: int) -> int:
        """Returns the term of the entry at `index`, or 0 before the snapshot."""
        position = bisect_right(self._indexes, index)
        return self._terms[position - 1] if position else 0

    def forget_before(self, snapshot: SnapshotMetadata) -> None:
        """Drops the terms before `snapshot`, after which the log now starts."""
        position = bisect_right(self._indexes, snapshot.index)
        self._indexes[:position] = [snapshot.index]
        self._terms[:position] = [snapshot.term]


class WriteAheadLog:
    """The log, open for writing. Created by `create_log` or `open_log`; used by one thread at a time.

    After any method has raised OSError, the log is unusable and every call raises WalError.

    Invariants: `synced_offset <= offset`; the segments contain every entry from `snapshot.index + 1` to
    `last_index`.
    """

    def __init__(
        self,
        disk: Disk,
        segment_bytes: int,
        recovered: RecoveredLog,
        segments: list[Segment],
        file: AppendFile,
        offset: int,
        chain: int,
    ) -> None:
        self._disk = disk
        self._segment_bytes = segment_bytes
        self._metadata = recovered.metadata
        self._hard_state = recovered.hard_state
        self._snapshot = recovered.snapshot
        self._last_index = recovered.snapshot.index + len(recovered.entries)
        self._terms = _Terms(recovered.snapshot)
        if recovered.entries:
            self._terms.append(recovered.entries)
        self._segments = segments
        self._file = file
        self._offset = offset
        self._synced_offset = offset
        self._chain = chain
        self.bytes_written = 0  # since the log was opened
        self._failure: Exception | None = None

    @property
    def segment_free_bytes(self) -> int:
        """How much can be appended before another segment is needed."""
        return self._segment_bytes - self._offset

    @property
    def is_segment_full(self) -> bool:
        """Whether the next append must first create a segment, which is slow."""
        return self._offset >= self._segment_bytes

    def append(
        self, hard_state: HardState | None, entries: Sequence[Entry], snapshot: SnapshotMetadata | None = None
    ) -> None:
        """Writes records to the operating system without syncing, in the order snapshot, hard state, entries.

        Entries may start at or before the last index, in which case they replace the existing ones from there
        on (section 5.3, conflicting entries). A snapshot that is not newer than the current one is ignored. A
        snapshot invalidates all existing entries if it is newer than the last one, or if its term differs
        from that of the entry at its index (section 7).
        Raises ValueError, without writing anything, if the entries leave a gap or start at or before the
        snapshot. Raises OSError.
        """
        self._check_usable()
        records: list[tuple[RecordKind, bytes]] = []
        first_possible, last_index = self._snapshot.index + 1, self._last_index
        snapshot_record: SnapshotRecord | None = None
        if snapshot is not None and snapshot.index > self._snapshot.index:
            voids = snapshot.index > last_index or self._terms.at(snapshot.index) != snapshot.term
            snapshot_record = SnapshotRecord(snapshot, voids)
            records.append((RecordKind.SNAPSHOT, encode_snapshot(snapshot_record)))
            first_possible, last_index = snapshot.index + 1, snapshot.index if voids else last_index
        if hard_state is not None:
            records.append((RecordKind.HARD_STATE, encode_hard_state(hard_state)))
        if entries:
            _check_entries(entries, first_possible, last_index)
            last_index = entries[-1].index
            records += [(RecordKind.ENTRIES, encode_entries(run)) for run in split_entries(entries)]
        self._write(records)
        if snapshot_record is not None:
            self._apply_snapshot(snapshot_record)
        if hard_state is not None:
            self._hard_state = hard_state
        if entries:
            self._terms.append(entries)
        self._last_index = last_index

    def sync(self) -> None:
        """Returns once all appended records are durable. Raises OSError."""
        self._check_usable()
        if self._synced_offset == self._offset:
            return
        try:
            self._file.sync()
        except OSError as error:
            self._failure = error
            raise
        self._synced_offset = self._offset

    def purge(self, snapshot_index: int, keep_segments: int) -> list[str]:
        """Removes segments without entries after `snapshot_index`; returns their names.

        Keeps the current segment and the last `keep_segments` of those that could be removed (0: keeps all,
        like etcd's --max-wals). Entries after the newest snapshot record are always kept, and that record is
        synced first. Raises OSError.
        """
        self._check_usable()
        if keep_segments <= 0:
            return []
        self.sync()
        segments, covered = self._segments, min(snapshot_index, self._snapshot.index)
        removable = 0  # a segment is removable if the next one starts at or before the first needed entry
        while removable + 1 < len(segments) and segments[removable + 1].first_index <= covered + 1:
            removable += 1
        removed = [segment.name for segment in segments[: max(0, removable - keep_segments)]]
        try:
            for name in removed:
                self._disk.remove(name)
                self._disk.sync_directory()  # after each one, so that a crash leaves no gap in the sequence
                del self._segments[0]
        except OSError as error:
            self._failure = error
            raise
        return removed

    def close(self) -> None:
        """Closes the file without syncing. The log is unusable afterwards."""
        if self._failure is None:
            self._failure = OSError("the log was closed")
        self._file.close()

    def _check_usable(self) -> None:
        if self._failure is not None:
            raise WalError(
                f"the log accepts no more writes after: {self._failure}. The state on disk is unknown: "
                "restart the member to read it again"
            ) from self._failure

    def _write(self, records: Sequence[tuple[RecordKind, bytes]]) -> None:
        """Writes the records to the file in a single write."""
        if not records:
            return
        try:
            if self._offset >= self._segment_bytes:
                self._create_next_segment()
            offset, chain = self._offset, self._chain
            encoded: list[bytes] = []
            for kind, payload in records:
                record, chain = encode_record(kind, payload, offset, self._synced_offset, chain)
                encoded.append(record)
                offset += len(record)
            self._file.append(b"".join(encoded) if len(encoded) > 1 else encoded[0])
        except OSError as error:
            self._failure = error
            raise
        self.bytes_written += offset - self._offset
        self._offset = offset
        self._chain = chain

    def _create_next_segment(self) -> None:
        if self._synced_offset != self._offset:
            self._file.sync()
        segment = Segment(self._segments[-1].sequence + 1, self._last_index + 1)
        head = SegmentHead(FORMAT_VERSION, *segment, self._metadata, self._hard_state, self._snapshot)
        file, offset, chain = create_segment(self._disk, head, self._chain, self._segment_bytes)
        self._file.close()
        self._file = file
        self._offset = offset
        self._synced_offset = offset
        self._chain = chain
        self.bytes_written += offset
        self._segments.append(segment)

    def _apply_snapshot(self, snapshot_record: SnapshotRecord) -> None:
        self._snapshot = snapshot_record.metadata
        if snapshot_record.voids_entries:
            self._terms = _Terms(snapshot_record.metadata)
        else:
            self._terms.forget_before(snapshot_record.metadata)


def _check_entries(entries: Sequence[Entry], first_possible: int, last_index: int) -> None:
    first, last = entries[0].index, entries[-1].index
    if not first_possible <= first <= last_index + 1:
        raise ValueError(f"entry {first} cannot follow: the log has {first_possible} to {last_index}")
    if last - first + 1 != len(entries):
        raise ValueError(f"{len(entries)} entries with indexes {first} to {last} are not consecutive")


def log_exists(disk: Disk) -> bool:
    """Returns whether the directory contains a log. One whose creation was interrupted does not count."""
    return bool(segments_in(disk.list()))


def create_log(
    disk: Disk,
    metadata: WalMetadata,
    snapshot: SnapshotMetadata,
    *,
    segment_bytes: int = SEGMENT_BYTES,
) -> WriteAheadLog:
    """Creates a log that starts after `snapshot`. It is durable when this function returns.

    The snapshot is the position of the initial keyspace: index and term 1 in a new cluster, and 0 for a
    member that joins one.
    Raises WalError if the directory already contains a log. Raises OSError.
    """
    if log_exists(disk):
        raise WalError("there is a log in this directory already: open it, or use an empty data directory")
    remove_unfinished(disk)
    hard_state = HardState(term=snapshot.term, vote=0, commit=snapshot.index)
    segment = Segment(0, snapshot.index + 1)
    head = SegmentHead(FORMAT_VERSION, *segment, metadata, hard_state, snapshot)
    file, offset, chain = create_segment(disk, head, 0, segment_bytes)
    recovered = RecoveredLog(metadata, hard_state, snapshot, [])
    return WriteAheadLog(disk, segment_bytes, recovered, [segment], file, offset, chain)


def open_log(
    disk: Disk, expected: WalMetadata | None = None, *, segment_bytes: int = SEGMENT_BYTES
) -> tuple[WriteAheadLog, RecoveredLog]:
    """Reads a log, repairs what a crash left behind, and opens the log for writing.

    All recovered records are durable when this function returns. Before that, some may exist only in the page
    cache, if the previous process was killed or a sync failed. Since Linux considers pages clean after a
    failed sync, these records are rewritten.
    Raises WalError if the log is refused (see recovery.py) or does not belong to `expected`. Raises OSError.
    """
    contents = read_log(disk, expected)
    remove_unfinished(disk)
    file = disk.open_append(contents.segments[-1].name)
    try:
        file.truncate(contents.end_offset)  # preallocated space may follow that `read` did not return
        file.rewrite(contents.end_offset - len(contents.unproven), contents.unproven)
        file.sync()
        disk.sync_directory()
    except OSError:
        file.close()
        raise
    wal = WriteAheadLog(
        disk,
        segment_bytes,
        contents.recovered,
        contents.segments,
        file,
        contents.end_offset,
        contents.chain,
    )
    recovered = contents.recovered
    if contents.is_commit_reset:
        # Otherwise the old commit index would become valid again once new entries replace the lost ones.
        wal.append(recovered.hard_state, ())
        wal.sync()
    return wal, recovered
