"""How long do the clients of a restarted member wait? A part of `benchmarks.failover`.

A quiet watch resumes from the revision of its last event, however many revisions have followed.
"""

from __future__ import annotations

import select
import ssl
import time
from contextlib import closing
from typing import TYPE_CHECKING, NamedTuple

from benchmarks.http2_client import OK, Connection, framed, header_block
from benchmarks.loads import VALUE, LoadError
from miniraft.pb import rpc_pb2 as rpc

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from google.protobuf.message import Message

    from benchmarks.clusters import Cluster
    from benchmarks.http2_client import Stream

WATCHES, REVISIONS, LEASES = 5000, 100_000, 1000
_TTL_SECONDS = 10
_TIMEOUT_SECONDS = 300
_IN_FLIGHT = 500
_PUTS_PER_TRANSACTION = 100


class Recovery(NamedTuple):
    """The result of one restart. Times count from the start of the process."""

    serving_seconds: float
    recovered_seconds: float
    lost_leases: int


class _Client:
    """A TLS connection to one member."""

    def __init__(self, cluster: Cluster, member: int) -> None:
        self._metadata = {"token": cluster.token_at(member)} if cluster.login else {}
        context = ssl.create_default_context(cafile=cluster.certificate.with_name("ca.crt"))
        context.set_alpn_protocols(["h2"])
        self._port = cluster.ports[member].tls
        self._connection = Connection(self._port, self, context)
        self._handlers: dict[Stream, Callable[[bytes], None]] = {}
        self._calls = 0  # in flight
        self._is_created = False  # the newest watch
        self.with_event: set[int] = set()  # ids of watches
        self.ttls: list[int] = []  # of the renewed leases

    def close(self) -> None:
        self._connection.close()

    def on_message(self, _connection: Connection, stream: Stream, message: bytes) -> None:
        if stream in self._handlers:
            self._handlers[stream](message)

    def on_end(self, _connection: Connection, _stream: Stream, status: int) -> None:
        if status != OK:
            raise LoadError(f"a call has failed with gRPC status {status}")
        self._calls -= 1

    def run_until(self, condition: Callable[[], bool]) -> None:
        while not condition():
            unsent = [] if self._connection.flush() else [self._connection]
            if not any(select.select([self._connection], unsent, [], _TIMEOUT_SECONDS)):
                raise LoadError(f"no response for {_TIMEOUT_SECONDS} s")
            self._connection.receive()

    def call_all(self, method: str, requests: Iterable[Message]) -> None:
        block = header_block(self._port, f"/etcdserverpb.{method}", self._metadata)
        for request in requests:
            self._connection.call(block, framed(request.SerializeToString()), 0)
            self._calls += 1
            self.run_until(lambda: self._calls < _IN_FLIGHT)
        self.run_until(lambda: not self._calls)

    def _open(self, method: str, handler: Callable[[bytes], None]) -> Callable[[Message], None]:
        stream = self._connection.call(
            header_block(self._port, f"/etcdserverpb.{method}", self._metadata), b"", 0, more=True
        )
        self._handlers[stream] = handler
        return lambda request: self._connection.send(stream, framed(request.SerializeToString()))

    def resume(self, keys: Sequence[bytes], revision: int, leases: Sequence[int]) -> None:
        """Sends all renewals at once, and each watch once the previous is created, as Go's client does."""
        send = self._open("Lease/LeaseKeepAlive", self._on_renewal)
        for lease in leases:
            send(rpc.LeaseKeepAliveRequest(ID=lease))
        send = self._open("Watch/Watch", self._on_watch_response)
        for number, key in enumerate(keys):
            end = key + b"\xff" if number % 2 else b""
            watch = rpc.WatchCreateRequest(key=key, range_end=end, start_revision=revision)
            self._is_created = False
            send(rpc.WatchRequest(create_request=watch))
            self.run_until(lambda: self._is_created)
        self.run_until(lambda: len(self.ttls) == len(leases))

    def _on_renewal(self, message: bytes) -> None:
        self.ttls.append(rpc.LeaseKeepAliveResponse.FromString(message).TTL)

    def _on_watch_response(self, message: bytes) -> None:
        response = rpc.WatchResponse.FromString(message)
        if response.canceled:
            raise LoadError(f"a watch was cancelled: {response}")
        self._is_created |= response.created
        if response.events:
            self.with_event.add(response.watch_id)


def enable_authentication(cluster: Cluster) -> None:
    """Adds the user root and turns authentication on. All clients then log in."""
    leader = cluster.leader()
    root = {"name": "root", "password": "benchmark"}
    cluster.post(leader, "/v3/auth/user/add", root)
    cluster.post(leader, "/v3/auth/role/add", {"name": "root"})
    cluster.post(leader, "/v3/auth/user/grant", {"user": "root", "role": "root"})
    cluster.post(leader, "/v3/auth/enable", {})
    cluster.login = root


def write_history(cluster: Cluster, revisions: int = REVISIONS) -> None:
    """Writes revisions of keys that nobody watches, but which sort among the watched ones."""
    puts = (rpc.PutRequest(key=b"/%03d/busy" % (number % 1000), value=VALUE) for number in range(revisions))
    with closing(_Client(cluster, cluster.leader())) as client:
        client.call_all("KV/Put", puts)


def recover(cluster: Cluster, watch_count: int = WATCHES, lease_count: int = LEASES) -> Recovery:
    """Kills and restarts a follower, resumes its watches and leases, and changes each watched key."""
    leader, revision = cluster.leader(), cluster.revision()
    member = (leader + 1) % len(cluster.ports)
    keys = [b"/%03d/quiet/%d/%d/" % (number % 1000, revision, number) for number in range(watch_count)]
    puts = [rpc.RequestOp(request_put=rpc.PutRequest(key=key)) for key in keys]
    firsts = range(0, watch_count, _PUTS_PER_TRANSACTION)
    changes = [rpc.TxnRequest(success=puts[first : first + _PUTS_PER_TRANSACTION]) for first in firsts]
    leases = range(revision * lease_count, (revision + 1) * lease_count)
    with closing(_Client(cluster, leader)) as writer:
        writer.call_all(
            "Lease/LeaseGrant", (rpc.LeaseGrantRequest(ID=lease, TTL=_TTL_SECONDS) for lease in leases)
        )
        serving_seconds = cluster.restart(member, is_killed=True)
        began = time.monotonic() - serving_seconds
        with closing(_Client(cluster, member)) as client:
            client.resume(keys, 1, leases)
            writer.call_all("KV/Txn", changes)
            client.run_until(lambda: len(client.with_event) == watch_count)
            return Recovery(serving_seconds, time.monotonic() - began, sum(ttl <= 0 for ttl in client.ttls))


def wait_for_expiry(cluster: Cluster) -> None:
    """Waits until the leases of `recover` are revoked, which would otherwise slow down the next round."""
    for _ in range(_TIMEOUT_SECONDS):
        if "leases" not in cluster.post(cluster.leader(), "/v3/lease/leases", {}):
            return
        time.sleep(1)
    raise LoadError(f"the leases have not expired after {_TIMEOUT_SECONDS} s")
