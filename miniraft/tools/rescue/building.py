"""Builds a keyspace in a scratch store for each plan of `judging/plans`, and keeps the best one."""

from __future__ import annotations

from contextlib import closing, contextmanager
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING

from miniraft.common.judgement import Judgement
from miniraft.common.progress import Progress
from miniraft.datadir.directory import DataDirectory, DataDirectoryError
from miniraft.member.position import FIRST_TERM, store_position
from miniraft.pb.lease_pb2 import Lease
from miniraft.pb.rpc_pb2 import CompactionRequest, RangeRequest
from miniraft.storage.keyspace.encoding import FINISHED_COMPACTION_KEY, SCHEDULED_COMPACTION_KEY, revision_key
from miniraft.storage.store import Bucket
from miniraft.tools.replay import WORDS
from miniraft.tools.rescue import RescueError
from miniraft.tools.rescue.evidence import Caveat, CaveatKind, revision_at
from miniraft.tools.rescue.judging.diagnosis import diagnose
from miniraft.tools.rescue.judging.foreign_pages import widen_gaps
from miniraft.tools.rescue.judging.histories import sort_out
from miniraft.tools.rescue.judging.majorities import why_others_may_have_more
from miniraft.tools.rescue.judging.merging import Merge
from miniraft.tools.rescue.judging.plans import (
    LOST_LEASE_TTL_SECONDS,
    last_known_index,
    newest_logs,
    plans_for,
)
from miniraft.tools.rescue.judging.replaying import Replaying
from miniraft.tools.rescue.judging.roster import MemberRole, roster_of
from miniraft.tools.rescue.platforms import platform_of

if TYPE_CHECKING:
    from collections.abc import Container, Iterator
    from pathlib import Path

    from miniraft.common.progress import OnProgress
    from miniraft.datadir.keyspace.lmdb_store import LmdbStore
    from miniraft.etcd_files.versions import Release
    from miniraft.storage.runs import Run
    from miniraft.tools.rescue.evidence import Evidence, SalvagedData, State
    from miniraft.tools.rescue.judging.diagnosis import Finding
    from miniraft.tools.rescue.judging.plans import Plan
    from miniraft.tools.rescue.judging.roster import Roster
    from miniraft.tools.rescue.platforms import Platform

_RUN_BYTES = 256 << 10
_COMMIT_BYTES = 16 << 20
_COMPACTION_STEP = 10_000
# Shares of the work that remains
_JOINING_SHARE = 0.3
_REPLAY_SHARE = 0.3
_COMPARING_SHARE = 0.3
# How bad a result is; a complete one has 0.
_LISTED_KEYS, _NEEDS_RELEASE = 1, 2
_SEVERITY = {
    CaveatKind.LEASES: 3,
    CaveatKind.USERS: 3,
    CaveatKind.LOST_KEYS: 3,
    CaveatKind.LOST_CHANGES: 4,
    CaveatKind.ANYTHING: 5,
}


@dataclass
class Saved:
    """A rescued keyspace in a scratch store, with everything that is in doubt about it."""

    plan: Plan
    store_file: Path
    revision: int
    sure_revision: int  # up to here, the revisions have the cluster's numbers
    index: int
    entry_count: int  # that were replayed
    counts: dict[str, int]  # of keys, leases, users and roles
    platform: Platform
    has_alarms: bool
    doubts: list[Caveat]
    listed: dict[bytes, str]  # keys in doubt, each with the reason
    unchecked_count: int  # values without a checksum or a second copy
    loose_count: int  # records from pages that no tree reaches
    damaged_values: dict[str, int]  # how many, by file
    lagging: list[State]  # they lack writes that their index says they have
    needs_release: bool  # --etcd-version would remove a doubt
    # What members whose logs are missing may have. No other plan could remove these doubts.
    doubts_about_others: list[Caveat] = field(default_factory=list)

    @property
    def is_whole(self) -> bool:
        """Whether it has all that the given members had."""
        return not (self.doubts or self.listed)


@dataclass
class Outcome:
    """The result of a rescue, from which the report and the advice are made."""

    evidence: Evidence
    findings: dict[SalvagedData, list[Finding]]
    unused_backups: dict[str, str]  # each with the reason
    saved: Saved | None
    roster: Roster

    @property
    def is_complete(self) -> Judgement:
        """Whether the result has every write that the cluster has acknowledged."""
        saved = self.saved
        is_proven = saved is not None and saved.is_whole and not saved.doubts_about_others
        return Judgement.of(is_refuted=saved is None, is_proven=is_proven)


def rescue(
    given: Evidence, scratch: Path, release: Release | None = None, bar: Progress | None = None
) -> Outcome:
    """Diagnoses each directory, and builds the best keyspace that the evidence allows in `scratch`.

    Blocks. Raises RescueError, OSError. `release` is the etcd that wrote the logs, if known.
    """
    evidence, bar = (
        replace(given, members=[member for member in given.members if not member.is_blank]),
        bar or Progress(write_line=lambda _line: None),
    )
    for database in (database for member in evidence.members for database in member.databases):
        widen_gaps(database, evidence.log)
    found, best = sort_out(evidence), None
    last_revision = max((state.revision for state in found.states), default=0)
    tried_files: set[str] = set()
    for number, plan in enumerate(plans_for(evidence, found)):
        if best and not best.doubts and (plan.doubts or plan.base.file in tried_files):
            continue  # only single keys are in doubt, and this plan would not know them better
        tried_files.add(plan.base.file)
        saved = _build(plan, evidence, last_revision, scratch / f"keyspace-{number}", release, bar)
        if best is not None:
            best, worse = sorted((best, saved), key=_severity)
            worse.store_file.unlink()
        best = best or saved
        if best.is_whole:
            break
    faults = found.left_out
    roster = roster_of(
        evidence, found.states or [state for member in given.members for state in member.states]
    )
    if best is not None:
        best.doubts += _doubts_about_the_end(evidence, last_known_index(evidence, found.states), best)
        best.doubts += _doubts_about_the_past(evidence, roster, best)
        best.doubts += _doubts_about_repairs(evidence, faults)
        if cause := why_others_may_have_more(evidence, roster):
            best.doubts_about_others = _later_writes(cause, best)
        faults |= dict.fromkeys(best.lagging, "it lacks writes that it claims to have")
    if best is not None and not (best.counts["keys"] or best.is_whole):
        best = None
    values = best.damaged_values if best else {}
    unused = {
        backup.file: " and ".join(f"it {damage}" for damage in backup.damage)
        for backup in evidence.backups
        if not backup.states
    }
    unused |= {
        state.file: faults[state] for backup in evidence.backups for state in backup.states if state in faults
    }
    return Outcome(
        given, {member: diagnose(member, faults, values) for member in given.members}, unused, best, roster
    )


def _severity(saved: Saved) -> int:
    if saved.needs_release:
        return _NEEDS_RELEASE
    least = _LISTED_KEYS if saved.listed else 0
    return max((_SEVERITY[doubt.kind] for doubt in saved.doubts), default=least)


def _doubts_about_the_end(evidence: Evidence, last_index: int, saved: Saved) -> list[Caveat]:
    """Returns a doubt that later writes may be missing, unless the result reaches the log's intact end.

    `last_index` is the highest log index that any file mentions.
    """
    logs = newest_logs(evidence)
    if saved.index >= last_index and any(log.last_index >= last_index and not log.bad_end for log in logs):
        return []
    cause = "The end of the log is lost or damaged" if logs else "There is no log"
    return _later_writes(cause, saved)


def _doubts_about_the_past(evidence: Evidence, roster: Roster, saved: Saved) -> Iterator[Caveat]:
    """Yields a doubt that later writes may be missing if no log is a voter's: those files may be stale."""
    logged = [member for member in evidence.members if member.log]
    if logged and all(roster.standing(member) is not MemberRole.VOTER for member in logged):
        yield from _later_writes("No log is a voter's, and the cluster may have gone on", saved)


def _doubts_about_repairs(evidence: Evidence, left_out: Container[State]) -> Iterator[Caveat]:
    """Yields a doubt for each file that may have writes which etcd dropped when it truncated its log.

    `left_out` has the database commits that the rescue has not used.
    """
    for member in evidence.members:
        files = [member.log.abandoned_file] if member.log else []
        if member.log and member.log.has_lost_end:
            files += [state.file for state in member.states if state.is_last_commit and state in left_out]
        for file in filter(None, files):
            yield Caveat(CaveatKind.ANYTHING, f"Writes that only {file} has may be missing.")


def _later_writes(cause: str, saved: Saved) -> list[Caveat]:
    sentence = f"{cause}: what was written after revision {saved.sure_revision:,} may be missing."
    return [
        Caveat(CaveatKind.LOST_CHANGES, sentence, saved.sure_revision + 1),
        Caveat(CaveatKind.LEASES, "So may later changes of leases."),
        Caveat(CaveatKind.USERS, "So may later changes of users and roles."),
    ]


@contextmanager
def _scratch_directory(root: Path) -> Iterator[DataDirectory]:
    """Yields a locked data directory at `root`. Its keyspace file is kept after the lock is released."""
    try:
        directory = DataDirectory(root, unsafe_no_fsync=True)
    except DataDirectoryError as error:
        raise RescueError(WORDS.render(str(error))) from error
    directory.keep()
    try:
        yield directory
    finally:
        directory.release()


def _build(
    plan: Plan, evidence: Evidence, last_revision: int, root: Path, release: Release | None, bar: Progress
) -> Saved:
    with _scratch_directory(root) as directory, closing(directory.open_keyspace()) as store:

        def commit_if_due() -> None:
            if store.pending_bytes() >= _COMMIT_BYTES:
                store.commit_now()

        merge = _load(store, plan, evidence, bar.stage("joining the records", _JOINING_SHARE))
        try:
            replaying = Replaying(store, plan, merge, release, commit_if_due)
        except ValueError as error:
            raise RescueError(f"{plan.base.file} cannot be used: {error}") from error
        replaying.run(evidence, bar.stage("replaying the log", _REPLAY_SHARE))
        replaying.add_lost_puts(evidence.log)
        replaying.compare(last_revision, bar.stage("comparing", _COMPARING_SHARE))
        keyspace, machine = replaying.replay.keyspace, replaying.replay.machine
        if (
            replaying.doubts and keyspace.compact_revision < keyspace.revision
        ):  # no history is served with gaps
            keyspace.compact(CompactionRequest(revision=keyspace.revision))
        while keyspace.compact_step(_COMPACTION_STEP):
            store.commit_now()  # a compaction waits for that
        store_position(store, replaying.index, FIRST_TERM)
        store.commit_now()
        users = machine.authorization.users

        def has_prefix(prefix: bytes) -> bool:
            request = RangeRequest(key=prefix, range_end=prefix + b"\xff", count_only=True)
            return keyspace.range(request).count > 0

        return Saved(
            plan=plan,
            store_file=directory.store_file,
            revision=keyspace.revision,
            sure_revision=replaying.sure_revision,
            index=replaying.index,
            entry_count=replaying.entry_count,
            counts={
                "keys": keyspace.key_count,
                "leases": len(keyspace.leases),
                "users": len(users.users()),
                "roles": len(users.roles()),
            },
            platform=platform_of(has_prefix),
            has_alarms=machine.alarms.any,
            doubts=replaying.doubts,
            listed=replaying.listed,
            unchecked_count=merge.unchecked_count,
            loose_count=merge.loose_count,
            damaged_values=replaying.damaged_values,
            lagging=replaying.lagging,
            needs_release=replaying.needs_release,
        )


def _load(store: LmdbStore, plan: Plan, evidence: Evidence, progress: OnProgress) -> Merge:
    merge = Merge(plan, evidence.log)
    store.load(_runs(merge, progress))
    for stored_key, pair in merge.repairs():
        store.put(Bucket.KEY, stored_key, pair)
    for bucket, pairs in plan.buckets.items():
        for key, value in pairs.items() if bucket not in (Bucket.META, Bucket.CLUSTER) else ():
            store.put(bucket, key, value)
    for lease in set(merge.leaseless.values()):
        stored = Lease(ID=lease, TTL=LOST_LEASE_TTL_SECONDS).SerializeToString()
        store.put(Bucket.LEASE, lease.to_bytes(8, "big", signed=True), stored)
    # A keyspace that finds a compaction unfinished drops what other sources have brought back.
    if compacted := merge.revision if plan.gaps else merge.compacted:
        store.put(Bucket.META, SCHEDULED_COMPACTION_KEY, revision_key(compacted))
    if plan.base.finished and not (plan.fillers or plan.gaps):
        store.put(Bucket.META, FINISHED_COMPACTION_KEY, revision_key(plan.base.finished))
    return merge


def _runs(merge: Merge, progress: OnProgress) -> Iterator[tuple[Bucket, Run]]:
    run: Run = [], []
    run_bytes = 0
    for record in merge.records():
        run[0].append(record.stored_key)
        run[1].append(record.pair)
        run_bytes += len(record.stored_key) + len(record.pair)
        if run_bytes >= _RUN_BYTES:
            yield Bucket.KEY, run
            run, run_bytes = ([], []), 0
            progress(revision_at(record.place), merge.revision + 1)
    yield Bucket.KEY, run
    progress(1, 1)
