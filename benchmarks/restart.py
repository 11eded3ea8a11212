"""Measures the restart of a follower that compares its data with that of the other members.

etcd runs with its own check turned on. Meanwhile a client sends gets and puts to the leader, which hashes its
data for the follower. Needs Linux, and etcd on the PATH or in the directory MINIRAFT_REAL_ETCD.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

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
from benchmarks.large import FLAGS, Client, Data
from benchmarks.loads import percentile
from benchmarks.measure import wait_until_quiet
from benchmarks.results import ETCD, Results
from benchmarks.table import markdown, short
from miniraft.pb.rpc_pb2 import PutRequest, RangeRequest

if TYPE_CHECKING:
    from collections.abc import Sequence

    from benchmarks.clusters import Cluster

_ETCDS_CHECK = "--experimental-initial-corrupt-check=true"
_PROBES = {"get": ("KV/Range", RangeRequest(key=b"probe")), "put": ("KV/Put", PutRequest(key=b"probe"))}
_PROBE_PAUSE_SECONDS = 0.02
_SLOWEST_SHARE = 0.95


def _probe(client: Client, is_over: threading.Event) -> dict[str, list[float]]:
    """Sends gets and puts in turn; returns their response times in ms."""
    times: dict[str, list[float]] = {name: [] for name in _PROBES}
    while not is_over.wait(_PROBE_PAUSE_SECONDS):
        for name, (method, request) in _PROBES.items():
            began = time.monotonic()
            client.call(method, request)
            times[name].append((time.monotonic() - began) * 1000)
    return times


def restart(cluster: Cluster) -> dict[str, float]:
    """Restarts a follower; returns the time until it serves, and the leader's response times meanwhile."""
    is_over = threading.Event()
    with closing(Client(cluster)) as client, ThreadPoolExecutor(1) as thread:
        probing = thread.submit(_probe, client, is_over)
        try:
            values = {"until it serves, s": cluster.restart_seconds()}
        finally:
            is_over.set()
        for name, times in probing.result().items():
            values[f"p95 of a {name} at the leader, ms"] = percentile(sorted(times), _SLOWEST_SHARE)
    return values


def _measure(title: str, clusters: Sequence[Cluster], rounds: int, results: Results) -> None:
    members = [process for cluster in clusters for process in cluster.process_ids()]
    for _ in range(rounds):
        rows: dict[str, dict[str, float]] = {}
        for cluster in clusters:
            wait_until_quiet(members)
            for name, value in restart(cluster).items():
                rows.setdefault(f"{title}: {name}", {})[cluster.name] = value
            members = [process for cluster in clusters for process in cluster.process_ids()]
        for name, values in rows.items():
            print_progress(f"  {name}: {' / '.join(map(short, values.values()))}")
            results.costs.setdefault(name, []).append(values)


def main(arguments: Sequence[str] | None = None) -> int:
    """Runs the command; returns its exit status."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.restart", description=__doc__)
    parser.add_argument("--rounds", type=int, default=3, help="number of restarts for each row (default 3)")
    parser.add_argument("--scale", type=float, default=1.0, help="share of the keys to write (default 1)")
    parser.add_argument("--against", metavar="COMMIT", help="also compare with this commit of miniraft")
    options = parser.parse_args(arguments)
    if options.rounds < 1 or options.scale <= 0:
        parser.error("--rounds must be at least 1, and --scale above 0")
    etcd = find_etcd()
    if problem := missing(etcd, tools=False):
        raise SystemExit(problem)
    interrupt_on_signals()
    small = Data(b"small", round(1_000_000 * options.scale), 64, 5000)
    pods = Data(b"registry/pods", round(100_000 * options.scale), 4152, 250)
    results = Results(about(etcd, f"{options.rounds} restarts for each row"))
    with tempfile.TemporaryDirectory(prefix="benchmark-programs-") as directory:
        make = systems(etcd, make_certificate(Path(directory)), flags=FLAGS, against=options.against)
        make[ETCD] = partial(make[ETCD], flags=(*FLAGS, _ETCDS_CHECK))  # type: ignore[call-arg]
        for data in small, pods:
            title = f"{data.keys:,} keys of {data.value_bytes:,} bytes"
            print_progress(title)
            with started(make) as clusters:
                for cluster in clusters:
                    with closing(Client(cluster)) as client:
                        client.write(data)
                _measure(title, clusters, options.rounds, results)
                for cluster in clusters:
                    cluster.compact()
                _measure(f"{title}, compacted", clusters, options.rounds, results)
    print(markdown(results), end="")
    return 0


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit("interrupted")
