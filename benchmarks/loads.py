"""The loads of the comparison, and their generators: h2load, wrk, and benchmarks/generator.py."""

from __future__ import annotations

import base64
import json
import re
import sys
from abc import ABC, abstractmethod
from dataclasses import dataclass, field, replace
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

from benchmarks import objects, settings
from miniraft.pb.rpc_pb2 import PutRequest, RangeRequest, TxnRequest

if TYPE_CHECKING:
    from collections import Counter
    from collections.abc import Callable, Mapping, Sequence
    from contextlib import AbstractContextManager
    from pathlib import Path

    from google.protobuf.message import Message

    from benchmarks.clusters import Cluster, Ports

KEY = b"benchmark-key"
VALUE = objects.value(0, 64)
# h2load never stops a connection whose handshake ends after the run, and a busy member of 0.4.0 (--against)
# takes a turn of its loop for each. So the warm-up allows this much for each.
_HANDSHAKE_SECONDS = 0.02


class LoadError(Exception):
    """A load generator failed; the message has its output."""


class Outcome(NamedTuple):
    """The results of one run, as reported by the load generator."""

    per_second: float  # requests that succeeded
    succeeded: int
    errors: int
    p50_ms: float
    p99_ms: float

    def without(self, errors: int) -> Outcome:
        """Returns the outcome with `errors` of the successes counted as errors."""
        errors = min(max(errors, 0), self.succeeded)
        share = 1 - errors / self.succeeded if errors else 1.0
        return self._replace(
            per_second=self.per_second * share, succeeded=self.succeeded - errors, errors=self.errors + errors
        )


class Run(NamedTuple):
    """The output of a finished run."""

    output: str  # of the load generator
    directory: Path  # as passed to Load.command
    calls: Counter[str]  # answered by the server during the run, by gRPC status


@dataclass(frozen=True, kw_only=True)
class Load(ABC):
    """One row of the table."""

    name: str
    connections: int = 1
    streams: int = 1  # requests in flight on each connection
    through_follower: bool = False
    raises_revision: bool = False  # whether each successful request adds a revision
    needs: Callable[[Cluster, int], AbstractContextManager[dict[str, str]]] = settings.nothing
    metadata: Mapping[str, str] = field(default_factory=dict)  # what `needs` has yielded

    # Output lines that start and end the measurement; if empty, the whole run is measured.
    begins: str = ""
    ends: str = ""

    @abstractmethod
    def command(self, ports: Ports, seconds: float, directory: Path) -> list[str]:
        """Returns the command to run. It may create files in `directory`."""

    @abstractmethod
    def outcome(self, run: Run) -> Outcome:
        """Parses the output of a run. Raises LoadError."""


@dataclass(frozen=True, kw_only=True)
class H2load(Load):
    """Repeats one gRPC call."""

    path: str
    message: bytes
    tls: bool = False
    begins: str = "Main benchmark duration is started"
    ends: str = "Main benchmark duration is over"

    def command(self, ports: Ports, seconds: float, directory: Path) -> list[str]:
        """See Load."""
        warm_up = max(warm_up_seconds(seconds), self.tls * self.connections * _HANDSHAKE_SECONDS)
        times = f"-D{round(seconds * 1000)}ms", f"--warm-up-time={round(warm_up * 1000)}ms"
        return ["h2load", *times, *self.arguments(ports, directory)]

    def arguments(self, ports: Ports, directory: Path) -> list[str]:
        """Returns all arguments of h2load but those that say when to stop."""
        body = directory / "body"
        body.write_bytes(b"\0" + len(self.message).to_bytes(4, "big") + self.message)
        origin = f"https://127.0.0.1:{ports.tls}" if self.tls else f"http://127.0.0.1:{ports.grpc}"
        return [
            f"-c{self.connections}",
            f"-m{self.streams}",
            f"-d{body}",
            "-Hcontent-type: application/grpc",
            "-Hte: trailers",
            *(f"-H{name}: {value}" for name, value in self.metadata.items()),
            f"--log-file={directory / 'log'}",
            origin + self.path,
        ]

    def outcome(self, run: Run) -> Outcome:
        """See Load. h2load counts gRPC errors as successes, so the server's metrics correct it."""
        counts = _find(r"(\d+) succeeded, (\d+) failed", run.output)
        succeeded, failed = int(counts[1]), int(counts[2])
        per_second = float(_find(r"finished in .*?, ([\d.]+) req/s", run.output)[1])
        elapsed_us = sorted(
            int(line.split("\t")[2]) for line in (run.directory / "log").read_text().splitlines()
        )
        p50, p99 = percentile(elapsed_us, 0.50) / 1000, percentile(elapsed_us, 0.99) / 1000
        # At the end, h2load cancels the calls in flight. These are no errors, but etcd counts them as
        # Unknown.
        cut_off = run.calls["Canceled"] + run.calls["Unknown"]
        refused = run.calls.total() - run.calls["OK"] - min(cut_off, self.connections * self.streams)
        errors = max(refused, succeeded - run.calls["OK"])
        return Outcome(per_second, succeeded, failed, p50, p99).without(errors)


@dataclass(frozen=True, kw_only=True)
class Wrk(Load):
    """Repeats one call of the JSON API."""

    path: str
    body: dict[str, str]

    def command(self, ports: Ports, seconds: float, directory: Path) -> list[str]:
        """See Load."""
        script = directory / "request.lua"
        script.write_text(
            'wrk.method = "POST"\n'
            'wrk.headers["Content-Type"] = "application/json"\n'
            f"wrk.body = [[{json.dumps(self.body)}]]\n"
        )
        url = f"http://127.0.0.1:{ports.json}{self.path}"
        duration = f"-d{max(1, round(seconds))}s"
        return ["wrk", "-t1", f"-c{self.connections}", duration, "--latency", f"-s{script}", url]

    def outcome(self, run: Run) -> Outcome:
        """See Load."""
        output = run.output
        per_second = float(_find(r"Requests/sec:\s+([\d.]+)", output)[1])
        answered = int(_find(r"(\d+) requests in", output)[1])
        bad = re.search(r"Non-2xx or 3xx responses: (\d+)", output)
        broken = re.search(r"Socket errors: connect (\d+), read (\d+), write (\d+), timeout (\d+)", output)
        unanswered = sum(map(int, broken.groups())) if broken else 0
        p50, p99 = (
            float(found[1]) * {"us": 0.001, "ms": 1.0, "s": 1000.0}[found[2]]
            for found in (_find(rf"{percent}%\s+([\d.]+)(us|ms|s)\n", output) for percent in (50, 99))
        )
        return Outcome(per_second, answered, unanswered, p50, p99).without(int(bad[1]) if bad else 0)


@dataclass(frozen=True, kw_only=True)
class Generated(Load):
    """Loads that h2load does not support: see benchmarks/generator.py."""

    workload: str
    module: str = "benchmarks.generator"
    begins: str = "begin"
    ends: str = "end"

    def command(self, ports: Ports, seconds: float, directory: Path) -> list[str]:  # noqa: ARG002
        """See Load."""
        sizes = (self.connections, self.streams, seconds, warm_up_seconds(seconds))
        return [
            sys.executable,
            "-m",
            self.module,
            self.workload,
            str(ports.grpc),
            *map(str, sizes),
            *(f"{name}={value}" for name, value in self.metadata.items()),
        ]

    def outcome(self, run: Run) -> Outcome:
        """See Load."""
        return Outcome(**json.loads(run.output.splitlines()[-1]))


@dataclass(frozen=True, kw_only=True)
class Bursts(Generated):
    """See benchmarks/bursts.py."""

    workload: str = "bursts"

    def command(self, ports: Ports, seconds: float, directory: Path) -> list[str]:  # noqa: ARG002
        """See Load."""
        return [sys.executable, "-m", "benchmarks.bursts", str(ports.grpc), str(seconds)]


def _find(pattern: str, output: str) -> re.Match[str]:
    found = re.search(pattern, output)
    if found is None:
        raise LoadError(f"unexpected output of the load generator:\n{output}")
    return found


def warm_up_seconds(seconds: float) -> float:
    """Returns the duration of the warm-up, which opens connections and fills caches."""
    return min(1.0, seconds / 3)


def percentile(ordered: Sequence[float], fraction: float) -> float:
    """Returns a percentile of sorted values, or 0 if there are none."""
    return ordered[min(len(ordered) - 1, int(len(ordered) * fraction))] if ordered else 0.0


SIZES = {"1 client": (1, 1), "16 clients": (16, 1), "100×10": (100, 10)}  # connections, streams on each
PUT, RANGE, TXN = "/etcdserverpb.KV/Put", "/etcdserverpb.KV/Range", "/etcdserverpb.KV/Txn"


def _calls(name: str, path: str, message: Message, *, tls: bool = False) -> list[Load]:
    """Returns one load for each of SIZES."""
    return [
        H2load(
            name=f"{name}, {size}",
            connections=connections,
            streams=streams,
            path=path,
            message=message.SerializeToString(),
            tls=tls,
            raises_revision=path == PUT,
        )
        for size, (connections, streams) in SIZES.items()
    ]


def _other_shapes() -> list[Load]:
    """Returns the requests that programs send besides plain puts and gets, each from 16 clients."""
    listed = RangeRequest(key=settings.LISTED, range_end=settings.LISTED_END)
    put = PutRequest(key=KEY, value=VALUE)
    mixed = TxnRequest(
        success=[{"request_put": put}, {"request_delete_range": {"key": b"other"}}, {"request_range": listed}]
    )
    oldest = RangeRequest(sort_target=RangeRequest.CREATE, sort_order=RangeRequest.ASCEND, limit=1)
    oldest.MergeFrom(listed)
    locking = TxnRequest(success=[{"request_put": put}, {"request_range": oldest}])
    repeated = (
        (
            "put with a lease",
            PUT,
            PutRequest(key=b"leased", value=VALUE, lease=settings.LEASE),
            settings.a_lease,
        ),
        ("put with prev_kv", PUT, PutRequest(key=KEY, value=VALUE, prev_kv=True), settings.nothing),
        ("put as a user", PUT, put, settings.a_user),
        ("get as a user", RANGE, RangeRequest(key=KEY), settings.a_user),
        ("get with a limit", RANGE, RangeRequest(key=KEY, limit=1), settings.nothing),
        ("prefix of 20", RANGE, listed, settings.keys_to_list),
        ("put + delete + list", TXN, mixed, settings.keys_to_list),
        ("the lock's transaction", TXN, locking, settings.keys_to_list),
    )
    generated = (
        ("update of 6 KB", "large updates", settings.nothing),
        ("update with a lease", "updates with a lease", settings.a_lease),
        ("create + delete by transaction", "deletes", settings.nothing),
    )
    return [
        *(
            H2load(
                name=f"16 clients, {name}",
                connections=16,
                path=path,
                message=message.SerializeToString(),
                raises_revision=path != RANGE,
                needs=needs,
            )
            for name, path, message, needs in repeated
        ),
        *(
            Generated(
                name=f"16 clients, {name}",
                connections=16,
                workload=workload,
                raises_revision=True,
                needs=needs,
            )
            for name, workload, needs in generated
        ),
        H2load(
            name="64 clients, put + delete + list",
            connections=64,
            path=TXN,
            message=mixed.SerializeToString(),
            raises_revision=True,
            needs=settings.keys_to_list,
        ),
        Generated(
            name="64 clients, update with a lease",
            connections=64,
            workload="updates with a lease",
            raises_revision=True,
            needs=settings.a_lease,
        ),
    ]


def _on_shared_connections(loads: Sequence[Load]) -> list[Load]:
    """Returns the loads of 64 clients on four connections, as a few API servers would send them."""
    return [
        replace(
            load, name="4×16, " + load.name.replace("64 clients", "").strip(", "), connections=4, streams=16
        )
        for load in loads
        if "64 clients" in load.name
    ]


def _transactions_with_tls(loads: Sequence[Load]) -> list[Load]:
    return [
        replace(load, name=load.name.replace("16 clients", "TLS 16×1"), tls=True)
        for load in loads
        if isinstance(load, H2load) and load.path == TXN and load.connections == 16
    ]


def _locks() -> list[Load]:
    """Returns the loads of benchmarks/locks.py."""
    sizes = {"1 contender": 1, "20 contenders": 20, "500 contenders": 500}
    rows = [
        *((f"lock recipe, {size}", "recipe", count) for size, count in sizes.items()),
        *((f"Lock service, {size}", "service", count) for size, count in sizes.items()),
        ("election, 20 candidates", "election", 20),
    ]
    return [
        Generated(
            name=name,
            module="benchmarks.locks",
            workload=workload,
            connections=count,
            raises_revision=True,
            needs=partial(settings.sessions, count),
        )
        for name, workload, count in rows
    ]


def all_loads() -> list[Load]:
    """Returns all loads, in the order of the table."""
    put = PutRequest(key=KEY, value=VALUE)
    linearizable, serializable = RangeRequest(key=KEY), RangeRequest(key=KEY, serializable=True)
    key, value = base64.b64encode(KEY).decode(), base64.b64encode(VALUE).decode()
    loads = [
        *_calls("put", PUT, put),
        H2load(
            name="put, 100×10 through a follower",
            connections=100,
            streams=10,
            path=PUT,
            message=put.SerializeToString(),
            through_follower=True,
            raises_revision=True,
        ),
        *_calls("linearizable range", RANGE, linearizable),
        *_calls("serializable range", RANGE, serializable),
        Generated(
            name="serializable range, 100×10 with new deadlines",
            connections=100,
            streams=10,
            workload="ranges",
        ),
        *(
            Generated(
                name=f"transaction, {count} clients",
                connections=count,
                workload="transactions",
                raises_revision=True,
            )
            for count in (16, 64)
        ),
        *_other_shapes(),
        *_locks(),
        Generated(name="events to 1,000 watchers", connections=100, streams=10, workload="watches"),
        Generated(
            name="events to 1,000 watchers as a user",
            connections=100,
            streams=10,
            workload="watches",
            needs=settings.a_user,
        ),
        Bursts(name="2,000 puts to 500 watches"),
        Generated(name="lease keep-alives, one stream", workload="keep-alives on one stream"),
        Generated(name="lease keep-alives, 100×10", connections=100, streams=10, workload="keep-alives"),
        Wrk(
            name="JSON put 64",
            connections=64,
            path="/v3/kv/put",
            body={"key": key, "value": value},
            raises_revision=True,
        ),
        Wrk(name="JSON range 64", connections=64, path="/v3/kv/range", body={"key": key}),
        *_calls("TLS put", PUT, put, tls=True),
        *_calls("TLS linearizable range", RANGE, linearizable, tls=True),
        *_calls("TLS serializable range", RANGE, serializable, tls=True),
    ]
    return [*loads, *_transactions_with_tls(loads), *_on_shared_connections(loads)]
