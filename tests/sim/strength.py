"""Measures the simulator's strength: prints, for each planted bug, the first default seed that finds it.

A seed finds a bug if its run, with the options that `python -m miniraft.sim` generates for it, reports a
violation with the bug and none without it. A bug in healing gets `--self-heal`, one in defragmentation
`--auto-defragment`, and one in the comparison of data `--wrong-data`. Fails if one is not found.
"""

import argparse
import importlib
import sys
from concurrent.futures import ProcessPoolExecutor
from functools import cache, partial
from inspect import signature
from itertools import islice
from pathlib import Path
from statistics import median_high

import pytest

from miniraft.sim.options import Overrides, generate_options
from miniraft.sim.simulation import Simulation
from miniraft.sim.world import Violation
from tests.sim import planted


@cache
def planted_bugs():
    """Returns the tests that plant a bug, by the bug's name."""
    files = sorted(Path(__file__).parent.glob("test_planted_*.py"))
    modules = [importlib.import_module(f"tests.sim.{file.stem}") for file in files]
    return {
        name.removeprefix("test_"): test
        for module in modules
        for name, test in vars(module).items()
        if name.startswith("test_") and "monkeypatch" in signature(test).parameters
    }


def is_violated(seed, overrides=Overrides()):  # noqa: B008 (it is immutable)
    try:
        Simulation(seed, generate_options(seed, overrides)).run()
    except Violation:
        return True
    return False


is_violated_without_a_bug = cache(is_violated)


def finds(bug, seed):
    module = planted_bugs()[bug].__module__
    overrides = Overrides(
        self_heal="healing" in module,
        auto_defragment="defragmentation" in module,
        wrong_data="comparison" in module,
    )
    with pytest.MonkeyPatch.context() as monkeypatch:
        monkeypatch.setattr(planted, "search", lambda _texts, _options: None)
        planted_bugs()[bug](monkeypatch)
        is_reported = is_violated(seed, overrides)
    return is_reported and not is_violated_without_a_bug(seed, overrides)


def finding_seeds(bug, seeds, limit):
    return [*islice((seed for seed in seeds if finds(bug, seed)), limit)]


def main(arguments=None):
    parser = argparse.ArgumentParser(prog="python -m tests.sim.strength", description=__doc__)
    parser.add_argument("words", nargs="*", help="only the bugs with one of these in their name")
    parser.add_argument("--seed", type=int, default=1, help="the first seed (default 1)")
    parser.add_argument("--runs", type=int, default=100, help="number of seeds (default 100)")
    parser.add_argument("--count", action="store_true", help="run all seeds, and count those that find a bug")
    parser.add_argument("--processes", type=int, help="number of parallel runs (default: one per CPU)")
    parsed = parser.parse_args(arguments)
    bugs = [bug for bug in planted_bugs() if any(word in bug for word in parsed.words or [""])]
    if not bugs:
        parser.error(f"no planted bug has {' or '.join(parsed.words)} in its name")
    seeds = range(parsed.seed, parsed.seed + parsed.runs)
    search = partial(finding_seeds, seeds=seeds, limit=None if parsed.count else 1)
    firsts = []
    with ProcessPoolExecutor(parsed.processes) as processes:
        for bug, found in zip(bugs, processes.map(search, bugs), strict=True):
            first = f"seed {found[0]}" if found else "NOT FOUND"
            count = f"{len(found):4} of {len(seeds)}  " if parsed.count else ""
            print(f"{first:<11}{count}{bug.replace('_', ' ')}", flush=True)
            firsts += found[:1]
    summary = f"{len(firsts)} of {len(bugs)} planted bugs found within {len(seeds)} seeds"
    print(summary + (f": half of them by seed {median_high(firsts)}, all by {max(firsts)}" if firsts else ""))
    return int(len(firsts) < len(bugs))


if __name__ == "__main__":
    sys.exit(main())
