"""Checks of the database: its size and quota, its history, and whether all members have the same data.

The rule for members with different data: doctor shows which of them agree, and links to the one procedure. It
never says whose data to give up, because it cannot know which members are copies of each other.
"""

from __future__ import annotations

import re
from itertools import combinations
from typing import TYPE_CHECKING

from miniraft.cli.command_lines import LONG_TIMEOUT
from miniraft.common.gotext import humanize_bytes
from miniraft.common.procedures import LINK_TO_DIFFERENT_DATA
from miniraft.tools.doctor.checks.common import (
    DAY_SECONDS,
    check,
    check_also_of_backups,
    duration,
    listed,
    setting,
)
from miniraft.tools.doctor.report import Command, Finding, Unchecked

if TYPE_CHECKING:
    from miniraft.client import messages as pb
    from miniraft.tools.doctor.checks.common import Results
    from miniraft.tools.doctor.facts import Answering, Facts

_NEARLY_FULL = 0.8  # of the quota
_FAR_BELOW_QUOTA = 0.5  # of the quota: so far below it that no request has raised the alarm at this size
_LONG_HISTORY_REVISIONS = 10_000
_WORTH_FREEING_BYTES = 100_000_000  # or a tenth of the quota, if that is less
_DEFRAG_COST = (
    "A member needs disk space for a copy of what is in use. A member of etcd answers nobody while it"
    " defragments; the command takes the leader last."
)


def _alarms(facts: Facts, kind: str) -> list[int]:
    """Returns the ids of the members with an alarm of this kind.

    They come from the statuses, because `alarm list` would make etcd write a log entry.
    """
    current = [member for member in facts.answering if not facts.is_behind(member)] or facts.answering
    errors = [
        error for member in current for error in member.status.errors if re.search(rf"alarm:\s*{kind}", error)
    ]
    return sorted({int("".join(re.findall(r"memberID:\s*(\d+)", error)[:1]) or 0) for error in errors})


def _sizes(member: Answering) -> str:
    status = member.status
    quota = f", and the quota is {humanize_bytes(member.quota_bytes)}" if member.quota_bytes else ""
    size, in_use = humanize_bytes(status.dbSize), humanize_bytes(status.dbSizeInUse)
    text = f"{member.name}: the file has {size}, of which {in_use} are in use{quota}"
    if (share := _uncompressed_share(member)) >= _NEARLY_FULL:
        text += f"; uncompressed, the data takes {share:.0%} of --quota-uncompressed-bytes"
    return text


def _uncompressed_share(member: Answering) -> float:
    """Returns the used fraction of miniraft's --quota-uncompressed-bytes; 0 if that is unknown or off."""
    size_bytes = member.metrics.value("miniraft_db_uncompressed_size_in_bytes") or 0
    quota_bytes = member.metrics.value("miniraft_quota_uncompressed_bytes") or 0
    return size_bytes / quota_bytes if quota_bytes > 0 else 0


def _quota_share(member: Answering) -> float:
    """Returns the used fraction of whichever of the member's two quotas is nearer to being full."""
    file_share = member.status.dbSize / member.quota_bytes if member.quota_bytes else 0
    return max(file_share, _uncompressed_share(member))


def _compact_revision(member: Answering) -> int | None:
    found = member.metrics.value("etcd_debugging_mvcc_compact_revision")
    return None if found is None else max(int(found), 0)


def _history_revisions(member: Answering) -> int | None:
    """Returns a lower bound for the revisions that are only history; None without metrics.

    Each current key may account for one of the revisions since the last compaction.
    """
    compacted, keys = _compact_revision(member), member.metrics.value("etcd_debugging_mvcc_keys_total")
    if compacted is None or keys is None:
        return None
    return max(member.status.header.revision - max(compacted, 1) - int(keys), 0)


def _freeing(facts: Facts) -> tuple[Command, ...]:
    """Returns the commands that free space: `compaction`, unless all is compacted already, and `defrag`."""
    revision = max(member.status.header.revision for member in facts.answering)
    defrag = facts.command("defrag", LONG_TIMEOUT)
    if any((_compact_revision(member) or 0) >= revision for member in facts.answering):
        return defrag
    return (*facts.command("compaction", str(revision), "--physical", LONG_TIMEOUT), *defrag)


def _by_themselves(members: list[Answering]) -> str:
    """Returns a sentence on --auto-defragment, or nothing for etcd's members, which lack it."""
    flags = {member.name: member.metrics.value("miniraft_auto_defragment") for member in members}
    if off := [name for name, is_on in flags.items() if is_on == 0]:
        return f" With --auto-defragment, {listed(off)} would defragment without an operator."
    if flags and all(flags.values()):
        return (
            " --auto-defragment is on: it frees only what is compacted, and only while all members are well."
        )
    return ""


def _nearly_full(facts: Facts) -> list[Answering]:
    return [member for member in facts.answering if _quota_share(member) >= _NEARLY_FULL]


def _is_far_below_quota(facts: Facts) -> bool:
    """Whether every member is known to be far below its quota."""
    is_known = len(facts.answering) == len(facts.members) and all(
        member.quota_bytes for member in facts.answering
    )
    return is_known and all(_quota_share(member) < _FAR_BELOW_QUOTA for member in facts.answering)


def _is_near_quota(facts: Facts) -> bool:
    return bool(_alarms(facts, "NOSPACE") or _nearly_full(facts))


@check
def quota(facts: Facts) -> Results:
    """Reports a NOSPACE alarm, or a database that has nearly reached its quota."""
    is_uncompressed = any(_uncompressed_share(member) >= _NEARLY_FULL for member in facts.answering)
    flag = "--quota-uncompressed-bytes" if is_uncompressed else "--quota-backend-bytes"
    advice = (
        "First run "
        + facts.quoted("du")
        + ". It names the keys that have filled it, by the history that the next"
        f" step discards. Then compact and defragment. {_DEFRAG_COST} If that frees too little, delete keys,"
        f" or raise {setting(facts, flag)} on every member."
    )
    if learners := [member.name for member in _nearly_full(facts) if member.status.isLearner]:
        advice += f" A learner refuses to defragment: promote {listed(learners)} first."
    advice += _by_themselves(facts.answering)
    if alarmed := _alarms(facts, "NOSPACE"):
        # `alarm disarm` clears all alarms, and a damaged member must not serve again.
        disarm = () if _alarms(facts, "CORRUPT") else facts.command("alarm", "disarm")
        sentence, commands = "The database has reached its quota", (*_freeing(facts), *disarm)
        if _is_far_below_quota(facts):
            sentence, commands = "The database once reached its quota", disarm
            advice = "Every member has free space now, so only disarm the alarm."
        yield Finding(
            "alarm-nospace",
            True,
            f"{sentence}, and the cluster refuses writes until the alarm is disarmed.",
            (f"NOSPACE was raised by {listed(map(facts.name_of, alarmed))}", *map(_sizes, facts.answering)),
            advice,
            commands,
        )
    elif full := _nearly_full(facts):
        share = max(map(_quota_share, full))
        sentence = f"The database takes {share:.0%} of its quota; at 100% the cluster refuses writes."
        yield Finding("quota", True, sentence, tuple(map(_sizes, full)), advice, _freeing(facts))
    if unknown := [
        member.name for member in facts.answering if not member.status.dbSizeQuota and not member.metrics
    ]:
        yield Unchecked(f"The quota of {listed(unknown)}", "this version has it only in its metrics")


@check_also_of_backups
def compaction(facts: Facts) -> Results:
    """Reports a long history that was never compacted, or not for a day. The API does not show the flags."""
    member = max(facts.answering, key=lambda candidate: _history_revisions(candidate) or 0, default=None)
    history = _history_revisions(member) if member else None
    if member is None or history is None or history < _LONG_HISTORY_REVISIONS:
        return
    evidence = "it has never been compacted"
    if facts.is_backup:
        evidence += ", or was opened with --log, which keeps all"
    if compacted := _compact_revision(member):
        last = member.metrics.value("etcd_debugging_mvcc_db_compaction_last")
        quiet_seconds = facts.now_unix_seconds - last if last else facts.uptime_seconds(member)
        if last is None or quiet_seconds is None or quiet_seconds < DAY_SECONDS or facts.is_backup:
            return
        evidence = f"the last compaction was at revision {compacted}, at least {duration(quiet_seconds)} ago"
    retention = setting(facts, "--auto-compaction-retention")
    advice = f"Start every member with {retention}=1h, unless Kubernetes or a job compacts."
    commands = () if facts.is_backup or _is_near_quota(facts) else _freeing(facts)
    if commands:
        advice += f" These commands discard all history so far, and free its space. {_DEFRAG_COST}"
    yield Finding(
        "compaction-off",
        0 < member.quota_bytes / 2 <= member.status.dbSizeInUse,
        "Compaction seems to be off: the history grows until the database is full.",
        (f"the database keeps at least {history:,} revisions of history", evidence),
        advice,
        commands,
    )


@check
def fragmentation(facts: Facts) -> Results:
    """Reports large database files that are mostly free space. That needs no action: later writes use it."""

    def is_fragmented(member: Answering) -> bool:
        free_bytes = member.status.dbSize - member.status.dbSizeInUse
        worth_bytes = min(member.quota_bytes / 10 or _WORTH_FREEING_BYTES, _WORTH_FREEING_BYTES)
        return free_bytes >= max(worth_bytes, member.status.dbSizeInUse) and not member.status.isLearner

    if (members := list(filter(is_fragmented, facts.answering))) and not _is_near_quota(facts):
        urls = {member.url for member in members}
        yield Finding(
            "fragmentation",
            False,
            f"Most of the database file of {listed(member.name for member in members)} is free space.",
            tuple(map(_sizes, members)),
            f"New writes use it. To return it to the disk, defragment. {_DEFRAG_COST}"
            + _by_themselves(members),
            tuple(
                command._replace(endpoints=own)
                for command in facts.command("defrag", LONG_TIMEOUT)
                if (own := tuple(url for url in command.endpoints if url in urls))
            ),
        )


def comparable_hashes(facts: Facts) -> dict[tuple[int, int, str], dict[int, int]]:
    """Returns the hashes by member ID, in groups with the same revision, compaction and version.

    Only hashes of the same etcd version are compared, because versions differ in what they hash.
    """
    groups: dict[tuple[int, int, str], dict[int, int]] = {}
    for hashed in facts.answering:
        if hashed.hash:
            groups.setdefault((*hashed.hash[:2], hashed.status.version), {})[hashed.id] = hashed.hash.value
    return groups


@check
def hashes(facts: Facts) -> Results:
    """Reports members with different data at the same revision."""
    groups = comparable_hashes(facts)
    if len(groups) > 1:
        why = "only those with the same version and the same last compaction could be compared"
        yield Unchecked("Whether all members have the same data", why)
    for (revision, *_), values in groups.items():
        if len(set(values.values())) > 1:
            said = {member_id: f"hash {value} at revision {revision}" for member_id, value in values.items()}
            yield _different_data(facts, said)
            return
    # Equal hashes at the lowest revision do not show that a member has missed the last writes.
    idle = list(filter(_is_idle, facts.answering))
    for hashed, other in combinations(idle if facts.leader_id else (), 2):
        index = hashed.status.raftAppliedIndex
        if index == other.status.raftAppliedIndex and _position(hashed.status) != _position(other.status):
            same = [member for member in idle if member.status.raftAppliedIndex == index]
            said = {
                member.id: f"revision {member.status.header.revision} at entry {index}" for member in same
            }
            yield _different_data(facts, said)
            return


def _is_idle(member: Answering) -> bool:
    """Whether a member has applied its whole log, and nothing since doctor first read its status.

    Only then do its index and its revision belong together.
    """
    status = member.status
    is_still = member.answered_twice and _position(member.first.status) == _position(status)
    return is_still and status.raftAppliedIndex == status.raftIndex


def _position(status: pb.StatusResponse) -> tuple[int, int]:
    return status.raftAppliedIndex, status.header.revision


def _different_data(facts: Facts, said: dict[int, str]) -> Finding[Command]:
    """Returns the finding for members that have `said` different things, by member ID."""
    agreeing: dict[str, list[str]] = {}
    for member_id, answer in said.items():
        agreeing.setdefault(answer, []).append(facts.name_of(member_id))
    return Finding(
        "hashes-differ",
        True,
        "The members have different data, so what a client reads depends on whom it asks.",
        tuple(f"{listed(names)}: {answer}" for answer, names in agreeing.items()),
        f"Members that agree may be copies of each other, and equally wrong. {LINK_TO_DIFFERENT_DATA}.",
    )


@check
def corruption(facts: Facts) -> Results:
    """Reports a CORRUPT alarm, which the members raise when their own comparison finds a difference."""
    if not (alarmed := _alarms(facts, "CORRUPT")):
        return
    present = [member.ID for member in facts.members if member.ID in alarmed]
    agree = len({member.hash for member in facts.answering}) == 1 and facts.answering[0].hash is not None
    agree = agree and not any(hashes(facts))  # equal hashes do not show that one has missed the last writes
    differ = any(isinstance(result, Finding) for result in hashes(facts))
    advice = f"Do not disarm the alarm yet. {LINK_TO_DIFFERENT_DATA}."
    commands: tuple[Command, ...] = ()
    if agree and len(facts.answering) == len(facts.members):
        advice = (
            "All members have the same keys now, so disarm the alarm. Their users, roles and leases were not"
            " compared. If the alarm returns, read their logs."
        )
        commands = facts.command("alarm", "disarm")
    elif facts.members and not present and 0 not in alarmed and not differ:
        advice = "That member has been removed, so disarm the alarm."
        commands = facts.command("alarm", "disarm")
    elif len(facts.members) == 1:
        advice = "Stop the member, and check its files with 'miniraft rescue DATA-DIR'."
    about = listed(facts.name_of(member_id) if member_id else "an unknown member" for member_id in alarmed)
    sentence = "The alarm CORRUPT is raised, and the cluster refuses writes until it is disarmed."
    yield Finding("alarm-corrupt", True, sentence, (f"it is about {about}",), advice, commands)


@check_also_of_backups
def alarms_in_a_backup(facts: Facts) -> Results:
    """Reports the alarms that were active when an opened backup was saved."""
    for kind, meaning in (("NOSPACE", "refused writes"), ("CORRUPT", "had a member with different data")):
        if facts.is_backup and (alarmed := _alarms(facts, kind)):
            yield Finding(
                f"alarm-{kind.lower()}",
                False,
                f"When these files were saved, the cluster {meaning}.",
                (f"{kind} is raised for member {listed(f'{member_id:x}' for member_id in alarmed)}",),
                "Run doctor on the live cluster, and on any cluster that you restore from them.",
            )
