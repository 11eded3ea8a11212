"""Finds in the log the puts whose records were lost in a gap of the database, where a replay cannot help.

Below the compacted revision, the keyspace before a gap is gone, so there is nothing to replay the log on. But
the records on both sides of the gap show which entries lie between them. A put among those entries whose key
is not deleted later was probably in the gap.
"""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING

from sortedcontainers import SortedDict

from miniraft.pb.rpc_pb2 import PutRequest
from miniraft.raft.entry import EntryKind
from miniraft.storage.keyspace.key_ranges import upper_bound
from miniraft.tools.replay.writes import likely_writes, request_in
from miniraft.tools.rescue.evidence import span_with
from miniraft.tools.rescue.judging.histories import index_of, revision_before_log

if TYPE_CHECKING:
    from miniraft.tools.rescue.evidence import Log, Span
    from miniraft.tools.rescue.judging.plans import Plan


def lost_puts(plan: Plan, log: Log) -> list[PutRequest]:
    """Returns the log's last put of each key that was written in a gap and not deleted since.

    The rescued keyspace may have some of these keys anyway.
    """
    windows = _entries_of_gaps(plan, log)
    puts: SortedDict[bytes, PutRequest] = SortedDict()
    for entry, _, _ in log.entries(windows[0][0]) if windows else ():
        is_request = entry.kind == EntryKind.NORMAL and entry.data
        for write in likely_writes(request_in(entry.data)) if is_request else ():
            if not isinstance(write, PutRequest):
                for key in [*puts.irange(write.key, upper_bound(write.key, write.range_end), (True, False))]:
                    del puts[key]
            # The replay may have refused a later put only because the key was missing.
            elif span_with(windows, entry.index) or (entry.index > plan.base.index and write.key in puts):
                puts[write.key] = write
    return [put for put in puts.values() if not (put.ignore_value or put.ignore_lease)]


def _entries_of_gaps(plan: Plan, log: Log) -> list[Span]:
    """Returns the span of log indexes for each gap, between the nearest records that the log has too."""
    base = plan.base
    gaps = deque(plan.gaps)
    windows = []
    before = 0
    for record in base.records(revision_before_log(base, log)) if gaps and log.puts else ():
        index = index_of(record, log)
        if not before < index <= base.index:
            continue
        if gaps and gaps[0][0] < record.place:
            windows.append((before, index + 1))
        while gaps and gaps[0][0] < record.place:
            gaps.popleft()
        before = index
    return [*windows, (before, base.index + 1)] if gaps and log.puts else windows
