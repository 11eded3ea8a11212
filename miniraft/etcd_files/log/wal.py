"""Reads etcd's write-ahead log, by the rules by which etcd reads it at a start.

A segment is a series of frames: a little-endian 64-bit word, a `Record`, and zeros up to a multiple of 8. The
word's low 56 bits are the record's length; with padding, its top byte is 0x80 plus the number of zeros. A
word of zeros ends the segment. One CRC-32C runs over the data of all records, across segments.

Only the end of the last segment may be torn by a crash. Such a record is taken for one that was never
synced, and is dropped. Any other damage is refused. So is a gap with intact records after it, which
etcd takes for the end: no record says how far the file had been synced, so they may have been acknowledged.
"""

from __future__ import annotations

import re
import struct
from dataclasses import dataclass, field
from enum import IntEnum
from typing import TYPE_CHECKING, NamedTuple

from google.protobuf.message import DecodeError
from google_crc32c import extend

from miniraft.etcd_files import UnusableError
from miniraft.pb import etcd_files_pb2 as etcd
from miniraft.raft.entry import Entry
from miniraft.raft.state import ConfigState, HardState, SnapshotMetadata
from miniraft.storage.log.records import SECTOR_BYTES, WalMetadata
from miniraft.storage.log.recovery import end_of_nonzero

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

Record = Entry | HardState | SnapshotMetadata  # the last is a marker

_WORD = struct.Struct("<Q")
_LENGTH_BITS = 56
_HAS_PADDING = 0x80
_RECORD_START = re.compile(rb"\x08[\x01-\x05]\x10")  # its kind, and the tag of its checksum
_MAX_SEARCHED_BYTES = 1 << 30  # bounds the work on a segment that is full of what looks like records


class Gap(NamedTuple):
    """A part of a segment that cannot be read."""

    start: int
    end: int
    is_at_end: bool  # no intact record follows in this segment


class _Kind(IntEnum):
    OWNER = 1
    ENTRY = 2
    HARD_STATE = 3
    CRC = 4  # begins each segment, with the checksum so far
    MARKER = 5


@dataclass(slots=True)
class EtcdLog:
    """What etcd would start with. The entries have etcd's kinds and data.

    Invariant: the entries are consecutive, the first one follows `snapshot`, and the commit index is within
    the log.
    """

    metadata: WalMetadata
    hard_state: HardState
    snapshot: SnapshotMetadata  # index 0 if there is none; without a configuration in etcd 3.4
    entries: list[Entry] = field(default_factory=list)
    torn_end: str = ""  # where an incomplete last record was dropped, if there was one

    @property
    def last_index(self) -> int:
        """The index of the last entry, or of the snapshot if no entry follows it."""
        return self.snapshot.index + len(self.entries)

    def between(self, after: int, last: int) -> list[Entry]:
        """Returns the entries after `after` up to `last`. Both must be within the log."""
        return self.entries[after - self.snapshot.index : last - self.snapshot.index]

    def term_at(self, index: int) -> int:
        """Returns the term at an index from the snapshot's to the last."""
        return self.between(index - 1, index)[0].term if index > self.snapshot.index else self.snapshot.term


class RecordReader:
    """Verifies and decodes the segments of one log, which must be read in order."""

    def __init__(self) -> None:
        self.owner: WalMetadata | None = None
        self.torn_end = ""  # where an incomplete last record was dropped, if there was one
        self.end_offset = 0  # of the last intact record in the last segment that was read
        self._crc: int | None = None

    def read(self, name: str, data: bytes, *, is_last: bool) -> Iterator[tuple[int, Record | None]]:
        """Yields each record's offset in a segment, and its entry, hard state or snapshot marker, if any.

        Raises UnusableError. `name` is for messages. Only the log's last segment (`is_last`) may end with a
        torn write.
        """
        for offset, record in self._with_gaps(name, data):
            if not isinstance(record, Gap):
                yield offset, record
                continue
            damaged = f"{name} is damaged at offset {offset}"
            if not record.is_at_end:
                raise UnusableError(
                    f"{damaged}: intact records follow the damage, from offset {record.end} on"
                )
            if fault := _not_a_torn_write(data, offset, is_last=is_last):
                raise UnusableError(f"{damaged}: {fault}")
            self.torn_end = f"{name} at offset {offset}"
        if not self.end_offset:
            raise UnusableError(f"{name} is empty")

    def salvage(self, name: str, data: bytes, *, follows: bool) -> Iterator[tuple[int, Record | Gap | None]]:
        """Yields the records of a segment with their offsets, and a `Gap` for each damaged part.

        Unlike `read`, it continues after damage. None stands for a record without an entry, hard state or
        snapshot marker. `follows` says whether the segment directly before this one was read.
        """
        if not follows:
            self._crc = None
        return self._with_gaps(name, data)

    def _with_gaps(self, name: str, data: bytes) -> Iterator[tuple[int, Record | Gap | None]]:
        offset = self.end_offset = 0
        written_end = end_of_nonzero(data, 0)
        while offset < written_end:
            record, end = _frame_at(data, offset)
            if record is not None and record.kind == _Kind.CRC and self._crc is None:
                self._crc = record.crc  # earlier segments may have been purged
            if record is None or self._crc is None or extend(self._crc, record.data) != record.crc:
                end, self._crc = _next_intact(data, offset, written_end)
                yield offset, Gap(offset, end, is_at_end=self._crc is None)
            else:
                self._crc = record.crc
                self.end_offset = end
                try:
                    decoded = self._decode(record)
                except (DecodeError, ValueError) as error:
                    raise UnusableError(f"{name} cannot be read at offset {offset}: {error}") from None
                yield offset, decoded
            offset = end

    def _decode(self, record: etcd.Record) -> Record | None:
        kind = record.kind
        if kind == _Kind.ENTRY:
            entry = etcd.Entry.FromString(record.data)
            return Entry(entry.term, entry.index, entry.kind, entry.data)
        if kind == _Kind.HARD_STATE:
            state = etcd.HardState.FromString(record.data)
            return HardState(state.term, state.vote, state.commit)
        if kind == _Kind.MARKER:
            marker = etcd.Marker.FromString(record.data)
            return SnapshotMetadata(marker.index, marker.term, config_in(marker.configuration))
        if kind == _Kind.OWNER:
            named = etcd.Owner.FromString(record.data)
            owner = WalMetadata(named.cluster_id, named.member_id)
            if self.owner not in (None, owner):
                raise ValueError("it belongs to another member than the segment before it")
            self.owner = owner
        elif kind != _Kind.CRC:
            raise ValueError(f"a record of the unknown kind {kind}")
        return None


class LogReader:
    """Reads the segments of one log in order: `read` for each of them, then `finish`."""

    def __init__(self, can_start_from: Callable[[int, int], bool]) -> None:
        """Starts with an empty log. `can_start_from(index, term)` tells whether a snapshot is available."""
        self._can_start_from = can_start_from
        self._records = RecordReader()
        self._hard_state = HardState(0, 0, 0)
        self._snapshot = SnapshotMetadata(0, 0, ConfigState((), ()))
        self._markers: list[SnapshotMetadata] = []  # they count once the commit index has reached them
        self._entries: list[Entry] = []  # consecutive
        self._has_entries_since_marker = False

    def read(self, name: str, data: bytes, *, is_last: bool) -> Iterator[int]:
        """Reads one segment, and yields the offset of each record. Raises UnusableError.

        Only the log's last segment (`is_last`) may end with a torn write.
        """
        for offset, record in self._records.read(name, data, is_last=is_last):
            if isinstance(record, Entry):
                self._append(record)
            elif isinstance(record, HardState):
                self._hard_state = record
            elif record is not None and self._can_start_from(record.index, record.term):
                self._markers.append(record)
                self._has_entries_since_marker = False
            if self._markers:
                self._use_markers()
            yield offset

    def finish(self) -> EtcdLog:
        """Returns the log. Raises UnusableError if parts of it are missing."""
        owner = self._records.owner
        if owner is None:
            raise UnusableError("the log does not say which member it belongs to")
        log = EtcdLog(owner, self._hard_state, self._snapshot, self._entries, self._records.torn_end)
        if log.entries and log.entries[0].index != log.snapshot.index + 1:
            raise UnusableError(
                f"the log begins with entry {log.entries[0].index}, but the newest usable snapshot ends with "
                f"entry {log.snapshot.index}: a .wal or .snap file is missing or damaged"
            )
        if log.hard_state.commit > log.last_index:
            raise UnusableError(
                f"entry {log.hard_state.commit} is committed, but the log ends with entry {log.last_index}: "
                "a .wal or .snap file is missing or damaged"
            )
        return log

    def _append(self, entry: Entry) -> None:
        """Appends an entry. If its index is already there, it replaces that entry and all later ones.

        After a gap, which a leader's snapshot leaves, the log begins anew.
        """
        entries = self._entries
        position = entry.index - entries[0].index if entries else 0
        del entries[position if 0 <= position <= len(entries) else 0 :]
        if entry.index > self._snapshot.index:
            entries.append(entry)
        self._has_entries_since_marker = True

    def _use_markers(self) -> None:
        """Drops the entries that a committed snapshot covers."""
        commit, entries = self._hard_state.commit, self._entries
        for marker in self._markers:
            if self._snapshot.index < marker.index <= commit:
                self._snapshot = marker
                covered = max(0, marker.index + 1 - entries[0].index) if entries else 0
                # A leader's snapshot that contradicts the log replaces all of it (section 7).
                contradicts = 0 < covered <= len(entries) and entries[covered - 1].term != marker.term
                del entries[: len(entries) if contradicts and not self._has_entries_since_marker else covered]
        self._markers = [marker for marker in self._markers if marker.index > commit]


def config_in(configuration: etcd.Configuration) -> ConfigState:
    """Converts etcd's form of a Raft configuration."""
    return ConfigState(tuple(sorted(configuration.voters)), tuple(sorted(configuration.learners)))


def _frame_end(data: bytes, offset: int) -> int:
    """Returns where the frame at `offset` ends, which may be beyond the data; 0 if it has no valid length."""
    top, length = divmod(int.from_bytes(data[offset : offset + _WORD.size], "little"), 1 << _LENGTH_BITS)
    padding = -length % _WORD.size
    is_valid = length and top == (padding and _HAS_PADDING + padding)
    return offset + _WORD.size + length + padding if is_valid else 0


def _frame_at(data: bytes, offset: int) -> tuple[etcd.Record | None, int]:
    """Returns the record at `offset`, not verified, and the end of its frame.

    The record is None if it cannot be decoded.
    """
    end = _frame_end(data, offset)
    if not 0 < end <= len(data):
        return None, 0
    padding = data[offset + _WORD.size - 1] % _HAS_PADDING
    try:
        record = etcd.Record.FromString(data[offset + _WORD.size : end - padding])
    except DecodeError:
        return None, end
    return record if record.kind else None, end


def _next_intact(data: bytes, start: int, written_end: int) -> tuple[int, int | None]:
    """Returns the offset of the first record after `start` that can be verified, and the checksum before it.

    Verifying a record needs the checksum in the one before it. Without such a pair: `written_end` and None.
    """
    searched_bytes = 0
    for found in _RECORD_START.finditer(data, start + _WORD.size, written_end):
        offset = found.start() - _WORD.size
        if offset % _WORD.size:
            continue
        before, end = _frame_at(data, offset)
        record, next_end = _frame_at(data, end) if before is not None else (None, 0)
        if before and record and record.data and extend(before.crc, record.data) == record.crc:
            return end, before.crc
        searched_bytes += max(offset, end, next_end) - offset
        if searched_bytes > _MAX_SEARCHED_BYTES:
            break
    return written_end, None


def _not_a_torn_write(data: bytes, offset: int, *, is_last: bool) -> str:
    """Returns why the bad record at `offset` is damage, or "" if it can be a write torn by a crash.

    That is possible only in the log's last segment (`is_last`).
    """
    start, end = offset + _WORD.size, _frame_end(data, offset)
    if not end and start <= len(data) and any(data[offset:start]):
        return "a record has no valid length"
    if not is_last or (0 < end <= len(data) and not _has_lost_sector(data, start, end)):
        return "a record fails its checksum"
    return ""


def _has_lost_sector(data: bytes, start: int, end: int) -> bool:
    """Whether the part of `data[start:end]` in some sector is all zeros, as after an interrupted write."""
    sectors = range(start - start % SECTOR_BYTES, end, SECTOR_BYTES)
    return any(not any(data[max(start, sector) : min(end, sector + SECTOR_BYTES)]) for sector in sectors)
