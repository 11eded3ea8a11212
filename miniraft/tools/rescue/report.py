"""Formats the outcome of a rescue as text or as JSON."""

from __future__ import annotations

from itertools import groupby
from typing import TYPE_CHECKING, Any

from miniraft.cli.keys.selection import counted, key_fields
from miniraft.cli.keys.values import word
from miniraft.common.judgement import Judgement
from miniraft.tools.rescue.judging.diagnosis import ONLY_A_DATABASE, circumstances
from miniraft.tools.rescue.judging.replacing import newest_entry
from miniraft.tools.rescue.judging.upgrades import upgrade_hazards

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence
    from pathlib import Path

    from miniraft.tools.rescue.building import Outcome, Saved
    from miniraft.tools.rescue.evidence import Caveat, SalvagedData
    from miniraft.tools.rescue.judging.diagnosis import Finding
    from miniraft.tools.rescue.steps import Step

_SHOWN = 20  # doubts, and keys for each reason
_VERDICTS = {Judgement.YES: "complete", Judgement.CANNOT_TELL: "incomplete", Judgement.NO: "nothing"}


def lines(outcome: Outcome, output: Path | None, steps: Sequence[Step]) -> Iterator[str]:
    """Yields the report for a terminal. `output` is the snapshot that was written, if any."""
    for member, damage in outcome.findings.items():
        findings = _findings(member, outcome)
        name = _name_of(member, outcome)
        title = f"{member.name} (member {name})" if name else member.name
        if findings != damage:
            yield f"{title}:"
        elif findings == [ONLY_A_DATABASE]:
            yield f"{title}: no damage was found."
        else:
            yield f"{title}: damaged." if findings else f"{title}: the files are intact."
        yield from _with_effects(findings)
    if hazards := _hazards(outcome):
        yield "Upgrade hazards:"
        yield from _with_effects(hazards)
    for file, reason in outcome.unused_backups.items():
        yield f"{file}: not used, because {reason}."
    yield ""
    if outcome.saved is None:
        yield "NOTHING can be saved from these files."
    else:
        yield from _result(outcome, outcome.saved)
        yield from [f"Wrote the snapshot {output}. It holds every secret of the cluster."] if output else []
    yield ""
    for step in steps:
        yield step.sentence
        yield from (f"  {line}" for command in step.commands for line in command.split("\n"))


def _with_effects(findings: Sequence[Finding]) -> Iterator[str]:
    for effect, some in groupby(findings, lambda finding: finding.effect):
        yield from (f"  {finding.sentence}" for finding in some)
        yield f"    {effect}"


def _hazards(outcome: Outcome) -> list[Finding]:
    return list(dict.fromkeys(upgrade_hazards(outcome.evidence, outcome.roster)))


def _name_of(member: SalvagedData, outcome: Outcome) -> str:
    known = outcome.roster.known.get(member.id)
    return known.name if known else ""


def _findings(member: SalvagedData, outcome: Outcome) -> list[Finding]:
    return [*circumstances(member, outcome.roster.standing(member)), *outcome.findings[member]]


def _result(outcome: Outcome, saved: Saved) -> Iterator[str]:
    counts = ", ".join(counted(count, name[:-1]) for name, count in saved.counts.items())
    title = "COMPLETE" if outcome.is_complete is Judgement.YES else "MAY BE INCOMPLETE"
    term, index = _last_entry(outcome)
    last_entry = f" Last entry: term {term}, index {index}." if term else ""
    yield f"{title}: revision {saved.revision:,}, with {counts}.{last_entry}"
    yield f"  Taken from {'; '.join(_sources(saved))}."
    doubts = _doubts(saved)
    yield from (f"  {doubt.sentence}" for doubt in doubts[:_SHOWN])
    if len(doubts) > _SHOWN:
        yield f"  ... and {len(doubts) - _SHOWN:,} more; -w json lists all."
    for reason, pairs in groupby(
        sorted(saved.listed.items(), key=lambda item: item[::-1]), lambda item: item[1]
    ):
        keys = [key for key, _ in pairs]
        yield f"  {counted(len(keys), 'key')} in doubt; for each, {reason}:"
        yield from (f"    {word(key)}" for key in keys[:_SHOWN])
        if len(keys) > _SHOWN:
            yield f"    ... and {len(keys) - _SHOWN:,} more; -w json lists all."
    yield from (f"  {note}" for note in _notes(outcome, saved))


def _last_entry(outcome: Outcome) -> tuple[int, int]:
    """Returns the term and index by which survivors are compared. Changes of users raise no revision."""
    return max(map(newest_entry, outcome.evidence.members), default=(0, 0))


def _doubts(saved: Saved) -> list[Caveat]:
    return [*dict.fromkeys([*saved.doubts, *saved.doubts_about_others])]


def _sources(saved: Saved) -> Iterator[str]:
    base = saved.plan.base
    if base.file:
        up_to = f", up to revision {base.revision:,}" if base.rewound_from else ""
        yield f"the {base.which} of {base.file}{up_to}"
    yield from (f"the {state.which} of {state.file}, for gaps" for state in saved.plan.fillers)
    if saved.loose_count:
        yield f"{counted(saved.loose_count, 'record')} in pages that the tree does not reach"
    if saved.entry_count or not base.file:
        yield f"the log ({saved.entry_count:,} replayed, up to entry {saved.index:,})"


def _notes(outcome: Outcome, saved: Saved) -> Iterator[str]:
    if saved.unchecked_count:
        yield (
            f"{counted(saved.unchecked_count, 'value')} could not be checked: etcd's database has no "
            "checksums, and there is no second copy in a log, another member or a backup."
        )
    if saved.revision == 1:
        yield (
            "No key was ever written here. If the cluster had keys, this is a new one, bootstrapped on an "
            "empty directory, so do not restore it. Check --data-dir, its mount, and any script that "
            "empties it. The keys are in the old directory, another member's, or a backup."
        )
    if len(outcome.roster.voters) > 1 and outcome.evidence.log.uncommitted_count:
        yield "The last entries were kept, although no file shows that they were committed."
    if saved.doubts_about_others:
        yield "If you have the directories of other members, name them too."


def fields(outcome: Outcome, output: Path | None, steps: Sequence[Step]) -> dict[str, Any]:
    """Returns the report as the fields of its JSON form.

    `output` is the snapshot that was written, if any.
    """
    found: dict[str, Any] = {
        "verdict": _VERDICTS[outcome.is_complete],
        "directories": [
            {
                "path": member.name,
                "member": _name_of(member, outcome),
                "standing": outcome.roster.standing(member),
                "findings": [finding._asdict() for finding in _findings(member, outcome)],
            }
            for member in outcome.findings
        ],
        "upgrade_hazards": [hazard._asdict() for hazard in _hazards(outcome)],
        "unused_backups": outcome.unused_backups,
        "steps": [step._asdict() for step in steps],
    }
    if saved := outcome.saved:
        term, index = _last_entry(outcome)
        found |= {
            "revision": saved.revision,
            "last_entry": {"term": term, "index": index},
            **saved.counts,
            "sources": [*_sources(saved)],
            "doubts": [doubt._asdict() for doubt in _doubts(saved)],
            "keys_in_doubt": [
                {**key_fields(key), "reason": why} for key, why in sorted(saved.listed.items())
            ],
            "unchecked_values": saved.unchecked_count,
            "notes": [*_notes(outcome, saved)],
            "output": output and str(output),
        }
    return found
