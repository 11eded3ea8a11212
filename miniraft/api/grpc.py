"""The gRPC transport: `UnaryCall` and `StreamCall` over an HTTP/2 stream."""

from __future__ import annotations

from typing import TYPE_CHECKING

from miniraft.api.call import Call, ClientGone, StreamCall, UnaryCall
from miniraft.errors import Code, EtcdError
from miniraft.http.grpc import PREFIX_BYTES, GrpcServerCall
from miniraft.http.http2.receiving import THROTTLED_WINDOW_BYTES

if TYPE_CHECKING:
    from collections.abc import Sequence

    from miniraft.http.exchange import RemoteAddress, RequestHead
    from miniraft.http.http2 import Http2Connection


class _GrpcCall(GrpcServerCall, Call):
    """The common part of unary and streaming gRPC calls."""

    def client_certificate(self) -> bytes | None:
        return self.connection.caller.certificate

    @property
    def client(self) -> RemoteAddress:
        return self.connection.caller

    def cut_off(self, reason: EtcdError) -> None:
        self.abort_call(reason.code, reason.message)
        self.end(reason)

    def refuse(self, error: EtcdError) -> None:
        self.finish_call(error.code, error.message)

    def client_gone(self) -> None:
        self.end(ClientGone())

    def _count_upload(self, *, is_waiting: bool) -> None:
        """Reports the call's unprocessed bytes to `RequestMemory`, and opens its window if that allows.

        `is_waiting`: the call needs the rest of its incomplete message.
        """
        _, message_bytes = self.incomplete_message if is_waiting else (0, 0)
        if (
            self.route.scheduler.memory.receiving(self, self.unconsumed_bytes, message_bytes)
            and message_bytes
        ):
            self.upload_granted()

    def upload_granted(self) -> None:
        received_bytes, message_bytes = self.incomplete_message
        self.open_window(message_bytes - received_bytes)

    def refuse_upload(self, error: EtcdError) -> None:
        self._partial = None
        self.message_rejected(error)


class GrpcUnaryCall(_GrpcCall, UnaryCall):
    """One request, one response."""

    _has_begun = False

    def _assemble(self, data: bytes, *, ended: bool) -> None:
        if not self._has_begun:  # anything after the request is ignored
            super()._assemble(data, ended=ended)
        if not self._has_begun:
            self._count_upload(is_waiting=True)

    def message_received(self, message: bytes) -> None:
        """Serves the request at once, without waiting for the end of the client's stream."""
        if not self._has_begun:
            self._has_begun = True
            self.begin(message)

    def requests_ended(self) -> None:
        """Rejects the call if the client has closed its sending side without a request."""
        if not self._has_begun:
            text = "the request has no message: a unary call sends exactly one"
            self.message_rejected(EtcdError(Code.INTERNAL, text))

    def message_rejected(self, error: EtcdError) -> None:
        if not self._has_begun:
            self._has_begun = True
            self.route.scheduler.memory.release(self)
            self.refuse(error)

    def respond_in_pieces(self, pieces: list[bytes]) -> None:
        self.send_message(*pieces)
        self.finish_call(Code.OK)


class GrpcStreamCall(_GrpcCall, StreamCall):
    """Any number of requests and responses."""

    def __init__(self, connection: Http2Connection, stream_id: int, head: RequestHead) -> None:
        super().__init__(connection, stream_id, head)
        self._open()
        self.begin()

    message_received = StreamCall.add_request

    def data_received(self, data: bytes, ended: bool) -> None:
        if self.fault is None:  # later requests are ignored
            super().data_received(data, ended)
        if self.unconsumed_bytes >= THROTTLED_WINDOW_BYTES // 2 or self.upload is not None:
            self._count_requests()

    def _count_requests(self) -> None:
        """Updates `RequestMemory` with the stream's unprocessed requests.

        While complete requests wait to be processed, the client's window is not enlarged.
        """
        if self.task is None or not (self.requests or self._partial):
            self.route.scheduler.memory.release(self)
        else:
            self._count_upload(is_waiting=not self.requests)

    def message_rejected(self, error: EtcdError) -> None:
        self.refuse_request(error)

    def requests_ended(self) -> None:
        """Tells the operation that the client has closed its sending side."""
        self.end_requests()

    def requests_taken(self, count: int, size_bytes: int) -> None:
        self.connection.body_consumed(self, PREFIX_BYTES * count + size_bytes)
        if self.upload is not None:
            self._count_requests()

    def write(self, pieces: Sequence[bytes], size_bytes: int) -> None:
        self.send_pieces(pieces, size_bytes)

    def write_all(self, responses: Sequence[bytes]) -> None:
        self.send_messages(responses)

    def finish(self) -> None:
        self.finish_call(Code.OK)

    def capacity_available(self) -> None:
        """Wakes the operation, because the client has read enough for more to be sent."""
        self.writable.set()
