"""Log messages about the cluster: membership, alarms, compactions. `raft/narration.py` has the elections.

A membership change is logged with its effect on the quorum, an alarm with the commands that clear it.
"""

from __future__ import annotations

import errno
from typing import TYPE_CHECKING, Any

from miniraft.common.advice import DISARM, Advice, Cause, Fix, OperatorTask, Setting, long_command
from miniraft.common.procedures import FORCE_THIS, LINK_TO_DIFFERENT_DATA
from miniraft.member.effects import AlarmChanged, CompactionDue, CompactionFinished, MembersChanged
from miniraft.member.identity.ids import format_id
from miniraft.member.maintenance.alarms import CORRUPT, NOSPACE, alarm_name
from miniraft.member.maintenance.comparison import UNKNOWN_MEMBER
from miniraft.member.membership.member_list import voters_of
from miniraft.raft.narration import Narrator
from miniraft.raft.observation import (
    ElectionStarted,
    LeaderChanged,
    RecoveryStarted,
    SteppedDown,
    VoteCast,
    VoteReceived,
)
from miniraft.raft.quorum import majority
from miniraft.raft.state import ConfigChangeKind, Role
from miniraft.server.reporting import log
from miniraft.server.reporting.causes import with_system_cause
from miniraft.server.reporting.log import LogEvent

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from miniraft.member.effects import Note
    from miniraft.member.membership.member_list import MemberInfo
    from miniraft.member.monitoring.counters import StorageMetrics
    from miniraft.member.service import Service
    from miniraft.raft.observation import Observation

_DEFRAG = long_command(OperatorTask.DEFRAGMENT)
_STALE_SOLE_VOTER = Advice(
    "if this is still the only voter, put back its current directory. Or go on without the newer writes: ",
    FORCE_THIS,
)
_QUOTA_STEPS = (90, 80)  # percent
_HYSTERESIS = 5  # percent below a step before it is reported again


class Reporter:
    """Logs and counts what one member has done."""

    def __init__(self, service: Service, tick_ms: int, metrics: StorageMetrics) -> None:
        self.narrator = Narrator(service.member.member_id, tick_ms, service.name_of)
        self._service = service
        self._metrics = metrics
        self._cut_off: frozenset[int] = frozenset()
        self._quota_watch = QuotaWatch(service.member.limits.effective_quota_bytes)
        self._uncompressed_watch = UncompressedWatch(service.member.limits.effective_uncompressed_quota_bytes)

    def observations(self, observations: Sequence[Observation]) -> None:
        """Logs Raft's events, such as votes and changes of leader; repetitive ones at level debug."""
        service = self._service
        now_ms, own_name = service.host.now_ms(), service.name_of(service.member.member_id)
        is_sole_voter = any(isinstance(seen, VoteReceived) and seen.quorum == 1 for seen in observations)
        before = None
        for observation in observations:
            level, message, fields = self.narrator.describe(observation, now_ms)
            if isinstance(observation, RecoveryStarted) and observation.is_sole_voter:
                fields["fix"] = _STALE_SOLE_VOTER
            if _is_detail(observation, before, service.member.member_id, is_sole_voter=is_sole_voter):
                level = "debug"
            log.event(level, message, brief=message, logger="raft", member=own_name, **fields)
            before = observation

    def note(self, note: Note) -> None:
        """Logs a membership change, alarm, compaction or new cluster version, and updates its metrics."""
        service = self._service
        if isinstance(note, CompactionFinished):
            self._metrics.compacted_at_unix_seconds = int(service.host.unix_seconds())
        elif isinstance(note, MembersChanged) and note.kind == ConfigChangeKind.PROMOTE:
            service.member.metrics.learner_promotions += service.leads
        # The members hold the same data, so this one's size explains another's alarm too.
        is_uncompressed_full = self._uncompressed_watch.is_nearly_full(
            service.member.store.uncompressed_bytes()
        )
        event = describe_note(
            note, service.name_of, service.revision, is_uncompressed_full=is_uncompressed_full
        )
        brief = event.message if isinstance(note, MembersChanged | AlarmChanged) else ""
        log.event(event.level, event.message, brief=brief, logger="cluster", **event.fields)

    def cut(self, member_ids: frozenset[int]) -> None:
        """Logs a change of the peers that are cut off."""
        before, self._cut_off = self._cut_off, member_ids
        if member_ids - before:
            log.event(
                "warn",
                f"cut off from {self._names(member_ids - before)} on request",
                cause="link-cut",
                logger="peer",
            )
        if before - member_ids:
            log.event("info", f"no longer cut off from {self._names(before - member_ids)}", logger="peer")

    def _names(self, member_ids: Iterable[int]) -> str:
        """Returns the members' names as a list for people."""
        return ", ".join(sorted(map(self._service.name_of, member_ids)))

    def check_quota(self) -> None:
        """Warns if the store has come closer to one of its quotas."""
        store, revision = self._service.member.store, self._service.revision
        if warning := self._quota_watch.check(store.size_bytes(), store.size_in_use_bytes(), revision):
            log.event(warning.level, warning.message, **warning.fields)
        if warning := self._uncompressed_watch.check(store.uncompressed_bytes(), revision):
            log.event(warning.level, warning.message, **warning.fields)


def _is_detail(seen: Observation, before: Observation | None, own_id: int, *, is_sole_voter: bool) -> bool:
    """Whether to log an observation only at level debug, because another line has the same information.

    `before` is the previous observation of the same batch, if any.
    """
    if isinstance(seen, ElectionStarted):
        return seen.pre_vote and is_sole_voter  # it asks nobody, and the real election follows at once
    if isinstance(seen, VoteReceived):
        return seen.voter == own_id
    if isinstance(seen, VoteCast):
        return seen.pre_vote
    if isinstance(seen, SteppedDown):
        return seen.role == Role.PRE_CANDIDATE
    is_lost = isinstance(seen, LeaderChanged) and not seen.leader
    return is_lost and isinstance(before, ElectionStarted | SteppedDown)


# The disk -------------------------------------------------------------------------------------
def log_purged(removed: list[str]) -> None:
    """Logs the names of the segments that were removed from the write-ahead log."""
    if removed:
        log.event("info", "removed unneeded log files", files=removed)


def disk_failure(what: str, error: Exception) -> str:
    """Returns the message and remedy for a member that stops because it cannot write its log or keyspace."""
    is_full = isinstance(error, OSError) and error.errno == errno.ENOSPC
    remedy = "the disk is full: free some space" if is_full else "check the disk"
    message = Advice(
        f"the {what} cannot be written: {error}", Fix("; "), f"{remedy}, then start the member again"
    )
    return Advice(with_system_cause(message, error), Cause("disk-error"))


# The cluster ----------------------------------------------------------------------------------
def describe_note(
    note: Note, name_of: Callable[[int], str], revision: int, *, is_uncompressed_full: bool = False
) -> LogEvent:
    """Returns the log event for a membership change, alarm, compaction or new cluster version.

    `revision` is the current one, suggested for a compaction. `is_uncompressed_full`: blame a NOSPACE alarm
    on the quota on the uncompressed size.
    """
    if isinstance(note, MembersChanged):
        return _members_changed(note)
    if isinstance(note, AlarmChanged):
        return _alarm_changed(note, name_of(note.alarm.member_id), revision, is_uncompressed_full)
    if isinstance(note, CompactionDue):
        message = f"compacting to revision {note.target} (--auto-compaction-retention)"
        return LogEvent("info", message, {"revision": note.target, "current_revision": note.revision})
    if isinstance(note, CompactionFinished):
        fields: dict[str, Any] = {"compact_revision": note.revision}
        if note.revision_hash is not None:
            fields["hash"] = note.revision_hash.hash
        return LogEvent("info", "finished scheduled compaction", fields)
    return LogEvent("info", "set the cluster version", {"cluster_version": note.version})


# Membership ---------------------------------------------------------------------------------
def _members_changed(note: MembersChanged) -> LogEvent:
    member = note.member
    name = member.name or ",".join(member.peer_urls)
    fields: dict[str, Any] = {
        "member": member.name,
        "member_id": format_id(member.id),
        "peer_urls": list(member.peer_urls),
    }
    kind = note.kind
    if kind == ConfigChangeKind.UPDATE:
        return LogEvent("info", f"updated the peer URLs of {name}: {','.join(member.peer_urls)}", fields)
    before, after = voters_of(note.before), voters_of(note.after)
    if len(before) == len(after):
        done = "added learner" if kind == ConfigChangeKind.ADD_LEARNER else "removed learner"
        return LogEvent("info", f"{done} {name}: quorum stays {majority(len(after))}", fields)
    done = {
        ConfigChangeKind.ADD_VOTER: "added",
        ConfigChangeKind.REMOVE: "removed",
        ConfigChangeKind.PROMOTE: "promoted to voter",
    }[kind]
    fields |= {"quorum_before": majority(len(before)), "quorum": majority(len(after)), "voters": len(after)}
    spare = len(after) - majority(len(after))
    spare_now = spare - sum(not voter.name for voter in after)
    message = f"{done} {name}: {_quorum_effect(before, after)}"
    if spare_now < 0:
        fields["fix"] = (
            "start it at that URL. If the URL is wrong, no leader can correct it: see 'Recover from quorum "
            "loss' in docs/operating/recovery.md"
        )
    if spare_now < 0 or (spare_now == 0 and spare > 0):
        return LogEvent("warn", message, {"cause": "member-not-started", **fields})
    return LogEvent("info", message, fields)


def _quorum_effect(before: Sequence[MemberInfo], after: Sequence[MemberInfo]) -> str:
    quorum = majority(len(after))
    spare = len(after) - quorum
    waiting = [",".join(voter.peer_urls) for voter in after if not voter.name]
    text = f"quorum {majority(len(before))}→{quorum} of {len(after)} voters"
    if not waiting:
        return f"{text}, tolerates {_failures(spare)}"
    spare_now = spare - len(waiting)
    until = f"until {' and '.join(waiting)} {'has' if len(waiting) == 1 else 'have'} started"
    if spare_now < 0:
        return f"{text}: no majority {until}"
    return f"{text}, tolerates {_failures(spare_now)} {until}, {_failures(spare)} then"


def _failures(count: int) -> str:
    return "1 failure" if count == 1 else f"{count} failures"


# Alarms -------------------------------------------------------------------------------------
def _alarm_changed(note: AlarmChanged, member: str, revision: int, is_uncompressed_full: bool) -> LogEvent:
    name = alarm_name(note.alarm.type)
    fields = {"alarm": name, "member": member, "member_id": format_id(note.alarm.member_id)}
    if not note.is_raised:
        return LogEvent("info", f"alarm {name} of {member} disarmed", fields)
    message = f"alarm {name} raised for {member}"
    if note.alarm.type == NOSPACE:
        quota, flag = "its quota", "--quota-backend-bytes"
        if is_uncompressed_full:
            quota, flag = "its quota on the uncompressed size", "--quota-uncompressed-bytes"
        message = Advice(
            Cause("quota"),
            f"alarm NOSPACE: the keyspace of {member} has reached {quota}, so all members reject puts and "
            "new leases",
            Fix(". "),
            f"To recover: 1. {long_command(OperatorTask.COMPACT, revision)} (drops old revisions)  "
            f"2. {_DEFRAG} (frees their space)  3. {DISARM}. If that is not "
            "enough, delete keys and repeat these steps with the newest revision",
            Setting(flag, ", or restart the members with a larger {}"),
            Setting("--auto-defragment", ". Members with {} do steps 2 and 3 by themselves"),
        )
    elif note.alarm == (UNKNOWN_MEMBER, CORRUPT):
        message = Advice(
            Cause("data-differs"),
            "alarm CORRUPT: the members' data differ and no majority agrees, so all writes are rejected",
            Fix(". "),
            LINK_TO_DIFFERENT_DATA,
        )
    elif note.alarm.type == CORRUPT:
        message = Advice(
            Cause("data-differs"),
            f"alarm CORRUPT: the data of {member} differs from the other members', so all writes are "
            "rejected",
            Fix(". "),
            LINK_TO_DIFFERENT_DATA,
        )
    return LogEvent("error", message, {"fallback_cause": "alarm", **fields})


# The quota ------------------------------------------------------------------------------------
class _Steps:
    """Tracks which warning thresholds (80 % and 90 % of a quota) a size has reached.

    Each step is reported once, and again only after space was freed.
    """

    def __init__(self, quota_bytes: int) -> None:
        """Starts with no threshold reached. `quota_bytes` is zero or negative for no quota."""
        self._quota_bytes = quota_bytes
        self._reached = 0

    def _new_percent(self, size_bytes: int) -> int:
        """Returns the size in percent of the quota if it has reached a new threshold, otherwise 0."""
        if self._quota_bytes <= 0:
            return 0
        share = 100 * size_bytes // self._quota_bytes
        step = next((step for step in _QUOTA_STEPS if share >= step), 0)
        if step <= self._reached:
            if share < self._reached - _HYSTERESIS:
                self._reached = step
            return 0
        self._reached = step
        return share


class QuotaWatch(_Steps):
    """Warns when the keyspace's file approaches its quota."""

    def check(self, size_bytes: int, in_use_bytes: int, revision: int) -> LogEvent | None:
        """Returns a warning if the file has newly reached 80 % or 90 % of its quota, else None.

        The warning suggests a compaction at `revision`.
        """
        if not (share := self._new_percent(size_bytes)):
            return None
        return LogEvent(
            "warn",
            Advice(
                f"the keyspace takes {share}% of its quota; at 100% writes are rejected",
                Fix(". "),
                f"To free space: {long_command(OperatorTask.COMPACT, revision)}, then {_DEFRAG}",
                Setting("--quota-backend-bytes", "; or raise {}"),
            ),
            {
                "cause": "quota-near",
                "size_bytes": size_bytes,
                "in_use_bytes": in_use_bytes,
                "quota_bytes": self._quota_bytes,
                "percent": share,
            },
        )


class UncompressedWatch(_Steps):
    """Warns when the keyspace approaches the quota on its uncompressed size."""

    def check(self, size_bytes: int, revision: int) -> LogEvent | None:
        """Returns a warning if the size has newly reached 80 % or 90 % of its quota, else None.

        The warning suggests a compaction at `revision`.
        """
        if not (share := self._new_percent(size_bytes)):
            return None
        return LogEvent(
            "warn",
            Advice(
                f"uncompressed, the keyspace takes {share}% of its quota; at 100% writes are rejected",
                Fix(". "),
                f"To free space: {long_command(OperatorTask.COMPACT, revision)} (drops old revisions). "
                "If that is not enough, delete keys and compact again at the newest revision",
                Setting("--quota-uncompressed-bytes", "; or raise {}"),
            ),
            {
                "cause": "quota-near",
                "uncompressed_bytes": size_bytes,
                "quota_bytes": self._quota_bytes,
                "percent": share,
            },
        )

    def is_nearly_full(self, size_bytes: int) -> bool:
        """Whether the size has reached the lowest warning threshold of the quota."""
        return 0 < self._quota_bytes * min(_QUOTA_STEPS) <= 100 * size_bytes
