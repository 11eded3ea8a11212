"""Sends the requests of a shape (see `shapes.py`) to one member, from several clients."""

from __future__ import annotations

import select
import time
from typing import TYPE_CHECKING

from benchmarks.http2_client import END_STREAM, OK, Connection, framed, header_block
from benchmarks.loads import LoadError
from miniraft.pb import rpc_pb2 as rpc

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from google.protobuf.message import Message

    from benchmarks.http2_client import Stream

_FRAME_BYTES = 16_384  # the largest that every server accepts
_SILENCE_SECONDS = 60.0


def path_of(request: type[Message]) -> str:
    """Returns the path of the RPC that takes this kind of request."""
    return next(
        f"/{service.full_name}/{method.name}"
        for service in rpc.DESCRIPTOR.services_by_name.values()
        for method in service.methods
        if method.input_type is request.DESCRIPTOR
    )


class Sender:
    """Clients with a connection each. A client sends its next request when it has the last response."""

    def __init__(self, port: int, clients: int, metadata: Mapping[str, str] | None = None) -> None:
        self.last_response = b""
        self._port, self._metadata = port, metadata or {}
        self._connections = [Connection(port, self) for _ in range(clients)]
        self._blocks: dict[type[Message], bytes] = {}
        self._calls: dict[Connection, list[tuple[bytes, bytes]]] = {}
        self._busy: set[Connection] = set()
        self._answered = 0
        self._messages = 0
        self._until = 0.0

    def close(self) -> None:
        """Closes the connections."""
        for connection in self._connections:
            connection.close()

    def repeat(self, requests: Sequence[Sequence[Message]], seconds: float) -> int:
        """Sends each client's list of requests repeatedly for `seconds`, and at least once.

        Returns the number of responses. Raises LoadError.
        """
        self._calls = {
            connection: [(self._block(type(request)), framed(request.SerializeToString())) for request in own]
            for connection, own in zip(self._connections, requests, strict=False)
        }
        self._answered, self._until, self._busy = 0, time.monotonic() + seconds, set(self._calls)
        for connection in self._calls:
            self._send(connection, 0)
        while self._busy:
            self._run_io()
        return self._answered

    def exchange(self, requests: Sequence[Message]) -> None:
        """Sends small requests at once on one stream, and waits for as many responses. Raises LoadError."""
        connection = self._connections[0]
        first, *others = (framed(request.SerializeToString()) for request in requests)
        stream = connection.call(self._block(type(requests[0])), first, 0.0, more=True)
        for message in others:
            connection.send(stream, message)
        self._messages = 0
        while self._messages < len(requests):
            self._run_io()

    def _run_io(self) -> None:
        blocked = [connection for connection in self._connections if not connection.flush()]
        readable, writable, _ = select.select(self._connections, blocked, [], _SILENCE_SECONDS)
        if not readable and not writable:
            raise LoadError(f"no response within {_SILENCE_SECONDS:g} s")
        for connection in readable:
            connection.receive()

    def _block(self, request: type[Message]) -> bytes:
        if request not in self._blocks:
            self._blocks[request] = header_block(self._port, path_of(request), self._metadata)
        return self._blocks[request]

    def _send(self, connection: Connection, position: int) -> None:
        block, message = self._calls[connection][position]
        stream = connection.call(block, message[:_FRAME_BYTES], 0.0, more=len(message) > _FRAME_BYTES)
        stream.tag = position
        for first in range(_FRAME_BYTES, len(message), _FRAME_BYTES):
            end = first + _FRAME_BYTES
            connection.send(stream, message[first:end], END_STREAM if end >= len(message) else 0)

    def on_message(self, connection: Connection, stream: Stream, message: bytes) -> None:  # noqa: ARG002
        """See Workload."""
        self.last_response = message
        self._messages += 1

    def on_end(self, connection: Connection, stream: Stream, status: int) -> None:
        """See Workload."""
        if status != OK:
            raise LoadError(f"a request failed with gRPC status {status}")
        self._answered += 1
        position = (stream.tag + 1) % len(self._calls[connection])
        if position or time.monotonic() < self._until:
            self._send(connection, position)
        else:
            self._busy.remove(connection)
