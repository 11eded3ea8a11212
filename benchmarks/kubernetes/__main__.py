"""Compares miniraft with etcd under the load of the largest cluster that Kubernetes supports.

Three API servers keep 5,000 nodes and 150,000 pods in each system: first at Kubernetes's rate, then as fast
as the system can go. The exit status is 1 if a system gave a wrong result or did not finish.
"""

from __future__ import annotations

import argparse
import gc
import signal
import sys
from pathlib import Path

from benchmarks.environment import about, find_etcd, interrupt_on_signals, missing, print_progress
from benchmarks.kubernetes.plot import plot
from benchmarks.kubernetes.report import Report, markdown
from benchmarks.kubernetes.run import RunError, compare
from benchmarks.kubernetes.schedule import COMPACTION_SECONDS, Size


def parse(arguments: list[str] | None) -> argparse.Namespace:
    """Returns the options. Exits if they are not valid."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.kubernetes", description=__doc__)
    add = parser.add_argument
    add("--scale", type=float, default=1.0, help="share of the nodes, pods and rates, 0.001 to 1 (default 1)")
    add(
        "--seconds",
        type=int,
        default=COMPACTION_SECONDS,
        help=f"length of a run, which is also the compaction interval (default {COMPACTION_SECONDS})",
    )
    add("--rounds", type=int, default=3, help="runs of each system at each rate (default 3)")
    add("--no-etcd", action="store_true", help="measure only miniraft")
    add("--json", type=Path, metavar="FILE", help="write all results to this file")
    add("--plot", type=Path, metavar="FILE", help="draw the results as SVG")
    add("--from", type=Path, metavar="FILE", dest="source", help="read a file of --json instead of measuring")
    options = parser.parse_args(arguments)
    if not 0.001 <= options.scale <= 1:
        parser.error(f"--scale must be from 0.001 to 1, not {options.scale:g}")
    if options.seconds < 1 or options.rounds < 1:
        parser.error("--seconds and --rounds must be at least 1")
    if options.plot and options.no_etcd:
        parser.error("--plot draws ratios to etcd; leave out --no-etcd")
    for file in (options.json, options.plot):
        if file and (file.is_dir() or not file.parent.is_dir()):
            parser.error(f"cannot write {file}; name a file in a directory that exists")
    return options


def describe(size: Size) -> str:
    """Says what the load is, and where it differs from Kubernetes's."""
    text = (
        f"{size.nodes:,} nodes, {size.pods:,} pods of which {size.pods_per_second:g} a second are replaced, "
        f"{size.events:,} events. A compaction every {size.interval_seconds:g} s"
    )
    if size.interval_seconds == COMPACTION_SECONDS:
        return f"{text}."
    listed = min(size.pods, size.pod_pages * size.pod_page)
    return f"{text} instead of Kubernetes's {COMPACTION_SECONDS} s, and a list of {listed:,} pods as often."


def measure(options: argparse.Namespace) -> tuple[Report, int]:
    """Runs the comparison; returns the report of the completed rounds, and the exit status."""
    etcd = None if options.no_etcd else find_etcd()
    if problem := missing(etcd, alone=options.no_etcd, tools=False):
        raise SystemExit(f"{problem}; or measure only miniraft, with --no-etcd")
    size = Size(options.scale, options.seconds)
    extent = f"{options.rounds} round{'s' * (options.rounds > 1)} of {options.seconds} s"
    report = Report(about(etcd, extent), describe(size))
    interrupt_on_signals()
    gc.disable()  # a collection among a million objects would count as the servers' latency
    try:
        compare(etcd, size, options.rounds, report)
    except KeyboardInterrupt:
        print_progress("interrupted; these are the completed rounds")
        return report, 128 + signal.SIGINT
    except RunError as error:
        print_progress(f"{error}\nThese are the completed rounds.")
        return report, 1
    return report, int(any(faults.wrong for faults in report.faults.values()))


def main(arguments: list[str] | None = None) -> int:
    """Runs the command; returns its exit status."""
    options = parse(arguments)
    if options.source:
        try:
            report, status = Report.from_json(options.source.read_text()), 0
        except (OSError, ValueError) as error:
            raise SystemExit(f"cannot read {options.source}: {error}") from None
    else:
        report, status = measure(options)
    print(markdown(report), end="")
    try:
        if options.json:
            options.json.write_text(report.to_json())
        if options.plot:
            options.plot.write_text(plot(report))
    except (OSError, ValueError) as error:
        print_progress(str(error))
        return status or 1
    return status


if __name__ == "__main__":
    sys.exit(main())
