"""What does `miniraft du` cost on a large keyspace, and what does a writer feel? `python -m benchmarks.du`.

The writer puts a key every 5 ms through the member that du reads: for ten seconds before, and meanwhile.
Its p99 is in ms. "member s" is that member's CPU time, "others" the load from other programs.
"""

from __future__ import annotations

import argparse
import json
import os
import shlex
import statistics
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from benchmarks import machine
from benchmarks.clusters import make_certificate, spawn
from benchmarks.environment import find_etcd, interrupt_on_signals, missing, systems
from miniraft.client import Client, put
from miniraft.common.progress import Progress

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from benchmarks.clusters import Cluster

_BATCH, _VALUE_BYTES, _WRITERS = 125, 100, 8
_QUIET_SECONDS, _PAUSE_SECONDS = 10.0, 0.005
_COLUMNS = ("seconds", "du cpu s", "member s", "MB peak", "p99 before", "p99 during", "ratio", "others %")


def fill(client: Client, count: int) -> None:
    """Writes keys in 50 folders."""

    def write(first: int) -> int:
        numbers = range(first, min(first + _BATCH, count))
        puts = [put(f"/app{n % 50}/{n:08}", bytes(_VALUE_BYTES)) for n in numbers]
        client.idempotent().transaction(then=puts)
        return numbers.stop

    with Progress("Writing the keys") as progress, ThreadPoolExecutor(_WRITERS) as threads:
        for done in threads.map(write, range(0, count, _BATCH)):
            progress(done, count)


def p99_ms(client: Client, is_over: Callable[[], bool]) -> float:
    """Writes until told to stop; returns the 99th percentile of the time of a put."""
    taken: list[float] = []
    while not is_over() or len(taken) < 2:
        began = time.perf_counter()
        client.put("writer", "value")
        taken.append(time.perf_counter() - began)
        time.sleep(_PAUSE_SECONDS)
    return 1000 * statistics.quantiles(taken, n=100, method="inclusive")[-1]


class Round(NamedTuple):
    """The results of one run of du."""

    keys: int
    seconds: float
    cpu_seconds: float
    member_seconds: float  # of the member that is read, with its work for the writer
    peak_mb: float
    before_ms: float
    during_ms: float
    ratio: float
    other_percent: float  # of the machine, used by other programs


def run_once(client: Client, address: str, members: list[int]) -> Round:
    """Runs `du` once at `address`, and measures its time, its memory and a concurrent writer's latency.

    `members` are process ids, first that of the member at `address`.
    """
    quiet_until = time.monotonic() + _QUIET_SECONDS
    before_ms = p99_ms(client, lambda: time.monotonic() > quiet_until)
    command = [sys.executable, "-m", "etcdctl_py", f"--endpoints={address}", "du", "/app", "-w=json"]
    command.append("--command-timeout=2m")  # as the writer's: a busy machine must not end the run
    du = spawn(command, stdout=subprocess.PIPE)
    own = [*members, du.pid, os.getpid()]
    began = machine.read(own)
    flags = os.WEXITED | os.WNOHANG | os.WNOWAIT
    during_ms = p99_ms(client, lambda: os.waitid(os.P_PID, du.pid, flags) is not None)
    used = machine.between(began, machine.read(own))
    _, status, resources = os.wait4(du.pid, 0)
    if status:
        raise RuntimeError(f"this has failed: {shlex.join(command)}")
    return Round(
        json.loads(du.communicate()[0])["total"]["keys"],
        used.elapsed_seconds,
        resources.ru_utime + resources.ru_stime,
        used.processes[members[0]],
        resources.ru_maxrss * 1024 / 1e6,
        before_ms,
        during_ms,
        during_ms / before_ms,
        100 * used.other_load,
    )


def measure(cluster: Cluster, count: int, rounds: int) -> None:
    """Starts a cluster, writes `count` keys, and runs `du` in each round. Prints the runs and medians."""
    cluster.start()
    leader, ids = cluster.leader(), cluster.process_ids()
    address = f"127.0.0.1:{cluster.ports[leader].grpc}"
    found = []
    with Client(address, timeout=120) as client:
        fill(client, count)
        for _ in range(rounds):
            found.append(run_once(client, address, ids[leader:] + ids[:leader]))
            _print_row(cluster.name, found[-1])
    _print_row("median", [statistics.median(column) for column in zip(*found, strict=True)])


def _print_row(name: str, values: Sequence[float]) -> None:
    print(f"{name:9}{values[0]:9.0f}", *(f"{value:10.1f}" for value in values[1:]), flush=True)


def main() -> None:
    """Runs the command."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.du", description=__doc__)
    parser.add_argument("--keys", type=int, default=1_000_000, help="number of keys (default 1000000)")
    parser.add_argument("--rounds", type=int, default=5, help="runs of du on each system (default 5)")
    arguments = parser.parse_args()
    if min(arguments.keys, arguments.rounds) < 1:
        parser.error("--keys and --rounds must be at least 1")
    interrupt_on_signals()
    etcd = find_etcd()
    if problem := missing(etcd, alone=False, tools=False):
        raise SystemExit(problem)
    print(f"{'keys':>18}", *(f"{name:>10}" for name in _COLUMNS))
    with tempfile.TemporaryDirectory(prefix="benchmark-certificate-") as directory:
        for make in systems(etcd, make_certificate(Path(directory))).values():
            with make() as cluster:
                measure(cluster, arguments.keys, arguments.rounds)


if __name__ == "__main__":
    main()
