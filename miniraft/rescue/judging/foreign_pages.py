"""Finds a tree that looks whole, but has a page of another commit in it.

Below the compacted revision, a missing number shows nothing. But if a page outside the tree has a put that
the tree lacks, and the log shows that nothing has deleted its key since, then the tree has lost it. A tree
that ends before the compacted revision is judged without the log too.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from sortedcontainers import SortedDict

from miniraft.past.writes import request_in, writes_in
from miniraft.pb.kv_pb2 import KeyValue
from miniraft.pb.rpc_pb2 import DeleteRangeRequest
from miniraft.raft.entry import EntryKind
from miniraft.rescue.evidence import END, first_place, revision_at, without
from miniraft.rescue.judging.histories import index_of
from miniraft.storage.keyspace.key_ranges import upper_bound

if TYPE_CHECKING:
    from miniraft.rescue.evidence import Database, Log, Record, State


def widen_holes(database: Database, log: Log) -> None:
    """Adds a hole to each state that lacks a record: for all compacted revisions, or at its end."""
    for state in database.states if database.loose_revision else ():
        lost = []
        lacks_its_end = _lacks_its_end(state, database, log) or _ends_too_early(state, database, log)
        # A tree with one foreign page may have more, and among compacted revisions no gap shows them.
        if state.compacted and (lacks_its_end or _lacks_a_put(state, database, log)):
            lost.append((0, first_place(state.compacted + 1)))
        if lacks_its_end:
            lost.append((first_place(state.revision + 1), END))
        state.holes = without([(0, END)], without(without([(0, END)], state.holes), lost))
        if lost and state is database.states[0] and not database.damage:
            database.damage.append("has pages of different commits in its tree")


def _lacks_its_end(state: State, database: Database, log: Log) -> bool:
    if state.has_lost_end or database.loose_revision <= state.revision:
        return False
    later = database.loose([(first_place(state.revision + 1), END)])
    return any(0 < index_of(record, log) <= state.index for record in later)


def _ends_too_early(state: State, database: Database, log: Log) -> bool:
    """A tree may end before its compacted revision only if that was a deletion, which older etcds drop."""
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


def _lacks_a_put(state: State, database: Database, log: Log) -> bool:
    first = state.holes[-1][1] if state.holes else 0  # a hole may hide what has replaced an earlier put
    end = first_place(state.compacted + 1)
    if first >= end:
        return False
    suspects: SortedDict[bytes, Record] = SortedDict()
    kept = {hash(record.key) for record in state.records(0) if record.place < end}
    for record in database.loose([(first, end)]):
        index = index_of(record, log) if hash(record.key) not in kept else 0
        if index and log.has(index, state.index) and not KeyValue.FromString(record.pair).lease:
            suspects[record.key] = record
    for entry, _, _ in log.entries(0) if suspects else ():
        if entry.index > state.index:
            break
        is_request = entry.kind == EntryKind.NORMAL and entry.data
        for write in writes_in(request_in(entry.data)) if is_request else ():
            if isinstance(write, DeleteRangeRequest):
                keys = [*suspects.irange(write.key, upper_bound(write.key, write.range_end), (True, False))]
            else:  # with a lease, it may have ended
                keys = [write.key] if write.lease and write.key in suspects else []
            for key in (key for key in keys if index_of(suspects[key], log) <= entry.index):
                del suspects[key]
    return bool(suspects)
