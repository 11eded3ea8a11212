"""The client side of an HTTP/2 connection (RFC 9113)."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from miniraft.http.http2.connection import Http2Connection, Http2Settings
from miniraft.http.http2.field_blocks import FieldTable, Malformed, check_fields, declared_length
from miniraft.http.http2.frames import END_STREAM, MAX_STREAM_ID, PREFACE, ConnectionFault, ErrorCode, Setting
from miniraft.http.http2.stream import ENDED, OPEN_WITH_LENGTH

if TYPE_CHECKING:
    from collections.abc import Callable

    from miniraft.http.exchange import RemoteAddress
    from miniraft.http.http2.field_blocks import Field
    from miniraft.http.http2.stream import Http2Stream

_RESPONSE_PSEUDO_FIELDS: Final = frozenset((b":status",))


class Http2Client(Http2Connection):
    """The client side of a connection."""

    def __init__(
        self,
        on_output: Callable[[Any], None],
        server: RemoteAddress,
        settings: Http2Settings,
        max_message_bytes: int,
        authority: str,
    ) -> None:
        """Queues the client's preface. `server` is the remote end, and `authority` its name in requests."""
        super().__init__(on_output, server, settings, max_message_bytes, preface=b"")
        self.output.insert(0, PREFACE)
        self.scheme = b"https" if server.is_secure else b"http"
        self.authority = authority.encode()
        self._table = FieldTable()
        self._max_streams = MAX_STREAM_ID  # until the server's SETTINGS arrive
        self._served_stream_id = 0  # this end accepts no streams from servers

    # Opening streams --------------------------------------------------------------------------
    @property
    def can_open_stream(self) -> bool:
        """Whether another stream can be opened now."""
        return not (self.is_closing or self.is_over) and len(self.streams) < self._max_streams

    def next_stream_id(self) -> int:
        """Allocates the id for a new stream. Raises ConnectionError if no stream can be opened."""
        if not self.can_open_stream:
            raise ConnectionError("the connection accepts no further streams")
        self._last_stream_id = (self._last_stream_id + 1) | 1  # 5.1.1: odd, and always higher
        self.is_closing = self._last_stream_id == MAX_STREAM_ID  # the next stream needs a new connection
        return self._last_stream_id

    def stream_sent(self, stream: Http2Stream) -> None:
        """Closes a stream whose request has just been sent completely, if its response is complete too."""
        if stream.inbound == ENDED:
            self.forget(stream)

    # Responses --------------------------------------------------------------------------------
    def _handle_headers(self, flags: int, stream_id: int, block: bytes) -> None:
        """Handles a HEADERS frame (6.2) with its CONTINUATION frames: a response's headers or trailers."""
        fields = self._table.read(block)
        stream = self.streams.get(stream_id)
        ended = bool(flags & END_STREAM)
        if stream is None:
            self._check_reset(stream_id, "HEADERS")
        elif stream.has_response:
            if not ended:
                raise Malformed("trailers must end the response")  # 8.1
            check_fields(fields)
            self._response_ended(stream, fields)
        elif self._is_final(fields, ended=ended):
            stream.has_response = True
            if ended:
                self._response_ended(stream, fields)
                return
            length = declared_length(fields)
            if length is not None:
                stream.inbound = OPEN_WITH_LENGTH
                stream.missing_bytes = length
            stream.headers_received(fields, False)

    def _is_final(self, fields: list[Field], *, ended: bool) -> bool:
        """Whether these are the headers of the final response, and not of an interim one (8.1).

        Raises Malformed for invalid headers. `ended` is the frame's END_STREAM flag.
        """
        check_fields(fields, _RESPONSE_PSEUDO_FIELDS)
        status = dict(fields).get(b":status", b"")  # 8.3.2
        if len(status) != 3 or not status.isdigit():
            raise Malformed("a response needs a :status")
        if status[:1] == b"1" and ended:
            raise Malformed("an interim response cannot end the stream")
        return status[:1] != b"1"

    def _handle_data(self, flags: int, stream_id: int, data: bytes) -> None:
        """Handles a DATA frame (6.1)."""
        stream = self.streams.get(stream_id)
        if stream is not None and not stream.has_response:
            raise Malformed("DATA came before the response headers")
        super()._handle_data(flags, stream_id, data)
        if stream is not None and flags & END_STREAM:
            self._end_stream(stream)

    def _response_ended(self, stream: Http2Stream, fields: list[Field]) -> None:
        """Passes the headers or trailers that end a response to its stream, and closes the stream."""
        if stream.inbound == OPEN_WITH_LENGTH and stream.missing_bytes:  # 8.1.1
            raise Malformed("the body does not match its content-length")
        stream.inbound = ENDED
        stream.headers_received(fields, True)
        self._end_stream(stream)

    def _end_stream(self, stream: Http2Stream) -> None:
        """Closes a stream whose response is complete; resets it if the request is still being sent (8.1)."""
        if self.streams.get(stream.stream_id) is stream:
            if stream.end_frame is None or stream.waiting_bytes:
                self.reset(stream, ErrorCode.CANCEL)
            else:
                self.forget(stream)

    # The connection ---------------------------------------------------------------------------
    def _own_settings(self) -> dict[Setting, int]:
        return {Setting.ENABLE_PUSH: 0, **super()._own_settings()}

    def _apply_settings(self, values: dict[int, int]) -> None:
        if values.get(Setting.ENABLE_PUSH):  # 6.5.2
            raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, "a server must not enable SETTINGS_ENABLE_PUSH")
        self._max_streams = values.get(Setting.MAX_CONCURRENT_STREAMS, self._max_streams)
        super()._apply_settings(values)

    def _goaway_received(self, last_stream_id: int, text: str) -> None:
        """Stops opening streams, and fails those above `last_stream_id`, which the server ignored (6.8)."""
        self.is_closing = True
        for stream in [stream for stream in self.streams.values() if stream.stream_id > last_stream_id]:
            self.forget(stream)
            stream.is_unprocessed = True
            stream.closed(ErrorCode.REFUSED_STREAM, f"the server is closing the connection {text}".rstrip())

    def drain(self) -> None:
        """Opens no further streams; the connection is over once all open streams have ended."""
        if not self.is_closing:
            self.is_closing = True
            self.output.append(self._goaway(ErrorCode.NO_ERROR))
            self.schedule_flush()
