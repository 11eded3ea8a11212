"""What does a well-behaved client see while others flood a member? `python -m benchmarks.overload`.

Each row starts a new cluster. h2load first sends the flood's request at moderate concurrency, then as the
flood. Meanwhile another client of the same member gets, puts, renews a lease of 5 s and asks /livez, each
four times a second. "rate" is the flood's successful responses per second, and their ratio to those at
moderate concurrency. In a row "+deadline", each call of the flood has a timeout, and the ratio is to the same
flood without.
"""

from __future__ import annotations

import argparse
import base64
import http.client
import json
import os
import re
import resource
import subprocess
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from pathlib import Path
from statistics import median
from typing import TYPE_CHECKING, Any, NamedTuple

from google.protobuf.json_format import MessageToJson

from benchmarks.clusters import make_certificate, spawn
from benchmarks.environment import about, find_etcd, interrupt_on_signals, missing, systems
from benchmarks.results import ETCD
from miniraft.pb import rpc_pb2 as rpc

if TYPE_CHECKING:
    from collections.abc import Sequence

    from google.protobuf.message import Message

    from benchmarks.clusters import Cluster

_KEYS, _VALUE_BYTES = 2000, 300
_LEASE = 7
_MODERATE_CONNECTIONS = 16
_PROBE_PAUSE_SECONDS = 0.25
_PROBE_TIMEOUT_SECONDS = 5
_RECOVERY_SECONDS = 120.0
_MAX_MEMORY_BYTES = 6 << 30  # the flood ends early if the leader needs more
_PROBES: dict[str, tuple[str, dict[str, Any] | None]] = {
    "get": ("/v3/kv/range", {"key": "eA=="}),
    "put": ("/v3/kv/put", {"key": "eA=="}),
    "renew": ("/v3/lease/keepalive", {"ID": _LEASE}),
    "livez": ("/livez", None),
}


class Flood(NamedTuple):
    """One kind of overload, and one row of the table: the call to repeat, and how many run at once."""

    method: str
    requests: Sequence[Message]  # of one call
    connections: int
    streams: int  # calls in flight on each connection
    transport: str = "gRPC"  # or TLS, or JSON
    at_follower: bool = False
    timeout_ms: int = 0  # of each call; 0: none


def _put(key: bytes, size_bytes: int) -> rpc.PutRequest:
    return rpc.PutRequest(key=key, value=os.urandom(size_bytes))


def _list(**options: Any) -> rpc.RangeRequest:
    return rpc.RangeRequest(key=b"data/", range_end=b"data0", **options)


_BATCH = rpc.TxnRequest(success=[rpc.RequestOp(request_put=_put(b"b%d" % n, 50)) for n in range(100)])
_WATCH_AND_CANCEL = [
    rpc.WatchRequest(create_request=rpc.WatchCreateRequest(key=b"k", watch_id=1)),
    rpc.WatchRequest(cancel_request=rpc.WatchCancelRequest(watch_id=1)),
]
FLOODS = {
    "puts": Flood("KV/Put", [_put(b"k", 256)], 200, 100),
    "lists": Flood("KV/Range", [_list(limit=100)], 100, 100),
    "one-connection": Flood("KV/Range", [_list(limit=100)], 1, 10_000),
    "transactions": Flood("KV/Txn", [_BATCH], 50, 100),
    "large-puts": Flood("KV/Put", [_put(b"k", 500_000)], 100, 10),
    "long-lists": Flood("KV/Range", [_list()], 20, 50),
    "serializable": Flood("KV/Range", [_list(limit=100, serializable=True)], 100, 100),
    "connections": Flood("KV/Put", [_put(b"k", 256)], 3000, 1),
    "hashes": Flood("Maintenance/HashKV", [rpc.HashKVRequest()], 20, 50),
    "json": Flood("KV/Range", [_list(limit=100)], 1000, 1, "JSON"),
    "tls": Flood("KV/Put", [_put(b"k", 256)], 200, 100, "TLS"),
    "watches": Flood("Watch/Watch", _WATCH_AND_CANCEL * 50_000, 20, 2),
    "follower": Flood("KV/Txn", [_BATCH], 50, 100, at_follower=True),
}
_WITH_DEADLINES = ("puts", "lists", "transactions", "large-puts", "long-lists", "follower")


def start_h2load(cluster: Cluster, member: int, flood: Flood, seconds: float) -> subprocess.Popen[str]:
    """Starts the load, which stops by itself."""
    body, ports = cluster.directory / "request", cluster.ports[member]
    if flood.transport == "JSON":
        body.write_text(MessageToJson(flood.requests[0]))
        options = ["--h1", f"http://127.0.0.1:{ports.json}/v3/{flood.method.lower()}"]
    else:
        messages = (request.SerializeToString() for request in flood.requests)
        body.write_bytes(b"".join(b"\0" + len(message).to_bytes(4) + message for message in messages))
        origin = f"http://127.0.0.1:{ports.grpc}"
        if flood.transport == "TLS":
            origin = f"https://127.0.0.1:{ports.tls}"
        options = [
            "-Hcontent-type: application/grpc",
            "-Hte: trailers",
            f"{origin}/etcdserverpb.{flood.method}",
        ]
    if flood.timeout_ms:
        options.insert(0, f"-Hgrpc-timeout: {flood.timeout_ms}m")
    sizes = [f"-D{round(seconds * 1000)}ms", f"-c{flood.connections}", f"-m{flood.streams}"]
    return spawn(["h2load", *sizes, f"-d{body}", *options], stdout=subprocess.DEVNULL)


def responses(cluster: Cluster, member: int, flood: Flood) -> float:
    """Returns how many responses of the flood's method a member has sent. Errors are not responses."""
    port = cluster.ports[member].json
    with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=_RECOVERY_SECONDS)) as connection:
        connection.request("GET", "/metrics")
        metrics = connection.getresponse().read().decode()
    method = flood.method.partition("/")[2]
    pattern = rf'^grpc_server_msg_sent_total{{.*grpc_method="{method}".*}} (\S+)$'
    return sum(map(float, re.findall(pattern, metrics, re.MULTILINE)))


def anonymous_bytes(process_id: int) -> int:
    """Returns the memory of a process without its mapped files."""
    return int(Path(f"/proc/{process_id}/status").read_text().partition("RssAnon:")[2].split()[0]) * 1024


def run_load(cluster: Cluster, member: int, flood: Flood, seconds: float) -> tuple[float, int]:
    """Floods a member for `seconds`; returns its responses per second, and the peak memory of any member."""
    before, began, peak_bytes = responses(cluster, member, flood), time.monotonic(), 0
    with start_h2load(cluster, member, flood, seconds) as load:
        while load.poll() is None and time.monotonic() < began + seconds and peak_bytes < _MAX_MEMORY_BYTES:
            peak_bytes = max(peak_bytes, *map(anonymous_bytes, cluster.process_ids()))
            time.sleep(0.1)
        load.kill()
    elapsed_seconds = time.monotonic() - began
    return (responses(cluster, member, flood) - before) / elapsed_seconds, peak_bytes


def probe(port: int, stop: threading.Event, name: str) -> list[tuple[float, bool]]:
    """Repeats one request of the well-behaved client. Returns the seconds of each, and its success."""
    (path, body), results = _PROBES[name], []
    with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=_PROBE_TIMEOUT_SECONDS)) as connection:
        while not stop.wait(_PROBE_PAUSE_SECONDS):
            began = time.monotonic()
            try:
                connection.request("POST" if body else "GET", path, json.dumps(body) if body else None)
                response = connection.getresponse()
                response.read()
                results.append((time.monotonic() - began, response.status == http.HTTPStatus.OK))
            except (OSError, http.client.HTTPException):
                connection.close()
                results.append((time.monotonic() - began, False))
    return results


def fill(cluster: Cluster, member: int) -> None:
    """Puts the keys that the floods read."""
    for first in range(0, _KEYS, 100):
        puts = [
            rpc.RequestOp(request_put=_put(b"data/%04d" % n, _VALUE_BYTES)) for n in range(first, first + 100)
        ]
        cluster.post(member, "/v3/kv/txn", json.loads(MessageToJson(rpc.TxnRequest(success=puts))), 60.0)


def measure(
    cluster: Cluster, name: str, flood: Flood, seconds: float, base_rate: float | None = None
) -> tuple[bool, float]:
    """Starts a cluster, runs a flood beside a well-behaved client, and prints the row of results.

    Returns whether that client had no failed request and kept its lease, without an election; and the flood's
    rate. That is compared with `base_rate`, or else with the rate at moderate concurrency.
    """
    cluster.start()
    member = (cluster.leader() + flood.at_follower) % len(cluster.ports)
    fill(cluster, member)
    moderate = flood._replace(connections=_MODERATE_CONNECTIONS, streams=1 + (flood.method == "KV/Put") * 3)
    moderate_rate, _ = run_load(cluster, member, moderate, seconds / 3)
    cluster.put(member, b"drained", b"", _RECOVERY_SECONDS)
    term = int(cluster.status()["raftTerm"])
    held = base64.b64encode(b"held").decode()
    cluster.post(member, "/v3/lease/grant", {"ID": _LEASE, "TTL": 5})
    cluster.post(member, "/v3/kv/put", {"key": held, "lease": _LEASE})
    stop = threading.Event()
    with ThreadPoolExecutor(len(_PROBES)) as threads:
        probes = threads.map(partial(probe, cluster.ports[member].json, stop), _PROBES)
        try:
            rate, peak_bytes = run_load(cluster, member, flood, seconds)
        finally:
            stop.set()
        results = list(probes)
    has_lease = "kvs" in cluster.post(
        member, "/v3/kv/range", {"key": held, "serializable": True}, _RECOVERY_SECONDS
    )
    elections = int(cluster.status()["raftTerm"]) - term
    failed = sum(not is_ok for result in results for _, is_ok in result)
    medians = "".join(f"{median(seconds for seconds, _ in result):7.2f}" for result in results)
    print(
        f"{name:22}{cluster.name:9}{medians}{failed:7}{elections:10}{'kept' if has_lease else 'LOST':>6}"
        f"{rate:9.0f}{rate / max(base_rate or moderate_rate, 1):6.2f}{peak_bytes / 1e6:7.0f}",
        flush=True,
    )
    return has_lease and not elections and not failed, rate


def main() -> int:
    """Runs the command; returns 0 if no flood has harmed the other client of miniraft."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.overload", description=__doc__)
    parser.add_argument("--only", nargs="+", choices=FLOODS, default=list(FLOODS), help="floods to run")
    parser.add_argument("--seconds", type=float, default=12, help="of each flood (default 12)")
    parser.add_argument(
        "--deadline-ms", type=int, default=2000, help="0: no floods with deadlines (default 2000)"
    )
    parser.add_argument("--no-etcd", action="store_true", help="measure only miniraft")
    options = parser.parse_args()
    interrupt_on_signals()
    etcd = None if options.no_etcd else find_etcd()
    if problem := missing(etcd, alone=options.no_etcd):
        raise SystemExit(problem)
    _, max_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max_files, max_files))  # for h2load's connections
    print(about(etcd, f"{options.seconds:g} s for each flood; the other client's medians in seconds"))
    print(f"{'':31}{''.join(f'{name:>7}' for name in _PROBES)} failed elections lease     rate ratio     MB")
    has_failed = False
    with tempfile.TemporaryDirectory(prefix="benchmark-certificate-") as directory:
        makers = systems(etcd, make_certificate(Path(directory)))
        for name in options.only:
            for system, make in makers.items():
                with make() as cluster:
                    is_unharmed, rate = measure(cluster, name, FLOODS[name], options.seconds)
                if options.deadline_ms > 0 and name in _WITH_DEADLINES:
                    flood = FLOODS[name]._replace(timeout_ms=options.deadline_ms)
                    with make() as cluster:
                        is_unharmed &= measure(cluster, f"{name}+deadline", flood, options.seconds, rate)[0]
                has_failed |= not is_unharmed and system != ETCD
    return int(has_failed)


if __name__ == "__main__":
    sys.exit(main())
