"""Describes what is wrong with a member's files, and what happens if the member is started on them."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from miniraft.tools.rescue.judging.roster import MemberRole

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from miniraft.tools.rescue.evidence import Database, MemberLog, SalvagedData, State

_MAX_FINDINGS = 5  # about one log
_CANNOT_OPEN = "A member cannot open such a database, or fails when it reads the lost part."
_WRONG_DATA = "A member may start on it, and serve wrong data."
_CANNOT_READ_LOG = "A member refuses such a log, or takes the damage for its end and forgets what follows."
_TORN = "After a power cut that is harmless, and a member drops the record; otherwise writes are lost."
_NEEDS_NEWER = "A member needs a database that is as new as its last Raft snapshot, and stops without one."


class Finding(NamedTuple):
    """One problem with a member's files, and its effect."""

    sentence: str
    effect: str


ONLY_A_DATABASE = Finding(
    "This is a database without its log.",
    "For later writes, name the data directory; a snapshot goes after --backup.",
)


_IN_USE = Finding(
    "Another process has locked these files: a member runs on them.",
    "No second one can start here. Stop the one that runs, or give the other a directory of its own.",
)
_STANDINGS = {
    MemberRole.REMOVED: Finding(
        "This member was removed from its cluster.",
        "It stops at each start, and its data is stale: the others have continued without it.",
    ),
    MemberRole.LEARNER: Finding(
        "This member is a learner.", "No leader waits for it, so the voters very likely have later writes."
    ),
    MemberRole.JOINING: Finding(
        "This member had not caught up since it was added.", "The other members have later writes."
    ),
    MemberRole.BLANK: Finding(
        "This directory has never had an entry from a leader, so it has none of the cluster's data.",
        "If the cluster is new, start most of its members. Otherwise check --data-dir and its mount: on an "
        "empty volume, a member stops with 'tocommit is out of range' or 'already been bootstrapped'.",
    ),
}


def circumstances(member: SalvagedData, standing: MemberRole) -> list[Finding]:
    """Returns the findings other than damage: the directory is in use, or its member is not a voter."""
    return [_IN_USE] * member.is_in_use + ([_STANDINGS[standing]] if standing in _STANDINGS else [])


def diagnose(
    member: SalvagedData, faults: Mapping[State, str], damaged_values: Mapping[str, int]
) -> list[Finding]:
    """Returns a finding for each kind of damage in a member's files; none if they are intact.

    `faults` has the reason for each state that contradicts the log; `damaged_values` has a count for each
    file.
    """
    if member.is_blank:
        return []
    findings = (
        [] if member.has_database else [Finding("The database, member/snap/db, is missing.", _NEEDS_NEWER)]
    )
    for database in member.databases[:1] if member.has_database else ():
        findings += _of_database(database, faults, damaged_values)
    if member.is_one_file:
        return [*findings, ONLY_A_DATABASE]
    if member.log is None:
        effect = (
            "Without one, a member starts as a new one, or not at all. If it has a --wal-dir, name that too."
        )
        return [*findings, Finding("There is no log.", effect)]
    return [*findings, *_of_log(member.log), *_of_both(member, member.log)]


def _of_database(
    database: Database, faults: Mapping[State, str], damaged_values: Mapping[str, int]
) -> Iterator[Finding]:
    for damage in database.damage:
        yield Finding(f"{database.file} {damage}.", _CANNOT_OPEN)
    last = database.states[0] if database.states else None
    if last and last in faults and last.is_last_commit:
        yield Finding(
            f"The last commit of {database.file} does not fit the log: {faults[last]}.", _WRONG_DATA
        )
    if count := damaged_values.get(database.file):
        yield Finding(f"{database.file} has damaged values ({count:,}).", _WRONG_DATA)


def _of_log(log: MemberLog) -> Iterator[Finding]:
    if log.broken_file:
        sentence = f"etcd has cut its log at damage. The whole file, {log.broken_file}, was read instead."
        yield Finding(sentence, "The member has forgotten what followed the damage.")
    if log.abandoned_file:
        sentence = f"etcd has cut committed entries off its log, and kept them in {log.abandoned_file}."
        yield Finding(sentence, "The member has since accepted other writes in their place.")
    for damage in log.damage[:_MAX_FINDINGS]:
        yield Finding(f"In the log, {damage}.", _CANNOT_READ_LOG)
    if len(log.damage) > _MAX_FINDINGS:
        yield Finding(f"The log has {len(log.damage) - _MAX_FINDINGS} more gaps.", _CANNOT_READ_LOG)
    if log.bad_end:
        yield Finding(f"In the log, {log.bad_end}.", _TORN if "record" in log.bad_end else _CANNOT_READ_LOG)


def _of_both(member: SalvagedData, log: MemberLog) -> Iterator[Finding]:
    index = max((state.index for database in member.databases for state in database.states[:1]), default=-1)
    snapshot = max(
        (snapshot_index for snapshot_index in log.snapshots if snapshot_index <= max(log.commit, index)),
        default=0,
    )
    if 0 <= index < snapshot and member.has_database:
        sentence = f"The database is too old: it ends with entry {index:,}, but the log needs {snapshot:,}."
        yield Finding(sentence, _NEEDS_NEWER)
    if (newest := max(index, *member.snap_files.values(), log.commit)) > log.last_index:
        sentence = f"The log ends with entry {log.last_index:,}, but the member had entry {newest:,}."
        yield Finding(
            sentence, "It has lost writes that it had acknowledged, so it must not rejoin its cluster."
        )
    if member.version >= "3.7":
        return
    for member_id in member.unplaced_ids:
        sentence = f"The newest .snap file lists the member {member_id:x} without a peer URL."
        yield Finding(sentence, "Up to 3.6, etcd stops at that, with 'failed to nodeToMember'.")
    effect = "Up to 3.6, etcd needs one that its log continues, and stops without it."
    for name in (name for name, index in member.snap_files.items() if index < 0):
        yield Finding(f"{name} is damaged.", effect)
    is_needed = log.is_etcds and (log.first_index > 1 or log.is_restored)
    if is_needed and not any(
        index + 1 >= log.first_index and index > 0 for index in member.snap_files.values()
    ):
        yield Finding("There is no usable .snap file.", effect)
