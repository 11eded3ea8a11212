"""Finds a database tree that looks intact, but contains a page of another commit, and so lacks records.

A state is a database as of one commit, and a record is one put or deletion in it. Below the compacted
revision, a missing revision proves nothing. But a compaction keeps exactly the last put of each existing key,
so other commits, pages outside the tree and the log can show which records a tree must have.
"""

from __future__ import annotations

from itertools import islice, takewhile
from typing import TYPE_CHECKING

from sortedcontainers import SortedDict

from miniraft.pb.kv_pb2 import KeyValue
from miniraft.pb.rpc_pb2 import DeleteRangeRequest
from miniraft.raft.entry import EntryKind
from miniraft.storage.keyspace.key_ranges import upper_bound
from miniraft.tools.replay.writes import request_in, writes_in
from miniraft.tools.rescue.evidence import END, first_place, revision_at, without
from miniraft.tools.rescue.judging.histories import index_of

if TYPE_CHECKING:
    from collections.abc import Iterator

    from miniraft.tools.rescue.evidence import Database, Log, Record, State


def widen_gaps(database: Database, log: Log) -> None:
    """Marks more of each state as lost if it turns out to lack a record.

    The new gap covers all compacted revisions, or everything after the state's last revision, or both.
    """
    for state in database.states if database.loose_revision else ():
        lost = []
        lacks_its_end = _lacks_its_end(state, database, log) or _ends_too_early(state, database, log)
        # A tree with one foreign page may have more, and among compacted revisions no gap shows them.
        if state.compacted and (
            lacks_its_end
            or _lacks_its_beginning(state, database)
            or _is_not_as_compacted(state, database, log)
        ):
            lost.append((0, first_place(state.compacted + 1)))
        if lacks_its_end:
            lost.append((first_place(state.revision + 1), END))
        state.gaps = without([(0, END)], without(without([(0, END)], state.gaps), lost))
        if lost and state is database.states[0] and not database.damage:
            database.damage.append("has pages of different commits in its tree")


def _lacks_its_end(state: State, database: Database, log: Log) -> bool:
    """Whether a state has lost its newest records.

    That is so if a page has a later put whose log entry is at or before the state's applied index.
    """
    if state.has_lost_end or database.loose_revision <= state.revision:
        return False
    later = database.loose([(first_place(state.revision + 1), END)])
    return any(0 < index_of(record, log) <= state.index for record in later)


def _ends_too_early(state: State, database: Database, log: Log) -> bool:
    """Whether a state ends before its compacted revision because records are lost.

    There is one harmless reason: the compacted revision was a deletion, which older etcds drop.
    """
    compacted, end = first_place(state.compacted), first_place(state.compacted + 1)
    if state.has_lost_end or not state.compacted:
        return False
    if any(record.place >= compacted for record in state.records(state.compacted)):
        return False
    last_changes = [*database.loose([(compacted, end)])]
    if any(record.mark for record in last_changes):
        return True
    start = state.last_puts[-1].place + 1 if state.last_puts else 0
    # What has outlived this compaction in another commit must be in this one too.
    for other in database.states:
        records = other.records(revision_at(start)) if other.finished >= state.compacted else ()
        if any(record.mark and start <= record.place < end for record in records):
            return True
    is_unexplained = not last_changes and log.last_index < state.index
    return is_unexplained and any(record.mark for record in database.loose([(start, end)]))


def _lacks_its_beginning(state: State, database: Database) -> bool:
    """Whether a state has lost its oldest records.

    That is so if another commit has a put before the state's first record, and compaction must keep that put.
    """
    end = first_place(state.compacted + 1)
    first = min(
        [end, *(start for start, _ in state.gaps), *(record.place for record in islice(state.records(0), 1))]
    )
    for other in database.states:
        if other.gaps and other.gaps[0][0] < end:
            continue
        existing, revision = set[bytes](), 0
        for record in _records_before(end, other):
            if record.place >= first and not existing:
                break
            existing.discard(record.key)
            if record.mark and record.place < first:
                existing.add(record.key)
            revision = revision_at(record.place)
        if existing and revision == state.compacted:
            return True
    return False


def _is_not_as_compacted(state: State, database: Database, log: Log) -> bool:
    """Whether a state has a record that its compaction must have dropped, or lacks one it must have kept."""
    end = first_place(state.compacted + 1)
    kept: dict[int, int] = {}  # the last place of each key, by its hash
    for record in _records_before(end, state):
        if hash(record.key) in kept and revision_at(record.place) < state.finished:
            return True
        kept[hash(record.key)] = record.place
    suspects: SortedDict[bytes, Record] = SortedDict()
    for record in database.loose(without([(0, end)], state.gaps)):
        place = kept.get(hash(record.key))
        if place is not None and place < record.place and record.key:  # the older one is dropped first
            return True
        index = index_of(record, log) if place is None else 0
        if index and log.has(index, state.index) and not KeyValue.FromString(record.pair).lease:
            suspects[record.key] = record
    return _has_one_survived(suspects, state, log)


def _has_one_survived(suspects: SortedDict[bytes, Record], state: State, log: Log) -> bool:
    """Whether any of the `suspects`, which are puts that the state lacks, should still be in it.

    That is so if no later entry, up to the state's index, puts or deletes the key. Removes the other
    suspects.
    """
    for entry, _, _ in log.entries(0) if suspects else ():
        if entry.index > state.index:
            break
        is_request = entry.kind == EntryKind.NORMAL and entry.data
        for write in writes_in(request_in(entry.data)) if is_request else ():
            if isinstance(write, DeleteRangeRequest):
                keys = [*suspects.irange(write.key, upper_bound(write.key, write.range_end), (True, False))]
            else:  # a later put may be in a gap, or its lease may have ended
                is_later = write.key in suspects and index_of(suspects[write.key], log) < entry.index
                keys = [write.key] if is_later else []
            for key in (key for key in keys if index_of(suspects[key], log) <= entry.index):
                del suspects[key]
    return bool(suspects)


def _records_before(place: int, state: State) -> Iterator[Record]:
    return takewhile(lambda record: record.place < place, state.records(0))
