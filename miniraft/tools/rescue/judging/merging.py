"""Merges the records (puts and deletions) of a plan's databases, and finds the keys that are in doubt.

Every record was true once. The danger is a put whose deletion was compacted away: a source that was compacted
less, or a page that was freed, still has the put. So each place (a revision and a position in it) is owned by
one source, and a put that this source lacks is dropped.
"""

from __future__ import annotations

import heapq
import zlib
from collections import Counter
from itertools import groupby, repeat
from typing import TYPE_CHECKING

from miniraft.pb.kv_pb2 import KeyValue
from miniraft.raft.entry import EntryKind
from miniraft.storage.store import Bucket
from miniraft.tools.replay.writes import puts_in, request_in
from miniraft.tools.rescue.evidence import END, first_place, revision_at, span_with, without
from miniraft.tools.rescue.judging.histories import looks_like_noise, revision_before_log

if TYPE_CHECKING:
    from collections.abc import Iterator

    from miniraft.tools.rescue.evidence import Log, Record, State
    from miniraft.tools.rescue.judging.plans import Plan

    Copy = tuple[Record, State | None]  # None: from a page that no tree reaches

_UNREACHED = "only a page outside the tree has it: it may be out of date, or deleted"
_LESS_COMPACTED = "only an older copy has it: it may be out of date, or deleted"
_DISPUTED = "its copies differ, and nothing shows which is right"
_ZEROS = "a block of its value is all zeros, and there is no second copy"
_NOT_AS_LOGGED = "its value is not the one in the log"
_FROM_LOG = "its value was damaged, and was replaced by a matching one from the log"
_LEASE_TAG, _MAX_LEASE_BYTES = b"\x30", 11  # of the last field in a pair


class Merge:
    """Merges a plan's sources in one pass. The attributes are final once `records` has been consumed."""

    def __init__(self, plan: Plan, log: Log) -> None:
        base = plan.base
        self.revision = base.revision
        self.compacted = max(state.compacted for state in (base, *plan.fillers))
        self.listed: dict[bytes, str] = {}  # keys in doubt, each with the reason
        self.leaseless: dict[bytes, int] = {}  # keys whose lease does not exist
        self.damaged_values: Counter[str] = Counter()  # by file
        self.unchecked_count = self.loose_count = 0
        self._plan = plan
        self._log = log
        self._spans = {base: base.covered} | plan.fillers
        self._end = END if base.has_lost_end else first_place(base.revision + 1)
        witnesses = [] if base.has_checksums else [state for state in plan.others if state.file != base.file]
        self._sources = [*dict.fromkeys((base, *plan.fillers, *witnesses))]
        self._may_lack_deletions = {state for state in self._spans if not self._has_deletions_since(state)}
        self._suspects: dict[bytes, Record] = {}
        self._logged_from = revision_before_log(base, log)

    def _has_deletions_since(self, state: State) -> bool:
        """Whether the sources still have all deletions between this state's compaction and the latest one."""
        missing = [(first_place(state.finished + 1), first_place(self.compacted + 1))]
        for source in self._sources:
            if source.compacted <= state.finished:
                missing = without(missing, source.covered)
        return not self._plan.fillers or all(start >= end for start, end in missing)

    def records(self) -> Iterator[Record]:
        """Yields the best copy of each record, in the order of revisions."""
        streams: list[Iterator[Copy]] = [zip(state.records(0), repeat(state)) for state in self._sources]
        if database := self._plan.loose:
            streams.append(zip(database.loose(self._plan.gaps), repeat(None)))
        for place, group in groupby(heapq.merge(*streams, key=_place), _place):
            if place >= self._end:
                break
            if record := self._choose(place, [*group]):
                self.revision = max(self.revision, revision_at(place))
                yield record

    def _choose(self, place: int, copies: list[Copy]) -> Record | None:
        owner = next((state for state, spans in self._spans.items() if span_with(spans, place)), None)
        index = self._plan.base.index
        if owner is None and self._end == END:  # a later state has records that the log will bring
            copies = [copy for copy in copies if copy[1] is None or not 0 < index < copy[1].index]
        else:
            copies = [copy for copy in copies if copy[1] or not owner]
        if not copies:
            return None
        is_dropped = owner is not None and all(state is not owner for _, state in copies)
        if is_dropped and (copies[0][0].mark or not self._plan.fillers):
            return None
        record, reason = self._best(copies)
        if record.mark and not reason:
            is_old = revision_at(place) <= self.compacted
            if owner is None and (is_old or record.mark not in self._log.puts):
                reason = _UNREACHED
            elif is_old and owner in self._may_lack_deletions:
                reason = _LESS_COMPACTED
        if owner is None:
            self.loose_count += 1
        self._note(record, reason, copies)
        return record

    def _best(self, copies: list[Copy]) -> tuple[Record, str]:
        """Returns the most credible copy of a record, and the reason if the choice is in doubt."""
        first = copies[0][0]
        if len(copies) == 1 or all(record.pair == first.pair for record, _ in copies):
            return first, ""
        votes = Counter(record.pair for record, _ in copies)

        def weight(copy: Copy) -> tuple[bool, bool, bool, int]:
            record, state = copy
            is_checked = state is not None and state.has_checksums
            return is_checked, record.mark in self._log.puts, not record.has_zeros, votes[record.pair]

        # Noise does not compress.
        best = max(copies, key=lambda copy: (weight(copy), -len(zlib.compress(copy[0].pair))))
        losers = [copy for copy in copies if copy[0].pair != best[0].pair]
        if any(weight(copy) == weight(best) for copy in losers):
            self.listed |= {record.key: _DISPUTED for record, _ in losers}
            return best[0], _DISPUTED
        self.damaged_values.update(state.file for _, state in losers if state)
        return best[0], ""

    def _note(self, record: Record, reason: str, copies: list[Copy]) -> None:
        key = record.key
        for earlier in (self.listed, self.leaseless, self._suspects):
            earlier.pop(key, None)
        if record.mark and record.mark not in self._log.puts and not _is_confirmed(record, copies):
            self.unchecked_count += 1
            reason = reason or (_ZEROS if record.has_zeros else "")
            if revision_at(record.place) > self._logged_from and key not in self._log.kept_values:
                self._suspects[key] = record
        if reason:
            self.listed[key] = reason
        lease = KeyValue.FromString(record.pair).lease if _LEASE_TAG in record.pair[-_MAX_LEASE_BYTES:] else 0
        if lease and lease.to_bytes(8, "big", signed=True) not in self._plan.buckets[Bucket.LEASE]:
            self.leaseless[key] = lease

    def repairs(self) -> Iterator[tuple[bytes, bytes]]:
        """Yields (stored key, repaired pair) for each damaged value that has an intact copy in the log."""
        if not self._suspects:
            return
        repaired = {}
        for entry, _, _ in self._log.entries(0):
            if entry.index > self._plan.base.index:
                break
            for put in (
                puts_in(request_in(entry.data)) if entry.kind == EntryKind.NORMAL and entry.data else ()
            ):
                record = self._suspects.get(put.key)
                pair = KeyValue.FromString(record.pair) if record else None
                if record is None or pair is None or len(pair.value) != len(put.value):
                    continue
                self.listed.setdefault(put.key, _NOT_AS_LOGGED)
                if looks_like_noise(pair.value, put.value):
                    pair.value = put.value
                    self.listed[put.key] = _FROM_LOG
                    repaired[record.stored_key] = pair.SerializeToString()
        self.damaged_values += Counter({self._plan.base.file: len(repaired)})
        yield from repaired.items()


def _place(copy: Copy) -> int:
    return copy[0].place


def _is_confirmed(record: Record, copies: list[Copy]) -> bool:
    states = [state for copy, state in copies if state and copy.pair == record.pair]
    return any(state.has_checksums for state in states) or len({state.file for state in states}) > 1
