"""The way back from a full database. `python -m benchmarks.bloat.full`.

Fills three members to NOSPACE by rewriting keys with random values, so that a third of the data is live. Then
runs the three steps that miniraft's log prints, with the real etcdctl, while a client reads from each member.
Needs etcd and etcdctl, and about five times the quota of disk.
"""

from __future__ import annotations

import argparse
import base64
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from itertools import count
from pathlib import Path
from random import Random
from threading import Event
from typing import TYPE_CHECKING

from benchmarks.cliffs.sender import Sender
from benchmarks.clusters import make_certificate
from benchmarks.environment import about, find_etcd, interrupt_on_signals, missing, print_progress, systems
from benchmarks.loads import LoadError
from benchmarks.open import bytes_of
from benchmarks.results import ETCD
from miniraft.pb.rpc_pb2 import PutRequest, RequestOp, TxnRequest

if TYPE_CHECKING:
    from benchmarks.clusters import Cluster

_VALUE_BYTES, _TXN_PUTS, _ROUND_TXNS = 1000, 128, 16
_SAMPLE_SECONDS = 0.05
_READ_TIMEOUT_SECONDS = 600
_KEY = b"/objects/%08d"


def fill(cluster: Cluster, quota_bytes: int) -> None:
    """Writes until the alarm is raised. Raises LoadError if a write fails for another reason."""
    random, keys = Random(1), quota_bytes // 3 // _VALUE_BYTES
    with closing(Sender(cluster.ports[cluster.leader()].grpc, 1)) as sender:
        for first in count(0, _TXN_PUTS * _ROUND_TXNS):
            requests = []
            for start in range(first, first + _TXN_PUTS * _ROUND_TXNS, _TXN_PUTS):
                is_new = start < keys
                numbers = range(start, start + _TXN_PUTS) if is_new else random.sample(range(keys), _TXN_PUTS)
                puts = [
                    PutRequest(key=_KEY % number, value=random.randbytes(_VALUE_BYTES)) for number in numbers
                ]
                requests.append(TxnRequest(success=[RequestOp(request_put=put) for put in puts]))
            try:
                sender.repeat([requests], 0)
            except LoadError:
                if cluster.post(0, "/v3/maintenance/alarm", {}).get("alarms"):
                    return
                raise
            if first % (64 * _TXN_PUTS * _ROUND_TXNS) == 0:
                print_progress(f"  {cluster.name}: {file_bytes(cluster) / quota_bytes:.0%} of the quota")


def file_bytes(cluster: Cluster) -> int:
    """Returns the size of the largest database."""
    return max(int(cluster.post(member, "/v3/maintenance/status", {})["dbSize"]) for member in range(3))


def read_until(cluster: Cluster, member: int, is_over: Event) -> float:
    """Reads one key repeatedly until `is_over`; returns the slowest read's seconds, including retries."""
    request, slowest_seconds = {"key": base64.b64encode(_KEY % 0).decode()}, 0.0
    asked_at = time.monotonic()
    while not is_over.wait(_SAMPLE_SECONDS):
        with suppress(OSError):
            cluster.post(member, "/v3/kv/range", request, _READ_TIMEOUT_SECONDS)
            slowest_seconds = max(slowest_seconds, time.monotonic() - asked_at - _SAMPLE_SECONDS)
            asked_at = time.monotonic()
    return max(slowest_seconds, time.monotonic() - asked_at - _SAMPLE_SECONDS)


def peaks_until(cluster: Cluster, is_over: Event) -> tuple[int, int]:
    """Returns the most disk and allocated memory that one member has needed, with its child processes."""
    disk_bytes = memory_bytes = 0
    while not is_over.wait(_SAMPLE_SECONDS):
        for number, process in enumerate(cluster.process_ids()):
            with suppress(OSError):  # a file or a child has just gone
                files = (cluster.directory / f"m{number}").rglob("*")
                disk_bytes = max(disk_bytes, sum(file.stat().st_blocks * 512 for file in files))
                lists = Path(f"/proc/{process}/task").glob("*/children")
                family = [
                    str(process),
                    *(child for listing in lists for child in listing.read_text().split()),
                ]
                statuses = [Path(f"/proc/{pid}/status").read_text() for pid in family]
                memory_bytes = max(memory_bytes, sum(bytes_of("RssAnon", status) for status in statuses))
    return disk_bytes, memory_bytes


def recover(cluster: Cluster, etcdctl: Path) -> str:
    """Compacts, defragments, disarms the alarm and puts a key, while clients read from each member.

    Returns the times and sizes as cells of a Markdown row. Raises CalledProcessError.
    """
    steps = (
        f"compact {cluster.revision()}",
        "defrag --command-timeout=30m",
        "alarm disarm",
        "put recovered yes",
    )
    # Not `defrag --cluster`, which would visit each member at both of its client URLs.
    command = [str(etcdctl), "--endpoints=" + ",".join(f"127.0.0.1:{ports.grpc}" for ports in cluster.ports)]
    before_bytes, is_over = file_bytes(cluster), Event()
    with ThreadPoolExecutor(4) as threads:
        readers = [threads.submit(read_until, cluster, member, is_over) for member in range(3)]
        peaks = threads.submit(peaks_until, cluster, is_over)
        began = time.monotonic()
        try:
            for step in steps:
                print_progress(f"  {cluster.name}: etcdctl {step}")
                subprocess.run([*command, *step.split()], check=True, stdout=sys.stderr)
        finally:
            seconds = time.monotonic() - began
            is_over.set()
    sizes = " | ".join(
        f"{size / 1e6:,.0f} MB" for size in (before_bytes, file_bytes(cluster), *peaks.result())
    )
    return f"{seconds:.0f} s | {max(reader.result() for reader in readers):.1f} s | {sizes}"


def main() -> int:
    """Measures the recovery from a full database, prints a Markdown table, and returns the exit status."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--quota-mebibytes", type=int, default=2048, help="(default 2048, as in a member)")
    parser.add_argument("--no-etcd", action="store_true", help="measure only miniraft")
    options = parser.parse_args()
    etcd, quota_bytes = find_etcd(), options.quota_mebibytes << 20
    if etcd is None:
        raise SystemExit(missing(etcd, tools=False))
    interrupt_on_signals()
    print(about(etcd, "from NOSPACE to the next put"), end="\n\n")
    print("| system | time | slowest read | file before | file after | most disk | most memory |")
    print("|---" * 7 + "|")
    with tempfile.TemporaryDirectory(prefix="benchmark-certificate-") as directory:
        makers = systems(
            etcd, make_certificate(Path(directory)), flags=[f"--quota-backend-bytes={quota_bytes}"]
        )
        if options.no_etcd:
            del makers[ETCD]
        for name, make in makers.items():
            with make() as cluster:
                cluster.start()
                fill(cluster, quota_bytes)
                print(f"| {name} | {recover(cluster, etcd.with_name('etcdctl'))} |", flush=True)
    return 0


if __name__ == "__main__":
    sys.exit(main())
