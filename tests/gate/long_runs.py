"""The long runs: fresh seeds for each tester, for a number of minutes. It is the stage `seeds`.

The testers share the time equally, one run at a time. Each runs at least once, and no run is cut short, so it
may take some minutes more. A failure prints the end of its output and the line that repeats it.
"""

import argparse
import math
import os
import shlex
import sys
import time
from collections import Counter
from collections.abc import Sequence
from pathlib import Path
from random import SystemRandom
from typing import NamedTuple

from tests.gate import needs
from tests.gate.commands import Commands
from tests.gate.needs import Need
from tests.gate.running import clock, say

LOGS = Path("build/long")
_HANG_SECONDS, _SHOWN_LINES = 1800, 40


class Tester(NamedTuple):
    name: str
    lines: tuple[str, ...]  # Python's arguments, which take turns
    needs: tuple[Need, ...] = ()


def _variants(line: str, *flags: str) -> tuple[str, ...]:
    return tuple(f"{line} {flag}".strip() for flag in flags)


TESTERS = (
    Tester(
        "simulator",
        _variants(
            "-m miniraft.sim --seed {seed} --runs 20",
            "",
            "--self-heal",
            "",
            "--auto-defragment",
            "--wrong-data",
        ),
    ),
    Tester("properties", ("-m pytest -q -m 'hypothesis and not programs' --hypothesis-seed {seed}",)),
    Tester("search", ("-m tests.search --minutes 1 --seed {seed}",)),
    Tester("lifecycle", _variants("-m tests.lifecycle --seed {seed} --runs 2", "", "", "--self-heal")),
    Tester(
        "rescue",
        _variants(
            "-m tests.tools.rescue.generator --seed {seed} --runs 20",
            "--system 3.5",
            "--incidents",
            "--system miniraft",
            "--system 3.4",
        ),
        (needs.etcd, needs.old_etcd),
    ),
    Tester("embedding", ("-m tests.embed --first {seed} --seeds 1",)),
    Tester(
        "deployments",
        ("-m tests.embed --first {seed} --seeds 1 --deployments",),
        needs.programs("unshare", "nsenter", "ip"),
    ),
    Tester(
        "backpressure",
        ("-m pytest -q tests/foreign/backpressure/whole_table.py",),
        (needs.etcd, *needs.programs("haproxy", "nginx")),
    ),
    Tester("operations", ("-m tests.operations",), (needs.etcd, *needs.programs("nginx", "haproxy"))),
    Tester(
        "conditions",
        ("-m tests.operations --mixed",),
        (needs.etcd, needs.oldest_etcd, *needs.programs("nginx")),
    ),
    Tester("recovery", ("-m tests.operations.recovery --seed {seed}",)),
    Tester("bloat", ("-m benchmarks.bloat --only {seed}",), (needs.etcd,)),
    Tester("soak", ("-m benchmarks.soak --minutes 5 --scale 0.2 --seed {seed}",)),
)


def run(testers: Sequence[Tester], seconds: float) -> int:
    """Returns the exit code."""
    LOGS.mkdir(parents=True, exist_ok=True)
    used, runs, failures = dict.fromkeys(testers, 0.0), Counter[Tester](), []
    with Commands() as commands:
        while sum(used.values()) < seconds or len(runs) < len(testers):
            tester = min(used, key=used.__getitem__)
            seed = 20 * SystemRandom().randrange(50_000_000)  # rescue ages one cluster for twenty seeds
            words = shlex.split(tester.lines[runs[tester] % len(tester.lines)].format(seed=seed))
            line, log = shlex.join([_python(), *words]), LOGS / f"{tester.name}-{seed}.log"
            say(f"{clock(sum(used.values())):>6}  {line}")
            began = time.monotonic()
            code = commands.run([sys.executable, *words], log=log, timeout_seconds=_HANG_SECONDS)
            if code is None:
                break
            used[tester] += time.monotonic() - began
            runs[tester] += 1
            if code == 0:
                log.unlink()
                continue
            failures.append(line)
            say("\n".join(log.read_text(errors="replace").splitlines()[-_SHOWN_LINES:]))
            say(f"FAILED; the whole output is in {log}. Repeat it: {line}")
    say(f"\n{'tester':<12}{'min:s':>7}{'runs':>6}")
    for tester in testers:
        say(f"{tester.name:<12}{clock(used[tester]):>7}{runs[tester]:>6}")
    say("\n".join([f"{len(failures)} of {runs.total()} runs failed.", *failures]))
    return 1 if failures or commands.is_interrupted else 0


def _python() -> str:
    path = Path(sys.executable)
    return str(path.relative_to(Path.cwd()) if path.is_relative_to(Path.cwd()) else path)


def main(words: Sequence[str], testers: Sequence[Tester] = TESTERS) -> int:
    names = [tester.name for tester in testers]
    parser = argparse.ArgumentParser("python -m tests.gate.long_runs", description=__doc__)
    parser.add_argument("minutes", type=float, help="how long, 0 or more")
    parser.add_argument("names", nargs="*", metavar="TESTER", help=f"only some of: {', '.join(names)}")
    options = parser.parse_args(words)
    if not 0 <= options.minutes < math.inf:
        parser.error("the minutes must be 0 or more")
    if unknown := [name for name in options.names if name not in names]:
        parser.error(f"there is no tester {unknown[0]}; choose from: {', '.join(names)}")
    chosen = [tester for tester in testers if tester.name in (options.names or names)]
    able = []
    for tester in chosen:
        if lacking := needs.unmet(tester.needs):
            say(f"{tester.name} is left out: {lacking[0]}")
        else:
            able.append(tester)
    if not able or (able != chosen and os.environ.get("MINIRAFT_REQUIRE_ALL") == "1"):
        say("Nothing was run. Get what is missing, or name the testers that can do without it.")
        return 1
    return run(able, 60 * options.minutes)


if __name__ == "__main__":
    os.chdir(Path(__file__).parents[2])
    sys.exit(main(sys.argv[1:]))
