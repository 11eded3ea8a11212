"""Keeps divergent histories apart: those of other clusters, and those before and after a restore.

Ids, indexes and terms are not enough, because a cluster that is restored with the same flags has the same ids
and counts from the beginning again. So the contents of states (a database as of one commit) are compared with
each other and with the log. That also finds a commit that a power cut has left with pages of another one: its
records end earlier or later than its applied index says.
"""

from __future__ import annotations

import heapq
from collections import deque
from enum import Enum, auto
from itertools import combinations, pairwise, permutations
from operator import attrgetter, ne
from typing import TYPE_CHECKING, NamedTuple

from miniraft.storage.store import Bucket
from miniraft.tools.rescue import RescueError
from miniraft.tools.rescue.evidence import count_between, first_place, revision_at, span_with, without
from miniraft.tools.rescue.judging.last_writes import has_sure_put, lacks_a_last_write

if TYPE_CHECKING:
    from miniraft.tools.rescue.evidence import Database, Evidence, Log, Record, SalvagedData, State

_COMPARED_RECORDS = 8
_UNLIKELY_FAILURES = 10  # so many puts, and no other, are not taken to have all failed
_NOISE_BYTES, _INTACT_BYTES = 32, 32


class Relation(Enum):
    """Whether two states belong to the same history."""

    SAME = auto()
    DIFFERENT = auto()
    UNKNOWN = auto()  # they have no revision in common


class Sorted(NamedTuple):
    """The states that belong to the log's history, and the other states, each with the reason."""

    states: list[State]
    left_out: dict[State, str]


def sort_out(evidence: Evidence) -> Sorted:
    """Separates the states of members and backups that fit the log's history from those that do not.

    Raises RescueError if the members have divergent histories, because only the user can choose one.
    """
    _check_members(evidence)
    log, result = evidence.log, Sorted([], {})
    for database in (database for member in evidence.members for database in member.databases):
        misfits = {state: why for state in database.states if (why := _misfit(state, log))}
        misfits |= _out_of_order([state for state in database.states if state not in misfits], log)
        result.left_out.update(misfits)
        result.states.extend(state for state in database.states if state not in misfits)
    of_members = [*result.states]
    for state in (backup.states[0] for backup in evidence.backups if backup.states):
        if why := _foreign(state, of_members, evidence):
            result.left_out[state] = why
        else:
            result.states.append(state)
    return result


def _check_members(evidence: Evidence) -> None:
    for one, other in combinations(evidence.members, 2):
        ids = [member.log.cluster_id for member in (one, other) if member.log and member.log.cluster_id]
        if len(set(ids)) > 1:
            raise _split_brain(f"{one.name} is of cluster {ids[0]:x}, and {other.name} of {ids[1]:x}")
        if _relation_of_members(one, other) is Relation.DIFFERENT:
            raise _split_brain(f"{one.name} and {other.name} have different writes at the same revisions")
    if evidence.log.conflict_index:
        raise _split_brain(f"the members' logs differ at entry {evidence.log.conflict_index}")


def _relation_of_members(one: SalvagedData, other: SalvagedData) -> Relation:
    states = [best_state(member.databases[0]) for member in (one, other) if member.databases]
    return (
        relation(states[0], states[1]) if len(states) == 2 and states[0] and states[1] else Relation.UNKNOWN
    )


def _split_brain(finding: str) -> RescueError:
    return RescueError(
        f"{finding}. These are divergent histories, as of two clusters, or after a restore or "
        "--force-new-cluster, and they are never merged. Run this for each directory alone, and choose"
    )


def best_state(database: Database) -> State | None:
    """Returns the database's state with the fewest gaps, and the newest among equals."""
    return min(database.states, key=lambda state: (len(state.gaps), -state.index), default=None)


def relation(one: State, other: State) -> Relation:
    """Returns whether two states are of the same history, by comparing the last records that both have.

    That is enough, because histories that have diverged differ from then on.
    """
    last, reach = min(one.revision, other.revision), 1000
    end = first_place(last + 1)
    while True:
        common: deque[tuple[Record, Record]] = deque(maxlen=_COMPARED_RECORDS)
        streams = (state.records(last - reach) for state in (one, other))
        for ours, theirs in pairwise(heapq.merge(*streams, key=attrgetter("place"))):
            if theirs.place >= end:
                break
            if ours.place == theirs.place:
                common.append((ours, theirs))
        if len(common) == _COMPARED_RECORDS or reach >= last:
            break
        reach *= 32
    if not common:
        return Relation.UNKNOWN
    differing = [(ours.pair, theirs.pair) for ours, theirs in common if ours.pair != theirs.pair]
    if common[-1][0].pair == common[-1][1].pair and len(differing) <= len(common) // 2:
        return Relation.SAME
    is_noise = len(differing) == 1 and looks_like_noise(*differing[0])
    return Relation.SAME if is_noise else Relation.DIFFERENT


def looks_like_noise(one: bytes, other: bytes) -> bool:
    """Whether two values are equal except for one block in which nearly all bytes differ, like damage."""
    if len(one) != len(other) or one == other:
        return False
    differs = bytes(map(ne, one, other))
    block = differs.strip(b"\0")
    is_block = len(block) >= _NOISE_BYTES and block.count(0) <= len(block) // 10
    return is_block and len(one) - len(block) >= _INTACT_BYTES


# A state and the log --------------------------------------------------------------------------
def index_of(record: Record, log: Log) -> int:
    """Returns the index of the log entry that wrote a record; 0 unless exactly one entry matches it."""
    return 0 if record.key in log.kept_values else max(0, log.puts.get(record.mark, 0))


def revision_before_log(state: State, log: Log) -> int:
    """Returns a revision up to which all of a state's records are older than the log's first entry.

    It is a lower bound, found by counting back: each entry creates at most one revision.
    """

    def counted_back(revision: int, index: int) -> int:
        gaps = without([(log.runs[0][0], index + 1)], log.runs) if log.runs else []
        return revision - count_between(log.writes, 0, index) - sum(end - start for start, end in gaps)

    # Each write that has failed makes the count too high, so it begins at the first put that is known.
    from_end = counted_back(state.revision, state.index)
    for record in state.records(from_end) if log.puts else ():
        if 0 < (index := index_of(record, log)) <= state.index:
            return max(from_end, counted_back(revision_at(record.place), index))
    return from_end


def _misfit(state: State, log: Log, fewest_puts: int = _UNLIKELY_FAILURES) -> str:
    """Returns a sentence that says how the log contradicts a state; empty if it does not.

    If the log has `fewest_puts` puts before the state's end, one must be among the state's last.
    """
    index = state.index
    if state.term and log.term_at(index) not in (0, state.term):
        return f"entry {index} has term {state.term} in it, but {log.term_at(index)} in the log"
    run, last = span_with(log.runs, index), state.last_puts[-1] if state.last_puts else None
    if run is None or last is None or last.key in log.kept_values:
        return ""
    if revision_at(last.place) < state.compacted or (state.gaps and state.gaps[-1][1] > last.place):
        return ""  # a later put may be gone
    put_count = count_between(log.any_puts, run[0] - 1, index)
    if put_count and abs(log.puts.get(last.mark, 0)) > index:
        return f"it claims to end with entry {index}, but has a later write"
    made_at = index_of(last, log)
    if made_at and log.has(made_at, index) and lacks_a_last_write(state, log, made_at):
        return f"it claims to end with entry {index}, but lacks writes before that"
    recent = state.last_puts[-1:] if state.has_checksums else state.last_puts  # the last may be damaged
    is_expected = put_count >= fewest_puts or has_sure_put(state, log, run[0] - 1)
    if is_expected and not any(record.mark in log.puts for record in recent):
        return "its last writes are not those of the log"
    return ""


def _out_of_order(states: list[State], log: Log) -> dict[State, str]:
    """Returns the commits of one file that contradict each other, each with the reason.

    A later commit cannot have fewer revisions. The earlier one is trusted if the log has its last put.
    """
    found = {}
    for earlier, later in permutations(states, 2):
        if earlier.index <= later.index and earlier.revision > later.revision and not later.has_lost_end:
            found[later] = f"it has fewer revisions than the {earlier.which}"
            if not (earlier.last_puts and index_of(earlier.last_puts[-1], log)):
                found[earlier] = f"it has more revisions than the {later.which}"
    return found


def _foreign(backup: State, states: list[State], evidence: Evidence) -> str:
    """Returns why a backup does not seem to belong to the members' history; empty if it does.

    `states` are those of the members' databases.
    """
    relations = {relation(backup, state) for state in states}
    if Relation.DIFFERENT in relations:
        return "it has other writes at the same revisions"
    logs = [member.log for member in evidence.members if member.log]
    known = {*backup.buckets.get(Bucket.MEMBERS, ()), *backup.buckets.get(Bucket.MEMBERS_REMOVED, ())}
    ids = {b"%x" % log.member_id for log in logs if log.member_id}
    if Relation.SAME not in relations and known and ids and known.isdisjoint(ids):
        return "it has other members"
    is_restored = any(log.is_restored for log in logs)
    if is_restored and not any(record.mark in evidence.log.puts for record in backup.last_puts[-1:]):
        return "the log begins with a restore, and nothing shows that the backup was made after that"
    return _misfit(backup, evidence.log, fewest_puts=1)
