"""Sends the most expensive requests to a busy cluster: `python -m benchmarks.stress`.

Three members have a million keys and a hundred clients that write continuously. Meanwhile, each member gets
one long-running request after another. The leader must not change, and no write may fail.
"""

from __future__ import annotations

import asyncio
import sys
import threading
import time
from contextlib import closing
from typing import TYPE_CHECKING

import grpc.aio

from benchmarks.environment import print_progress
from benchmarks.large import TIMEOUT_SECONDS, Data
from benchmarks.long_requests import LongRequests, filled_cluster, new_parser, outcome, term
from miniraft.pb.rpc_pb2 import PutRequest

if TYPE_CHECKING:
    from benchmarks.clusters import Cluster
    from benchmarks.long_requests import Requests

WRITERS = 100
REPORT_SECONDS = 10.0


class Writes:
    """The results of the writers' puts."""

    def __init__(self) -> None:
        self.done = 0
        self.slowest_seconds = 0.0
        self.errors: list[str] = []

    async def write(self, number: int, cluster: Cluster, until: float) -> None:
        """Runs one client, which sends one put after another to one member."""
        address = f"127.0.0.1:{cluster.ports[number % 3].grpc}"
        async with grpc.aio.insecure_channel(address) as channel:
            put: grpc.aio.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary("/etcdserverpb.KV/Put")
            request = PutRequest(key=b"/writer/%d" % number, value=b"v" * 100).SerializeToString()
            while (began := time.monotonic()) < until:
                try:
                    await put(request, timeout=TIMEOUT_SECONDS)
                except grpc.aio.AioRpcError as error:
                    self.errors.append(f"{error.code().name}: {error.details()}")
                else:
                    self.done += 1
                self.slowest_seconds = max(self.slowest_seconds, time.monotonic() - began)

    async def write_all(self, cluster: Cluster, until: float) -> None:
        """Runs all clients, and prints their progress every REPORT_SECONDS."""
        clients = asyncio.gather(*(self.write(number, cluster, until) for number in range(WRITERS)))
        before = 0
        while not (await asyncio.wait([clients], timeout=REPORT_SECONDS))[0]:
            left, rate = max(0.0, until - time.monotonic()), (self.done - before) / REPORT_SECONDS
            print_progress(
                f"  {left:4.0f} s left: {rate:,.0f} puts/s, slowest so far {self.slowest_seconds:.2f} s, "
                f"{len(self.errors)} failed"
            )
            before = self.done
        await clients


class Disturber(threading.Thread):
    """Sends all long-running requests to one member, in a loop until `stopping` is set."""

    def __init__(self, cluster: Cluster, member: int, data: Data) -> None:
        super().__init__()
        self.slowest_seconds: dict[str, float] = {}
        self.stopping = threading.Event()
        self._cluster = cluster
        self._member = member
        self._data = data
        self._temporary = Data(b"passing%d" % member, data.keys // 10, 16, data.keys_in_transaction)

    def run(self) -> None:
        """See Thread."""
        with closing(LongRequests(self._cluster, self._member)) as requests:
            for name, send in self._endless(requests):
                began = time.monotonic()
                text = outcome(name, send)
                self.slowest_seconds[text] = max(
                    time.monotonic() - began, self.slowest_seconds.get(text, 0.0)
                )
                if self.stopping.is_set():
                    return

    def _endless(self, requests: LongRequests) -> Requests:
        while True:
            old = self._cluster.revision()
            yield from requests.writes(self._temporary)
            yield from requests.reads(self._data, old)
            if self._member == 0:  # the other members' requests may then fail with "compacted", which is fine
                yield from requests.compaction(self._cluster.revision())


def stress(cluster: Cluster, data: Data, seconds: float) -> bool:
    """Runs the test on one cluster and prints the results; returns whether it passed."""
    writes, before = Writes(), term(cluster)
    members = [Disturber(cluster, member, data) for member in range(3)]
    try:
        for member in members:
            member.start()
        asyncio.run(writes.write_all(cluster, time.monotonic() + seconds))
    finally:
        for member in members:
            member.stopping.set()
        for member in members:
            member.join()
    changes = term(cluster) - before
    print(f"{cluster.name}: {writes.done:,} puts by {WRITERS} clients in {seconds:,.0f} s")
    print(f"  failed: {len(writes.errors)}", *sorted(set(writes.errors)), sep="\n    ")
    print(f"  slowest put: {writes.slowest_seconds:.2f} s")
    print(f"  changes of term: {changes}")
    print("  slowest long-running requests, by member:")
    for name in dict.fromkeys(name for member in members for name in member.slowest_seconds):
        taken = (member.slowest_seconds.get(name) for member in members)
        print(
            "   ", name, "-", ", ".join("–" if seconds is None else f"{seconds:.2f} s" for seconds in taken)
        )
    return not writes.errors and not changes


def main() -> int:
    """Runs the command; returns 0 if the leader did not change and no write failed."""
    parser = new_parser("stress", __doc__)
    parser.add_argument("--minutes", type=float, default=10.0, help="duration (default 10)")
    options = parser.parse_args()
    with filled_cluster(options) as (cluster, data):
        return 0 if stress(cluster, data, options.minutes * 60) else 1


if __name__ == "__main__":
    sys.exit(main())
