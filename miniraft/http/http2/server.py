"""The server side of an HTTP/2 connection: requests, limits on pings, and graceful shutdown (RFC 9113)."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final, TypeAlias

from miniraft.http.http2.connection import Http2Connection, Http2Settings
from miniraft.http.http2.field_blocks import Malformed, check_fields, write_fields
from miniraft.http.http2.frames import (
    END_STREAM,
    MAX_STREAM_ID,
    PING_HEAD,
    PREFACE,
    ConnectionFault,
    ErrorCode,
    StreamFault,
    goaway,
)
from miniraft.http.http2.requests import FieldsTooLarge, RequestReader
from miniraft.http.http2.stream import ENDED, OPEN, OPEN_WITH_LENGTH

if TYPE_CHECKING:
    from collections.abc import Callable

    from miniraft.http.exchange import RemoteAddress, RequestHead
    from miniraft.http.http2.stream import Http2Stream

    OpenStream: TypeAlias = Callable[["Http2Server", int, RequestHead], Http2Stream]

_MAX_STREAMS: Final = 100_000  # the maximum for any setting
_MAX_RESPONSE_BYTES: Final = 256 * 1024 * 1024  # queued because the client does not read them
_TOO_LARGE: Final = write_fields([(b":status", b"431")])

_MAX_EARLY_PINGS: Final = 2
_MIN_IDLE_PING_GAP_MS: Final = 7_200_000  # while no stream is open
_DRAINING: Final = b"draining"
_DRAIN_PING_TIMEOUT_MS: Final = 5000
IDLE_DRAIN_PING_TIMEOUT_MS: Final = 500  # some clients do not read while no call is open


class Http2Server(Http2Connection):
    """The server side of a connection.

    For each request it calls `open_stream(connection, stream_id, head)`, which returns the stream
    that serves the request. Requests with equal headers share one `head` object.
    """

    is_server = True

    def __init__(
        self,
        open_stream: OpenStream,
        on_output: Callable[[Any], None],
        caller: RemoteAddress,
        settings: Http2Settings,
        max_message_bytes: int,
    ) -> None:
        """Sets up a connection that waits for the client's preface.

        `on_output(connection)` is called when there is new output outside of `receive`.
        """
        super().__init__(on_output, caller, settings, max_message_bytes, PREFACE)
        self._open_stream = open_stream
        self._requests = RequestReader(settings.max_header_bytes)
        self._cached = self._requests.cached
        self._max_streams = min(settings.max_concurrent_streams, _MAX_STREAMS)
        self._last_ping_ms = -_MIN_IDLE_PING_GAP_MS  # of the client
        self._is_draining = False
        self._draining_since_ms: int | None = None
        # The highest stream id when `drain` was called, or 0 if a stream was still open then.
        self._answered_before_drain = MAX_STREAM_ID

    # Requests ---------------------------------------------------------------------------------
    def _handle_headers(self, flags: int, stream_id: int, block: bytes) -> None:
        """Handles a HEADERS frame (6.2) with its CONTINUATION frames."""
        if stream_id <= self._last_stream_id or not stream_id & 1:
            self._handle_trailers(flags, stream_id, block)
            return
        self._last_stream_id = stream_id
        parsed = self._cached.get(block)
        if parsed is None:
            try:
                parsed = self._requests.read(block)
            except FieldsTooLarge:  # 10.5.1
                self.output.append(self.headers_frame(stream_id, _TOO_LARGE, ended=True))
                self._send_reset(stream_id, ErrorCode.NO_ERROR)
                return
        if len(self.streams) >= self._max_streams or self.response_bytes > _MAX_RESPONSE_BYTES:
            self._send_reset(stream_id, ErrorCode.REFUSED_STREAM)  # 5.1.2; the client may retry, 8.7
            return
        head, self.new_stream_timeout, length = parsed
        self.latest_path = head.path
        if flags & END_STREAM:
            self._open_without_body(stream_id, head, length)
        elif length is None:
            self._open_stream(self, stream_id, head)
        else:
            self.new_stream_inbound = OPEN_WITH_LENGTH
            self._open_stream(self, stream_id, head).missing_bytes = length
            self.new_stream_inbound = OPEN

    def _open_without_body(self, stream_id: int, head: RequestHead, length: int | None) -> None:
        if length:
            raise Malformed("the body does not match its content-length")  # 8.1.1
        self.new_stream_inbound = ENDED
        stream = self._open_stream(self, stream_id, head)
        self.new_stream_inbound = OPEN
        if stream.is_writable:  # otherwise it was answered already, even if the response is still queued
            stream.data_received(b"", True)

    def _handle_trailers(self, flags: int, stream_id: int, block: bytes) -> None:
        """Handles HEADERS on an existing stream: ends the request, and ignores the trailers' fields (8.1)."""
        fields = self._requests.read_trailers(block)
        stream = self.streams.get(stream_id)
        if stream is None:
            self._check_reset(stream_id, "HEADERS", ErrorCode.PROTOCOL_ERROR)  # 5.1.1
        elif stream.inbound == ENDED:
            raise StreamFault(ErrorCode.STREAM_CLOSED, "HEADERS came after the end of the stream")
        elif not flags & END_STREAM:
            raise Malformed("trailers must end the request")
        else:
            check_fields(fields)
            self._handle_unusual_data(stream, END_STREAM, stream_id, b"")

    def stream_sent(self, stream: Http2Stream) -> None:
        """Closes a stream whose response has been sent, and resets it if its request is unfinished (8.1)."""
        self.forget(stream)
        if stream.inbound != ENDED:
            self._send_reset(stream.stream_id, ErrorCode.NO_ERROR)

    # Pings ------------------------------------------------------------------------------------
    def _ping_received(self) -> None:
        """Closes the connection when the client pings too often, by the rules of grpc-go's servers.

        A ping right after a response is always allowed, because clients use it to measure the round trip. The
        clock advances only with `advance`, so each gap is rounded up.
        """
        if self._now_ms is None:
            return
        gap_ms = self._now_ms + self._tick_ms - self._last_ping_ms
        self._last_ping_ms = self._now_ms
        min_gap_ms = self._settings.min_ping_gap_ms if self.streams else _MIN_IDLE_PING_GAP_MS
        if gap_ms < min_gap_ms:
            self.early_pings += 1
            if self.early_pings <= _MAX_EARLY_PINGS:
                return
            if self._settings.has_tls_ping_gap or not self.caller.is_secure:
                raise ConnectionFault(ErrorCode.ENHANCE_YOUR_CALM, "too_many_pings")
            self.count_abuse("too_many_pings")

    # Graceful shutdown ------------------------------------------------------------------------
    def drain(self) -> None:
        """Accepts no further requests, and closes the connection once all pending ones are answered.

        Requests that the client sent before it received GOAWAY are still served; all of them have arrived
        once the client has acknowledged a ping (6.8).
        """
        if not self._is_draining and not self.is_over:
            self._is_draining = True
            self._draining_since_ms = self._now_ms
            self._answered_before_drain = 0 if self.streams else self._last_stream_id
            self.output += (goaway(MAX_STREAM_ID, ErrorCode.NO_ERROR), PING_HEAD + _DRAINING)
            self.schedule_flush()

    @property
    def was_busy_while_draining(self) -> bool:
        """Whether responses follow the ping of `drain`, so that nothing shows when the client has them."""
        return self._last_stream_id > self._answered_before_drain

    def _ping_acknowledged(self, payload: bytes) -> None:
        if payload == _DRAINING and self._is_draining:
            self._close()

    def advance(self, now_ms: int) -> None:
        super().advance(now_ms)
        if self._is_draining:
            longest_ms = _DRAIN_PING_TIMEOUT_MS if self.streams else IDLE_DRAIN_PING_TIMEOUT_MS
            if self._draining_since_ms is None:
                self._draining_since_ms = now_ms
            elif now_ms - self._draining_since_ms >= longest_ms:
                self._close()

    def _close(self) -> None:
        if not self.is_closing:
            self.is_closing = True
            self._max_streams = 0
            self.output.append(self._goaway(ErrorCode.NO_ERROR))
            self.schedule_flush()
