"""Compares a three-member cluster of miniraft with one of etcd under the same loads.

Needs Linux, h2load, wrk, and etcd on the PATH or in the directory MINIRAFT_REAL_ETCD. All servers listen on
127.0.0.1, keep their data in TMPDIR, and are stopped at the end. benchmarks/README.md explains the results.
"""

from __future__ import annotations

import argparse
import signal
import sys
import tempfile
from pathlib import Path
from typing import TYPE_CHECKING

from benchmarks.clusters import make_certificate
from benchmarks.comparison import COSTS, Comparison
from benchmarks.environment import (
    about,
    find_etcd,
    interrupt_on_signals,
    missing,
    print_progress,
    systems,
)
from benchmarks.loads import all_loads
from benchmarks.plot import plot
from benchmarks.results import MINIRAFT, Results
from benchmarks.table import markdown

if TYPE_CHECKING:
    from collections.abc import Sequence


def parse(arguments: Sequence[str] | None) -> argparse.Namespace:
    """Reads the command line."""
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--rounds", type=int, default=5, help="number of runs of each load (default 5)")
    parser.add_argument("--seconds", type=float, default=3.0, help="duration of each run (default 3)")
    parser.add_argument("--quick", action="store_true", help="one round of one second: a rough idea")
    parser.add_argument("--only", metavar="TEXT", action="append", help="only rows whose name contains this")
    parser.add_argument("--list", action="store_true", help="print the names of the rows")
    parser.add_argument("--no-etcd", action="store_true", help="leave out etcd")
    parser.add_argument("--against", metavar="COMMIT", help=f"also compare with this commit of {MINIRAFT}")
    parser.add_argument(
        "--shared-ports",
        action="store_true",
        help="serve gRPC and JSON on one port, etcd's default, which slows gRPC over TLS",
    )
    parser.add_argument("--json", type=Path, metavar="FILE", help="write all samples to this file")
    parser.add_argument("--plot", type=Path, metavar="FILE", help="draw the ratios to this SVG file")
    parser.add_argument(
        "--from", dest="source", type=Path, metavar="FILE", help="use results of --json, do not measure"
    )
    options = parser.parse_args(arguments)
    if options.quick:
        options.rounds, options.seconds = 1, 1.0
    if options.rounds < 1 or options.seconds < 0.5:
        parser.error("--rounds must be at least 1 and --seconds at least 0.5")
    return options


def choose(names: Sequence[str], texts: Sequence[str] | None) -> list[str]:
    """Returns the names that contain one of `texts`, or all names. `x` also matches `×`."""
    patterns = [text.lower().replace("×", "x") for text in texts or [""]]
    return [name for name in names if any(text in name.lower().replace("×", "x") for text in patterns)]


def run(options: argparse.Namespace, rows: Sequence[str]) -> tuple[Results, int]:
    """Runs the loads and cost measurements named in `rows`; returns the results and the exit status.

    After Ctrl-C, it returns the rounds that were completed.
    """
    etcd = None if options.no_etcd else find_etcd()
    if problem := missing(etcd, alone=options.no_etcd):
        raise SystemExit(problem)
    interrupt_on_signals()
    with tempfile.TemporaryDirectory(prefix="benchmark-programs-") as directory:
        certificate = make_certificate(Path(directory))
        make = systems(etcd, certificate, shared_ports=options.shared_ports, against=options.against)
        comparison = Comparison(make, options.seconds)
        ports = "; gRPC and JSON on shared ports" if options.shared_ports else ""
        extent = f"{options.rounds} × {options.seconds:g} s for each load{ports}"
        comparison.results.about = about(etcd, extent)
        try:
            loads = [load for load in all_loads() if load.name in rows]
            comparison.run(loads, [name for name in COSTS if name in rows], options.rounds)
        except KeyboardInterrupt:
            print_progress("interrupted; these are the completed rounds")
            return comparison.results, 128 + signal.SIGINT
    return comparison.results, 0


def main(arguments: Sequence[str] | None = None) -> int:
    """Runs the command; returns its exit status."""
    options = parse(arguments)
    rows = choose([*(load.name for load in all_loads()), *COSTS], options.only)
    if options.list or not rows:
        print("\n".join(rows) or "no row matches --only; --list prints all names")
        return 0 if rows else 2
    if options.source:
        try:
            results, status = Results.from_json(options.source.read_text()), 0
        except (OSError, ValueError) as error:
            raise SystemExit(f"{options.source}: {error}") from error
    else:
        results, status = run(options, rows)
    print(markdown(results), end="")
    if options.json:
        options.json.write_text(results.to_json())
    if options.plot:
        try:
            options.plot.write_text(plot(results))
        except ValueError as error:
            raise SystemExit(f"{options.plot}: {error}") from error
    return status


if __name__ == "__main__":
    sys.exit(main())
