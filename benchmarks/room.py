"""Compares the size of miniraft's database with etcd's, for random values: `python -m benchmarks.room`.

For each size, a new cluster of each system gets the same puts. Random bytes cannot be compressed, so this is
the worst case for miniraft.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
from pathlib import Path
from random import Random
from typing import TYPE_CHECKING

import grpc

from benchmarks.clusters import make_certificate
from benchmarks.environment import about, find_etcd, interrupt_on_signals, missing, systems
from miniraft.pb.rpc_pb2 import HashRequest, PutRequest, RequestOp, TxnRequest

if TYPE_CHECKING:
    from benchmarks.clusters import Cluster

    UnaryUnary = grpc.UnaryUnaryMultiCallable[bytes, bytes]

# With those around a third, a half and the whole of a page, and of several, where one system rounds up.
SIZES = (
    10, 100, 700, 1000, 1350, 1950, 2050, 3000, 4000, 4200, 5000, 6000, 6200, 9000, 20_500, 132_000, 10**6,
)  # fmt: skip
_PAIR_BYTES = 60  # about what a pair takes without its value
_TXN_PUTS, _TXN_BYTES = 128, 1_000_000
_TIMEOUT_SECONDS = 60.0


def database_bytes(cluster: Cluster, value_bytes: int, count: int) -> int:
    """Puts `count` random values under new keys; returns the size of the leader's database afterwards."""
    leader, random = cluster.leader(), Random(value_bytes)
    at_once = max(1, min(_TXN_PUTS, _TXN_BYTES // (value_bytes + _PAIR_BYTES)))
    with grpc.insecure_channel(f"127.0.0.1:{cluster.ports[leader].grpc}") as channel:
        txn: UnaryUnary = channel.unary_unary("/etcdserverpb.KV/Txn")
        for first in range(0, count, at_once):
            numbers = range(first, min(first + at_once, count))
            puts = [
                PutRequest(key=b"/room/%08d" % number, value=random.randbytes(value_bytes))
                for number in numbers
            ]
            request = TxnRequest(success=[RequestOp(request_put=put) for put in puts])
            txn(request.SerializeToString(), timeout=_TIMEOUT_SECONDS)
        # Both systems commit before they hash.
        hashed: UnaryUnary = channel.unary_unary("/etcdserverpb.Maintenance/Hash")
        hashed(HashRequest().SerializeToString(), timeout=_TIMEOUT_SECONDS)
    return int(cluster.post(leader, "/v3/maintenance/status", {})["dbSize"])


def main() -> int:
    """Runs the command; returns its exit status."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.room", description=__doc__)
    parser.add_argument("--value-bytes", type=int, nargs="+", default=SIZES, metavar="N", help="the sizes")
    parser.add_argument("--megabytes", type=int, default=10, help="of data for each size (default 10)")
    options = parser.parse_args()
    if min(options.value_bytes) < 0 or max(options.value_bytes) > _TXN_BYTES or options.megabytes < 1:
        parser.error(f"--value-bytes takes 0 to {_TXN_BYTES}, and --megabytes at least 1")
    etcd = find_etcd()
    if problem := missing(etcd, tools=False):
        raise SystemExit(problem)
    interrupt_on_signals()
    print(about(etcd, f"{options.megabytes} MB of random values for each size"), end="\n\n")
    print("| value, bytes | values | miniraft, MB | etcd, MB | etcd / miniraft |\n|--:|--:|--:|--:|--:|")
    with tempfile.TemporaryDirectory(prefix="benchmark-certificate-") as directory:
        makers = systems(etcd, make_certificate(Path(directory)))
        for value_bytes in options.value_bytes:
            count, sizes = round(options.megabytes * 10**6 / (value_bytes + _PAIR_BYTES)), []
            for make in makers.values():
                with make() as cluster:
                    cluster.start()
                    sizes.append(database_bytes(cluster, value_bytes, count))
            ours, theirs = sizes
            cells = (
                f"{value_bytes:,} | {count:,} | {ours / 1e6:.1f} | {theirs / 1e6:.1f} | {theirs / ours:.2f}"
            )
            print(f"| {cells} |", flush=True)
    return 0


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit(130)
