"""Log recovery: repairs what a crash can cause, and refuses a log with any other damage.

After a crash, everything before the last `sync` is on disk. After a power failure, any subset of the sectors
appended since then is on disk; the others read as zeros, or the file ends before them. (This holds for file
systems that never expose stale blocks: ext4 with its default ordered data mode, XFS, Btrfs. On others, a torn
tail may look like damage and is refused.) If the process is killed or the disk is full during a write, any
prefix of that write may be on disk. A segment gets its final name after its head is durable, and its head is
written after the previous segment is completely durable. This leads to the following cases:

| case               | observation                                            | action               |
|--------------------|--------------------------------------------------------|----------------------|
| clean end          | the records end at the end of the file                 | -                    |
| zero tail          | only zeros after the last record (preallocated space)  | continue there       |
| torn tail          | part of a record in the last segment is missing, and   | truncate, sync,      |
|                    | no later record shows that it had been synced          | report in `repairs`  |
| unfinished segment | a file with the suffix .tmp                            | remove it            |
| damaged record     | any other record with a wrong checksum                 | refuse               |
| missing head       | a segment that does not start with a SEGMENT record    | refuse               |
| missing segment    | a gap in the sequence numbers                          | refuse               |
| foreign segment    | a head with another cluster, member, number or index   | refuse               |
| broken chain       | a record that does not continue the previous one       | refuse               |
| missing entries    | a gap in the indexes, or after the newest snapshot     | refuse               |
| unknown record     | a valid record of an unknown kind or version           | refuse               |

How to distinguish a torn record from a damaged one: unsynced records may reach the disk in any order, so
valid records after a bad one prove nothing. But every header contains the offset up to which the segment had
been synced when the header was written. If a header after the bad record has a higher offset, the bad record
was durable, may have been acknowledged, and is damaged. Otherwise the record counts as torn only if it looks
like the result of a crash: the written data ends inside it (no record ends with a zero), or it contains a
zero sector that was not zero when written. A flipped bit has neither effect, so it is refused even in the
last record. Two failures remain undetected: a disk that loses whole sectors of the last sync that it
confirmed, and the removal of the last segment.

Entries that were written but not synced may reappear after a crash. This is safe, because they were neither
acknowledged nor reported as failed.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import Enum
from itertools import pairwise
from typing import TYPE_CHECKING

from miniraft.common.advice import Advice, Cause, Fix
from miniraft.common.deployment import by_hand
from miniraft.common.procedures import LINK_TO_RESCUE, replacing
from miniraft.raft.entry import decode_entries
from miniraft.raft.state import HardState
from miniraft.storage.log.records import (
    ALIGNMENT_BYTES,
    HEADER_BYTES,
    MAGIC_BYTES,
    RecordKind,
    SegmentHead,
    WalError,
    WalMetadata,
    decode_hard_state,
    decode_head,
    decode_header,
    decode_payload,
    decode_snapshot,
    header_lost_sectors,
    payload_lost_sectors,
)
from miniraft.storage.log.segment import segments_in, unfinished_in

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from miniraft.raft.entry import Entry
    from miniraft.raft.state import SnapshotMetadata
    from miniraft.storage.log.disk import Disk, FileContents
    from miniraft.storage.log.records import Header
    from miniraft.storage.log.segment import Segment


_ZEROS_BYTES = 1 << 18


class Case(Enum):
    """The cases in the table above in which a log is refused."""

    DAMAGED_RECORD = "damaged record"
    MISSING_HEAD = "missing head"
    MISSING_SEGMENT = "missing segment"
    FOREIGN_SEGMENT = "foreign segment"
    BROKEN_CHAIN = "broken chain"
    MISSING_ENTRIES = "missing entries"
    UNKNOWN_RECORD = "unknown record"


_FIRST_REMEDIES = {
    Case.MISSING_SEGMENT: "Put the missing file back if it was moved. Otherwise, ",
    Case.FOREIGN_SEGMENT: "Start each member with its own data directory. If the files were mixed up, ",
    Case.UNKNOWN_RECORD: "Start the version that wrote it. Otherwise, ",
}


class LogRefused(WalError):
    """The log has damage that no crash can cause, so acknowledged data may be missing."""

    def __init__(self, case: Case, name: str, offset: int, reason: str, metadata: WalMetadata | None) -> None:
        self.finding = f"{case.value} in {name} at offset {offset}: {reason}"
        self.case = case
        self.name = name
        self.offset = offset
        member = f"{metadata.member_id:x}" if metadata else "MEMBER_ID"
        replacement = replacing(by_hand(member_id=member))
        super().__init__(
            self._message(
                "while the other members have a majority, ",
                replacement,
                ". Without a majority, ",
                LINK_TO_RESCUE,
            )
        )

    def for_sole_voter(self) -> WalError:
        """Returns this error for a member that cannot be replaced, because no other has a vote."""
        return WalError(self._message("as this member is the only voter, ", LINK_TO_RESCUE))

    def _message(self, condition: str, *remedy: str) -> Advice:
        first = _FIRST_REMEDIES.get(self.case)
        return Advice(
            Cause("wal-damaged"),
            f"log refused: {self.finding}. Nothing was changed",
            Fix(". "),
            first + condition if first else condition.capitalize(),
            *remedy,
        )


@dataclass(slots=True)
class RecoveredLog:
    """The recovered state of a log.

    Invariant: the entries are consecutive, and the first one follows `snapshot.index`.
    """

    metadata: WalMetadata
    hard_state: HardState
    snapshot: SnapshotMetadata
    entries: list[Entry]
    repairs: list[str] = field(default_factory=list)  # descriptions of the repairs, to be logged

    @property
    def last_index(self) -> int:
        """Where the log ends."""
        return self.entries[-1].index if self.entries else self.snapshot.index


@dataclass(slots=True)
class LogContents:
    """The result of reading a log, before any repair.

    The valid records of the last segment end at `end_offset`, where the file must be truncated: a torn record
    or preallocated space may follow. `unproven` contains the last records before that offset, for which no
    other record proves that they had been synced.
    """

    recovered: RecoveredLog
    segments: list[Segment]
    end_offset: int
    chain: int
    unproven: bytes
    is_commit_reset: bool  # the recovered commit index is lower than the one on disk


def read_log(
    disk: Disk, expected: WalMetadata | None = None, decode: Callable[[bytes], list[Entry]] = decode_entries
) -> LogContents:
    """Reads a whole log without modifying it. `decode` parses entries, and can be an earlier format's.

    Raises LogRefused if the log is damaged or does not belong to `expected`, and WalError if there is no log.
    """
    names = disk.list()
    segments = segments_in(names)
    if not segments:
        raise WalError("there is no log in this directory: start the member with an empty data directory")
    reader = SegmentReader(disk.view, segments[-1], expected)
    head = reader.begin(segments[0], chain=None)
    replay = _Replay(head, decode)
    _replay_segment(reader, replay)
    for before, segment in pairwise(segments):
        if segment.sequence != before.sequence + 1:
            missing = f"the previous segment, number {segment.sequence - 1:016x}, is missing"
            raise LogRefused(Case.MISSING_SEGMENT, segment.name, 0, missing, head.metadata)
        first_index = reader.begin(segment, reader.chain).first_index
        if first_index != replay.next_index:
            raise reader.refusal(
                Case.MISSING_ENTRIES, f"it starts with entry {first_index} instead of {replay.next_index}"
            )
        _replay_segment(reader, replay)

    snapshot = replay.snapshot
    start_index = replay.start_index
    last_index = replay.next_index - 1
    if start_index != snapshot.index + 1:
        gap = f"the log starts with entry {start_index}, but the newest snapshot ends with {snapshot.index}"
        raise LogRefused(Case.MISSING_ENTRIES, segments[0].name, 0, gap, head.metadata)
    repairs = [f"{name}: unfinished segment removed" for name in unfinished_in(names)]
    if reader.torn_tail:
        repairs.append(reader.torn_tail)
    term, vote, commit = replay.hard_state
    if commit > last_index:
        # A torn tail: the commit index was written together with the entries, but neither was synced.
        repairs.append(f"commit index {commit} reset to {last_index}: later entries are missing")
    hard_state = HardState(term, vote, min(max(commit, snapshot.index), last_index))
    return LogContents(
        recovered=RecoveredLog(head.metadata, hard_state, snapshot, replay.entries, repairs),
        segments=segments,
        end_offset=reader.offset,
        chain=reader.chain,
        unproven=reader.data[reader.synced_offset : reader.offset],
        is_commit_reset=commit > last_index,
    )


def _replay_segment(reader: SegmentReader, replay: _Replay) -> None:
    for kind, payload in reader.records():
        try:
            replay.apply(kind, payload)
        except _MissingEntriesError as gap:
            raise reader.refusal(Case.MISSING_ENTRIES, str(gap)) from None
        except ValueError as error:
            raise reader.refusal(Case.UNKNOWN_RECORD, str(error)) from None


class _Replay:
    """The state that results from the records read so far.

    Invariant: `entries` are consecutive and end before `next_index`.
    """

    def __init__(self, head: SegmentHead, decode: Callable[[bytes], list[Entry]]) -> None:
        self._decode = decode
        self.hard_state: HardState = head.hard_state
        self.snapshot: SnapshotMetadata = head.snapshot
        self.entries: list[Entry] = []
        self.next_index = head.first_index

    @property
    def start_index(self) -> int:
        """The index of the first recovered entry; without entries, that of the next one."""
        return self.next_index - len(self.entries)

    def apply(self, kind: int, payload: bytes) -> None:
        """Updates the entries, hard state or snapshot from one record. Raises ValueError if it is invalid."""
        if kind == RecordKind.ENTRIES:
            self._append(self._decode(payload))
        elif kind == RecordKind.HARD_STATE:
            self.hard_state = decode_hard_state(payload)
        elif kind == RecordKind.SNAPSHOT:
            self._apply_snapshot(payload)
        else:
            raise ValueError(f"a record of kind {kind}")

    def _append(self, entries: list[Entry]) -> None:
        if not entries:
            raise ValueError("a record without entries")
        first = entries[0].index
        if [entry.index for entry in entries] != list(range(first, first + len(entries))):
            raise ValueError("entries that are not consecutive")
        if not self.snapshot.index < first <= self.next_index:
            raise _MissingEntriesError(
                f"found entry {first}, expected one from {self.snapshot.index + 1} to {self.next_index}"
            )
        if first < self.next_index:  # replaced by the entries of a later leader
            del self.entries[max(0, first - self.start_index) :]
        self.entries += entries
        self.next_index = first + len(entries)

    def _apply_snapshot(self, payload: bytes) -> None:
        metadata, voids_entries = decode_snapshot(payload)
        if metadata.index < self.snapshot.index:
            raise ValueError(f"a snapshot at {metadata.index}, older than that at {self.snapshot.index}")
        self.snapshot = metadata
        if voids_entries:
            self.entries = []
            self.next_index = metadata.index + 1
        else:
            del self.entries[: max(0, metadata.index + 1 - self.start_index)]


class _MissingEntriesError(ValueError):
    """The log has a gap."""


class SegmentReader:
    """Reads the records of one segment after the other, and distinguishes torn records from damaged ones.

    Invariant: all records before `offset` in the current segment are valid. `chain` and `synced_offset` are
    those of the last one.
    """

    def __init__(
        self, read: Callable[[str], FileContents], last: Segment, expected: WalMetadata | None
    ) -> None:
        """Prepares to read a log that ends with the segment `last`, and must belong to `expected` if given.

        `read` returns the contents of a file, as `Disk.view` does.
        """
        self._read = read
        self._last = last
        self._metadata = expected  # None until the first segment is read, if unknown
        self._segment = last
        self.data: FileContents = b""
        self.offset = 0
        self.chain = 0
        self.synced_offset = 0
        self.torn_tail = ""  # a description of the torn record to be truncated, if any

    def refusal(self, case: Case, reason: str) -> LogRefused:
        """Returns the LogRefused error to raise for damage at the current segment and offset."""
        return LogRefused(case, self._segment.name, self.offset, reason, self._metadata)

    def begin(self, segment: Segment, chain: int | None) -> SegmentHead:
        """Starts with a segment: verifies that it belongs here, and returns its head.

        `chain` is that of the previous segment's last record; None for the first segment. Raises LogRefused.
        """
        self._segment = segment
        self.data = self._read(segment.name)
        self.offset = 0
        header = decode_header(self.data, 0)
        payload = decode_payload(self.data, 0, header) if header else None
        if header is None or payload is None or header.kind != RecordKind.SEGMENT:
            raise self.refusal(Case.MISSING_HEAD, "it does not start with the head of a segment")
        try:
            head = decode_head(payload)
        except ValueError as error:
            raise self.refusal(Case.UNKNOWN_RECORD, f"the head of the segment: {error}") from None
        if self._metadata and head.metadata != self._metadata:
            raise self.refusal(
                Case.FOREIGN_SEGMENT,
                f"it belongs to {_describe(head.metadata)}, this log to {_describe(self._metadata)}",
            )
        if (head.sequence, head.first_index) != segment:
            raise self.refusal(
                Case.FOREIGN_SEGMENT,
                f"it was written as number {head.sequence:016x}, starting at index {head.first_index}",
            )
        if chain is not None and header.previous != chain:
            raise self.refusal(
                Case.BROKEN_CHAIN, "it does not continue the previous segment, whose end may be missing"
            )
        self._metadata = head.metadata
        self._advance(header)
        return head

    def _advance(self, header: Header) -> None:
        self.offset += header.record_bytes
        self.chain = header.chain
        self.synced_offset = header.synced_offset

    def records(self) -> Iterator[tuple[int, bytes]]:
        """Yields the kind and payload of each record after the head, up to a torn or zero tail.

        Raises LogRefused.
        """
        while self.offset < len(self.data):
            header = decode_header(self.data, self.offset)
            payload = decode_payload(self.data, self.offset, header) if header else None
            if header is None or payload is None:
                self._end_at_bad_record(header)
                return
            if header.previous != self.chain:
                raise self.refusal(Case.BROKEN_CHAIN, "this record does not continue the previous one")
            yield header.kind, payload
            self._advance(header)

    def _end_at_bad_record(self, header: Header | None) -> None:
        data, offset = self.data, self.offset
        written_end = end_of_nonzero(data, offset)
        if written_end <= offset:
            return  # preallocated space
        if self._segment != self._last:
            raise self.refusal(Case.DAMAGED_RECORD, "its checksum is wrong, and later segments follow")
        proof = self._find_proof_of_sync()
        if proof:
            raise self.refusal(
                Case.DAMAGED_RECORD,
                f"its checksum is wrong, and the record at {proof} shows that it had been synced",
            )
        stops_inside = written_end < offset + (header.record_bytes if header else HEADER_BYTES)
        if not stops_inside and not (
            payload_lost_sectors(data, offset, header) if header else header_lost_sectors(data, offset)
        ):
            raise self.refusal(
                Case.DAMAGED_RECORD, "its checksum is wrong, but no part of it is missing as after a crash"
            )
        self.torn_tail = (
            f"{self._segment.name}: truncated at offset {offset}: the last write was incomplete, as after "
            f"a crash ({written_end - offset} bytes)"
        )

    def _find_proof_of_sync(self) -> int:
        """Returns the offset of a later header that proves that the current record was synced, or 0."""
        found = self.data.find(MAGIC_BYTES, self.offset + ALIGNMENT_BYTES)
        while found >= 0:
            header = decode_header(self.data, found) if found % ALIGNMENT_BYTES == 0 else None
            if header and header.synced_offset > self.offset:
                return found
            found = self.data.find(MAGIC_BYTES, found + 1)
        return 0


def end_of_nonzero(data: FileContents, start: int) -> int:
    """Returns the end of the last non-zero byte of `data` after `start`, or `start` if there is none.

    Trailing zeros are compared in large blocks, because `rstrip` alone takes half a second for a segment.
    """
    end = len(data)
    zeros = bytes(_ZEROS_BYTES)
    while end - start > _ZEROS_BYTES and data[end - _ZEROS_BYTES : end] == zeros:
        end -= _ZEROS_BYTES
    first = max(start, end - _ZEROS_BYTES)
    return first + len(data[first:end].rstrip(b"\0"))


def _describe(metadata: WalMetadata) -> str:
    return f"member {metadata.member_id:x} of cluster {metadata.cluster_id:x}"
