"""Reads the committed entries of a member's log, etcd's or miniraft's, one segment at a time.

A restart needs only what follows the last Raft snapshot. Here every entry that is still in a file is read.
An entry is held back until a later record proves it committed, because a new leader may replace it.
"""

from __future__ import annotations

from collections import deque
from contextlib import ExitStack, contextmanager
from itertools import pairwise
from typing import TYPE_CHECKING

from miniraft.datadir.disk import read_written
from miniraft.datadir.upgrade_from_1 import decode_old_entries
from miniraft.etcd_files import FilesError, UnusableError
from miniraft.etcd_files.directory import segments_of
from miniraft.etcd_files.log.wal import RecordReader
from miniraft.raft.entry import Entry, decode_entries
from miniraft.raft.state import NO_MEMBER, HardState
from miniraft.storage.log.records import (
    MAGIC_BYTES,
    RecordKind,
    WalMetadata,
    decode_hard_state,
    decode_snapshot,
)
from miniraft.storage.log.recovery import LogRefused, SegmentReader, end_of_nonzero

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator
    from io import FileIO
    from pathlib import Path

    from miniraft.common.progress import OnProgress
    from miniraft.etcd_files.log.wal import Record
    from miniraft.raft.state import SnapshotMetadata
    from miniraft.storage.log.segment import Segment

SNAPSHOT = -1  # the kind of an entry that stands for a snapshot: the member got its state in another way
_PROGRESS_BYTES = 1 << 20


class Commits:
    """Finds the committed entries among the records of a log. Invariant: `pending` is consecutive."""

    def __init__(self) -> None:
        self.pending: deque[Entry] = deque()
        self._index = 0  # of the last committed entry or snapshot
        self._markers: list[SnapshotMetadata] = []  # they count once the commit index has reached them

    def of(self, records: Iterable[Record]) -> Iterator[Entry]:
        """Yields each committed entry among `records` once, in order. Gaps in the log remain gaps."""
        pending = self.pending
        for record in records:
            if isinstance(record, Entry):
                while pending and pending[-1].index != record.index - 1:  # replaced, or before a gap
                    pending.pop()
                if record.index > self._index:
                    pending.append(record)
            elif isinstance(record, HardState):
                yield from self.up_to(record.commit)
            elif record.index > self._index:
                self._markers.append(record)
            elif record.term == 1:  # no leader has this term: a restore has written the log so far
                yield Entry(record.term, record.index, SNAPSHOT, b"")

    def up_to(self, commit: int) -> Iterator[Entry]:
        """Yields the held-back entries up to the index `commit`, and a SNAPSHOT entry for a snapshot."""
        pending = self.pending
        while self._markers and self._markers[0].index <= commit:
            index, term, _ = self._markers.pop(0)
            if index > self._index and self.term_at(index) != term:  # from the leader: it replaces entries
                while pending and pending[0].index <= index:
                    pending.popleft()
                self._index = index
                yield Entry(term, index, SNAPSHOT, b"")
        if self.term_at(commit):  # otherwise a snapshot is about to replace what is pending
            while pending and pending[0].index <= commit:
                self._index = pending[0].index
                yield pending.popleft()

    def term_at(self, index: int) -> int:
        """Returns the term of an entry that is not yet known to be committed; 0 for any other index."""
        position = index - self.pending[0].index if self.pending else -1
        return self.pending[position].term if 0 <= position < len(self.pending) else 0


class Log:
    """The segments of a log, held open, because a running member may purge them meanwhile."""

    def __init__(self, directory: Path, files: dict[Segment, FileIO]) -> None:
        self.directory = directory
        self.is_etcds = not any(file.read(len(MAGIC_BYTES)) == MAGIC_BYTES for file in files.values())
        self.owner = WalMetadata(0, NO_MEMBER)  # these two are found by `records`
        self.torn_end = ""
        self._files = {segment.name: file for segment, file in files.items()}
        self._segments = [*files]

    def records(self, index: int, progress: OnProgress) -> Iterator[Record]:
        """Yields the log's records, starting one segment before the one with entry `index + 1`.

        Raises FilesError.
        """
        start = max(0, sum(segment.first_index <= index + 1 for segment in self._segments) - 1)
        first_number = self._segments[start].sequence - 1
        segments = [segment for segment in self._segments if segment.sequence >= first_number]
        gaps = (
            end for end, pair in enumerate(pairwise(segments), 1) if pair[0].sequence + 1 != pair[1].sequence
        )
        end = next(gaps, len(segments))
        sizes = [self._files[segment.name].seek(0, 2) for segment in segments]
        read = self._of_etcd if self.is_etcds else self._of_miniraft
        due = (0, 0)
        try:
            for number, offset, record in read(segments[:end]):
                if (number, offset) >= due:
                    progress(sum(sizes[:number]) + offset, sum(sizes))
                    due = (number, offset + _PROGRESS_BYTES)
                yield record
        except UnusableError as error:
            raise FilesError(str(error), is_damage=True) from error
        except LogRefused as error:
            raise FilesError(f"{self.directory}: {error.finding}", is_damage=True) from error
        if end < len(segments):
            raise FilesError(
                f"the log in {self.directory} has a gap: the file after {segments[end - 1].name} is missing",
                is_damage=True,
            )
        progress(1, 1)

    def _of_etcd(self, segments: list[Segment]) -> Iterator[tuple[int, int, Record]]:
        reader = RecordReader()
        for number, segment in enumerate(segments):
            name, is_last = str(self.directory / segment.name), segment == self._segments[-1]
            for offset, record in reader.read(name, self._read(segment.name), is_last=is_last):
                self.owner = reader.owner or self.owner
                if record is not None:
                    yield number, offset, record
        self.torn_end = reader.torn_end

    def _of_miniraft(self, segments: list[Segment]) -> Iterator[tuple[int, int, Record]]:
        reader = SegmentReader(self._read, self._segments[-1], None)
        for number, segment in enumerate(segments):
            head = reader.begin(segment, reader.chain if number else None)
            self.owner = head.metadata
            if not number and head.snapshot.index > 0 and head.first_index == head.snapshot.index + 1:
                yield from ((0, 0, record) for record in counting_at_once(head.snapshot))
            for kind, payload in reader.records():
                try:
                    records = decode_own_record(kind, payload)
                except ValueError as error:
                    raise UnusableError(f"{self.directory / segment.name} cannot be read: {error}") from None
                for record in records:
                    yield number, reader.offset, record
        if reader.torn_tail:
            self.torn_end = f"{self.directory / segments[-1].name} at offset {reader.offset}"

    def _read(self, name: str) -> bytes:
        """Returns a segment's bytes. If a member is appending to it, returns a consistent prefix."""
        file = self._files[name]
        file.seek(0)
        if name != self._segments[-1].name:
            return file.read()
        # A read that overtakes a write sees a gap. A second read sees everything up to the first one's end.
        data = read_written(file)
        file.seek(0)
        again = file.read(end_of_nonzero(data, 0))
        return data if data.startswith(again) else again


def decode_own_record(kind: int, payload: bytes) -> Iterable[Record]:
    """Decodes a record of miniraft's log. Raises ValueError."""
    if kind == RecordKind.ENTRIES:
        try:
            return decode_entries(payload)
        except ValueError:  # a copy of the log has no other sign of format 1
            return decode_old_entries(payload)
    if kind == RecordKind.HARD_STATE:
        return (decode_hard_state(payload),)
    if kind == RecordKind.SNAPSHOT:
        return counting_at_once(decode_snapshot(payload).metadata)
    raise ValueError(f"a record of the unknown kind {kind}")


def counting_at_once(snapshot: SnapshotMetadata) -> Iterable[Record]:
    """Returns a snapshot marker of miniraft's log, followed by a hard state that commits it, as in etcd's."""
    return snapshot, HardState(snapshot.term, NO_MEMBER, snapshot.index)


@contextmanager
def open_log(directory: Path) -> Iterator[Log]:
    """Opens the segments in a directory. Raises OSError."""
    with ExitStack() as opened:
        segments = segments_of(directory)
        yield Log(
            directory,
            {
                segment: opened.enter_context((directory / segment.name).open("rb", buffering=0))
                for segment in segments
            },
        )
