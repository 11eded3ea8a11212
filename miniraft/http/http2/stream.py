"""One stream: a request and its response (RFC 9113, section 5).

    receiving, `inbound`                       sending
    OPEN -- END_STREAM --> ENDED               headers, body, end; data beyond the windows
      \\-- no longer needed --> IGNORED         is queued in `waiting`

A stream is over once its response is complete, even if the client has not sent the whole request (8.1).
"""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Final

from miniraft.http.exchange import Exchange
from miniraft.http.http2.field_blocks import write_fields
from miniraft.http.http2.frames import ErrorCode

if TYPE_CHECKING:
    from collections.abc import Sequence

    from miniraft.http.exchange import RequestHead
    from miniraft.http.http2.connection import Http2Connection
    from miniraft.http.http2.field_blocks import Field

# States of `inbound`. The connection has a fast path for the first one.
OPEN: Final = 0
OPEN_WITH_LENGTH: Final = 1  # the body must match its content-length
ENDED: Final = 2
IGNORED: Final = 3


class Http2Stream:
    """A stream of a connection. Subclasses process the received data.

    Most streams carry one small request and one small response. To make them cheap, rarely needed attributes
    are class attributes until they are set, which rules out slots.
    """

    missing_bytes = 0  # until the content-length is reached
    has_response = False  # for clients: the response headers have arrived
    # For clients: GOAWAY has shown that the request was not processed. A reset with REFUSED_STREAM is no
    # proof, despite 8.7: HAProxy also sends it if the server fails after receiving the request.
    is_unprocessed = False
    unconsumed_bytes = 0  # received, but not yet processed by the application
    uncredited_bytes = 0  # processed, but not yet announced by WINDOW_UPDATE
    # The send window, relative to the other end's initial window. The initial window can change for all
    # streams at once, and the sum can become negative (6.9.2).
    credit_bytes = 0
    waiting: deque[bytes | memoryview] | None = None  # body data that was written, but not sent yet
    waiting_bytes = 0
    is_metered = False  # see `meter`
    queue: deque[Http2Stream] | None = None  # set while the stream is scheduled to send
    end_frame: bytes | None = None  # sent after the body; empty: no frame; None: the body continues

    def __init__(self, connection: Http2Connection, stream_id: int, head: RequestHead) -> None:
        self.connection = connection
        self.stream_id = stream_id
        self.head = head
        self.route = head.route
        self.timeout = connection.new_stream_timeout  # the value of grpc-timeout
        self.inbound = connection.new_stream_inbound
        connection.streams[stream_id] = self

    # Called by the connection -----------------------------------------------------------------
    def data_received(self, data: bytes, ended: bool) -> None:
        """Part of the body arrived. The last part may be empty."""
        raise NotImplementedError

    def headers_received(self, fields: list[Field], ended: bool) -> None:
        """The headers or trailers of a response arrived. Not called for the trailers of requests.

        `ended` says that they end the response.
        """
        raise NotImplementedError

    def closed(self, code: int | None, text: str) -> None:
        """The stream was reset with `code`, or (None) the connection was closed."""
        raise NotImplementedError

    def capacity_available(self) -> None:
        """`has_capacity` has changed from false to true."""

    # For subclasses ---------------------------------------------------------------------------
    @property
    def has_capacity(self) -> bool:
        """Whether no written data is queued."""
        return not self.waiting_bytes

    @property
    def unsent_bytes(self) -> int:
        """How much of the body is still queued."""
        return self.waiting_bytes

    def meter(self) -> None:
        """Exempts the response from the connection's memory limit, because the application limits it."""
        self.is_metered = True

    @property
    def is_writable(self) -> bool:
        """Whether this end may still send. Later writes are discarded."""
        return self.end_frame is None and self.stream_id in self.connection.streams

    def consumed(self, size_bytes: int) -> None:
        """Reports that this much of the body was processed, so that the other end may send as much again."""
        self.connection.body_consumed(self, size_bytes)

    def send_headers(self, block: bytes) -> None:
        """Sends a field block; a body follows."""
        connection = self.connection
        if self.is_writable:
            connection.output.append(connection.headers_frame(self.stream_id, block))
            connection.schedule_flush()

    def send_data(self, *pieces: bytes) -> None:
        """Sends `pieces` as part of the body. Data that cannot be sent yet is queued without a copy."""
        if self.is_writable:
            self._write(pieces, sum(map(len, pieces)))

    def send_end(self, *pieces: bytes, trailers: bytes = b"") -> None:
        """Sends the last part of the body, and optional trailers, given as a field block."""
        if self.is_writable:
            self.end_frame = trailers and self.connection.headers_frame(self.stream_id, trailers, ended=True)
            if self.connection.is_server and self.inbound != ENDED:
                self.inbound = IGNORED
            self._write(pieces, sum(map(len, pieces)))

    def _write(self, pieces: tuple[bytes, ...], size_bytes: int) -> None:
        had_waiting = self.waiting_bytes > 0
        if size_bytes:
            if self.waiting is None:
                self.waiting = deque()
            self.waiting += pieces
            self.waiting_bytes += size_bytes
        if self.end_frame is not None and not self.is_metered:
            self.connection.response_bytes += self.waiting_bytes
        if not had_waiting:
            self.connection.send_waiting(self)
        elif self.queue is not None:  # else its own window is used up
            self.connection.queue(self)

    def reset(self, code: ErrorCode) -> None:
        """Resets the stream. Notifies only the other end, not this object."""
        self.connection.reset(self, code)


class Http2Exchange(Http2Stream, Exchange):
    """Plain HTTP on a stream. The application must set `receiver` before further data arrives."""

    def __init__(self, connection: Http2Connection, stream_id: int, head: RequestHead) -> None:
        super().__init__(connection, stream_id, head)
        self.caller = connection.caller

    # Called by the connection -----------------------------------------------------------------
    def data_received(self, data: bytes, ended: bool) -> None:
        self.receiver.body_received(data, ended=ended)

    def closed(self, _code: int | None, _text: str) -> None:
        self.receiver.client_gone()

    def capacity_available(self) -> None:
        self.receiver.capacity_available()

    # Called by the application ----------------------------------------------------------------
    def start(self, status: int, headers: Sequence[Field]) -> None:
        self.send_headers(write_fields([(b":status", b"%d" % status), *headers]))

    def write(self, *pieces: bytes) -> None:
        self.send_data(*pieces)

    def end(self) -> None:
        self.send_end()

    def abort(self) -> None:
        self.reset(ErrorCode.ENHANCE_YOUR_CALM)

    def respond(self, status: int, headers: Sequence[Field], body: bytes = b"") -> None:
        """Sends a complete response. One to HEAD has the content-length of the omitted body."""
        self.start(status, (*headers, (b"content-length", b"%d" % len(body))))
        self.send_end(*((body,) if self.head.method != b"HEAD" else ()))
