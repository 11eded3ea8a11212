"""The gRPC transport: `UnaryCall` and `StreamCall` over an HTTP/2 stream."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from miniraft.api.admission.memory import CALL_BYTES
from miniraft.api.call import Call, ClientGone, StreamCall, UnaryCall
from miniraft.errors import Code, EtcdError
from miniraft.http.grpc import PREFIX_BYTES, GrpcServerCall

if TYPE_CHECKING:
    from collections.abc import Sequence

    from miniraft.http.exchange import RemoteAddress, RequestHead
    from miniraft.http.http2 import Http2Connection

_FRAME_OVERHEAD_BYTES: Final = 48  # of an object in a list
_SPLIT_BYTES: Final = 4096  # of a stream's input at a time: a few hundred small requests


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


class GrpcUnaryCall(_GrpcCall, UnaryCall):
    """One request, one response."""

    _has_begun = False
    # Of a message of several frames
    _rest_bytes = 0  # still to come
    _frames: list[bytes]  # joined at the end: many buffers that grow in turn are copied again and again
    _held_bytes = 0
    _refusal: EtcdError | None = None  # to send once the rest has been discarded

    def _assemble(self, data: bytes, *, ended: bool) -> None:
        if self._has_begun:  # anything after the request is ignored
            return
        if ended or len(data) >= self._rest_bytes:
            self._deliver(data, ended=ended)
            return
        self._rest_bytes -= len(data)
        if self._refusal is None:
            self._frames.append(data)
            self._held_bytes += len(data) + _FRAME_OVERHEAD_BYTES
            self.count_upload(self._held_bytes)

    def _deliver(self, data: bytes, *, ended: bool) -> None:
        """Handles the frames that begin or end the message."""
        if self._refusal is not None:
            self.message_rejected(self._refusal)
            return
        if self._rest_bytes:
            data = b"".join((*self._frames, data))
        self._frames = []
        super()._assemble(data, ended=ended)
        if not self._has_begun:
            self._held_bytes, message_bytes = self.incomplete_message
            self._rest_bytes = message_bytes - self._held_bytes
            self.count_upload(self._held_bytes)

    def refuse_upload(self, error: EtcdError) -> None:
        """Answers only after the request: an early response resets the stream, and HAProxy then drops it."""
        self._refusal = error
        self._frames = []
        self._partial = bytearray()  # not None, so that the rest goes to `_assemble`
        self.end_upload()

    def message_received(self, message: bytes) -> None:
        """Serves the request at once, without waiting for the end of the client's stream."""
        if not self._has_begun:
            self._has_begun = True
            self.begin(message)

    def messages_ended(self) -> None:
        """Rejects the call if the client has closed its sending side without a request."""
        if not self._has_begun:
            text = "the request has no message: a unary call sends exactly one"
            self.message_rejected(EtcdError(Code.INTERNAL, text))

    def message_rejected(self, error: EtcdError) -> None:
        if not self._has_begun:
            self._has_begun = True
            self.end_upload()
            self.refuse(error)

    def respond_in_pieces(self, pieces: list[bytes]) -> None:
        self.send_message(*pieces)
        self.finish_call(Code.OK)


class GrpcStreamCall(_GrpcCall, StreamCall):
    """Any number of requests and responses.

    A window of input can hold 100,000 requests. It is split into messages only as the operation takes them,
    except for renewals, which count from their arrival.
    """

    _input_bytes = 0  # received, but not yet taken by the operation
    _unsplit: bytearray | None = None
    _ends_after_unsplit = False

    def __init__(self, connection: Http2Connection, stream_id: int, head: RequestHead) -> None:
        super().__init__(connection, stream_id, head)
        self._open()
        self.begin()

    message_received = StreamCall.add_request

    def data_received(self, data: bytes, ended: bool) -> None:
        if self.fault is not None:  # later requests are ignored
            return
        self._input_bytes += len(data)
        if self._unsplit is not None:
            self._unsplit += data
            self._ends_after_unsplit = ended
        elif self.requests and not self.route.endpoint.operation.is_urgent:
            self._unsplit = bytearray(data)
            self._ends_after_unsplit = ended
        else:
            GrpcServerCall.data_received(self, data, ended)
        if self._input_bytes >= CALL_BYTES:
            self.count_input(self._input_bytes)

    def _split_more(self) -> None:
        """Splits buffered input until there is a request, or no more input."""
        while self._unsplit is not None and not self.requests and self.fault is None:
            piece = bytes(self._unsplit[:_SPLIT_BYTES])
            del self._unsplit[:_SPLIT_BYTES]
            if not self._unsplit:
                self._unsplit = None
            GrpcServerCall.data_received(self, piece, self._ends_after_unsplit and self._unsplit is None)

    def consumed(self, size_bytes: int) -> None:
        """Also called with a negative size, for what a message grows by when it is decompressed."""
        self._input_bytes -= size_bytes
        super().consumed(size_bytes)

    def refuse_upload(self, error: EtcdError) -> None:
        self._partial = self._unsplit = None
        self.end(error)

    def message_rejected(self, error: EtcdError) -> None:
        self.refuse_request(error)

    def requests_ended(self) -> None:
        """Tells the operation that the client has closed its sending side."""
        self.end_requests()

    def requests_taken(self, count: int, size_bytes: int) -> None:
        size_bytes += PREFIX_BYTES * count
        self._input_bytes -= size_bytes
        self.connection.body_consumed(self, size_bytes)
        if self._unsplit is not None and not self.requests:
            self._split_more()
        if self.upload is not None:
            self.count_input(self._input_bytes)

    def write(self, pieces: Sequence[bytes], size_bytes: int) -> None:
        self.send_pieces(pieces, size_bytes)

    def write_all(self, responses: Sequence[bytes]) -> None:
        self.send_messages(responses)

    def finish(self) -> None:
        self.finish_call(Code.OK)

    def capacity_available(self) -> None:
        """Wakes the operation, because the client has read enough for more to be sent."""
        self.writable.set()
