"""Compares miniraft with etcd on large data: `python -m benchmarks.large`.

The data is 200,000 keys of 1 KB, as in a large Kubernetes cluster, and a million small ones. Both systems
run at the same time, and each operation is measured on one after the other.
"""

from __future__ import annotations

import argparse
import signal
import sys
import tempfile
import threading
import time
from collections import deque
from contextlib import ExitStack, closing
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import grpc

from benchmarks.clusters import make_certificate
from benchmarks.environment import about, find_etcd, interrupt_on_signals, missing, print_progress, systems
from benchmarks.measure import wait_until_quiet
from benchmarks.objects import value as object_value
from benchmarks.results import Results
from benchmarks.table import markdown, short
from miniraft.pb.rpc_pb2 import (
    DefragmentRequest,
    PutRequest,
    RangeRequest,
    RequestOp,
    SnapshotRequest,
    StatusRequest,
    TxnRequest,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from google.protobuf.message import Message

    from benchmarks.clusters import Cluster

    UnaryUnary = grpc.UnaryUnaryMultiCallable[bytes, bytes]
    UnaryStream = grpc.UnaryStreamMultiCallable[bytes, bytes]

TIMEOUT_SECONDS = 300.0
IN_FLIGHT = 4  # concurrent transactions while writing the data
FLAGS = ("--max-txn-ops=5000",)
ANY_SIZE = (("grpc.max_receive_message_length", -1),)


@dataclass(frozen=True)
class Data:
    """Keys with values of equal size. The names sort in the order of their numbers."""

    prefix: bytes
    keys: int
    value_bytes: int
    keys_in_transaction: int

    def key(self, number: int) -> bytes:
        """Returns the key with this number."""
        return b"/%s/%08d" % (self.prefix, number)

    def transactions(self) -> Iterator[bytes]:
        """Yields serialized transactions that write all keys."""
        value = object_value(0, self.value_bytes)
        for first in range(0, self.keys, self.keys_in_transaction):
            numbers = range(first, min(first + self.keys_in_transaction, self.keys))
            puts = [RequestOp(request_put=PutRequest(key=self.key(n), value=value)) for n in numbers]
            yield TxnRequest(success=puts).SerializeToString()

    def request(self, first: int = 0, *, limit: int = 0, revision: int = 0) -> RangeRequest:
        """Returns a range request for all keys from number `first` on."""
        end = self.key(self.keys)
        return RangeRequest(key=self.key(first), range_end=end, limit=limit, revision=revision)


class Client:
    """The measured operations on one cluster. Responses are not decoded, to measure only the server."""

    def __init__(self, cluster: Cluster) -> None:
        """Connects to the leader."""
        self.cluster = cluster
        self._channel = grpc.insecure_channel(f"127.0.0.1:{cluster.ports[cluster.leader()].grpc}", ANY_SIZE)
        self.call("Maintenance/Status", StatusRequest())

    def close(self) -> None:
        """Closes the connection."""
        self._channel.close()

    def call(self, method: str, request: Message, min_bytes: int = 0) -> None:
        """Calls the leader. Raises ValueError if the response is shorter than `min_bytes`."""
        call: UnaryUnary = self._channel.unary_unary(f"/etcdserverpb.{method}")
        size = len(call(request.SerializeToString(), timeout=TIMEOUT_SECONDS))
        if size < min_bytes:
            raise ValueError(f"{self.cluster.name} answered {method} with {size} bytes, not {min_bytes}")

    def write(self, data: Data) -> None:
        """Writes all keys, with IN_FLIGHT concurrent transactions."""
        call: UnaryUnary = self._channel.unary_unary("/etcdserverpb.KV/Txn")
        running: deque[grpc.Future[bytes]] = deque()
        for request in data.transactions():
            if len(running) == IN_FLIGHT:
                running.popleft().result()
            running.append(call.future(request, timeout=TIMEOUT_SECONDS))
        for last in running:
            last.result()

    def list(self, data: Data) -> None:
        """Lists all keys in one response."""
        self.call("KV/Range", data.request(), data.keys * data.value_bytes)

    def list_names(self, data: Data) -> None:
        """Lists all keys without their values in one response."""
        request = data.request()
        request.keys_only = True
        self.call("KV/Range", request, data.keys * len(data.key(0)))

    def count(self, data: Data) -> None:
        """Counts all keys."""
        request = data.request()
        request.count_only = True
        self.call("KV/Range", request)

    def pages(self, data: Data, limit: int) -> None:
        """Lists all keys at one revision, page by page."""
        revision = self.cluster.revision()
        for first in range(0, data.keys, limit):
            request = data.request(first, limit=limit, revision=revision)
            self.call("KV/Range", request, min(limit, data.keys - first) * data.value_bytes)

    def newest(self, data: Data) -> None:
        """Gets the 100 most recently changed keys, for which the server has to sort all keys."""
        request = data.request(limit=100)
        request.sort_order, request.sort_target = RangeRequest.DESCEND, RangeRequest.MOD
        self.call("KV/Range", request, 100 * data.value_bytes)

    def snapshot(self) -> None:
        """Receives a snapshot and discards it."""
        stream: UnaryStream = self._channel.unary_stream("/etcdserverpb.Maintenance/Snapshot")
        for _ in stream(SnapshotRequest().SerializeToString(), timeout=TIMEOUT_SECONDS):
            pass

    def longest_put_seconds(self) -> float:
        """Defragments the leader; returns the duration of the slowest concurrent put."""
        done = threading.Event()
        taken = []

        def put() -> None:
            while not done.is_set():
                began = time.monotonic()
                self.call("KV/Put", PutRequest(key=b"/defragmentation"))
                taken.append(time.monotonic() - began)

        writer = threading.Thread(target=put)
        writer.start()
        try:
            self.call("Maintenance/Defragment", DefragmentRequest())
        finally:
            done.set()
            writer.join()
        return max(taken)


def timed(action: Callable[[Client], None]) -> Callable[[Client], float]:
    """Wraps an action in a function that returns its duration in seconds."""

    def run(client: Client) -> float:
        began = time.monotonic()
        action(client)
        return time.monotonic() - began

    return run


def measured(objects: Data, small: Data) -> dict[str, Callable[[Client], float]]:
    """Returns the operations to compare once both systems have the data."""
    return {
        "largest member's memory, MB": lambda client: client.cluster.resident_memory_bytes() / 1e6,
        f"list {objects.keys:,} keys of 1 KB, s": timed(partial(Client.list, data=objects)),
        "list them in pages of 500, s": timed(partial(Client.pages, data=objects, limit=500)),
        "list them in pages of 10,000, s": timed(partial(Client.pages, data=objects, limit=10_000)),
        "find the 100 that changed last, s": timed(partial(Client.newest, data=objects)),
        f"list {small.keys:,} keys without values, s": timed(partial(Client.list_names, data=small)),
        "count them, s": timed(partial(Client.count, data=small)),
        "save a snapshot, s": timed(Client.snapshot),
        "restart a follower, s": lambda client: client.cluster.restart_seconds(),
        "replace a dead member, s": lambda client: client.cluster.replacement_seconds(),
        "longest put during a defragmentation, s": Client.longest_put_seconds,
    }


def run(rounds: int, share: float, results: Results) -> None:
    """Writes the data to both systems, then measures all operations in each round."""
    objects = Data(b"objects", round(200_000 * share), 1024, 1000)
    small = Data(b"small", round(1_000_000 * share), 16, 5000)
    etcd = find_etcd()
    if problem := missing(etcd, tools=False):
        raise SystemExit(problem)
    results.about = about(etcd, f"{objects.keys:,} keys of 1 KB and {small.keys:,} of 16 bytes")
    with ExitStack() as running:
        directory = running.enter_context(tempfile.TemporaryDirectory(prefix="benchmark-certificate-"))
        make = systems(etcd, make_certificate(Path(directory)), flags=FLAGS)
        clusters = {system: running.enter_context(start()) for system, start in make.items()}
        for cluster in clusters.values():
            cluster.start()

        def compare(name: str, action: Callable[[Client], float]) -> None:
            values = {}
            for system, cluster in clusters.items():
                wait_until_quiet(
                    [member for cluster in clusters.values() for member in cluster.process_ids()]
                )
                with closing(Client(cluster)) as client:
                    values[system] = action(client)
            print_progress(f"  {name}: {' / '.join(map(short, values.values()))}")
            results.costs.setdefault(name, []).append(values)

        for data in (objects, small):
            compare(
                f"write {data.keys:,} keys of {data.value_bytes:,} bytes, s",
                timed(partial(Client.write, data=data)),
            )
        for number in range(1, rounds + 1):
            print_progress(f"round {number} of {rounds}")
            for name, action in measured(objects, small).items():
                compare(name, action)


def main() -> int:
    """Runs the command; returns its exit status."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.large", description=__doc__)
    parser.add_argument("--rounds", type=int, default=5, help="number of rounds (default 5)")
    parser.add_argument("--quick", action="store_true", help="one round with a tenth of the data")
    parser.add_argument("--json", type=Path, metavar="FILE", help="write all results to this file")
    options = parser.parse_args()
    interrupt_on_signals()
    results, status = Results(), 0
    try:
        run(1 if options.quick else options.rounds, 0.1 if options.quick else 1.0, results)
    except KeyboardInterrupt:
        print_progress("interrupted; these are the completed measurements")
        status = 128 + signal.SIGINT
    print(markdown(results), end="")
    if options.json:
        options.json.write_text(results.to_json())
    return status


if __name__ == "__main__":
    sys.exit(main())
