"""Judges the facts, without I/O. To add a check, write a function with `@check` in one of these modules."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING

from miniraft.cli.keys.selection import counted
from miniraft.common.advice import Advice, Break, Shell, prose_and_commands
from miniraft.common.gotext import humanize_bytes
from miniraft.common.terminal import printable
from miniraft.tools.doctor.checks import certificates, clients, data, links, members, speed
from miniraft.tools.doctor.checks.common import CHECKS
from miniraft.tools.doctor.report import Finding, Report, Unchecked

if TYPE_CHECKING:
    from collections.abc import Callable

    from miniraft.tools.doctor.facts import Facts
    from miniraft.tools.doctor.report import Command

_MODULES = [
    module.__name__ for module in (members, certificates, links, data, clients, speed)
]  # causes first
_CONSEQUENCES = ("no-leader", "no-spare", "lagging", "frequent-elections")  # of findings in any module
_NOT_IN_A_BACKUP = Unchecked(
    "Members, leader, quota, free space, disks, peers, elections, hashes, certificates and versions",
    "they do not apply to files that 'miniraft open' serves; 'du' shows what fills these",
)


def judge(facts: Facts, write: Callable[[Command], str] = str) -> Report:
    """Runs all checks, and returns their report.

    `write` formats a command as the line that the user copies.
    """
    loss = members.declared_loss(facts)

    def checked(command: Command) -> str:
        loss.check(command.words)
        return write(command)

    facts = replace(facts, write=checked, loss=loss)
    findings = []
    unchecked = list(facts.unchecked)
    if loss.refusal:
        unchecked.append(Unchecked(f"How to replace {facts.lost}", f"--lost is refused: {loss.refusal}"))
    if loss.caveat:
        unchecked.append(Unchecked("Whether the lost members are stopped", loss.caveat))
    if facts.is_backup:
        unchecked.append(_NOT_IN_A_BACKUP)
    checks = sorted(CHECKS, key=lambda check: _MODULES.index(check[0].__module__))
    if len(facts.sides) > 1:  # the others would take one side for a broken part of the other, and discard it
        checks = [(members.split, False)]
    for function, on_backups in checks:
        for result in function(facts) if on_backups or not facts.is_backup else ():
            if isinstance(result, Unchecked):
                unchecked.append(result)
                continue
            evidence, commands = tuple(map(printable, result.evidence)), tuple(map(checked, result.commands))
            sentence, advice = printable(result.sentence), _printable_advice(result.advice)
            findings.append(Finding(result.name, result.needs_action, sentence, evidence, advice, commands))
    return Report(
        printable(f"{_summary(facts)} {members.who_waits(facts)}".rstrip()),
        tuple(
            sorted(findings, key=lambda finding: (not finding.needs_action, finding.name in _CONSEQUENCES))
        ),
        tuple(Unchecked(*map(printable, item)) for item in unchecked),
        cannot_tell=not (facts.is_backup or (_has_seen_the_members(facts) and _has_compared_as_asked(facts))),
    )


def _has_seen_the_members(facts: Facts) -> bool:
    """Whether doctor knows who the members are, and none of them has stopped answering meanwhile.

    Most checks pass over a member that gave no second status, so their silence would prove nothing.
    """
    return bool(facts.members) and all(member.answered_twice for member in facts.answering)


def _has_compared_as_asked(facts: Facts) -> bool:
    """Whether the data of all voters has been compared, if the user has asked for that."""
    if not facts.must_compare_data or len(facts.voters) < 2:
        return True
    voter_ids = {voter.ID for voter in facts.voters}
    return any(voter_ids <= hashes.keys() for hashes in data.comparable_hashes(facts).values())


def _printable_advice(advice: str) -> Advice:
    return Advice(*map(_printable_piece, prose_and_commands(advice)))


def _printable_piece(piece: str | Shell | Break) -> str | Shell | Break:
    if isinstance(piece, Shell):
        return Shell(printable(piece.line))
    return printable(piece) if isinstance(piece, str) else piece


def _summary(facts: Facts) -> str:
    if not facts.answering:
        return "No member gave its status."
    statuses = [member.status for member in facts.answering]
    revision = max(status.header.revision for status in statuses)
    if facts.is_backup:
        return f"Opened files, at revision {revision}."
    if len(facts.sides) > 1:
        return f"Cluster {statuses[0].header.cluster_id:x}: split into {len(facts.sides)} clusters."
    if lost := members.lost_quorum(facts):
        return f"Cluster {statuses[0].header.cluster_id:x} has no leader: {lost}."
    count = counted(max(len(facts.members), len(statuses)), "member")
    leader = f"leader {facts.name_of(facts.leader_id)}" if facts.leader_id else "no leader"
    size = humanize_bytes(max(status.dbSize for status in statuses))
    return f"Cluster {statuses[0].header.cluster_id:x}: {count}, {leader}, revision {revision}, {size}."
