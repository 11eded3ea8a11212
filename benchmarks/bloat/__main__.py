"""Searches for bloat: workloads after which miniraft's database is larger than etcd's.

Generates workloads, ages one member of each system through rounds of writes and compactions, and prints the
worst ratios of the file's peak and of its size after a defragmentation. Needs etcd on the PATH or in
MINIRAFT_REAL_ETCD. benchmarks/README.md has the method.
"""

from __future__ import annotations

import argparse
import statistics
import sys
import tempfile
from operator import attrgetter
from pathlib import Path
from typing import TYPE_CHECKING

from benchmarks.bloat.aging import age
from benchmarks.bloat.workloads import NAMED, generate
from benchmarks.clusters import make_certificate
from benchmarks.environment import about, find_etcd, interrupt_on_signals, missing, print_progress, systems
from benchmarks.loads import LoadError

if TYPE_CHECKING:
    from collections.abc import Sequence

    from benchmarks.bloat.aging import Aged

_MAX_MEGABYTES = 1000


def parse(arguments: Sequence[str] | None) -> argparse.Namespace:
    """Reads the command line."""
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.bloat",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--workloads", type=int, default=100, help="number to generate (default 100)")
    parser.add_argument("--seed", type=int, default=1, help="seed of the first workload (default 1)")
    parser.add_argument("--only", nargs="+", metavar="SEED", help=f"just these seeds, or: {', '.join(NAMED)}")
    parser.add_argument("--megabytes", type=float, default=22, help="of a generated workload (default 22)")
    parser.add_argument("--worst", type=int, default=5, help="number of rows for each ratio (default 5)")
    options = parser.parse_args(arguments)
    if min(options.workloads, options.worst) < 1 or not 0 < options.megabytes <= _MAX_MEGABYTES:
        parser.error(f"--workloads and --worst must be at least 1, and --megabytes 0 to {_MAX_MEGABYTES}")
    if not all(name in NAMED or name.isdecimal() for name in options.only or ()):
        parser.error(f"--only takes seeds, or these names: {', '.join(NAMED)}")
    return options


def report(results: Sequence[Aged], worst: int) -> str:
    """Returns a Markdown table of the `worst` workloads by each size ratio, and a summary of all results."""
    by_peak = sorted(results, key=attrgetter("peak_ratio"))
    by_defragmented = sorted(results, key=attrgetter("defragmented_ratio"))
    lines = [
        "| peak: etcd / miniraft | MB | defragmented: etcd / miniraft | MB | seed | workload |",
        "|--:|--:|--:|--:|---|---|",
    ]
    for result in dict.fromkeys([*by_peak[:worst], *by_defragmented[:worst]]):
        peak = f"{result.peak_ratio:.2f} | {result.etcd.peak / 1e6:.1f} / {result.ours.peak / 1e6:.1f}"
        sizes = f"{result.etcd.defragmented / 1e6:.1f} / {result.ours.defragmented / 1e6:.1f}"
        workload = result.workload
        cells = f"{peak} | {result.defragmented_ratio:.2f} | {sizes} | {workload.name} | {workload.text}"
        lines.append(f"| {cells} |")
    estimates = [result.ours.in_use / result.ours.defragmented for result in results]
    lines += [
        f"\nThe peak: {_spread([result.peak_ratio for result in results])}",
        f"Defragmented: {_spread([result.defragmented_ratio for result in results])}",
        f"miniraft's size in use was {min(estimates):.2f} to {max(estimates):.2f} of its defragmented size.",
    ]
    return "\n".join(lines)


def _spread(ratios: Sequence[float]) -> str:
    return (
        f"worst {min(ratios):.2f}, median {statistics.median(ratios):.2f}; "
        f"no larger than etcd's in {sum(ratio >= 1 for ratio in ratios)} of {len(ratios)} workloads."
    )


def main(arguments: Sequence[str] | None = None) -> int:
    """Runs the command; returns its exit status."""
    options = parse(arguments)
    etcd = find_etcd()
    if problem := missing(etcd, tools=False):
        raise SystemExit(problem)
    interrupt_on_signals()
    names = options.only or [*map(str, range(options.seed, options.seed + options.workloads))]
    results: list[Aged] = []
    with tempfile.TemporaryDirectory(prefix="benchmark-certificate-") as directory:
        makers = systems(etcd, make_certificate(Path(directory)), size=1)
        for name in names:
            try:
                results.append(
                    result := age(NAMED.get(name) or generate(int(name), options.megabytes), makers)
                )
            except (LoadError, OSError) as error:
                raise SystemExit(f"workload {name}: {error}") from error
            ratios = f"peak {result.peak_ratio:.2f}, defragmented {result.defragmented_ratio:.2f}"
            print_progress(f"  {len(results)} of {len(names)}: {ratios}, workload {name}")
    print(about(etcd, "the size of the database", is_one_member=True), end="\n\n")
    print(report(results, options.worst))
    return 0


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit("interrupted")
