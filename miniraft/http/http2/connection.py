"""The frames that a connection receives, shared by clients and servers (RFC 9113).

    waiting for the preface --> open --> closing: no new streams --> over
                                  \\------- connection error -------/

`server.py` and `client.py` handle headers, which differ between the two.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final, NamedTuple

from miniraft.http.http2.frames import (
    ACK,
    CONTINUATION,
    DATA,
    DEFAULT_FRAME_BYTES,
    DEFAULT_WINDOW_BYTES,
    END_HEADERS,
    END_STREAM,
    GOAWAY,
    HAS_PRIORITY,
    HEAD_BYTES,
    HEADERS,
    MAX_STREAM_ID,
    PADDED,
    PING,
    PING_ACK_HEAD,
    PING_HEAD,
    PRIORITY,
    PUSH_PROMISE,
    RST_STREAM,
    SETTINGS,
    SETTINGS_ACK,
    WINDOW_UPDATE,
    ConnectionFault,
    ErrorCode,
    Setting,
    StreamFault,
    goaway,
    read_number,
    read_settings,
    rst_stream,
    settings_frame,
    unpack_head,
    window_update,
)
from miniraft.http.http2.receiving import CONNECTION_WINDOW_BYTES, BodyReceiver
from miniraft.http.http2.stream import ENDED, IGNORED, OPEN, OPEN_WITH_LENGTH

if TYPE_CHECKING:
    from collections.abc import Callable

    from miniraft.http.exchange import RemoteAddress
    from miniraft.http.http2.stream import Http2Stream

_MAX_HEADER_FRAMES: Final = 32  # for one field block (CVE-2024-27316 and similar attacks)
_MAX_RESET_STREAMS: Final = 10_000  # remembered after a reset by this end; up to twice as many
_MAX_ABUSE: Final = 1000  # between two calls of `advance`
# Streams that are reset as soon as they are opened (CVE-2023-44487) have a token bucket, which gains one
# each millisecond. Calls that timed out while this process or the network stood still look just the same.
_FIRST_RESET_TOKENS: Final = 1000
_MAX_RESET_TOKENS: Final = 100_000
_PING: Final = b"miniraft"
_HEADERS_TIMEOUT_MS: Final = 10_000  # for a complete preface or field block
_UNUSUAL_HEADERS: Final = END_HEADERS | PADDED | HAS_PRIORITY
CONNECTION_LOST: Final = "the connection was lost"


class Http2Settings(NamedTuple):
    """Limits and ping intervals of a connection. The defaults are etcd's; times are in milliseconds."""

    max_concurrent_streams: int = 2**32 - 1
    max_header_bytes: int = 64 * 1024  # counted as for SETTINGS_MAX_HEADER_LIST_SIZE
    min_ping_gap_ms: int = 5000  # clients that ping more often are disconnected
    has_tls_ping_gap: bool = True  # if False, a TLS client is disconnected only for a flood of pings
    ping_interval_ms: int = 7_200_000  # without received data until this end pings; 0: never
    ping_timeout_ms: int = 20_000  # for any data after a ping
    is_viewer: bool = False  # of a client: see Setting.IS_VIEWER
    window_bytes: int = CONNECTION_WINDOW_BYTES  # what the other end may have on its way, over all streams


class Http2Connection(BodyReceiver):
    """A client or server connection. It parses received bytes and calls its streams; it does no I/O."""

    wants_input = True  # flow-control windows already limit the other end

    def __init__(
        self,
        on_output: Callable[[Any], None],
        caller: RemoteAddress,
        settings: Http2Settings,
        max_message_bytes: int,
        preface: bytes,
    ) -> None:
        """Sets up a connection that expects `preface`, and then SETTINGS, from the other end."""
        super().__init__(on_output, max_message_bytes, settings.window_bytes)
        self.caller = caller
        self.session: Any = None  # for the application, such as the identity of the client
        # Initial values for the constructor of the next stream
        self.new_stream_timeout: bytes | None = None  # grpc-timeout
        self.new_stream_inbound = OPEN
        self.latest_path = ""  # see ServerConnection
        self._settings = settings
        self._preface = preface
        self.has_preface = False
        self._buffer = bytearray()  # an incomplete frame or preface
        self._needed_bytes = len(preface) + HEAD_BYTES  # in `_buffer` before it is parsed; 0 when it is empty
        self._last_stream_id = 0  # the highest that the client has opened
        # Streams that this end has reset; frames for them may still arrive (5.4.2).
        self._reset_streams: set[int] = set()
        self._older_reset_streams: set[int] = set()
        self._served_stream_id = MAX_STREAM_ID  # the highest, as announced by GOAWAY
        self._stream_id_before_receive = 0  # streams above it were opened by the current input
        self._abuse = 0
        self._reset_tokens = _FIRST_RESET_TOKENS
        self._refilled_ms: int | None = None
        # Headers above the limit get an error response; above four times the limit they close the connection.
        self._max_block_bytes = 4 * settings.max_header_bytes
        # Times from `advance`
        self._now_ms: int | None = None
        self._tick_ms = 0  # between its last two calls
        self._is_quiet = False  # nothing was received since its last call
        self._last_received_ms = 0
        self._ping_sent_ms: int | None = None  # while no data has arrived since
        self._unfinished: bytes | None = None  # the frame header of an incomplete field block
        self._unfinished_since_ms = 0
        self.output += (
            settings_frame(self._own_settings()),
            window_update(0, self._connection_window_bytes - DEFAULT_WINDOW_BYTES),
        )

    def _own_settings(self) -> dict[Setting, int]:
        """Returns the SETTINGS of this end's preface (3.4)."""
        values = {
            Setting.INITIAL_WINDOW_SIZE: self._stream_window_bytes,
            Setting.MAX_HEADER_LIST_SIZE: self._settings.max_header_bytes,
        }
        if self._settings.max_concurrent_streams < 2**32 - 1:
            values[Setting.MAX_CONCURRENT_STREAMS] = self._settings.max_concurrent_streams
        if self._settings.is_viewer:
            values[Setting.IS_VIEWER] = 1
        return values

    # Called by the driver ---------------------------------------------------------------------
    def receive(self, data: bytes) -> None:
        """Processes received bytes; `b""` means EOF. The driver must call `take_output` afterwards."""
        self.is_flush_scheduled = True
        self._is_quiet = False
        self._stream_id_before_receive = self._last_stream_id
        try:
            if self._needed_bytes or not data:
                data = self._buffer_input(data)
            self._handle_frames(data)
        except ConnectionFault as fault:
            self.fail(fault.code, fault.text)
            return
        if self._received_bytes >= self._update_bytes:
            self._update_connection_window()

    def lost(self) -> None:
        """Closes all streams, because the socket was closed."""
        self.end(CONNECTION_LOST)

    def advance(self, now_ms: int) -> None:
        """Tells the connection the current monotonic time, so that it sends due pings and times out."""
        self._abuse = 0
        self._tick_ms = now_ms - (self._now_ms or now_ms)
        self._now_ms = now_ms
        if not self._is_quiet:
            self._is_quiet = True
            self._last_received_ms = now_ms
            self._ping_sent_ms = None
        elif self._ping_sent_ms is not None:
            if now_ms - self._ping_sent_ms >= self._settings.ping_timeout_ms:
                self.end("the other end does not answer pings")
        elif 0 < self._settings.ping_interval_ms <= now_ms - self._last_received_ms:
            self._ping_sent_ms = now_ms
            self.output.append(PING_HEAD + _PING)
            self.schedule_flush()
        self.refill_reset_tokens(now_ms)
        self._report_progress(now_ms)
        self._check_stalled(now_ms)

    def refill_reset_tokens(self, now_ms: int) -> None:
        """Refills the token bucket that limits stream resets, by the time that has passed.

        After a pause, the driver calls this before `receive`.
        """
        elapsed_ms = 0 if self._refilled_ms is None else now_ms - self._refilled_ms
        if elapsed_ms >= 0:
            self._reset_tokens = min(self._reset_tokens + elapsed_ms, _MAX_RESET_TOKENS)
            self._refilled_ms = now_ms

    def _check_stalled(self, now_ms: int) -> None:
        """Closes a connection whose preface or field block stays incomplete."""
        unfinished: bytes | None = None
        if not self.has_preface:
            unfinished = b""
        elif self._buffer[3:4] == bytes((HEADERS,)):
            unfinished = bytes(self._buffer[:HEAD_BYTES])
        if unfinished is None or unfinished != self._unfinished:
            self._unfinished = unfinished
            self._unfinished_since_ms = now_ms
        elif now_ms - self._unfinished_since_ms >= _HEADERS_TIMEOUT_MS:
            self.fail(ErrorCode.NO_ERROR, "no complete preface or headers in time")

    # Frames -----------------------------------------------------------------------------------
    def _handle_headers(self, flags: int, stream_id: int, block: bytes) -> None:
        """Handles a HEADERS frame (6.2) with its CONTINUATION frames."""
        raise NotImplementedError

    def _buffer_input(self, data: bytes) -> bytes:
        """Appends to the buffer. Returns its content once it holds a complete frame, else nothing."""
        if self.is_over:
            return b""
        if not data:
            self.end("the other end closed the connection")
            return b""
        held = self._buffer
        held += data
        if not self.has_preface and not held.startswith(self._preface[: len(held)]):
            raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, "this is not HTTP/2")  # 3.4
        if len(held) < self._needed_bytes:
            return b""
        data = bytes(held)
        held.clear()
        self._needed_bytes = 0
        if not self.has_preface:
            self.has_preface = True
            data = data[len(self._preface) :]
            if data[3] != SETTINGS or data[4] & ACK:
                raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, "the first frame must be SETTINGS")  # 3.4
        return data

    def _handle_frames(self, data: bytes) -> None:
        """Handles all complete frames in `data`, and buffers the rest."""
        position, size = 0, len(data)
        while size - position >= HEAD_BYTES:
            length_high, length, kind, flags, stream_id = unpack_head(data, position)
            start = position + HEAD_BYTES
            end = start + length
            if length_high or length > DEFAULT_FRAME_BYTES:
                raise ConnectionFault(ErrorCode.FRAME_SIZE_ERROR, "a frame is too long")  # 4.2
            if end > size:
                self._needed_bytes = end - position
                break
            if stream_id < 0:
                stream_id &= MAX_STREAM_ID  # 4.1: the reserved bit is ignored
            try:
                if kind == DATA:
                    self._handle_data(flags, stream_id, data[start:end])
                elif kind == HEADERS:
                    block = data[start:end]
                    if flags & _UNUSUAL_HEADERS != END_HEADERS:
                        block, end = self._find_block(data, position)
                        if not end:
                            break
                    self._handle_headers(flags, stream_id, block)
                else:
                    self._handle_other(kind, flags, stream_id, data[start:end])
            except StreamFault as fault:
                self._fail_stream(stream_id, fault)
            position = end
        if position < size:
            self._buffer += data[position:]
            self._needed_bytes = self._needed_bytes or HEAD_BYTES

    def _find_block(self, data: bytes, first: int) -> tuple[bytes, int]:
        """Returns the field block that begins with the frame at `first`, and the end of its last frame.

        HEADERS and its CONTINUATION frames count as a single frame (4.3). While they are incomplete, the
        returned end is 0.
        """
        stream_id = unpack_head(data, first)[4]
        expected, position = HEADERS, first
        fragments: list[bytes] = []
        while True:
            start = position + HEAD_BYTES
            if start > len(data):
                return self._need(start - first)
            length_high, length, kind, flags, of_stream_id = unpack_head(data, position)
            if kind != expected or of_stream_id != stream_id:  # 6.2, 6.10
                raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, "another frame interrupts a field block")
            if length_high or length > DEFAULT_FRAME_BYTES:
                raise ConnectionFault(ErrorCode.FRAME_SIZE_ERROR, "a frame is too long")  # 4.2
            position = start + length
            if position > len(data):
                return self._need(position - first)
            fragment = data[start:position]
            fragments.append(fragment if kind == CONTINUATION else _without_padding(flags, fragment))
            if flags & END_HEADERS:
                return b"".join(fragments), position
            if len(fragments) == _MAX_HEADER_FRAMES or position - first > self._max_block_bytes:
                raise ConnectionFault(ErrorCode.ENHANCE_YOUR_CALM, "a field block is too long")
            expected = CONTINUATION

    def _need(self, size_bytes: int) -> tuple[bytes, int]:
        self._needed_bytes = size_bytes
        return b"", 0

    # Bodies -----------------------------------------------------------------------------------
    def _handle_data(self, flags: int, stream_id: int, data: bytes) -> None:
        """Handles a DATA frame (6.1)."""
        self._received_bytes += len(data)
        stream = self.streams.get(stream_id)
        if (
            flags == END_STREAM
            and stream is not None
            and (
                not stream.inbound
                or (stream.inbound == OPEN_WITH_LENGTH and stream.missing_bytes == len(data))
            )
        ):
            stream.inbound = ENDED
            stream.data_received(data, True)
        elif stream is None or stream.inbound or flags:
            self._handle_unusual_data(stream, flags, stream_id, data)
        else:
            self._count_body(stream, len(data))
            stream.data_received(data, False)

    def _handle_unusual_data(
        self, stream: Http2Stream | None, flags: int, stream_id: int, data: bytes
    ) -> None:
        """Handles DATA that the fast path does not cover: padding, a closed stream, or a content-length."""
        if not stream_id:
            raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, "DATA came on stream 0")
        body = _without_padding(flags & PADDED, data)
        ended = bool(flags & END_STREAM)
        if stream is None:
            self._check_reset(stream_id, "DATA")
            return
        if stream.inbound == ENDED:  # 5.1, half-closed (remote)
            raise StreamFault(ErrorCode.STREAM_CLOSED, "DATA came after the end of its stream")
        if stream.inbound == OPEN_WITH_LENGTH:
            stream.missing_bytes -= len(body)
            if stream.missing_bytes < 0 or (ended and stream.missing_bytes):  # 8.1.1
                raise StreamFault(ErrorCode.PROTOCOL_ERROR, "the body does not match its content-length")
        if not ended:
            self._count_body(stream, len(data))
            self.body_consumed(stream, len(data) - len(body))
        is_ignored = stream.inbound == IGNORED
        if ended:
            stream.inbound = ENDED
        if not is_ignored:
            stream.data_received(body, ended)

    # Closing streams --------------------------------------------------------------------------
    def reset(self, stream: Http2Stream, code: ErrorCode) -> None:
        """Resets a stream (5.4.2)."""
        if self.streams.get(stream.stream_id) is stream:
            self.forget(stream)
            self._send_reset(stream.stream_id, code)

    def forget(self, stream: Http2Stream) -> None:
        """Removes a closed stream."""
        del self.streams[stream.stream_id]
        if stream.waiting_bytes:
            self.drop_waiting(stream)

    def _send_reset(self, stream_id: int, code: ErrorCode) -> None:
        if len(self._reset_streams) >= _MAX_RESET_STREAMS:
            self._older_reset_streams, self._reset_streams = self._reset_streams, set()
        self._reset_streams.add(stream_id)
        self.output.append(rst_stream(stream_id, code))
        self.schedule_flush()

    def _fail_stream(self, stream_id: int, fault: StreamFault) -> None:
        """Resets a stream after a protocol error by the other end."""
        self.count_abuse(fault.text)
        self._send_reset(stream_id, fault.code)
        stream = self.streams.get(stream_id)
        if stream is not None:
            self._close_stream(stream, fault.code, fault.text)

    def _close_stream(self, stream: Http2Stream, code: int | None, text: str) -> None:
        """Closes a stream early. A server stream whose response was written completely is not notified.

        `code` is that of the reset, or None if the connection was closed; `text` is the reason.
        """
        self.forget(stream)
        if stream.end_frame is None or not self.is_server:
            stream.closed(code, text)

    def _check_reset(self, stream_id: int, kind: str, code: ErrorCode = ErrorCode.STREAM_CLOSED) -> None:
        """Raises ConnectionFault for a frame on a closed or idle stream, unless this end had reset it.

        `kind` is the frame type's name, for the message. `code` is the error code for a closed stream.
        """
        if self._is_idle(stream_id):  # 5.1, idle
            raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, f"{kind} came on a stream that was never opened")
        if stream_id not in self._reset_streams and stream_id not in self._older_reset_streams:  # 5.1, closed
            raise ConnectionFault(code, f"{kind} came on a closed stream")

    def _is_idle(self, stream_id: int) -> bool:
        """Whether a stream was never opened."""
        return stream_id > self._last_stream_id or not stream_id & 1

    def _handle_rst_stream(self, _flags: int, stream_id: int, payload: bytes) -> None:
        """Handles a RST_STREAM frame (6.4)."""
        if self._is_idle(stream_id):
            raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, "RST_STREAM came on a stream never opened")
        stream = self.streams.get(stream_id)
        if stream is not None:
            if stream_id > self._stream_id_before_receive:
                self._reset_tokens -= 1
                if self._reset_tokens < 0:
                    text = "streams are reset immediately after they are opened"
                    raise ConnectionFault(ErrorCode.ENHANCE_YOUR_CALM, text)
            self._close_stream(stream, read_number(payload), "the other end reset the stream")

    # Other frames -----------------------------------------------------------------------------
    def _handle_other(self, kind: int, flags: int, stream_id: int, payload: bytes) -> None:
        """Handles all frames except DATA and HEADERS."""
        rule = _FRAME_RULES.get(kind)
        if rule is None:
            return  # 4.1, 5.5: unknown types are ignored
        take, is_for_stream, length = rule
        if is_for_stream is not None and is_for_stream is not (stream_id > 0):
            raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, f"frame type {kind} came on stream {stream_id}")
        if length is not None and len(payload) != length:
            raise ConnectionFault(ErrorCode.FRAME_SIZE_ERROR, f"frame type {kind} has {length} bytes")
        take(self, flags, stream_id, payload)

    def _handle_window_update(self, _flags: int, stream_id: int, payload: bytes) -> None:
        """Handles a WINDOW_UPDATE frame (6.9)."""
        size_bytes = read_number(payload)
        stream = self.streams.get(stream_id)
        if stream is not None:
            if not size_bytes:
                raise StreamFault(ErrorCode.PROTOCOL_ERROR, "WINDOW_UPDATE by 0")
            self.grow_stream_window(stream, size_bytes)
        elif not stream_id:
            if not size_bytes:
                raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, "WINDOW_UPDATE by 0")
            self.grow_connection_window(size_bytes)
        elif self._is_idle(stream_id):
            raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, "WINDOW_UPDATE came on a stream never opened")

    def _handle_settings(self, flags: int, _stream_id: int, payload: bytes) -> None:
        """Handles a SETTINGS frame (6.5)."""
        if len(payload) % 6 or (flags & ACK and payload):
            raise ConnectionFault(ErrorCode.FRAME_SIZE_ERROR, "SETTINGS has an invalid length")
        if not flags & ACK:
            # A changed window size affects every stream.
            self.count_abuse("SETTINGS came too often", 1 + len(self.streams) // 1000)
            self._apply_settings(read_settings(payload))
            self.output.append(SETTINGS_ACK)  # 6.5.3

    def _apply_settings(self, values: dict[int, int]) -> None:
        """Applies the other end's settings. Those that are not handled here need no action."""
        if Setting.MAX_FRAME_SIZE in values:
            self.set_frame_size(values[Setting.MAX_FRAME_SIZE])
        if Setting.INITIAL_WINDOW_SIZE in values:
            self.set_initial_window(values[Setting.INITIAL_WINDOW_SIZE])

    def _handle_ping(self, flags: int, _stream_id: int, payload: bytes) -> None:
        """Handles a PING frame (6.7)."""
        if flags & ACK:
            self._ping_acknowledged(payload)
        else:
            self.output.append(PING_ACK_HEAD + payload)
            self._ping_received()

    def _ping_received(self) -> None:
        """Lets a subclass react to a ping from the other end. Does nothing by default."""

    def _ping_acknowledged(self, payload: bytes) -> None:
        """Lets a subclass react to the acknowledgement of this end's ping. Does nothing by default."""

    def _handle_goaway(self, _flags: int, _stream_id: int, payload: bytes) -> None:
        """Handles a GOAWAY frame (6.8)."""
        if len(payload) < 8:
            raise ConnectionFault(ErrorCode.FRAME_SIZE_ERROR, "GOAWAY has fewer than eight bytes")
        self._goaway_received(read_number(payload), payload[8:].decode("utf-8", "replace"))

    def _goaway_received(self, last_stream_id: int, text: str) -> None:
        """Lets a subclass react to GOAWAY: the other end accepts no more streams. Does nothing by default."""

    def _handle_priority(self, _flags: int, _stream_id: int, _payload: bytes) -> None:
        """Handles a PRIORITY frame (6.3), which is obsolete and ignored (5.3.2)."""

    def _handle_misplaced(self, _flags: int, _stream_id: int, _payload: bytes) -> None:
        """Raises ConnectionFault for CONTINUATION without HEADERS (6.10), and for any PUSH_PROMISE (8.4)."""
        raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, "unexpected CONTINUATION or PUSH_PROMISE")

    def count_abuse(self, text: str, weight: int = 1) -> None:
        """Adds `weight` to the count of useless frames. Raises ConnectionFault with `text` above the limit.

        Cancelled calls do not count, because the work for a call ends when it is cancelled.
        """
        self._abuse += weight
        if self._abuse > _MAX_ABUSE:
            raise ConnectionFault(ErrorCode.ENHANCE_YOUR_CALM, text)

    # Closing the connection -------------------------------------------------------------------
    def _goaway(self, code: ErrorCode, text: str = "") -> bytes:
        """Returns GOAWAY with the last accepted stream, which must never increase (6.8)."""
        self._served_stream_id = min(self._served_stream_id, self._last_stream_id)
        return goaway(self._served_stream_id, code, text)

    def fail(self, code: ErrorCode, text: str) -> None:
        """Closes the connection and sends the reason (5.4.1)."""
        if not self.is_over:
            self.output.append(self._goaway(code, text))
            self.end(text)

    def end(self, text: str) -> None:
        """Marks the connection as over, closes all streams with the reason `text`, and ignores input."""
        if self.is_over:
            return
        self.is_over = True
        self._buffer.clear()
        self._needed_bytes = HEAD_BYTES
        for stream in list(self.streams.values()):
            if stream.stream_id in self.streams:  # a callback of another stream may have closed it
                self._close_stream(stream, None, text)
        self.schedule_flush()


def _without_padding(flags: int, payload: bytes) -> bytes:
    """Removes padding and priority from the payload of DATA or HEADERS (6.1, 6.2)."""
    start, end = 0, len(payload)
    if flags & PADDED:
        start = 1
        end -= payload[0] if payload else 1
    if flags & HAS_PRIORITY:
        start += 5
    if start > end:
        raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, "a frame is shorter than its padding")
    return payload[start:end]


# By frame type: the handler, whether the frame is for a stream (None: either), and its length (None: any).
_FRAME_RULES: Final = {
    PRIORITY: (Http2Connection._handle_priority, True, 5),
    RST_STREAM: (Http2Connection._handle_rst_stream, True, 4),
    SETTINGS: (Http2Connection._handle_settings, False, None),
    PUSH_PROMISE: (Http2Connection._handle_misplaced, None, None),
    PING: (Http2Connection._handle_ping, False, 8),
    GOAWAY: (Http2Connection._handle_goaway, False, None),
    WINDOW_UPDATE: (Http2Connection._handle_window_update, None, 4),
    CONTINUATION: (Http2Connection._handle_misplaced, None, None),
}
