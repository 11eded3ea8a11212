"""Compares miniraft with etcd on slow links between the members, and the memory that a snapshot takes.

Needs Linux with user namespaces, /dev/net/tun, iproute2, and etcd on the PATH or in the directory
MINIRAFT_REAL_ETCD. Everything runs in private network namespaces. Exits with 1 if miniraft misses a target.
"""

from __future__ import annotations

import argparse
import math
import os
import shutil
import sys
import tempfile
from contextlib import ExitStack
from itertools import product
from pathlib import Path

from benchmarks.clusters import make_certificate
from benchmarks.environment import about, find_etcd, interrupt_on_signals, missing
from benchmarks.links.memory import snapshot_megabytes
from benchmarks.links.network import Network, Shape
from benchmarks.links.scenario import CATCH_UP_LIMIT_SECONDS, Outcome, measure
from benchmarks.results import ETCD, MINIRAFT

_MAX_TIME_RATIO = 1.25
_MAX_SNAPSHOT_MEGABYTES = 100
_COLUMNS = {  # title and decimals, by field of Outcome
    "elections": ("elections", 0),
    "failures": ("failed requests", 0),
    "written_mbit_per_second": ("written, Mbit/s", 1),
    "leader_read_ms": ("get at the leader, ms", 0),
    "follower_read_ms": ("get at a follower, ms", 0),
    "catch_up_read_ms": ("get during catch-up, ms", 0),
    "catch_up_seconds": ("catch-up, s", 1),
}


def parse() -> argparse.Namespace:
    """Reads the command line."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.links", description=__doc__)
    parser.add_argument("--mbit", type=int, nargs="*", default=[5, 20, 100], help="bandwidths, in Mbit/s")
    parser.add_argument("--ms", type=int, nargs="+", default=[2, 30, 150], help="round-trip times")
    parser.add_argument("--seconds", type=float, default=4, help="of bulk writes on each link (default 4)")
    parser.add_argument("--snapshot", type=int, default=300, metavar="MB", help="0: none (default 300)")
    parser.add_argument("--in-namespace", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if min([*options.mbit, options.seconds]) <= 0 or min(*options.ms, options.snapshot) < 0:
        parser.error("--mbit and --seconds must be positive, --ms and --snapshot not negative")
    return options


def missed_targets(ours: Outcome, etcds: Outcome) -> list[str]:
    """Returns the titles of the columns in which miniraft misses its target."""
    missed = ["elections"] if ours.elections else []
    if ours.failures > etcds.failures:
        missed.append("failures")
    times = [name for name in _COLUMNS if name.endswith(("_ms", "_seconds"))]
    missed += [name for name in times if getattr(ours, name) > _MAX_TIME_RATIO * getattr(etcds, name)]
    return [_COLUMNS[name][0] for name in missed]


def _print_row(*cells: str) -> None:
    print("|", " | ".join(cells), "|", flush=True)


def _cell(name: str, *outcomes: Outcome) -> str:
    values = [getattr(outcome, name) for outcome in outcomes]
    return " / ".join("-" if value == math.inf else f"{value:.{_COLUMNS[name][1]}f}" for value in values)


def main() -> int:
    """Runs the command; returns its exit status."""
    options = parse()
    etcd = find_etcd()
    if problem := missing(etcd, tools=False):
        raise SystemExit(problem)
    if not all(map(shutil.which, ("ip", "unshare", "nsenter"))):
        raise SystemExit("To run this benchmark: apt-get install iproute2 util-linux")
    if not options.in_namespace:
        again = [sys.executable, "-m", "benchmarks.links", "--in-namespace", *sys.argv[1:]]
        os.execvp("unshare", ["unshare", "--map-root-user", "--net", *again])
    interrupt_on_signals()
    commands = {MINIRAFT: [sys.executable, "-m", "miniraft"], ETCD: [str(etcd)]}
    congestion_control = Path("/proc/sys/net/ipv4/tcp_congestion_control").read_text().strip()
    print(about(etcd, f"{options.seconds:g} s of writes on each link, TCP with {congestion_control}"))
    print(f"Each cell is {MINIRAFT} / {ETCD}. A catch-up beyond {CATCH_UP_LIMIT_SECONDS:g} s is a dash.\n")
    _print_row("link", *(title for title, _ in _COLUMNS.values()))
    _print_row(*["---"] * (1 + len(_COLUMNS)))
    missed = []
    with ExitStack() as resources:
        network = Network(resources)
        for mbit, round_trip_ms in product(options.mbit, options.ms):
            shape = Shape(mbit, round_trip_ms)
            ours, etcds = (measure(command, network, shape, options.seconds) for command in commands.values())
            link = f"{mbit} Mbit/s, {round_trip_ms} ms"
            _print_row(link, *(_cell(name, ours, etcds) for name in _COLUMNS))
            missed += [f"{link}: {title}" for title in missed_targets(ours, etcds)]
    print()
    if options.snapshot:
        with tempfile.TemporaryDirectory(prefix="benchmark-links-") as directory:
            certificate = make_certificate(Path(directory))
            for name, command in commands.items():
                sender, receiver = snapshot_megabytes(name, command, certificate, options.snapshot)
                growth = f"{sender:.0f} MB to the sender and {receiver:.0f} MB to the receiver"
                print(f"{name}: a snapshot of {options.snapshot} MB adds {growth}.", flush=True)
                if name == MINIRAFT and max(sender, receiver) > _MAX_SNAPSHOT_MEGABYTES:
                    missed.append("memory for a snapshot")
    print("\n".join(f"Missed: {target}" for target in missed) or "All targets are met.")
    return 1 if missed else 0


if __name__ == "__main__":
    sys.exit(main())
