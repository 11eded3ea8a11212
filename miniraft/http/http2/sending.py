"""The sending half of a connection: flow control and scheduling (RFC 9113, sections 5.2 and 6.9).

Control frames and headers are sent immediately. Bodies are limited by the stream's window, the connection's
window, and a maximum for each event loop iteration. The rest is queued in its stream; streams that can send
take turns, one frame each.
"""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Final

from miniraft.http.http2.field_blocks import NO_TABLE
from miniraft.http.http2.frames import (
    CONTINUATION,
    DATA,
    DEFAULT_FRAME_BYTES,
    DEFAULT_WINDOW_BYTES,
    END_HEADERS,
    END_STREAM,
    HEADERS,
    MAX_WINDOW_BYTES,
    ConnectionFault,
    ErrorCode,
    StreamFault,
    frame_head,
)

if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any

    from miniraft.http.http2.stream import Http2Stream

# Even if the other end accepts longer frames, so that all streams get their turn. `grpc.py` relies on lengths
# that fit in two bytes.
_MAX_FRAME_BYTES: Final = 65_535
_MAX_ITERATION_BYTES: Final = 512 * 1024  # of bodies; at most twice as much is sent at once
# Streams whose body continues, such as watches, leave this part of the connection's window to complete
# responses. Otherwise unread watches could block the other calls of a client that reopens the connection's
# window only for data that it has read. Clients reopen it at the latest when half of it is used. So this must
# be less than half of the smallest window, or a stream could wait forever although its client reads it.
RESERVED_BYTES: Final = 16 * 1024
_MAX_BUFFERED_FRAMES: Final = 20_000  # while the socket's send buffer is full; without bodies


class Sender:
    """The sending half of a connection.

    Invariants: the connection's window is the sum of `window_bytes`, which may be sent in this event loop
    iteration, and `_deferred_window_bytes`. While the socket's send buffer is full, all of it is deferred. A
    stream with queued data is in one of the two queues, unless its own window is used up.
    """

    is_server = False

    def __init__(self, on_output: Callable[[Any], None]) -> None:
        self.streams: dict[int, Http2Stream] = {}
        self.output: list[bytes | memoryview] = []
        self.is_flush_scheduled = True  # the driver is going to call `take_output`
        self.window_bytes = DEFAULT_WINDOW_BYTES
        self.initial_window_bytes = DEFAULT_WINDOW_BYTES  # of each stream
        self.response_bytes = 0  # queued data of completely written responses that are not metered
        self.early_pings = 0  # received since this end last sent headers or data
        self.first_frame_bytes = 0  # the longest DATA frame that a new stream may send immediately
        self._frame_bytes = DEFAULT_FRAME_BYTES
        self._deferred_window_bytes = 0
        self.is_closing = False  # the connection closes after its last stream
        self.is_over = False  # closed; the driver closes the socket once the output is written
        self._on_output = on_output
        self._is_paused = False
        self._has_sent_headers = False
        # Streams with queued data, by whether the body continues or was written completely
        self._unfinished_streams: deque[Http2Stream] = deque()
        self._finished_streams: deque[Http2Stream] = deque()
        self._queued_streams = 0  # in both

    # Called by streams ------------------------------------------------------------------------
    def schedule_flush(self) -> None:
        """Notifies the driver that there is output, once per flush."""
        if not self.is_flush_scheduled:
            self.is_flush_scheduled = True
            self._on_output(self)

    def headers_frame(self, stream_id: int, block: bytes, *, ended: bool = False) -> bytes:
        """Returns HEADERS for a field block, with CONTINUATION frames if necessary (4.3).

        `ended` sets END_STREAM.
        """
        if not self._has_sent_headers:
            self._has_sent_headers = True
            self._set_first_frame()
            block = NO_TABLE + block
        self.early_pings = -1  # the next ping is allowed
        flags = END_STREAM if ended else 0
        limit = self._frame_bytes
        if len(block) <= limit:
            return frame_head(len(block), HEADERS, flags | END_HEADERS, stream_id) + block
        frames = [frame_head(limit, HEADERS, flags, stream_id), block[:limit]]
        for start in range(limit, len(block), limit):
            fragment = block[start : start + limit]
            flags = END_HEADERS if start + limit >= len(block) else 0
            frames += (frame_head(len(fragment), CONTINUATION, flags, stream_id), fragment)
        return b"".join(frames)

    def send_waiting(self, stream: Http2Stream) -> None:
        """Sends as much as possible of the data just written to a stream that had none queued."""
        while self._send_some(stream):
            pass
        self.schedule_flush()

    def stream_sent(self, stream: Http2Stream) -> None:
        """Lets the subclass close or keep a stream whose last frame has been sent."""
        raise NotImplementedError

    def end(self, text: str) -> None:
        """Closes the connection, with `text` as the reason that its streams are given."""
        raise NotImplementedError

    # DATA frames ------------------------------------------------------------------------------
    def _send_some(self, stream: Http2Stream) -> bool:
        """Sends one DATA frame of the queued data, or the end. Returns whether more can be sent."""
        ended = False
        if stream.waiting_bytes:
            own_bytes = self.initial_window_bytes + stream.credit_bytes
            shared_bytes = self.window_bytes - (RESERVED_BYTES if stream.end_frame is None else 0)
            size_bytes = min(stream.waiting_bytes, own_bytes, shared_bytes, self._frame_bytes)
            if size_bytes <= 0:
                if own_bytes > 0:
                    self.queue(stream)
                return False
            ended = size_bytes == stream.waiting_bytes and stream.end_frame == b""
            self.output.append(frame_head(size_bytes, DATA, END_STREAM if ended else 0, stream.stream_id))
            self._move_to_output(stream, size_bytes)
            if stream.waiting_bytes:
                return True
        if stream.end_frame is None:
            return False
        if not ended:
            self.output.append(stream.end_frame or frame_head(0, DATA, END_STREAM, stream.stream_id))
        self.stream_sent(stream)
        return False

    def _move_to_output(self, stream: Http2Stream, size_bytes: int) -> None:
        """Moves queued data of a stream to the output, and subtracts it from the windows."""
        self.early_pings = -1
        self.window_bytes -= size_bytes
        stream.credit_bytes -= size_bytes
        stream.waiting_bytes -= size_bytes
        if stream.end_frame is not None and not stream.is_metered:
            self.response_bytes -= size_bytes
        pieces = stream.waiting
        while size_bytes and pieces:
            piece = pieces.popleft()
            if len(piece) > size_bytes:
                view = memoryview(piece)
                pieces.appendleft(view[size_bytes:])
                piece = view[:size_bytes]
            self.output.append(piece)
            size_bytes -= len(piece)

    def queue(self, stream: Http2Stream) -> None:
        """Puts a stream with unsent data in line for its turn to send, unless it is in line already."""
        queue = self._unfinished_streams if stream.end_frame is None else self._finished_streams
        if stream.queue is not queue:
            stream.queue = queue
            queue.append(stream)
            self._queued_streams += 1

    def _send_queued(self) -> None:
        """Sends one frame of each scheduled stream in turn, as long as the window allows."""
        queues = ((self._finished_streams, 0), (self._unfinished_streams, RESERVED_BYTES))
        has_sent = True
        while has_sent:
            has_sent = False
            for queue, reserved_bytes in queues:
                if queue and self.window_bytes > reserved_bytes:
                    has_sent = True
                    self._send_next(queue)

    def _send_next(self, queue: deque[Http2Stream]) -> None:
        stream = queue.popleft()
        self._queued_streams -= 1
        if stream.queue is not queue:
            return  # reset, or moved to the other queue
        stream.queue = None
        if self._send_some(stream):
            self.queue(stream)
        elif stream.end_frame is None and not stream.waiting_bytes:
            stream.capacity_available()

    def drop_waiting(self, stream: Http2Stream) -> None:
        """Discards the queued data of a stream that ends early."""
        if stream.end_frame is not None and not stream.is_metered:
            self.response_bytes -= stream.waiting_bytes
        stream.waiting_bytes = 0
        stream.waiting = None
        stream.queue = None

    # Flow control by the other end ------------------------------------------------------------
    def grow_connection_window(self, size_bytes: int) -> None:
        """Enlarges the connection's send window. Raises ConnectionFault on overflow."""
        if self.window_bytes + self._deferred_window_bytes + size_bytes > MAX_WINDOW_BYTES:  # 6.9.1
            raise ConnectionFault(ErrorCode.FLOW_CONTROL_ERROR, "the connection's window is too large")
        if self._is_paused or self.window_bytes + size_bytes > _MAX_ITERATION_BYTES:
            self._deferred_window_bytes += size_bytes
        else:
            self.window_bytes += size_bytes

    def grow_stream_window(self, stream: Http2Stream, size_bytes: int) -> None:
        """Enlarges a stream's send window, and schedules its queued data. Raises StreamFault on overflow."""
        stream.credit_bytes += size_bytes
        if self.initial_window_bytes + stream.credit_bytes > MAX_WINDOW_BYTES:  # 6.9.1
            raise StreamFault(ErrorCode.FLOW_CONTROL_ERROR, "the stream's window is too large")
        if stream.waiting_bytes:
            self.queue(stream)

    def set_initial_window(self, size_bytes: int) -> None:
        """Changes the initial window, which also affects open streams (6.9.2)."""
        self.initial_window_bytes = size_bytes
        self._set_first_frame()
        for stream in self.streams.values():
            if size_bytes + stream.credit_bytes > MAX_WINDOW_BYTES:
                raise ConnectionFault(ErrorCode.FLOW_CONTROL_ERROR, "a stream's window is too large")
            if stream.waiting_bytes:
                self.queue(stream)

    def set_frame_size(self, size_bytes: int) -> None:
        """Changes the longest frame that the other end accepts."""
        self._frame_bytes = min(size_bytes, _MAX_FRAME_BYTES)
        self._set_first_frame()

    def _set_first_frame(self) -> None:
        if self._has_sent_headers:
            self.first_frame_bytes = min(self._frame_bytes, self.initial_window_bytes)

    # Called by the driver ---------------------------------------------------------------------
    def take_output(self) -> bytes:
        """Returns the bytes to write now, possibly none."""
        if self._queued_streams or self._is_paused or self.is_closing:
            return self._take_output_and_waiting()
        if self._deferred_window_bytes and self.window_bytes < _MAX_ITERATION_BYTES // 2:
            self._begin_iteration()
        self.is_flush_scheduled = False
        output = self.output
        if not output:
            return b""
        self.output = []
        return b"".join(output)

    def _take_output_and_waiting(self) -> bytes:
        if self._is_paused:
            if len(self.output) > _MAX_BUFFERED_FRAMES:
                self.end("the other end sends requests but does not read the responses")
            return b""
        self._begin_iteration()
        self._send_queued()
        if self.is_closing and not self.streams:
            self.end("the last stream has ended")
        self.is_flush_scheduled = False
        output, self.output = self.output, []
        if self._deferred_window_bytes and self._queued_streams:
            self.schedule_flush()  # more to send in the next iteration
        return b"".join(output)

    def _begin_iteration(self) -> None:
        allowed_bytes = self.window_bytes + self._deferred_window_bytes
        self.window_bytes = min(allowed_bytes, _MAX_ITERATION_BYTES)
        self._deferred_window_bytes = allowed_bytes - self.window_bytes

    def writing_paused(self) -> None:
        """The socket's send buffer is full: bodies stay queued in their streams."""
        self._is_paused = True
        self._deferred_window_bytes += self.window_bytes
        self.window_bytes = 0

    def writing_resumed(self) -> None:
        """The socket accepts data again."""
        self._is_paused = False
        self._begin_iteration()
        self.is_flush_scheduled = False
        self.schedule_flush()
