"""Runs stages, and remembers which have passed."""

import json
import os
import sys
import time
from collections.abc import Mapping, Sequence
from contextlib import nullcontext
from pathlib import Path
from typing import NamedTuple

from tests.gate import checkout, engine, needs
from tests.gate.commands import Commands
from tests.gate.stages import Stage

RECORDS = Path("build/gate")


class Result(NamedTuple):
    stage: str
    outcome: str
    seconds: float | None = None

    @property
    def has_passed(self) -> bool:
        return self.outcome.startswith("passed")


def say(text: str) -> None:
    print(text, flush=True)


def check_needs(stages: Sequence[Stage]) -> dict[str, list[str]]:
    """Prints and returns what each stage lacks."""
    lacking = {stage.name: needs.unmet(stage.needs) for stage in stages}
    for name, sentences in lacking.items():
        for sentence in sentences:
            say(f"{name}: {sentence}")
    return lacking


def run_stages(
    stages: Sequence[Stage], lacking: Mapping[str, list[str]], *, resume: bool, stops_at_failure: bool
) -> list[Result]:
    """A signal always ends the run, and so does a Docker engine that has stopped answering."""
    RECORDS.mkdir(parents=True, exist_ok=True)
    results: list[Result] = []
    uses_docker = any(needs.docker in stage.needs and not lacking[stage.name] for stage in stages)
    with Commands() as commands, engine.watching(commands.abort) if uses_docker else nullcontext():
        for number, stage in enumerate(stages, 1):
            say(f"\n=== {stage.name} ({number} of {len(stages)}): {stage.summary}")
            result = _run_stage(commands, stage, lacking[stage.name], resume=resume)
            say(f"=== {stage.name}: {result.outcome}, {clock(result.seconds)}")
            results.append(result)
            if commands.is_interrupted or (stops_at_failure and not result.has_passed):
                break
    return results + [Result(stage.name, "not run") for stage in stages[len(results) :]]


def _run_stage(commands: Commands, stage: Stage, lacking: list[str], *, resume: bool) -> Result:
    record, conditions = RECORDS / f"{stage.name}.passed", _conditions(stage, lacking)
    skips = ", with tests skipped" if lacking else ""
    if resume and conditions and record.exists() and record.read_text() == conditions:
        return Result(stage.name, f"passed earlier{skips}")
    record.unlink(missing_ok=True)
    began = time.monotonic()
    code = commands.run(stage.command, _environment(stage))
    seconds = time.monotonic() - began
    if code != 0:
        return Result(stage.name, "INTERRUPTED" if code is None else "FAILED", seconds)
    if conditions and conditions == _conditions(stage, lacking):  # nobody has edited a file meanwhile
        record.write_text(conditions)
    return Result(stage.name, f"passed{skips}", seconds)


def _conditions(stage: Stage, lacking: list[str]) -> str | None:
    """All that must be the same for an earlier pass to count."""
    tree = checkout.fingerprint()
    settings = {name: value for name, value in os.environ.items() if name.startswith(("MINIRAFT", "PYTEST"))}
    return tree and json.dumps([tree, stage.command, sys.version, settings, lacking], sort_keys=True)


def _environment(stage: Stage) -> dict[str, str]:
    if stage.name != "quick":
        return dict(os.environ)
    # As a newcomer runs it
    return {name: value for name, value in os.environ.items() if not name.startswith("MINIRAFT_")}


def clock(seconds: float | None) -> str:
    return "-" if seconds is None else f"{round(seconds) // 60}:{round(seconds) % 60:02}"


def table(results: Sequence[Result], seconds: float) -> str:
    outcome = "passed" if all(result.has_passed for result in results) else "FAILED"
    total = Result("together", outcome, seconds)
    rows = [f"{result.stage:<16}{clock(result.seconds):>7}  {result.outcome}" for result in (*results, total)]
    return "\n".join([f"{'stage':<16}{'min:s':>7}  result", *rows])
