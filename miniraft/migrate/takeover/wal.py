"""Reads etcd's write-ahead log, by the rules by which etcd reads it at a start.

A segment is a series of frames: a little-endian 64-bit word, a `Record`, and zeros up to a multiple of 8. The
word's low 56 bits are the record's length; with padding, its top byte is 0x80 plus the number of zeros. A
word of zeros ends the segment. One CRC-32C runs over the data of all records, across segments.

Only the end of the last segment may be torn by a crash. Such a record was never synced, hence never
acknowledged, and is dropped. Any other fault is refused.
"""

from __future__ import annotations

import struct
from dataclasses import dataclass, field
from enum import IntEnum
from typing import TYPE_CHECKING

from google.protobuf.message import DecodeError
from google_crc32c import extend

from miniraft.migrate.takeover import UnusableError
from miniraft.pb import etcd_files_pb2 as etcd
from miniraft.raft.entry import Entry
from miniraft.raft.state import ConfigState, HardState, SnapshotMetadata
from miniraft.storage.log.records import SECTOR_BYTES, WalMetadata

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

Record = Entry | HardState | SnapshotMetadata  # the last is a marker

_WORD = struct.Struct("<Q")
_LENGTH_BITS = 56
_HAS_PADDING = 0x80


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
        self._crc: int | None = None

    def read(self, name: str, data: bytes, *, is_last: bool) -> Iterator[tuple[int, Record | None]]:
        """Yields the offset of each record, and what it says to Raft, if anything. Raises UnusableError."""
        offset = 0
        while offset < len(data):
            start = offset + _WORD.size
            word = int.from_bytes(data[offset:start], "little")
            if not word:
                break
            top, length = divmod(word, 1 << _LENGTH_BITS)
            padding = -length % _WORD.size
            end = start + length + padding
            if start <= len(data) and top != (padding and _HAS_PADDING + padding):
                raise UnusableError(f"{name} is damaged at offset {offset}: a record has no valid length")
            record = self._verified(data[start : start + length]) if end <= len(data) else None
            if record is None:
                if not is_last or (end <= len(data) and not _has_lost_sector(data, start, end)):
                    raise UnusableError(f"{name} is damaged at offset {offset}: a record fails its checksum")
                self.torn_end = f"{name} at offset {offset}"
                break
            try:
                decoded = self._decode(record)
            except (DecodeError, ValueError) as error:
                raise UnusableError(f"{name} cannot be read at offset {offset}: {error}") from None
            yield offset, decoded
            offset = end
        if not offset:
            raise UnusableError(f"{name} is empty")

    def _verified(self, encoded: bytes) -> etcd.Record | None:
        try:
            record = etcd.Record.FromString(encoded)
        except DecodeError:
            return None
        if record.kind == _Kind.CRC and self._crc is None:  # earlier segments may have been purged
            self._crc = record.crc
        if self._crc is None or not record.kind or extend(self._crc, record.data) != record.crc:
            return None
        self._crc = record.crc
        return record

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
        """`can_start_from`: whether the snapshot with this index and term is at hand."""
        self._can_start_from = can_start_from
        self._records = RecordReader()
        self._hard_state = HardState(0, 0, 0)
        self._snapshot = SnapshotMetadata(0, 0, ConfigState((), ()))
        self._markers: list[SnapshotMetadata] = []  # they count once the commit index has reached them
        self._entries: list[Entry] = []  # consecutive
        self._has_entries_since_marker = False

    def read(self, name: str, data: bytes, *, is_last: bool) -> Iterator[int]:
        """Reads one segment, and yields the offset of each record. Raises UnusableError."""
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
        """An index that appears again replaces that entry and all after it. After a gap, which a leader's
        snapshot leaves, the log begins anew."""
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


def _has_lost_sector(data: bytes, start: int, end: int) -> bool:
    """Whether the part of `data[start:end]` in some sector is all zeros, as after an interrupted write."""
    sectors = range(start - start % SECTOR_BYTES, end, SECTOR_BYTES)
    return any(not any(data[max(start, sector) : min(end, sector + SECTOR_BYTES)]) for sector in sectors)
