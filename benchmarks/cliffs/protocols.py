"""Sends any request of etcd's API to a member, by gRPC or as JSON."""

from __future__ import annotations

import http.client
import json
from contextlib import closing
from itertools import islice
from typing import TYPE_CHECKING, Any, Protocol

import grpc
from google.protobuf.json_format import MessageToJson

from benchmarks.loads import LoadError
from miniraft.api.operations import OPERATIONS

if TYPE_CHECKING:
    from collections.abc import Generator, Sequence

    from google.protobuf.message import Message

    from benchmarks.cliffs.tasks import Target

_TIMEOUT_SECONDS = 120.0
# Where two operations take the same request, such as Range and RangeStream, the first is meant.
_OPERATION_OF = {operation.request: operation for operation in reversed(OPERATIONS)}


class Api(Protocol):
    """A connection to a member. Its methods raise LoadError if a request fails."""

    def call(self, request: Message) -> None:
        """Sends a request, and waits for its response."""

    def stream(self, *requests: Message) -> Generator[int]:
        """Sends requests on one stream; yields the number of watch events in each response."""

    def exchange(self, requests: Sequence[Message]) -> None:
        """Sends requests of a streaming call, and waits for one response to each."""

    def close(self) -> None:
        """Closes the connection."""


class Grpc(Api):
    """Calls through grpcio."""

    def __init__(self, target: Target) -> None:
        options = [("grpc.max_receive_message_length", -1), ("grpc.use_local_subchannel_pool", 1)]
        self._channel = grpc.insecure_channel(f"127.0.0.1:{target.port}", options)

    def call(self, request: Message) -> None:
        """See Api."""
        path = _OPERATION_OF[type(request)].path
        method: Any = self._channel.unary_unary(path)
        try:
            method(request.SerializeToString(), timeout=_TIMEOUT_SECONDS)
        except grpc.RpcError as error:
            raise LoadError(f"{path}: {error}") from error

    def exchange(self, requests: Sequence[Message]) -> None:
        """See Api."""
        with closing(self.stream(*requests)) as responses:
            list(islice(responses, len(requests)))

    def stream(self, *requests: Message) -> Generator[int]:
        """See Api."""
        operation = _OPERATION_OF[type(requests[0])]
        method: Any = self._channel.stream_stream(operation.path)
        responses = method((request.SerializeToString() for request in requests), timeout=_TIMEOUT_SECONDS)
        try:
            for response in responses:
                yield len(getattr(operation.response.FromString(response), "events", ()))
        except grpc.RpcError as error:
            raise LoadError(f"{operation.path}: {error}") from error
        finally:
            responses.cancel()

    def close(self) -> None:
        """See Api."""
        self._channel.close()


class Json(Api):
    """Calls through the JSON gateway."""

    def __init__(self, target: Target) -> None:
        self._port = target.cluster.ports[0].json
        self._connection = self._connect()

    def call(self, request: Message) -> None:
        """See Api."""
        _post(self._connection, [request]).read()

    def exchange(self, requests: Sequence[Message]) -> None:
        """See Api. Each request has a stream of its own: etcd stops reading a body once it responds."""
        for request in requests:
            with closing(self.stream(request)) as responses:
                next(responses)

    def stream(self, *requests: Message) -> Generator[int]:
        """See Api."""
        with closing(self._connect()) as connection, _post(connection, requests) as response:
            for line in response:
                message = json.loads(line)
                if "result" not in message:
                    raise LoadError(f"a stream of {type(requests[0]).__name__} ended with {message}")
                yield len(message["result"].get("events", ()))

    def close(self) -> None:
        """See Api."""
        self._connection.close()

    def _connect(self) -> http.client.HTTPConnection:
        return http.client.HTTPConnection("127.0.0.1", self._port, timeout=_TIMEOUT_SECONDS)


def _post(connection: http.client.HTTPConnection, requests: Sequence[Message]) -> http.client.HTTPResponse:
    path = "/v3/" + _OPERATION_OF[type(requests[0])].json[0]
    lines = [MessageToJson(request, preserving_proto_field_name=True, indent=None) for request in requests]
    connection.request("POST", path, "\n".join(lines).encode())
    response = connection.getresponse()
    if response.status != http.client.OK:
        raise LoadError(f"{path}: status {response.status}, {response.read().decode()}")
    return response
