"""Searches for cliffs: requests on which miniraft spends much more CPU time than etcd.

Generates shapes of requests from the options of the API, sends each for a moment to three members of each
system, measures the worst again for longer, and prints the ten worst. Needs Linux, and etcd on the PATH or in
the directory MINIRAFT_REAL_ETCD. benchmarks/README.md has the method.
"""

from __future__ import annotations

import argparse
import statistics
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path
from typing import TYPE_CHECKING

from benchmarks.cliffs.keyspace import FOLDERS
from benchmarks.cliffs.search import Search, fill
from benchmarks.cliffs.shapes import generate
from benchmarks.clusters import make_certificate
from benchmarks.environment import about, find_etcd, interrupt_on_signals, missing, print_progress, systems
from benchmarks.loads import LoadError

if TYPE_CHECKING:
    from collections.abc import Sequence

    from benchmarks.cliffs.search import Cost

_ROUNDS = 3  # of the second measurement


def parse(arguments: Sequence[str] | None) -> argparse.Namespace:
    """Reads the command line."""
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.cliffs",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--shapes", type=int, default=500, help="number of shapes to generate (default 500)")
    parser.add_argument("--seed", type=int, default=1, help="seed of the first shape (default 1)")
    parser.add_argument("--only", type=int, nargs="+", metavar="SEED", help="measure just these shapes")
    parser.add_argument("--seconds", type=float, default=0.1, help="first run of a shape (default 0.1)")
    parser.add_argument("--worst", type=int, default=10, help="number of shapes to print (default 10)")
    parser.add_argument("--max-keys", type=int, default=100_000, help="leave out larger ranges: other shapes")
    options = parser.parse_args(arguments)
    if min(options.shapes, options.worst) < 1 or not 0 < options.seconds <= 60:
        parser.error("--shapes and --worst must be at least 1, and --seconds above 0 and at most 60")
    if options.max_keys < FOLDERS[0].keys:
        parser.error(f"--max-keys must be at least {FOLDERS[0].keys}")
    return options


def report(worst: Sequence[Cost], first: Sequence[Cost]) -> str:
    """Returns a Markdown table of the `worst` shapes, and a summary of `first`, the costs of all shapes."""
    lines = ["| etcd / miniraft | miniraft, µs | etcd, µs | seed | shape |", "|---|---|---|---|---|"]
    for cost in worst:
        times = f"{cost.ours_us:,.0f} | {cost.etcd_us:,.0f}"
        lines.append(f"| {cost.ratio:.2f} | {times} | {cost.shape.seed} | {cost.shape.text} |")
    ratios = [cost.ratio for cost in first]
    lines.append(
        f"\nOf {len(ratios)} shapes, {sum(ratio >= 1 for ratio in ratios)} took miniraft no more CPU "
        f"time than etcd; the median ratio is {statistics.median(ratios):.2f}."
    )
    return "\n".join(lines)


def main(arguments: Sequence[str] | None = None) -> int:
    """Runs the command; returns its exit status."""
    options = parse(arguments)
    etcd = find_etcd()
    if problem := missing(etcd, tools=False):
        raise SystemExit(problem)
    interrupt_on_signals()
    folders = [folder for folder in FOLDERS if folder.keys <= options.max_keys]
    with ExitStack() as stack:
        certificate = make_certificate(Path(stack.enter_context(tempfile.TemporaryDirectory())))
        clusters = {name: stack.enter_context(make()) for name, make in systems(etcd, certificate).items()}
        for name, cluster in clusters.items():
            print_progress(f"{name}: writing {sum(folder.keys for folder in folders):,} keys")
            cluster.start()
        filled = {fill(cluster, folders) for cluster in clusters.values()}
        seeds = options.only or range(options.seed, options.seed + options.shapes)
        shapes = [generate(seed, folders, min(filled)) for seed in seeds]
        search = Search(clusters)
        try:
            first = search.measure(shapes, options.seconds, 1)
            print_progress("the worst again, for longer")  # among hundreds of short runs, some are unlucky
            suspects = [cost.shape for cost in first[: 2 * options.worst]]
            worst = search.measure(suspects, 3 * options.seconds, _ROUNDS)[: options.worst]
        except LoadError as error:
            raise SystemExit(str(error)) from error
    print(f"{about(etcd, 'CPU time of all members for one request')}\n\n{report(worst, first)}")
    return 0


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit("interrupted")
