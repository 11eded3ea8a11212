"""Makes the plans for a rescue: a base state to replay the log on, and other states that fill its gaps.

A state is a database as of one commit, and a gap is a range of revisions that it has lost. The best base has
checksums, such as a backup, or is the empty keyspace before the log's first entry. The next best is a
database's previous commit: a lost disk write can leave the last commit wrong in a way that does not show, and
the log has everything that came between them.
"""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING, NamedTuple

from miniraft.member.commands import RequestKind
from miniraft.member.proposals import split_proposal
from miniraft.member.start.bootstrap import FIRST_INDEX
from miniraft.pb.lease_pb2 import Lease
from miniraft.pb.rpc_pb2 import LeaseGrantRequest, LeaseRevokeRequest
from miniraft.raft.entry import EntryKind
from miniraft.storage.store import Bucket
from miniraft.tools.replay.writes import request_in
from miniraft.tools.rescue.evidence import (
    END,
    Caveat,
    CaveatKind,
    State,
    count_between,
    first_place,
    revision_at,
    without,
)
from miniraft.tools.rescue.judging.histories import Relation, index_of, relation

if TYPE_CHECKING:
    from collections.abc import Iterator

    from miniraft.tools.rescue.evidence import Database, Evidence, Log, MemberLog, Span
    from miniraft.tools.rescue.judging.histories import Sorted

LOST_LEASE_TTL_SECONDS = 3600
_WHOLE_PLANS = 3  # that are tried; each takes as long as a restore
_ANCHOR_REVISIONS = 1000  # how far before a gap to search for a put that the log has too
_USERS = (Bucket.AUTH, Bucket.AUTH_USERS, Bucket.AUTH_ROLES)
_NEEDED = (Bucket.LEASE, *_USERS)
_NO_BUCKETS: dict[Bucket, dict[bytes, bytes]] = {bucket: {} for bucket in Bucket if bucket}


class Plan(NamedTuple):
    """One way to rebuild the newest keyspace: a base state, the sources for its gaps, and the doubts."""

    base: State
    fillers: dict[State, list[Span]]  # each with the gaps of `base` that it fills
    gaps: list[Span]  # that remain
    others: list[State]  # to compare with: the best of each other file, and the later commit of this one
    loose: Database | None  # whose unreached pages may have records for the gaps
    buckets: dict[Bucket, dict[bytes, bytes]]
    doubts: list[Caveat]
    uses_log: bool = True


def newest_logs(evidence: Evidence) -> list[MemberLog]:
    """Returns the logs that end in the last term. An earlier leader's longer tail was not committed."""
    logs = [member.log for member in evidence.members if member.log]
    term = max((log.last_term for log in logs), default=0)
    return [log for log in logs if log.last_term == term]


def last_known_index(evidence: Evidence, states: list[State]) -> int:
    """Returns the highest log index that any log, state or .snap file mentions."""
    indexes = [evidence.log.last_index, *(state.index for state in states)]
    for member in evidence.members:
        indexes += member.snap_files.values()
        indexes += [member.log.commit] if member.log else []
    indexes += (log.last_index for log in newest_logs(evidence))
    return max(indexes)


def plans_for(evidence: Evidence, found: Sorted) -> list[Plan]:
    """Returns the plans worth trying, the best first. Only the last one can have doubts from the start.

    A doubt is something that may be missing or wrong in the result.
    """
    log, states = evidence.log, found.states
    last_index = max(log.last_index, *(state.index for state in states), 0)
    plans = [_plan(state, states, evidence) for state in states]
    plans += [_plan(state, states, evidence) for plan in plans for state in _rewound(plan, log)]
    if start := _beginning(evidence):
        plans.append(_plan(start, states, evidence))

    def reaches_end(plan: Plan) -> bool:
        return log.has(plan.base.index, last_index)

    def trust(plan: Plan) -> tuple[object, ...]:
        base = plan.base
        return bool(base.rewound_from), not base.has_checksums, not base.is_reached, base.is_last_commit

    def loss(plan: Plan) -> tuple[object, ...]:
        lost_end = bool(plan.gaps) and plan.gaps[-1][1] == END
        return lost_end, _lost_revisions(plan, states), len(plan.doubts), *trust(plan), -plan.base.index

    reaching = [*filter(reaches_end, plans)]
    whole = sorted(
        (plan for plan in reaching if not plan.doubts),
        key=lambda plan: (*trust(plan), bool(plan.fillers), -plan.base.index),
    )
    damaged = [plan for plan in reaching if plan.doubts]
    if damaged:
        last_resort = [min(damaged, key=loss)]
    elif whole:
        last_resort = []
    else:
        last_resort = _after_a_gap(plans, evidence, found)
    return _worth_trying(whole) + last_resort


def _lost_revisions(plan: Plan, states: list[State]) -> int:
    """Returns how many revisions a plan's gaps cover. An open-ended gap counts up to the newest revision."""
    newest = max((state.revision for state in states), default=0)
    return sum(max(0, min(revision_at(end), newest) - revision_at(start) + 1) for start, end in plan.gaps)


def _worth_trying(ranked: list[Plan]) -> list[Plan]:
    """Returns the best few plans, and the best for each other file, which may be the only intact one."""
    chosen = ranked[:_WHOLE_PLANS]
    for plan in ranked:
        if all(plan.base.file != other.base.file for other in chosen):
            chosen.append(plan)
    return chosen


def _after_a_gap(plans: list[Plan], evidence: Evidence, found: Sorted) -> list[Plan]:
    """Returns a last-resort plan for when the log does not lead from any state to its end.

    The plan uses the newest records that can be found. The list is empty if there are none.
    """
    newest = max(
        plans, key=lambda plan: (plan.base.index, -_lost_revisions(plan, found.states)), default=None
    )
    revision = max((state.revision for state in found.states), default=0)
    databases = [database for member in evidence.members for database in member.databases]
    misfits = [state for database in databases for state in database.states if state in found.left_out]
    if misfits and not revision:
        state = max(misfits, key=lambda state: state.revision)
        plan = _plan(state, [], evidence)
        doubt = Caveat(
            CaveatKind.ANYTHING, f"{state.file} does not fit the log, which was therefore not used."
        )
        return [plan._replace(doubts=[doubt, *plan.doubts], uses_log=False)]
    scattered = max(databases, key=lambda database: database.loose_revision, default=None)
    if scattered and scattered.loose_revision > revision:
        last = scattered.loose_revision
        pages = State(scattered.file, "pages", 0, 0, last, 0, last, [(0, END)], {}, lambda _: iter(()))
        plan = _plan(pages, found.states, evidence)
        doubt = Caveat(
            CaveatKind.ANYTHING, f"No commit of {scattered.file} can be read; its pages were pieced together."
        )
        return [plan._replace(doubts=[doubt, *plan.doubts])]
    if newest is None and evidence.log.any_puts:
        doubt = Caveat(
            CaveatKind.ANYTHING, "There is no database: only keys that the remaining log writes were saved."
        )
        return [_plan(_empty(0), [], evidence)._replace(doubts=[doubt])]
    return [newest] if newest else []


def _empty(index: int) -> State:
    return State("", "beginning", index, 0, 0, 0, 1, [], _NO_BUCKETS, lambda _: iter(()), has_checksums=True)


def _beginning(evidence: Evidence) -> State | None:
    """Returns the empty state before the first entry if a log goes back that far; otherwise None."""
    logs = [member.log for member in evidence.members if member.log]
    if evidence.log.is_migrated or any(log.is_restored for log in logs):
        return None  # it may have begun with a snapshot
    return next((_empty(0 if log.is_etcds else FIRST_INDEX) for log in logs if log.is_from_start), None)


def _plan(base: State, states: list[State], evidence: Evidence) -> Plan:
    origin = base.rewound_from or base
    gaps, fillers = base.gaps, {}
    for state in sorted(states, key=lambda state: (-state.compacted, not state.has_checksums)):
        if not gaps or state is origin or not _may_fill(state, base):
            continue
        rest = without(gaps, state.covered)
        if rest != gaps:
            gaps, fillers[state] = rest, without(gaps, rest)
    best: dict[str, State] = {}
    for state in sorted(states, key=lambda state: (-len(state.gaps), state.index)):
        if state is not base and (state.file != base.file or state.index >= base.index):
            best[state.file] = state
    databases = (
        *evidence.backups,
        *(database for member in evidence.members for database in member.databases),
    )
    loose = next((database for database in databases if gaps and database.file == base.file), None)
    buckets, doubts = _buckets(base, states)
    doubts = [*_doubts_about(gaps, base), *doubts]
    return Plan(base, fillers, gaps, [*best.values()], loose, buckets, doubts)


def _may_fill(state: State, base: State) -> bool:
    if base.which == "pages":
        return True
    if state.index > base.index and (base.has_lost_end or state.compacted > base.revision):
        return False  # it has later records, which cannot be told apart; or lacks some that `base` needs
    return state.file == base.file or relation(state, base) is Relation.SAME


def _buckets(base: State, states: list[State]) -> tuple[dict[Bucket, dict[bytes, bytes]], list[Caveat]]:
    """Returns the buckets other than `key`, and the doubts about them.

    A bucket that the base has lost is taken from the state with the nearest index that has it.
    """
    buckets, unsure = {}, set()
    nearest = sorted(states, key=lambda state: abs(state.index - base.index) if base.index else -state.index)
    for bucket in _NO_BUCKETS:
        source = next((state for state in (base, *nearest) if bucket in state.buckets), None)
        buckets[bucket] = source.buckets[bucket] if source else {}
        if source is None or source.index != base.index:
            unsure.add(bucket)
    doubts = []
    if Bucket.LEASE in unsure:
        doubts.append(Caveat(CaveatKind.LEASES, "Leases may be missing, or may have ended."))
    if not unsure.isdisjoint(_USERS):
        sentence = "Users, roles and whether a login is required may be out of date or missing."
        if b"root" not in buckets[Bucket.AUTH_USERS]:
            buckets[Bucket.AUTH] = {}
            sentence = "Users and roles may be missing. The snapshot requires NO login."
        doubts.append(Caveat(CaveatKind.USERS, sentence))
    return buckets, doubts


def _doubts_about(gaps: list[Span], base: State) -> Iterator[Caveat]:
    """Yields a doubt for each run of adjacent gaps, which says what may be wrong with the keys.

    Below a finished compaction a key has only its last put, so keys may be missing but not out of date.
    """
    joined: list[Span] = []
    for start, end in gaps:
        is_adjacent = bool(joined) and revision_at(start) <= revision_at(joined[-1][1]) + 1
        joined.append((joined.pop()[0] if is_adjacent else start, end))
    for start, end in joined:
        first, last = max(1, revision_at(start)), 0 if end == END else revision_at(end - 1)
        damaged = _damaged(first, last)
        if last and last < base.finished:
            sentence = f"{damaged}: keys that were last written then may be missing."
            yield Caveat(CaveatKind.LOST_KEYS, sentence, first, last)
        else:
            sentence = (
                f"{damaged}: a key that was created, changed or deleted then, and "
                "not since, may be missing, out of date, or back."
            )
            yield Caveat(CaveatKind.LOST_CHANGES, sentence, first, last)


def _damaged(first: int, last: int) -> str:
    if first == last:
        return f"Revision {first:,} is damaged"
    return (
        f"Revisions {first:,} to {last:,} are damaged" if last else f"Revisions from {first:,} on are damaged"
    )


# Filling a gap from the log -------------------------------------------------------------------
def _rewound(plan: Plan, log: Log) -> Iterator[State]:
    """Yields the base as it was before its first gap, if the log has all entries since then.

    A put that only one entry can have made ties a revision to an index. The records after the gap then show
    whether the replay is right.
    """
    base = plan.base
    if not plan.gaps or any(bucket not in base.buckets for bucket in _NEEDED):
        return
    before = revision_at(plan.gaps[0][0])
    revision = index = 0
    for record in base.records(before - _ANCHOR_REVISIONS):
        if revision_at(record.place) >= before:
            break
        if 0 < index_of(record, log) <= base.index:
            revision, index = revision_at(record.place), index_of(record, log)
    if not index or revision < base.compacted or not log.has(index, base.index):
        return
    if count_between(log.rule_changes, index, base.index):  # users and alarms have no history
        return
    gaps = without(base.gaps, [(first_place(revision + 1), END)])
    buckets = base.buckets | {Bucket.LEASE: _leases_at(index, base, log)}
    yield replace(base, index=index, term=0, revision=revision, gaps=gaps, buckets=buckets, rewound_from=base)


def _leases_at(index: int, later: State, log: Log) -> dict[bytes, bytes]:
    """Returns the lease bucket as of `index`, by undoing the later grants and revocations."""
    leases, seen = dict(later.buckets[Bucket.LEASE]), set()
    for entry, _, _ in log.entries(index):
        if entry.index > later.index:
            break
        if entry.index <= index or entry.kind != EntryKind.NORMAL or not entry.data:
            continue
        is_about_lease = split_proposal(entry.data)[1] in (RequestKind.LEASE_GRANT, RequestKind.LEASE_REVOKE)
        request = request_in(entry.data) if is_about_lease else None
        if isinstance(request, LeaseGrantRequest | LeaseRevokeRequest) and request.ID not in seen:
            seen.add(request.ID)
            key = request.ID.to_bytes(8, "big", signed=True)
            leases.pop(key, None)
            if isinstance(request, LeaseRevokeRequest):
                leases[key] = Lease(ID=request.ID, TTL=LOST_LEASE_TTL_SECONDS).SerializeToString()
    return leases
