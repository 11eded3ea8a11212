"""A load generator for calls that differ from each other and for streams, which h2load does not support.

    python -m benchmarks.generator WORKLOAD PORT CONNECTIONS STREAMS SECONDS WARM_UP_SECONDS [NAME=VALUE ...]

Prints `begin` and `end` when the measurement starts and ends, and then an `Outcome` as JSON. The
workload `watches` sends each NAME=VALUE as metadata.
"""

from __future__ import annotations

import gc
import json
import select
import sys
import time
from abc import ABC, abstractmethod
from typing import TYPE_CHECKING

from benchmarks import objects
from benchmarks.http2_client import OK, Connection, DeadlineBlocks, framed, header_block
from benchmarks.loads import KEY, VALUE, Outcome, percentile
from benchmarks.settings import LEASE
from miniraft.pb.rpc_pb2 import (
    Compare,
    LeaseGrantRequest,
    LeaseKeepAliveRequest,
    LeaseKeepAliveResponse,
    PutRequest,
    RangeRequest,
    RequestOp,
    TxnRequest,
    TxnResponse,
    WatchCreateRequest,
    WatchRequest,
    WatchResponse,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping

    from benchmarks.http2_client import Stream

TIMEOUT_SECONDS = 120.0  # before and after the measurement, while 500 contenders take a turn each
OBJECT = objects.value(0, 512)  # about the size of a small Kubernetes object
MAX_PENDING_PUTS = 10  # puts whose event has not reached all watchers yet
LEASE_TTL_SECONDS = 3600  # longer than a run, so that later rounds can reuse the leases
FAILED_PRECONDITION = 9  # the gRPC status for a lease that exists already

now = time.perf_counter


class Generator(ABC):
    """One workload on several connections. Records successes, errors and latencies."""

    def __init__(
        self, port: int, connections: int, streams: int, metadata: Mapping[str, str] | None = None
    ) -> None:
        self.port = port
        self.metadata = metadata
        self.streams = streams  # on each connection
        self.connections = [Connection(port, self) for _ in range(connections)]
        self.succeeded = 0
        self.errors = 0
        self.latencies: list[float] = []  # seconds
        self.is_over = False  # the measurement

    @abstractmethod
    def start(self) -> None:
        """Sends the first requests."""

    def is_open(self) -> bool:
        """Whether all streams are open, so that the warm-up can start."""
        return True

    def may_disconnect(self) -> bool:
        """Whether the calls that are still running after the measurement may be cancelled."""
        return True

    def on_message(  # noqa: B027 - ranges need only the status
        self, connection: Connection, stream: Stream, message: bytes
    ) -> None:
        """Handles one response message, without its gRPC prefix."""

    @abstractmethod
    def on_end(self, connection: Connection, stream: Stream, status: int) -> None:
        """Handles the end of a call, with its gRPC status."""

    def succeed(self, began: float) -> None:
        """Records a success and its latency."""
        self.succeeded += 1
        self.latencies.append(now() - began)

    def measure(self, seconds: float, warm_up_seconds: float) -> Outcome:
        """Opens all streams, warms up, and measures for `seconds`. Raises TimeoutError."""
        self.start()
        events = select.epoll()
        for connection in self.connections:
            # Edge-triggered: signals new input, or that the socket is writable again.
            events.register(connection, select.EPOLLIN | select.EPOLLOUT | select.EPOLLET)
        self._wait_for(events, self.is_open, "not all streams are open")
        self._run_io(events, now() + warm_up_seconds)
        self.succeeded = self.errors = 0
        self.latencies.clear()
        print("begin", flush=True)
        began = now()
        self._run_io(events, began + seconds)
        elapsed = now() - began
        print("end", flush=True)
        ordered = sorted(self.latencies)
        p50, p99 = percentile(ordered, 0.50) * 1000, percentile(ordered, 0.99) * 1000
        outcome = Outcome(self.succeeded / elapsed, self.succeeded, self.errors, p50, p99)
        self.is_over = True
        self._wait_for(events, self.may_disconnect, "not all calls have ended")
        return outcome

    def _wait_for(self, events: select.epoll, condition: Callable[[], bool], failure: str) -> None:
        limit = now() + TIMEOUT_SECONDS
        while not condition():
            self._run_io(events, now() + 0.01)
            if now() > limit:
                raise TimeoutError(f"{failure} after {TIMEOUT_SECONDS:g} s")

    def _run_io(self, events: select.epoll, until: float) -> None:
        """Runs the event loop of all connections until a time."""
        by_number = {connection.fileno(): connection for connection in self.connections}
        while (left := until - now()) > 0:
            for number, _ in events.poll(left):
                by_number[number].receive()
                by_number[number].flush()


class Ranges(Generator):
    """Repeats one range request, with a different deadline in each call."""

    path = "/etcdserverpb.KV/Range"

    def start(self) -> None:
        """See Generator."""
        blocks = DeadlineBlocks(self.port, self.path)
        self._blocks: dict[Connection, Iterator[bytes]] = {
            connection: iter(blocks) for connection in self.connections
        }
        self._range = framed(RangeRequest(key=KEY, serializable=True).SerializeToString())
        self._clients: dict[Stream, int] = {}  # each has one call in flight
        for client, connection in enumerate(self.connections * self.streams):
            self._call(connection, client)

    def _request(self, client: int) -> bytes:  # noqa: ARG002 - transactions differ by client
        return self._range

    def _call(self, connection: Connection, client: int) -> None:
        stream = connection.call(next(self._blocks[connection]), self._request(client), now())
        self._clients[stream] = client

    def on_end(self, connection: Connection, stream: Stream, status: int) -> None:
        """See Generator."""
        if status == OK:
            self.succeed(stream.began)
        else:
            self.errors += 1
        self._call(connection, self._clients.pop(stream))


class Transactions(Ranges):
    """Updates like kube-apiserver's: put if the object is unchanged since the last read, else get it.

    Each client uses its own object. Its first comparison may fail, which returns the current revision.
    All others must succeed; a failure counts as an error.
    """

    path = "/etcdserverpb.KV/Txn"
    prefix, value, lease = b"/registry/leases", OBJECT, 0

    def start(self) -> None:
        """See Generator."""
        self._revisions = [0] * len(self.connections) * self.streams
        super().start()

    def _request(self, client: int) -> bytes:
        key = b"%b/node-%d" % (self.prefix, client)
        seen = Compare(target=Compare.MOD, key=key, mod_revision=self._revisions[client])
        get = RequestOp(request_range=RangeRequest(key=key))
        change = self._change(key, self._revisions[client])
        return framed(TxnRequest(compare=[seen], success=[change], failure=[get]).SerializeToString())

    def _change(self, key: bytes, revision: int) -> RequestOp:  # noqa: ARG002 - for deletes
        return RequestOp(request_put=PutRequest(key=key, value=self.value, lease=self.lease))

    def on_message(self, connection: Connection, stream: Stream, message: bytes) -> None:  # noqa: ARG002
        """See Generator."""
        client = self._clients[stream]
        answer = TxnResponse.FromString(message)
        if answer.succeeded:
            is_deleted = answer.responses[0].HasField("response_delete_range")
            self._revisions[client] = 0 if is_deleted else answer.header.revision
        else:
            self._revisions[client] = answer.responses[0].response_range.kvs[0].mod_revision
            stream.tag = FAILED_PRECONDITION

    def on_end(self, connection: Connection, stream: Stream, status: int) -> None:
        """See Generator."""
        super().on_end(connection, stream, status or stream.tag)


class LargeUpdates(Transactions):
    """Updates of objects of the size of a pod."""

    prefix, value = b"/registry/pods", objects.value(0, 6000)


class LeasedUpdates(Transactions):
    """Updates of objects that expire, such as events."""

    prefix, lease = b"/registry/events", LEASE


class Deletes(Transactions):
    """Creates and deletes an object in turn."""

    prefix = b"/registry/secrets"

    def _change(self, key: bytes, revision: int) -> RequestOp:
        return RequestOp(request_delete_range={"key": key}) if revision else super()._change(key, revision)


class Watches(Generator):
    """All streams watch the same key, which another connection writes. Counts events.

    A put waits until the slowest watcher is less than MAX_PENDING_PUTS puts behind, so that the server treats
    no watcher as slow. The latency is the time from a put until the last watcher has its event.
    """

    def start(self) -> None:
        """See Generator."""
        self._watchers = len(self.connections) * self.streams
        self._created = 0
        watch = framed(WatchRequest(create_request=WatchCreateRequest(key=KEY)).SerializeToString())
        block = header_block(self.port, "/etcdserverpb.Watch/Watch", self.metadata)
        for connection in self.connections:
            for _ in range(self.streams):
                connection.call(block, watch, now(), more=True)
        self._writer = Connection(self.port, self)
        self.connections.append(self._writer)
        self._put_block = header_block(self.port, "/etcdserverpb.KV/Put", self.metadata)
        self._put = framed(PutRequest(key=KEY, value=VALUE).SerializeToString())
        self._putting = False
        self._put_at: list[float] = []  # the start time of each put
        self._received_by: list[int] = []  # for each put: watchers that have received its event
        self._received_by_all = 0

    def is_open(self) -> bool:
        """See Generator."""
        return self._created == self._watchers

    def on_message(self, connection: Connection, stream: Stream, message: bytes) -> None:
        """See Generator. `stream.tag` is the number of events received on the stream."""
        if connection is self._writer:
            return
        answer = WatchResponse.FromString(message)
        if answer.canceled:
            raise ConnectionError(f"the server cancelled a watch: {answer.cancel_reason}")
        self._created += answer.created
        for put in range(stream.tag, stream.tag + len(answer.events)):
            self._received_by[put] += 1
            if self._received_by[put] == self._watchers:
                self._received_by_all += 1
                self.latencies.append(now() - self._put_at[put])
        stream.tag += len(answer.events)
        self.succeeded += len(answer.events)
        self._put_next()

    def on_end(self, connection: Connection, stream: Stream, status: int) -> None:  # noqa: ARG002
        """See Generator."""
        if connection is not self._writer:
            raise ConnectionError(f"the server ended a watch with gRPC status {status}")
        self.errors += status != OK
        self._putting = False
        self._put_next()

    def _put_next(self) -> None:
        late = len(self._put_at) - self._received_by_all
        if not self._putting and late < MAX_PENDING_PUTS and self.is_open():
            self._putting = True
            self._put_at.append(now())
            self._received_by.append(0)
            self._writer.call(self._put_block, self._put, now())
            self._writer.flush()


class KeepAlives(Generator):
    """Each stream renews one lease, and sends the next request after each response."""

    leases_on_each_stream = 1

    def start(self) -> None:
        """See Generator. Grants all leases before it opens the streams."""
        self._ungranted = len(self.connections) * self.streams * self.leases_on_each_stream
        self._requests = {
            lease: framed(LeaseKeepAliveRequest(ID=lease).SerializeToString())
            for lease in range(1, self._ungranted + 1)
        }
        self._asked_at: dict[int, float] = {}  # by lease
        block = header_block(self.port, "/etcdserverpb.Lease/LeaseGrant")
        for lease in self._requests:
            grant = LeaseGrantRequest(ID=lease, TTL=LEASE_TTL_SECONDS).SerializeToString()
            self.connections[lease % len(self.connections)].call(block, framed(grant), now())

    def is_open(self) -> bool:
        """See Generator."""
        return not self._ungranted

    def _open(self) -> None:
        block = header_block(self.port, "/etcdserverpb.Lease/LeaseKeepAlive")
        leases = iter(self._requests)
        for connection in self.connections:
            for _ in range(self.streams):
                lease = next(leases)
                stream = connection.call(block, self._ask(lease), now(), more=True)
                for _ in range(self.leases_on_each_stream - 1):
                    connection.send(stream, self._ask(next(leases)))
            connection.flush()

    def _ask(self, lease: int) -> bytes:
        self._asked_at[lease] = now()
        return self._requests[lease]

    def on_message(self, connection: Connection, stream: Stream, message: bytes) -> None:
        """See Generator."""
        if self._ungranted:
            return
        answer = LeaseKeepAliveResponse.FromString(message)
        if answer.TTL > 0:
            self.succeed(self._asked_at[answer.ID])
        else:
            self.errors += 1
        connection.send(stream, self._ask(answer.ID))

    def on_end(self, connection: Connection, stream: Stream, status: int) -> None:  # noqa: ARG002
        """See Generator."""
        if not self._ungranted:
            raise ConnectionError(f"the server ended a stream of keep-alives with gRPC status {status}")
        if status not in (OK, FAILED_PRECONDITION):
            raise ConnectionError(f"the server granted no lease: gRPC status {status}")
        self._ungranted -= 1
        if not self._ungranted:
            self._open()


class KeepAlivesOnOneStream(KeepAlives):
    """Renews many leases on a single stream."""

    leases_on_each_stream = 100


WORKLOADS: dict[str, type[Generator]] = {
    "ranges": Ranges,
    "transactions": Transactions,
    "large updates": LargeUpdates,
    "updates with a lease": LeasedUpdates,
    "deletes": Deletes,
    "watches": Watches,
    "keep-alives": KeepAlives,
    "keep-alives on one stream": KeepAlivesOnOneStream,
}


def main(workloads: Mapping[str, type[Generator]], arguments: list[str]) -> None:
    """Runs the workload that the arguments name (see the module docstring), and prints its outcome."""
    workload, port, connections, streams, seconds, warm_up_seconds, *fields = arguments
    metadata = dict(field.split("=", 1) for field in fields)
    gc.disable()  # there are no reference cycles, and the run is short
    generator = workloads[workload](int(port), int(connections), int(streams), metadata)
    print(json.dumps(generator.measure(float(seconds), float(warm_up_seconds))._asdict()))


if __name__ == "__main__":
    main(WORKLOADS, sys.argv[1:])
