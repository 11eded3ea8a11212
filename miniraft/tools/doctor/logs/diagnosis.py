"""Turns a timeline into a report: the causes first, each with its consequences."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, NamedTuple

from miniraft.cli.keys.selection import counted
from miniraft.common.loss import without_destructive_advice
from miniraft.tools.doctor.logs.table import MESSAGES, UNKNOWN_ERROR, UNKNOWN_FATAL, Message
from miniraft.tools.doctor.report import Finding, Report, Unchecked, printable

if TYPE_CHECKING:
    from collections.abc import Sequence

    from miniraft.tools.doctor.logs.timeline import Member, Sighting, Timeline

_ORDER = [*MESSAGES.values(), UNKNOWN_FATAL, UNKNOWN_ERROR]
_QUOTED_LETTERS = 600
_QUOTED_MEMBERS = 3
_STACK = re.compile(r',\\?"stacktrace\\?":.*')


class _Seen(NamedTuple):
    message: Message
    member: Member
    sighting: Sighting

    @property
    def is_past(self) -> bool:
        """Whether the member has restarted and served since."""
        return self.sighting.run < self.member.ready_run

    @property
    def needs_action(self) -> bool:
        if self.sighting.is_fatal:
            return True
        is_frequent = self.sighting.count >= self.message.min_count
        if self.message.name == "stopped":
            return is_frequent
        if self.is_past:  # one kill may be a reboot
            is_kill_loop = self.message.name == "killed" and self.sighting.count > 1
            return is_kill_loop or self.message.name in ("out-of-memory", "exited")
        return is_frequent or self.member.ready_run < self.member.run

    @property
    def rank(self) -> tuple[int, ...]:
        return (
            not self.needs_action,
            self.is_past,
            self.sighting.run < self.member.run - 1,  # a log often ends in the middle of the next start
            not self.sighting.is_fatal,
            _ORDER.index(self.message),
        )

    def explains(self, other: _Seen) -> bool:
        if self.message is other.message or not self.needs_action or self.is_past != other.is_past:
            return False
        if other.sighting.is_fatal and self.member is not other.member:
            return False
        if self.message.name in other.message.caused_by:
            return True
        if self.message.is_incidental or (self.message.is_symptom and other.message is UNKNOWN_ERROR):
            return False
        return other.message.is_symptom and (not self.message.is_symptom or self.rank < other.rank)


def diagnose(timeline: Timeline, unchecked: Sequence[Unchecked]) -> Report:
    """Returns the report. Log text appears only in the evidence, never in advice or a command."""
    members = list(timeline.members.values())
    for member in members:
        member.finish()
    all_seen = [
        _Seen(message, member, seen) for member in members for message, seen in member.sightings.items()
    ]
    by_message: dict[Message, list[_Seen]] = {}
    for seen in sorted(all_seen, key=lambda seen: seen.rank):
        if seen.needs_action or not (seen.is_past and seen.message.is_symptom):
            by_message.setdefault(seen.message, []).append(seen)
    leading = [group[0] for group in by_message.values()]
    consequences: dict[Message, list[_Seen]] = {}
    for seen in leading:
        root = seen
        while cause := next((other for other in leading if other.explains(root)), None):
            root = cause
        consequences.setdefault(root.message, []).extend([] if root is seen else [seen])
    findings = tuple(_finding(by_message[message], effects) for message, effects in consequences.items())
    if not findings and all(member.ready_run < 0 for member in members):
        unchecked = [*unchecked, Unchecked("Whether the member serves", "this excerpt does not show it")]
    return Report(_summary(timeline), findings, tuple(unchecked))


def _summary(timeline: Timeline) -> str:
    members = timeline.members.values()
    parts = [f"Read {counted(timeline.line_count, 'line')}"]
    if starts := sum(member.run for member in members):
        started = sum(bool(member.run) for member in members)
        parts.append(f"{counted(starts, 'start')} of {counted(started, 'member')}")
    parts += sorted({f"etcd {member.version}" for member in members if member.version})
    return ", ".join(parts) + "."


def _finding(group: list[_Seen], consequences: list[_Seen]) -> Finding[str]:
    first = group[0]
    message = first.message
    evidence = [f"{_place(seen)}: {_quote(seen)}" for seen in group[:_QUOTED_MEMBERS]]
    evidence += [f"likely consequence, at {_place(seen)}: {seen.message.cause}" for seen in consequences]
    versions = {seen.member.version for seen in group if not seen.member.is_miniraft}
    evidence += [f"known etcd bug: {bug}" for bug in message.bugs if any(map(bug.may_affect, versions))]
    sentence = message.cause + (" It has restarted and served since." if first.is_past else "")
    return Finding(message.name, first.needs_action, sentence, tuple(map(printable, evidence)), message.step)


def _place(seen: _Seen) -> str:
    line = seen.sighting.line
    details = [seen.member.name] if seen.member.name else []
    if seen.sighting.count > 1:
        details.append(counted(seen.sighting.count, "line"))
    return f"{line.file}:{line.number}" + (f" ({', '.join(details)})" if details else "")


def _quote(seen: _Seen) -> str:
    text = without_destructive_advice(_STACK.sub(" ...", seen.sighting.line.text).strip().replace("\t", " "))
    half = _QUOTED_LETTERS // 2
    return text if len(text) <= _QUOTED_LETTERS else f"{text[:half]} ... {text[-half:]}"
