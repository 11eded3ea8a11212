"""Searches for cliffs: requests on which miniraft spends much more CPU time than etcd.

Generates shapes of requests from the options of the API, sends each for a moment to three members of each
system, measures the worst again for longer, and prints the ten worst.

With --features, it times every feature through every interface instead, on one member. With --known, it
measures the gaps that earlier searches have found.

Needs Linux, and etcd on the PATH or in the directory MINIRAFT_REAL_ETCD. The method is in
benchmarks/cliffs/__init__.py, and that of --features and --known in benchmarks/README.md.
"""

from __future__ import annotations

import argparse
import statistics
import sys
import tempfile
from pathlib import Path
from typing import TYPE_CHECKING

from benchmarks.cliffs import features, known
from benchmarks.cliffs.keyspace import FOLDERS
from benchmarks.cliffs.search import Search, fill
from benchmarks.cliffs.shapes import generate
from benchmarks.clusters import make_certificate
from benchmarks.environment import (
    about,
    find_etcd,
    interrupt_on_signals,
    missing,
    print_progress,
    started,
    systems,
)
from benchmarks.loads import LoadError
from benchmarks.results import Results
from benchmarks.table import markdown

if TYPE_CHECKING:
    from collections.abc import Sequence

    from benchmarks.cliffs.search import Cost
    from benchmarks.cliffs.tasks import Task

_ROUNDS = 3  # of the second measurement
_FEATURE_KEYS = 20_000
_NO_TASK = "no task's name contains the text of --task"
_MIN_SCALE = 0.05  # below it, a task with the small input would make no call


def parse(arguments: Sequence[str] | None) -> argparse.Namespace:
    """Reads the command line."""
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.cliffs",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    kind = parser.add_mutually_exclusive_group()
    kind.add_argument("--features", action="store_true", help="time every feature through every interface")
    kind.add_argument("--known", action="store_true", help="measure the known gaps")
    parser.add_argument("--shapes", type=int, default=500, help="number of shapes to generate (default 500)")
    parser.add_argument("--seed", type=int, default=1, help="of the first shape, or of the data (default 1)")
    parser.add_argument("--only", type=int, nargs="+", metavar="SEED", help="measure just these shapes")
    parser.add_argument("--seconds", type=float, default=0.1, help="first run of a shape (default 0.1)")
    parser.add_argument("--worst", type=int, default=10, help="number of shapes to print (default 10)")
    parser.add_argument("--max-keys", type=int, default=100_000, help="leave out larger ranges: other shapes")
    tasks = parser.add_argument_group("with --features or --known")
    tasks.add_argument("--task", metavar="TEXT", action="append", help="only tasks whose name contains this")
    tasks.add_argument("--rounds", type=int, default=3, help="number of runs of each task (default 3)")
    tasks.add_argument("--scale", type=float, default=1.0, help="factor for the numbers of keys (default 1)")
    tasks.add_argument("--against", metavar="COMMIT", help="also compare with this commit")
    options = parser.parse_args(arguments)
    if options.rounds < 1 or options.scale < _MIN_SCALE:
        parser.error(f"--rounds must be at least 1, and --scale at least {_MIN_SCALE}")
    if options.against and not (options.known or options.features):
        parser.error("--against needs --features or --known")
    if options.task and not (options.known or options.features):
        parser.error("--task needs --features or --known")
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


def _search_shapes(options: argparse.Namespace, etcd: Path | None, certificate: Path) -> str:
    folders = [folder for folder in FOLDERS if folder.keys <= options.max_keys]
    with started(systems(etcd, certificate)) as clusters:
        print_progress(f"writing {sum(folder.keys for folder in folders):,} keys")
        filled = {fill(cluster, folders) for cluster in clusters}
        seeds = options.only or range(options.seed, options.seed + options.shapes)
        shapes = [generate(seed, folders, min(filled)) for seed in seeds]
        search = Search({cluster.name: cluster for cluster in clusters})
        first = search.measure(shapes, options.seconds, 1)
        print_progress("the worst again, for longer")  # among hundreds of short runs, some are unlucky
        suspects = [cost.shape for cost in first[: 2 * options.worst]]
        worst = search.measure(suspects, 3 * options.seconds, _ROUNDS)[: options.worst]
    return f"{about(etcd, 'CPU time of all members for one request')}\n\n{report(worst, first)}"


def _time_features(options: argparse.Namespace, etcd: Path | None, certificate: Path) -> str:
    tasks = _chosen(features.all_tasks(), options)
    if not tasks:
        raise SystemExit(_NO_TASK)
    keys = round(_FEATURE_KEYS * options.scale)
    make = systems(etcd, certificate, size=1, against=options.against)
    timings = features.time_features(make, tasks, keys, options.seed, options.rounds)
    value_bytes = features.value_bytes_of(options.seed)
    extent = f"CPU time with {keys // features.GROWTH:,} and {keys:,} keys of {value_bytes:,} bytes"
    return f"{about(etcd, extent, is_one_member=True)}\n\n{features.report(timings)}"


def _time_known(options: argparse.Namespace, etcd: Path | None, certificate: Path) -> str:
    groups = [
        (folder, chosen)
        for folder, tasks in known.known_tasks(options.scale)
        if (chosen := _chosen(tasks, options))
    ]
    if not groups:
        raise SystemExit(_NO_TASK)
    make = systems(etcd, certificate, size=1, against=options.against)
    costs = known.time_known(make, groups, options.rounds)
    return markdown(Results(about(etcd, "CPU time of a run in ms", is_one_member=True), costs=costs))


def _chosen(tasks: Sequence[Task], options: argparse.Namespace) -> list[Task]:
    return [task for task in tasks if any(text in task.name for text in options.task or [""])]


def main(arguments: Sequence[str] | None = None) -> int:
    """Runs the command; returns its exit status."""
    options = parse(arguments)
    etcd = find_etcd()
    if problem := missing(etcd, tools=False):
        raise SystemExit(problem)
    interrupt_on_signals()
    run = _search_shapes
    if options.features or options.known:
        run = _time_features if options.features else _time_known
    with tempfile.TemporaryDirectory(prefix="benchmark-programs-") as directory:
        try:
            print(run(options, etcd, make_certificate(Path(directory))))
        except LoadError as error:
            raise SystemExit(str(error)) from error
    return 0


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit("interrupted")
