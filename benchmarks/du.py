"""What does `etcdctl-py du` cost on a large keyspace, and what does a writer feel? `python -m benchmarks.du`.

The writer puts a key every 5 ms through the member that du reads: for ten seconds before, and meanwhile.
"""

from __future__ import annotations

import argparse
import json
import os
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import TYPE_CHECKING

from benchmarks.clusters import make_certificate, spawn
from benchmarks.environment import find_etcd, interrupt_on_signals, missing, systems
from miniraft.client import Client, put
from miniraft.progress import Progress

if TYPE_CHECKING:
    from collections.abc import Callable

    from benchmarks.clusters import Cluster

_BATCH, _VALUE_BYTES = 125, 100
_QUIET_SECONDS, _PAUSE_SECONDS = 10.0, 0.005


def fill(client: Client, count: int) -> None:
    """Writes keys in 50 folders."""
    with Progress("Writing the keys") as progress:
        for first in range(0, count, _BATCH):
            numbers = range(first, min(first + _BATCH, count))
            client.transaction(then=[put(f"/app{n % 50}/{n:08}", bytes(_VALUE_BYTES)) for n in numbers])
            progress(numbers.stop, count)


def p99_ms(client: Client, is_over: Callable[[], bool]) -> float:
    """Writes until told to stop; returns the 99th percentile of the time of a put."""
    taken: list[float] = []
    while not is_over() or len(taken) < 2:
        began = time.perf_counter()
        client.put("writer", "value")
        taken.append(time.perf_counter() - began)
        time.sleep(_PAUSE_SECONDS)
    return 1000 * statistics.quantiles(taken, n=100, method="inclusive")[-1]


def measure(cluster: Cluster, count: int) -> None:
    """Prints one row."""
    cluster.start()
    address = f"127.0.0.1:{cluster.ports[cluster.leader()].grpc}"
    with Client(address, timeout=120) as client:
        fill(client, count)
        quiet_until = time.monotonic() + _QUIET_SECONDS
        before_ms = p99_ms(client, lambda: time.monotonic() > quiet_until)
        began = time.monotonic()
        command = [sys.executable, "-m", "etcdctl_py", f"--endpoints={address}", "du", "/app", "-w=json"]
        du = spawn(command, stdout=subprocess.PIPE)
        flags = os.WEXITED | os.WNOHANG | os.WNOWAIT
        during_ms = p99_ms(client, lambda: os.waitid(os.P_PID, du.pid, flags) is not None)
    seconds, used = time.monotonic() - began, os.wait4(du.pid, 0)[2]
    keys = json.loads(du.communicate()[0])["total"]["keys"]
    print(
        f"{cluster.name:9}{keys:10}{seconds:9.1f}{used.ru_utime + used.ru_stime:13.1f}"
        f"{used.ru_maxrss * 1024 / 1e6:9.0f}{before_ms:16.1f}{during_ms:9.1f}",
        flush=True,
    )


def main() -> None:
    """Runs the command."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.du", description=__doc__)
    parser.add_argument("--keys", type=int, default=1_000_000, help="number of keys (default 1000000)")
    count = parser.parse_args().keys
    interrupt_on_signals()
    etcd = find_etcd()
    if problem := missing(etcd, alone=False, tools=False):
        raise SystemExit(problem)
    print(f"{'':9}      keys  seconds  processor s  MB peak  p99 ms: before   during")
    with tempfile.TemporaryDirectory(prefix="benchmark-certificate-") as folder:
        for make in systems(etcd, make_certificate(Path(folder))).values():
            with make() as cluster:
                measure(cluster, count)


if __name__ == "__main__":
    main()
