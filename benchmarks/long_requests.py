"""How long do the most expensive requests block a member? `python -m benchmarks.long_requests`.

The leader of three members with a million keys gets one request after another. Meanwhile, another process
asks it for `/version` in a loop. The longest wait for that answer is also the longest delay of a heartbeat.
"""

from __future__ import annotations

import argparse
import http.client
import multiprocessing
import sys
import tempfile
import time
from contextlib import closing, contextmanager
from functools import partial
from itertools import chain, groupby
from operator import itemgetter
from pathlib import Path
from typing import TYPE_CHECKING, Any

import grpc
from google.protobuf.json_format import MessageToJson

from benchmarks.clusters import make_certificate
from benchmarks.environment import find_etcd, interrupt_on_signals, missing, print_progress, systems
from benchmarks.large import ANY_SIZE, FLAGS, TIMEOUT_SECONDS, Client, Data
from benchmarks.results import ETCD, MINIRAFT
from miniraft.pb import rpc_pb2 as rpc
from miniraft.pb.election_pb2 import LeaderRequest

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from multiprocessing.sharedctypes import Synchronized

    from google.protobuf.message import Message

    from benchmarks.clusters import Cluster
    from benchmarks.large import UnaryStream

    Requests = Iterator[tuple[str, Callable[[], object]]]  # the name of each, and the function that sends it

KEYS_IN_TRANSACTION = 5000
_WATCHES = 500


class LongRequests:
    """The expensive requests to one member. Large responses are not decoded."""

    def __init__(self, cluster: Cluster, member: int) -> None:
        self._cluster = cluster
        self._ports = cluster.ports[member]
        self._lease = 1 + member
        self._channel = grpc.insecure_channel(f"127.0.0.1:{self._ports.grpc}", ANY_SIZE)

    def close(self) -> None:
        """Closes the connection."""
        self._channel.close()

    def reads(self, data: Data, old: int) -> Requests:
        """Yields reads of `data`, some of them at the earlier revision `old`."""

        def every(**options: Any) -> rpc.RangeRequest:
            return rpc.RangeRequest(key=data.key(0), range_end=data.key(data.keys), **options)

        range_, txn = partial(self._call, "KV/Range"), partial(self._call, "KV/Txn")
        yield "all keys as a stream, at an old revision", self._call("KV/RangeStream", every(revision=old))
        count = rpc.RequestOp(request_range=every(revision=old, count_only=True))
        yield "128 counts at an old revision in one transaction", txn(rpc.TxnRequest(success=[count] * 128))
        yield "all keys without values", range_(every(keys_only=True))
        yield "all keys with values", range_(every())
        yield "all keys as JSON", partial(self._post, "kv/range", every())
        listing = rpc.TxnRequest(success=[rpc.RequestOp(request_range=every())])
        yield "all keys in a transaction", txn(listing)
        yield "all keys in a transaction, as JSON", partial(self._post, "kv/txn", listing)
        yield "the largest value", range_(every(limit=1, sort_order="DESCEND", sort_target="VALUE"))
        for page in range(0, data.keys, max(1, data.keys // 20)):
            yield "a page of 500 at an old revision", range_(data.request(page, limit=500, revision=old))
        election = LeaderRequest(name=b"/" + data.prefix)
        yield "the leader of an election among all keys", partial(self._post, "election/leader", election)
        yield "the hash of the keyspace", self._call("Maintenance/HashKV", rpc.HashKVRequest())

    def writes(self, data: Data) -> Requests:
        """Yields requests that write `data` with a lease, delete it, watch that, and revoke the lease."""
        span: dict[str, Any] = {"key": data.key(0), "range_end": data.key(data.keys)}
        yield "a new lease", self._call("Lease/LeaseGrant", rpc.LeaseGrantRequest(ID=self._lease, TTL=3600))
        for request in map(rpc.TxnRequest.FromString, data.transactions()):
            for operation in request.success:
                operation.request_put.lease = self._lease
            yield f"{KEYS_IN_TRANSACTION:,} puts in one transaction", self._call("KV/Txn", request)
        keys = rpc.LeaseTimeToLiveRequest(ID=self._lease, keys=True)
        yield "the keys of the lease", self._call("Lease/LeaseTimeToLive", keys)
        yield "the keys of the lease as JSON", partial(self._post, "lease/timetolive", keys)
        watch = rpc.WatchRequest(create_request={**span, "start_revision": self._cluster.revision() + 1})
        deletion = rpc.DeleteRangeRequest(**span, prev_kv=True)
        yield f"deletion of {data.keys:,} keys, which are returned", self._call("KV/DeleteRange", deletion)
        yield "a watch of that deletion", partial(self._watch, [watch], lambda: None)
        yield "a watch of that deletion as JSON", partial(self._post, "watch", watch, lines=2)
        puts = rpc.TxnRequest(success=request.success[:2000])
        watches = [rpc.WatchRequest(create_request=span)] * _WATCHES
        yield f"2,000 puts to {_WATCHES} watches", partial(self._watch, watches, self._call("KV/Txn", puts))
        yield (
            "revocation of the lease",
            self._call("Lease/LeaseRevoke", rpc.LeaseRevokeRequest(ID=self._lease)),
        )

    def _call(self, method: str, request: Message) -> Callable[[], object]:
        call: UnaryStream = self._channel.unary_stream(f"/etcdserverpb.{method}")
        return lambda: sum(map(len, call(request.SerializeToString(), timeout=TIMEOUT_SECONDS)))

    def _watch(self, watches: list[rpc.WatchRequest], write: Callable[[], object]) -> None:
        """Creates the watches, calls `write`, and waits for one more response to each watch."""
        call: Any = self._channel.stream_stream("/etcdserverpb.Watch/Watch")
        responses = call((watch.SerializeToString() for watch in watches), timeout=TIMEOUT_SECONDS)
        for then in (write, responses.cancel):
            for _ in watches:
                next(responses)
            then()

    def _post(self, path: str, request: Message, lines: int = 1) -> None:
        with closing(_connect(self._ports.json)) as connection:
            connection.request("POST", f"/v3/{path}", MessageToJson(request))
            response = connection.getresponse()
            if response.status != 200:
                raise ConnectionError(response.read().decode())
            while lines > 0 and (text := response.read1(1 << 20)):
                lines -= text.count(b"\n")


def outcome(name: str, send: Callable[[], object]) -> str:
    """Sends a request; returns its name, followed by the error if it has failed."""
    try:
        send()
    except grpc.RpcError as error:
        return f"{name}: {error.details()}"
    except OSError as error:
        return f"{name}: {error}"
    return name


def _connect(port: int) -> http.client.HTTPConnection:
    return http.client.HTTPConnection("127.0.0.1", port, timeout=TIMEOUT_SECONDS)


def _probe(port: int, longest_seconds: Synchronized[float]) -> None:
    connection = _connect(port)
    while True:
        began = time.monotonic()
        connection.request("GET", "/version")
        connection.getresponse().read()
        with longest_seconds:
            longest_seconds.value = max(longest_seconds.value, time.monotonic() - began)
        time.sleep(0.005)


def measure(cluster: Cluster, data: Data) -> None:
    """Prints the longest duration of each kind of request, and the longest wait that it has caused."""
    leader, old = cluster.leader(), cluster.revision()
    processes = multiprocessing.get_context("spawn")  # a thread would wait for this process's GIL as well
    longest_seconds = processes.Value("d", 0.0)
    probe = processes.Process(target=_probe, args=(cluster.ports[leader].json, longest_seconds), daemon=True)
    probe.start()
    print(f"{'took':>8} {'blocked':>8}")
    with closing(LongRequests(cluster, leader)) as requests:
        passing = Data(b"passing", data.keys, data.value_bytes, KEYS_IN_TRANSACTION)
        for name, same in groupby(chain(requests.writes(passing), requests.reads(data, old)), itemgetter(0)):
            longest_seconds.value, slowest = 0.0, (0.0, name)
            for _, send in same:
                began = time.monotonic()
                text = outcome(name, send)
                slowest = max(slowest, (time.monotonic() - began, text))
            time.sleep(0.5)  # the member may still be freeing the response
            print(f"{slowest[0]:6.2f} s {longest_seconds.value:6.2f} s  {slowest[1]}", flush=True)
    probe.kill()


def parse_options() -> argparse.Namespace:
    """Parses the command line."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.long_requests", description=__doc__)
    parser.add_argument("--keys", type=int, default=1_000_000, help="number of keys (default 1,000,000)")
    parser.add_argument("--etcd", action="store_true", help="test the real etcd instead")
    return parser.parse_args()


@contextmanager
def filled_cluster(options: argparse.Namespace) -> Iterator[tuple[Cluster, Data]]:
    """Starts a cluster and writes the keys."""
    interrupt_on_signals()
    etcd = find_etcd() if options.etcd else None
    if problem := missing(etcd, alone=not options.etcd, tools=False):
        raise SystemExit(problem)
    data = Data(b"small", options.keys, 16, KEYS_IN_TRANSACTION)
    with tempfile.TemporaryDirectory(prefix="benchmark-certificate-") as directory:
        make = systems(etcd, make_certificate(Path(directory)), flags=FLAGS)
        with make[ETCD if options.etcd else MINIRAFT]() as cluster:
            cluster.start()
            print_progress(f"writing {data.keys:,} keys")
            with closing(Client(cluster)) as client:
                client.write(data)
            yield cluster, data


def term(cluster: Cluster) -> int:
    """Returns the leader's term."""
    return int(cluster.post(cluster.leader(), "/v3/maintenance/status", {})["raftTerm"])


def main() -> int:
    """Runs the command; returns 0 if the leader did not change."""
    with filled_cluster(parse_options()) as (cluster, data):
        before = term(cluster)
        measure(cluster, data)
        changes = term(cluster) - before
    print(f"changes of term: {changes}")
    return 1 if changes else 0


if __name__ == "__main__":
    sys.exit(main())
