"""Writes the objects that a cluster has before the load begins."""

from __future__ import annotations

from collections import deque
from itertools import islice
from typing import TYPE_CHECKING
from zlib import crc32

import grpc

from benchmarks.kubernetes import shapes
from benchmarks.kubernetes.flows import LEASE_TTL_SECONDS
from benchmarks.kubernetes.ledger import Ledger
from benchmarks.kubernetes.schedule import EVENTS_OF_POD
from benchmarks.objects import value
from miniraft.pb.rpc_pb2 import LeaseGrantRequest, LeaseGrantResponse, TxnRequest, TxnResponse

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from benchmarks.kubernetes.schedule import Size

    UnaryUnary = grpc.UnaryUnaryMultiCallable[bytes, bytes]

PUTS_IN_TRANSACTION = 128  # etcd's default limit
IN_FLIGHT = 4
TIMEOUT_SECONDS = 60.0


def fill(port: int, size: Size, on_progress: Callable[[int, int], None]) -> Ledger:
    """Writes nodes, pods and an hour of events to a member. Raises ConnectionError."""
    ledger, total = Ledger(), 2 * size.nodes + size.pods + size.events
    running: deque[tuple[grpc.Future[bytes], dict[bytes, int]]] = deque()
    written = 0

    def wait() -> None:
        nonlocal written
        future, checksums = running.popleft()
        revision = TxnResponse.FromString(future.result()).header.revision
        ledger.objects.update((key, (revision, checksum)) for key, checksum in checksums.items())
        written += PUTS_IN_TRANSACTION
        on_progress(written, total)

    try:
        with grpc.insecure_channel(f"127.0.0.1:{port}") as channel:
            grant: UnaryUnary = channel.unary_unary(shapes.GRANT)
            request = LeaseGrantRequest(TTL=LEASE_TTL_SECONDS).SerializeToString()
            grants = [grant.future(request, timeout=TIMEOUT_SECONDS) for _ in range(size.leases)]
            ledger.leases.extend(LeaseGrantResponse.FromString(grant.result()).ID for grant in grants)
            transact: UnaryUnary = channel.unary_unary(shapes.TXN)
            objects = _objects(size, list(ledger.leases))
            while batch := list(islice(objects, PUTS_IN_TRANSACTION)):
                if len(running) == IN_FLIGHT:
                    wait()
                request = TxnRequest(
                    success=[shapes.put(*arguments) for arguments in batch]
                ).SerializeToString()
                checksums = {key: crc32(content) for key, content, lease in batch if not lease}
                running.append((transact.future(request, timeout=TIMEOUT_SECONDS), checksums))
                ledger.events_by_lease.update(lease for _, _, lease in batch if lease)
            while running:
                wait()
    except grpc.RpcError as error:
        raise ConnectionError(f"writing the objects failed: {error.code().name}, {error.details()}") from None
    return ledger


def _objects(size: Size, leases: Sequence[int]) -> Iterator[tuple[bytes, bytes, int]]:
    """Yields keys with their values and leases."""
    for node in range(size.nodes):
        yield shapes.node_key(node), value(node, shapes.NODE_BYTES), 0
        yield shapes.lease_key(node), value(node, shapes.LEASE_BYTES), 0
    for pod in range(size.pods):
        yield shapes.pod_key(pod), value(pod, shapes.POD_BYTES), 0
    for event in range(size.events):
        key = shapes.event_key(*divmod(event, EVENTS_OF_POD))
        yield key, value(event, shapes.EVENT_BYTES), leases[event * len(leases) // size.events]
