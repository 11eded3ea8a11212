"""Runs stages one after the other, and remembers which have passed."""

import contextlib
import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from tests.gate import checkout, needs
from tests.gate.stages import Stage

RECORDS = Path("build/gate")
_ENDING = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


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


def run_stages(stages: Sequence[Stage], lacking: Mapping[str, list[str]], *, resume: bool) -> list[Result]:
    """A failure does not stop the later stages; a signal does."""
    RECORDS.mkdir(parents=True, exist_ok=True)
    results = []
    for number, stage in enumerate(stages, 1):
        if any(result.outcome == "INTERRUPTED" for result in results):
            results.append(Result(stage.name, "not run"))
            continue
        say(f"\n=== {stage.name} ({number} of {len(stages)}): {stage.summary}")
        results.append(_run_stage(stage, lacking[stage.name], resume=resume))
        say(f"=== {stage.name}: {results[-1].outcome}, {clock(results[-1].seconds)}")
    return results


def _run_stage(stage: Stage, lacking: list[str], *, resume: bool) -> Result:
    record, conditions = RECORDS / f"{stage.name}.passed", _conditions(lacking)
    skips = ", with tests skipped" if lacking else ""
    if resume and conditions and record.exists() and record.read_text() == conditions:
        return Result(stage.name, f"passed earlier{skips}")
    record.unlink(missing_ok=True)
    began = time.monotonic()
    code = run_command(stage.command, _environment(stage))
    seconds = time.monotonic() - began
    if code != 0:
        return Result(stage.name, "INTERRUPTED" if code is None else "FAILED", seconds)
    if conditions and conditions == _conditions(lacking):  # nobody has edited a file meanwhile
        record.write_text(conditions)
    return Result(stage.name, f"passed{skips}", seconds)


def _conditions(lacking: list[str]) -> str | None:
    """All that must be the same for an earlier pass to count."""
    tree = checkout.fingerprint()
    settings = {name: value for name, value in os.environ.items() if name.startswith(("MINIRAFT", "PYTEST"))}
    return tree and json.dumps([tree, sys.version, settings, lacking], sort_keys=True)


def _environment(stage: Stage) -> dict[str, str]:
    if stage.name != "quick":
        return dict(os.environ)
    # As a newcomer runs it
    return {name: value for name, value in os.environ.items() if not name.startswith("MINIRAFT_")}


def run_command(command: Sequence[str], environment: Mapping[str, str] | None = None) -> int | None:
    """Returns the exit code, or None after a signal to this process, which all of the command's get too.

    The command has a session of its own, so that under `nohup` a closed terminal reaches none of them.
    """
    try:
        process = subprocess.Popen(command, env=environment, stdin=subprocess.DEVNULL, start_new_session=True)
    except OSError as error:
        say(f"cannot run {command[0]}: {error.strerror}")
        return 127
    received = []

    def pass_on(number: int, _frame: object) -> None:
        received.append(number)
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, number)

    heeded = [number for number in _ENDING if signal.getsignal(number) is not signal.SIG_IGN]
    earlier = {number: signal.signal(number, pass_on) for number in heeded}
    code = process.wait()
    for number, handler in earlier.items():
        signal.signal(number, handler)
    return None if received else code


def clock(seconds: float | None) -> str:
    return "-" if seconds is None else f"{round(seconds) // 60}:{round(seconds) % 60:02}"


def table(results: Sequence[Result]) -> str:
    outcome = "passed" if all(result.has_passed for result in results) else "FAILED"
    total = Result("together", outcome, sum(result.seconds or 0 for result in results))
    rows = [f"{one.stage:<12}{clock(one.seconds):>7}  {one.outcome}" for one in (*results, total)]
    return "\n".join([f"{'stage':<12}{'min:s':>7}  result", *rows])
