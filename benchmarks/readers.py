"""How much memory do many large reads take at once? `python -m benchmarks.readers`.

Each reader has a connection of its own and lists 20 keys of 1 MB from the leader, all at the same time.
Meanwhile another client writes a small key again and again. Each row starts a new cluster, because the memory
is the peak of the leader's process since its start.
"""

from __future__ import annotations

import argparse
import re
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import TYPE_CHECKING

from google.protobuf.json_format import MessageToJson

from benchmarks import objects
from benchmarks.clusters import make_certificate, spawn
from benchmarks.environment import find_etcd, interrupt_on_signals, missing, systems
from benchmarks.results import ETCD
from miniraft.pb.rpc_pb2 import RangeRequest

if TYPE_CHECKING:
    from benchmarks.clusters import Cluster

_KEYS, _VALUE_BYTES = 20, 1_000_000
_LIST = RangeRequest(key=b"large/", range_end=b"large0")
_TIMEOUT_SECONDS = 600
_PAUSE_SECONDS = 0.02  # between two puts


def start_readers(cluster: Cluster, member: int, protocol: str, count: int) -> subprocess.Popen[str]:
    """Starts h2load, which discards the responses and so needs little memory itself."""
    body, ports = cluster.directory / "request", cluster.ports[member]
    if protocol == "JSON":
        body.write_text(MessageToJson(_LIST))
        options = ["--h1", f"http://127.0.0.1:{ports.json}/v3/kv/range"]
    else:
        message = _LIST.SerializeToString()
        body.write_bytes(b"\0" + len(message).to_bytes(4) + message)
        options = ["-H", "content-type: application/grpc", "-H", "te: trailers"]
        options.append(f"http://127.0.0.1:{ports.grpc}/etcdserverpb.KV/Range")
    command = ["h2load", f"-n{count}", f"-c{count}", f"-T{_TIMEOUT_SECONDS}", "-d", str(body), *options]
    return spawn(command, stdout=subprocess.PIPE)


def whole_responses(report: str, protocol: str) -> int:
    """Returns how many whole responses h2load has received. It takes gRPC errors for successes."""
    succeeded, received = re.search(r"(\d+) succeeded", report), re.search(r"\((\d+)\) data", report)
    if succeeded is None or received is None:
        raise RuntimeError(f"h2load has failed:\n{report}")
    value_bytes = _VALUE_BYTES * 4 // 3 if protocol == "JSON" else _VALUE_BYTES
    return min(int(succeeded[1]), int(received[1]) // (_KEYS * value_bytes))


def peak_megabytes(process_id: int) -> float:
    """Returns the largest resident memory that a process has had."""
    status = Path(f"/proc/{process_id}/status").read_text()
    return int(status.partition("VmHWM:")[2].split()[0]) * 1024 / 1e6


def measure(cluster: Cluster, protocol: str, count: int) -> bool:
    """Starts a cluster, runs `count` large reads at once beside a writer, and prints the row of results.

    Returns whether all reads and writes have succeeded.
    """
    cluster.start()
    leader = cluster.leader()
    for number in range(_KEYS):
        cluster.put(leader, b"large/%02d" % number, objects.value(number, _VALUE_BYTES), timeout_seconds=60)
    leader = cluster.leader()
    process_id = cluster.process_ids()[leader]
    before_megabytes, began = peak_megabytes(process_id), time.monotonic()
    readers = start_readers(cluster, leader, protocol, count)
    puts, failed_puts, slowest_seconds = 0, 0, 0.0
    while readers.poll() is None:
        puts, put_began = puts + 1, time.monotonic()
        try:
            cluster.put(leader, b"small", b"value", timeout_seconds=60)
        except OSError:
            failed_puts += 1
        slowest_seconds = max(slowest_seconds, time.monotonic() - put_began)
        time.sleep(_PAUSE_SECONDS)
    seconds = time.monotonic() - began
    answered = whole_responses(readers.communicate()[0], protocol)
    print(
        f"{cluster.name:9}{protocol:5}{answered:5} of {count:<5}{before_megabytes:9.0f}"
        f"{peak_megabytes(process_id):9.0f}{seconds:9.1f}{failed_puts:7} of {puts:<6}{slowest_seconds:9.2f}",
        flush=True,
    )
    return answered == count and not failed_puts


def main() -> int:
    """Runs the command; returns 0 if miniraft has answered every request."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.readers", description=__doc__)
    parser.add_argument("--readers", type=int, default=200, help="readers of miniraft (default 200)")
    parser.add_argument(
        "--etcd-readers",
        type=int,
        default=25,
        help="readers of etcd, whose memory grows by up to 140 MB with each (default 25; 0: without etcd)",
    )
    options = parser.parse_args()
    interrupt_on_signals()
    etcd = find_etcd() if options.etcd_readers else None
    if problem := missing(etcd, alone=not options.etcd_readers, tools=True):
        raise SystemExit(problem)
    print(f"{'':14}   answered   MB before  MB peak  seconds   failed puts  slowest put, s")
    has_failed = False
    with tempfile.TemporaryDirectory(prefix="benchmark-certificate-") as directory:
        for name, make in systems(etcd, make_certificate(Path(directory))).items():
            for protocol in ("gRPC", "JSON"):
                with make() as cluster:
                    count = options.etcd_readers if name == ETCD else options.readers
                    has_failed |= not measure(cluster, protocol, count) and name != ETCD
    return int(has_failed)


if __name__ == "__main__":
    sys.exit(main())
