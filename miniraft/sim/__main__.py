"""Simulates a cluster with one or more seeds. A failed run prints the command that replays it."""

from __future__ import annotations

import argparse
import os
import sys
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from multiprocessing import get_context
from pathlib import Path
from typing import TYPE_CHECKING

from miniraft.sim.options import Overrides, generate_options
from miniraft.sim.simulation import run_one

if TYPE_CHECKING:
    from collections.abc import Iterable


def main(arguments: list[str] | None = None) -> int:
    """Runs the simulations that the command line asks for. Returns 1 if any of them failed, else 0."""
    parser = argparse.ArgumentParser(prog="python -m miniraft.sim", description=__doc__)
    parser.add_argument("--seed", type=int, default=1, help="the random seed (default 1)")
    parser.add_argument("--runs", type=int, default=1, help="number of seeds, starting at --seed (default 1)")
    parser.add_argument("--processes", type=int, help="number of parallel runs (default: one per CPU)")
    parser.add_argument("--nodes", type=int, help="number of servers, 1 to 9 (default: random)")
    parser.add_argument("--seconds", type=int, help="virtual seconds with faults (default: random)")
    parser.add_argument(
        "--operators", type=int, help="clients that change the membership, 0 to 9 (default: random)"
    )
    parser.add_argument("--watches", type=int, help="number of watch clients, 0 to 100 (default: random)")
    parser.add_argument(
        "--self-heal",
        action="store_true",
        help="run pods with --self-heal, which are scaled and lose volumes",
    )
    parser.add_argument(
        "--auto-defragment",
        action="store_true",
        help="long runs with few faults, in which members take turns to defragment",
    )
    parser.add_argument(
        "--wrong-data", action="store_true", help="silently change a value, key or password on one member"
    )
    parser.add_argument("--trace", action="store_true", help="print every event")
    parsed = parser.parse_args(arguments)
    safety_ms = None if parsed.seconds is None else parsed.seconds * 1000
    overrides = Overrides(
        parsed.nodes,
        safety_ms,
        parsed.operators,
        parsed.watches,
        parsed.self_heal or None,
        parsed.auto_defragment or None,
        parsed.wrong_data or None,
    )
    try:
        generate_options(parsed.seed, overrides)
    except ValueError as error:
        parser.error(str(error))
    if parsed.processes is not None and parsed.processes < 1:
        parser.error(f"{parsed.processes} processes: at least 1 is needed")
    seeds = range(parsed.seed, parsed.seed + parsed.runs)
    if parsed.trace or 1 in (parsed.runs, parsed.processes):
        return _report(seeds, (run_one(seed, overrides, _print if parsed.trace else None) for seed in seeds))
    _prepare_workers()
    with ProcessPoolExecutor(parsed.processes, get_context("spawn")) as processes:
        return _report(seeds, processes.map(partial(run_one, overrides=overrides), seeds))


def _prepare_workers() -> None:
    """Makes worker processes import this copy of miniraft, and keeps the working directory off their path."""
    os.environ["PYTHONSAFEPATH"] = "1"
    packages = [index for index, entry in enumerate(sys.path) if entry.endswith("-packages")]
    sys.path.insert(min(packages, default=len(sys.path)), str(Path(__file__).parents[2]))


def _report(seeds: range, results: Iterable[tuple[bool, str]]) -> int:
    """Prints each result as it comes; returns the exit code."""
    failed = []
    for seed, (passed, summary) in zip(seeds, results, strict=True):
        _print(summary)
        if not passed:
            failed.append(str(seed))
    if failed and len(seeds) > 1:  # otherwise the output could end with a run that passed
        _print(f"{len(failed)} of {len(seeds)} runs FAILED; seeds: {', '.join(failed)}")
    return 1 if failed else 0


def _print(line: str) -> None:
    print(line, flush=True)


if __name__ == "__main__":
    sys.exit(main())
