"""Reads what is left of the members' logs, and merges them into one.

Reading continues after a gap. An entry that is not known to be committed may have been replaced within the
gap, so it is used only if the same term continues after it, or if it is at the very end. There it is kept
because it may have been acknowledged, and no majority is left to decide.
"""

from __future__ import annotations

import heapq
import re
from itertools import groupby
from typing import TYPE_CHECKING, NamedTuple

from google.protobuf.message import DecodeError

from miniraft.etcd_files import UnusableError
from miniraft.etcd_files.log.entries import ApplySettings, translate, writes_v2_key
from miniraft.etcd_files.log.wal import Gap, RecordReader
from miniraft.member.commands import RequestKind
from miniraft.member.position import FIRST_TERM
from miniraft.member.proposals import split_proposal
from miniraft.member.start.bootstrap import FIRST_INDEX
from miniraft.raft.entry import Entry, EntryKind
from miniraft.raft.state import HardState
from miniraft.storage.log import records as own
from miniraft.storage.log.recovery import end_of_nonzero
from miniraft.storage.log.segment import SEGMENT_BYTES
from miniraft.tools.replay.log import SNAPSHOT, Commits, counting_at_once, decode_own_record
from miniraft.tools.replay.writes import WRITING, puts_in, request_in
from miniraft.tools.rescue.evidence import Log, Logged, MemberLog, mark_of

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from miniraft.common.progress import OnProgress
    from miniraft.etcd_files.log.wal import Record
    from miniraft.etcd_files.salvage.files import File
    from miniraft.storage.log.segment import Segment

_STEP_BYTES = 1 << 20
_ZEROS = bytes(_STEP_BYTES)
_END_BYTES = 16  # more zeros than a record ends with show that the file was not cut there
_BLOCK_BYTES = 4096  # a file system cuts a file at a multiple of this
_MAX_SEGMENT_BYTES = 256 << 20
_MAX_INDEX = 1 << 62
_AUTH_KINDS = range(RequestKind.AUTH_ENABLE, RequestKind.SET_CLUSTER_VERSION)
_RULE_CHANGES = {RequestKind.ALARM, *_AUTH_KINDS} - {RequestKind.AUTHENTICATE}
_ONLY_LOOKED_AT = ApplySettings(bcrypt_cost=4)
_SETS_VERSION = re.compile(rb"\x12\x03PUT\x1a\x0a/0/version\x22.(3\.[0-9])\.")  # a v2 request, up to etcd 3.5
_MAX_VERSION_ENTRY_BYTES = 100


class LogCandidate(NamedTuple):
    """An entry in one member's log."""

    entry: Entry
    is_committed: bool
    piece: tuple[MemberLog, int]  # the log, and how many gaps came before


class LogFiles:
    """The segment files of one member's log."""

    def __init__(self, directory: str, files: dict[Segment, File], *, is_repaired: bool = False) -> None:
        """Takes a log's open segments, and detects whether they are etcd's or miniraft's.

        `is_repaired` says that etcd itself has truncated the last file.
        """
        self._files = files
        self._is_repaired = is_repaired
        self._is_etcds = not any(map(_is_own_segment, files.values()))
        self.size_bytes = sum(file.size_bytes for file in files.values())
        self.done_bytes = 0
        self.facts = MemberLog(directory, self._is_etcds)

    def entries(self, index: int, facts: MemberLog) -> Iterator[LogCandidate]:
        """Yields entries in ascending order, starting at or before `index`.

        Records what it finds in `facts`.
        """
        commits = Commits()
        before_gap = list[LogCandidate]()
        gaps = 0

        def in_order(entry: Entry, *, is_committed: bool) -> Iterator[LogCandidate]:
            yield from (held for held in before_gap if held.entry.index < entry.index)
            before_gap.clear()
            yield LogCandidate(entry, is_committed, (facts, gaps))

        for record in self._records(index, facts):
            if isinstance(record, Gap):
                if commits.pending:
                    before_gap[:] = (
                        held for held in before_gap if held.entry.index < commits.pending[0].index
                    )
                before_gap += (LogCandidate(entry, False, (facts, gaps)) for entry in commits.pending)
                commits.pending.clear()
                gaps += 1
                continue
            _note(facts, record, is_after_gap=bool(gaps))
            for entry in commits.of((record,)):
                if entry.kind != SNAPSHOT:
                    yield from in_order(entry, is_committed=True)
        for entry in commits.pending:
            yield from in_order(entry, is_committed=False)
        yield from before_gap

    def _records(self, index: int, facts: MemberLog) -> Iterator[Record | Gap]:
        segments, reader = [*self._files], RecordReader()
        start = max(0, sum(segment.first_index <= index for segment in segments) - 2)
        expected = segments[start].sequence
        self.done_bytes = 0
        for segment in segments[start:]:
            file, is_last = self._files[segment], segment == segments[-1]
            if segment.sequence != expected:
                facts.damage.append(f"the file before {file.name} is missing")
                yield Gap(0, 0, is_at_end=False)
            data = _written_part(file)
            try:
                if self._is_etcds:
                    found = reader.salvage(file.name, data, follows=segment.sequence == expected)
                else:
                    found = _own_records(data, facts)
                yield from self._of_segment(file, data, found, facts, is_last=is_last)
            except (UnusableError, ValueError) as error:
                facts.damage.append(f"{file.name} has a record that cannot be understood: {error}")
                facts.bad_end = facts.damage[-1] if is_last else ""
                yield Gap(0, 0, is_at_end=True)
            if reader.owner:
                facts.cluster_id, facts.member_id = reader.owner
            expected = segment.sequence + 1

    def _of_segment(
        self,
        file: File,
        data: bytes,
        found: Iterator[tuple[int, Record | Gap | None]],
        facts: MemberLog,
        *,
        is_last: bool,
    ) -> Iterator[Record | Gap]:
        done_bytes, bad_end = self.done_bytes, ""
        for offset, record in found:
            self.done_bytes = done_bytes + offset
            if isinstance(record, Gap) and record.is_at_end:
                bad_end = f"{file.name} ends with a damaged or incomplete record, at offset {offset:,}"
            elif isinstance(record, Gap):
                facts.damage.append(f"{file.name} is damaged from offset {offset:,} to {record.end:,}")
            if record is not None:
                yield record
        self.done_bytes = done_bytes + file.size_bytes
        written_bytes = end_of_nonzero(data, 0)
        if not written_bytes:
            bad_end = f"{file.name} is empty"
            yield Gap(0, 0, is_at_end=True)
        elif is_last and not bad_end and self._may_be_cut(file.size_bytes, written_bytes):
            bad_end = f"{file.name} lacks the free space of a last file: it was cut, or the next is missing"
        if is_last:
            facts.bad_end = bad_end
        elif bad_end:
            facts.damage.append(bad_end)

    def _may_be_cut(self, size_bytes: int, written_bytes: int) -> bool:
        """Whether the last file may have been truncated, because it lacks preallocated space at its end.

        etcd always preallocates. miniraft does not on macOS, or with --unsafe-no-fsync.
        """
        if self._is_repaired or size_bytes >= written_bytes + _END_BYTES:
            return False
        return self._is_etcds or size_bytes >= SEGMENT_BYTES or size_bytes % _BLOCK_BYTES == 0


def _is_own_segment(file: File) -> bool:
    start = file.read(0, _STEP_BYTES)
    return next(_own_headers(start, 0), None) is not None


def _written_part(file: File) -> bytes:
    """Returns a segment without most of the zeros at its end."""
    end = min(file.size_bytes, _MAX_SEGMENT_BYTES)
    while end > _STEP_BYTES and file.read(end - _STEP_BYTES, _STEP_BYTES) == _ZEROS:
        end -= _STEP_BYTES
    return file.read(0, end + _STEP_BYTES)  # a record of etcd can end with zeros


def _own_headers(data: bytes, start: int) -> Iterator[int]:
    offset = data.find(own.MAGIC_BYTES, start)
    while offset >= 0:
        if own.decode_header(data, offset):
            yield offset
        offset = data.find(own.MAGIC_BYTES, offset + 1)


def _own_records(data: bytes, facts: MemberLog) -> Iterator[tuple[int, Record | Gap | None]]:
    """Yields each record or gap in a segment of miniraft with its offset, as `RecordReader.salvage` does."""
    offset, written_end = 0, end_of_nonzero(data, 0)
    while offset < written_end:
        header = own.decode_header(data, offset)
        payload = own.decode_payload(data, offset, header) if header else None
        if header is None or payload is None:
            end = next(_own_headers(data, offset + (header.record_bytes if header else 1)), written_end)
            yield offset, Gap(offset, end, is_at_end=end == written_end)
            offset = end
            continue
        if header.kind == own.RecordKind.SEGMENT:
            head = own.decode_head(payload)
            facts.cluster_id, facts.member_id = head.metadata
            facts.voter_count = len(head.snapshot.config.voters)
            records = counting_at_once(head.snapshot) if head.first_index == head.snapshot.index + 1 else ()
        else:
            records = decode_own_record(header.kind, payload)
        yield from ((offset, record) for record in records)
        offset += header.record_bytes


def _note(facts: MemberLog, record: Record, *, is_after_gap: bool) -> None:
    if isinstance(record, HardState):
        facts.commit = record.commit
    elif isinstance(record, Entry):
        facts.first_index, facts.last_index = facts.first_index or record.index, record.index
        facts.last_term = record.term
        if len(record.data) < _MAX_VERSION_ENTRY_BYTES and (found := _SETS_VERSION.search(record.data)):
            facts.version = found[1].decode()
        if facts.is_etcds and _is_v2_write(record):
            facts.last_v2_write_index = record.index
        if facts.is_etcds and record.term > FIRST_TERM and not facts.has_elected:
            # A restore leaves a marker before the first election, so there must be no gap before that.
            facts.is_from_start = facts.first_index == 1 and not (is_after_gap or facts.is_restored)
        facts.has_elected |= record.term > FIRST_TERM
    elif record.index:
        facts.snapshots.append(record.index)
        # A leader's snapshot replaces a longer log of an earlier term.
        facts.last_term, facts.last_index = max(
            (facts.last_term, facts.last_index), (record.term, record.index)
        )
        is_new = not facts.is_etcds and (record.index, record.term) == (FIRST_INDEX, FIRST_TERM)
        facts.is_from_start |= is_new
        facts.is_restored |= record.term == FIRST_TERM and not is_new


def _is_v2_write(entry: Entry) -> bool:
    try:
        return writes_v2_key(entry)
    except UnusableError:
        return False


def is_clients_write(entry: Entry) -> bool:
    """Whether one of etcd's entries writes keys, other than by the end of a lease."""
    try:
        data = translate(entry, _ONLY_LOOKED_AT).data
    except UnusableError:
        return False
    return bool(data) and split_proposal(data)[1] in WRITING - {RequestKind.LEASE_REVOKE}


def untouched(log: LogFiles) -> MemberLog | None:
    """Returns a log's summary if it is intact and no leader has written to it; else None.

    Raises OSError.
    """
    facts = MemberLog(log.facts.directory, log.facts.is_etcds)
    if any(found.entry.term > FIRST_TERM for found in log.entries(0, facts)):
        return None
    return (
        None if facts.last_term > FIRST_TERM or facts.is_restored or facts.damage or facts.bad_end else facts
    )


# All members together -------------------------------------------------------------------------
def read_logs(members: Sequence[LogFiles], progress: OnProgress) -> Log:
    """Returns the members' logs merged into one, and fills in the `facts` of each. Raises OSError."""

    def again(index: int) -> Iterator[Logged]:
        streams = [member.entries(index, MemberLog("", member.facts.is_etcds)) for member in members]
        return _translated(_joined(streams, Log(again)), index)

    log = Log(again)
    total_bytes = sum(member.size_bytes for member in members)
    streams = [member.entries(0, member.facts) for member in members]
    for logged in _translated(_joined(streams, log), _MAX_INDEX):
        _summarize(log, logged)
        progress(sum(member.done_bytes for member in members), total_bytes + 1)
    progress(1, 1)
    return log


def _joined(streams: Sequence[Iterator[LogCandidate]], log: Log) -> Iterator[LogCandidate]:
    """Yields one entry for each index that any member has. Notes a contradiction in `log`."""
    held: list[LogCandidate] = []  # not known to be committed
    term = 0
    merged = heapq.merge(*streams, key=lambda found: found.entry.index)
    for index, group in groupby(merged, lambda found: found.entry.index):
        best, *others = sorted(group, key=lambda found: (found.is_committed, found.entry.term), reverse=True)
        if any(_contradict(best, other) for other in others):
            log.conflict_index = log.conflict_index or index
        if (best.entry.term < term and not best.is_committed) or not 0 < index < _MAX_INDEX:
            continue
        pieces = [copy.piece for copy in (best, *others) if copy.entry.term == best.entry.term]
        if held and best.entry.term != term and held[-1].piece not in pieces:
            held.clear()
        term = best.entry.term
        held.append(best)
        if best.is_committed:
            yield from (copy._replace(is_committed=True) for copy in held)
            held.clear()
    yield from held


def _contradict(best: LogCandidate, other: LogCandidate) -> bool:
    if best.entry.term != other.entry.term:
        return other.is_committed
    return best.piece[0].is_etcds == other.piece[0].is_etcds and best.entry != other.entry


def _translated(entries: Iterator[LogCandidate], applied_from: int) -> Iterator[Logged]:
    """Yields the entries in miniraft's encoding, skipping those that cannot be decoded.

    Entries before the index `applied_from` are only inspected, so their passwords get a cheap hash.
    """
    for entry, is_committed, (facts, _) in entries:
        settings = ApplySettings() if entry.index >= applied_from else _ONLY_LOOKED_AT
        try:
            logged = translate(entry, settings) if facts.is_etcds else entry
            if logged.kind == EntryKind.NORMAL and logged.data:
                request_in(logged.data)
        except (DecodeError, UnusableError, ValueError):
            continue
        yield Logged(logged, is_committed, facts.is_etcds)


def _summarize(log: Log, logged: Logged) -> None:
    term, index, entry_kind, data = logged.entry
    first = log.runs.pop()[0] if log.runs and log.last_index == index - 1 else index
    log.runs.append((first, index + 1))
    if not log.terms or log.terms[-1][1] != term:
        log.terms.append((index, term))
    if logged.is_committed:
        log.last_committed = index
    else:
        log.uncommitted_count += 1
    if entry_kind == EntryKind.CONFIG_CHANGE:
        log.member_changes.append(logged.entry)
    if entry_kind != EntryKind.NORMAL or not data:
        return
    request_id, kind, _, _ = split_proposal(data)
    log.is_migrated |= not (request_id or logged.is_etcds)
    if kind in WRITING:
        log.writes.append(index)
    elif kind in _RULE_CHANGES:
        log.rule_changes.append(index)
    elif kind == RequestKind.PUBLISH_MEMBER:
        log.member_changes.append(logged.entry)
    _summarize_puts(log, index, kind, data)


def _summarize_puts(log: Log, index: int, kind: int, data: bytes) -> None:
    puts = [*puts_in(request_in(data))]
    for put in puts:
        mark = mark_of(put.key, put.value)
        known = log.puts.setdefault(mark, index)
        if known != index:
            log.puts[mark] = -abs(known)
        if put.ignore_value:
            log.kept_values.add(put.key)
    if puts:
        log.any_puts.append(index)
        if kind == RequestKind.PUT and not (puts[0].lease or puts[0].ignore_value or puts[0].ignore_lease):
            log.sure_puts.append(index)
