"""Turns a timeline into a report: the causes first, each with its consequences."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, NamedTuple

from miniraft.cli.keys.selection import counted
from miniraft.common.loss import without_destructive_advice
from miniraft.common.terminal import printable
from miniraft.tools.doctor.logs.lines import REMEDY
from miniraft.tools.doctor.logs.table import MESSAGES, UNKNOWN_ERROR, UNKNOWN_FATAL, UNKNOWN_WARNING, Message
from miniraft.tools.doctor.logs.verdicts import Verdict, has_served_since, judge
from miniraft.tools.doctor.report import Finding, Report, Unchecked

if TYPE_CHECKING:
    from collections.abc import Sequence

    from miniraft.tools.doctor.logs.history import Member, Sighting
    from miniraft.tools.doctor.logs.timeline import Timeline

_ORDER = [*MESSAGES.values(), UNKNOWN_FATAL, UNKNOWN_ERROR, UNKNOWN_WARNING]
_QUOTED_LETTERS = 600
_QUOTED_MEMBERS = 3
_CHECK = "'miniraft doctor --endpoints=URL' asks the members, and changes nothing"
_STACK = re.compile(r',\\?"stacktrace\\?":.*')


class _Seen(NamedTuple):
    message: Message
    member: Member
    sighting: Sighting
    verdict: Verdict

    @property
    def is_past(self) -> bool:
        return has_served_since(self.sighting, self.member)

    @property
    def needs_action(self) -> bool:
        return self.verdict is Verdict.HOLDS

    @property
    def rank(self) -> tuple[int, ...]:
        return (
            self.verdict,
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
    """Returns the report on all members' logs.

    Log text appears only as evidence, never in advice or commands.
    """
    members = list(timeline.members.values())
    for member in members:
        member.finish()
    all_seen = [
        _Seen(sighting.message, member, sighting, verdict)
        for member in members
        for sighting, verdict in judge(member)
    ]
    by_message: dict[Message, list[_Seen]] = {}
    for seen in sorted(all_seen, key=lambda seen: seen.rank):
        group = by_message.get(seen.message, [])
        is_noise = seen.verdict is Verdict.OVER and seen.message.is_symptom
        if not is_noise and all(other.verdict is seen.verdict for other in group):
            by_message[seen.message] = [*group, seen]
    leading = [group[0] for group in by_message.values()]
    consequences: dict[Message, list[_Seen]] = {}
    for seen in leading:
        root = seen
        while cause := next((other for other in leading if other.explains(root)), None):
            root = cause
        consequences.setdefault(root.message, []).extend([] if root is seen else [seen])
    findings = tuple(_finding(by_message[message], effects) for message, effects in consequences.items())
    verdicts = {by_message[message][0].verdict for message in consequences}
    if Verdict.HOLDS not in verdicts and any(member.ready_run < 0 for member in members):
        why = f"this excerpt does not show it. {_CHECK}"
        unchecked = [*unchecked, Unchecked("Whether the member serves", why)]
    return Report(
        _summary(timeline), findings, tuple(unchecked), bool(unchecked) or Verdict.UNKNOWN in verdicts
    )


def _summary(timeline: Timeline) -> str:
    members = timeline.members.values()
    parts = [f"Read {counted(timeline.line_count, 'line')}"]
    if starts := sum(member.run for member in members):
        started = sum(bool(member.run) for member in members)
        parts.append(f"{counted(starts, 'start')} of {counted(started, 'member')}")
    parts += sorted(
        {f"etcd {member.version}" for member in members if member.version and not member.is_miniraft}
    )
    return ", ".join(parts) + "."


def _finding(group: list[_Seen], consequences: list[_Seen]) -> Finding[str]:
    first = group[0]
    message = first.message
    evidence = [f"{_place(seen)}: {_quote(seen)}" for seen in group[:_QUOTED_MEMBERS]]
    if len(group) > _QUOTED_MEMBERS:
        evidence.append(f"and {len(group) - _QUOTED_MEMBERS} more like these")
    evidence += [f"likely consequence, at {_place(seen)}: {seen.message.cause}" for seen in consequences]
    versions = {seen.sighting.version for seen in group if not seen.member.is_miniraft}
    for bug in message.bugs:
        if affected := [version for version in versions if bug.may_affect(version)]:
            condition = "" if any(affected) else ", if your version has it (the log shows none)"
            evidence.append(f"known etcd bug{condition}: {bug}")
    advice = {
        Verdict.HOLDS: message.step,
        Verdict.UNKNOWN: f"{_CHECK}. If it finds a problem: {_clause(message.step)}",
        Verdict.OCCASIONAL: f"If it becomes frequent: {_clause(message.step)}",
        Verdict.OVER: f"If it happens again: {_clause(message.step)}",
    }[first.verdict]
    return Finding(
        message.name, first.needs_action, _sentence(first), tuple(map(printable, evidence)), advice
    )


def _sentence(seen: _Seen) -> str:
    """Returns a finding's headline. Only a problem that holds at the end of the log is stated as a fact."""
    cause = seen.message.cause
    if seen.verdict is Verdict.UNKNOWN:
        return f"Cannot tell {seen.message.doubt or f'whether this still holds: {_clause(cause)}'}"
    if seen.message.is_ordinary:
        return cause
    if seen.verdict is Verdict.OCCASIONAL:
        return f"Only now and then: {_clause(cause)}"
    if seen.verdict is Verdict.OVER:
        since = "It has restarted and served since." if seen.is_past else "It has not been logged since."
        return f"Earlier in the log: {_clause(cause)} {since}"
    return cause + (" It has restarted and served since, but has crashed repeatedly." if seen.is_past else "")


def _clause(sentence: str) -> str:
    return sentence[0].lower() + sentence[1:]


def _place(seen: _Seen) -> str:
    line = seen.sighting.line
    details = [seen.member.name] if seen.member.name else []
    if seen.sighting.count > 1:
        details.append(counted(seen.sighting.count, "line"))
    return f"{line.file}:{line.number}" + (f" ({', '.join(details)})" if details else "")


def _quote(seen: _Seen) -> str:
    text = REMEDY.sub(" ...", _STACK.sub(" ...", seen.sighting.line.text)).strip().replace("\t", " ")
    text = without_destructive_advice(text)
    half = _QUOTED_LETTERS // 2
    return text if len(text) <= _QUOTED_LETTERS else f"{text[:half]} ... {text[-half:]}"
