"""Flow control for the bodies that a connection receives (RFC 9113, sections 5.2 and 6.9).

A stream's window reopens as the application consumes its body. The connection's window reopens as bodies
arrive, so an unread stream does not stall the others. A stream that keeps within its window is never reset.

Every stream can always send one whole message, whatever the others do, so a sender may serve its streams in
any order. The application bounds the memory of all streams together, by refusing requests.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from miniraft.http.http2.frames import (
    DEFAULT_FRAME_BYTES,
    ErrorCode,
    Setting,
    StreamFault,
    settings_frame,
    window_update,
)
from miniraft.http.http2.sending import Sender
from miniraft.http.http2.stream import ENDED

if TYPE_CHECKING:
    from collections.abc import Callable

    from miniraft.http.http2.stream import Http2Stream

CONNECTION_WINDOW_BYTES: Final = 16 * 1024 * 1024
# A stream's window exceeds the largest message by this much, so that a message is never stuck half-way.
_WINDOW_MARGIN_BYTES: Final = 64 * 1024
_PROGRESS_INTERVAL_MS: Final = 500


class BodyReceiver(Sender):
    """The windows that a connection gives the other end.

    Invariant: a stream may send `_stream_window_bytes - unconsumed_bytes - uncredited_bytes` more.
    """

    def __init__(self, on_output: Callable[[Any], None], max_message_bytes: int, window_bytes: int) -> None:
        """Sets the initial windows. A stream's is a little larger than the largest message.

        `window_bytes` is the connection's.
        """
        super().__init__(on_output)
        self.max_message_bytes = max(max_message_bytes, DEFAULT_FRAME_BYTES)
        self._stream_window_bytes = self.max_message_bytes + _WINDOW_MARGIN_BYTES
        self._connection_window_bytes = window_bytes
        self._received_bytes = 0  # of bodies, since the connection's last WINDOW_UPDATE
        self._update_bytes = window_bytes // 2  # received before the next one is sent
        self._progress_due_ms = 0

    def fail(self, code: ErrorCode, text: str) -> None:
        """Closes the connection and sends the reason."""
        raise NotImplementedError

    # The windows of streams -------------------------------------------------------------------
    def _count_body(self, stream: Http2Stream, size_bytes: int) -> None:
        """Counts received body data. Raises StreamFault when it exceeds the stream's window (6.9.1)."""
        stream.unconsumed_bytes += size_bytes
        used_bytes = stream.unconsumed_bytes + stream.uncredited_bytes
        if used_bytes > self._stream_window_bytes and size_bytes:
            raise StreamFault(ErrorCode.FLOW_CONTROL_ERROR, "more came than the stream's window allows")
        if stream.uncredited_bytes > 0 and used_bytes * 2 > self._stream_window_bytes:
            self._credit(stream)

    def body_consumed(self, stream: Http2Stream, size_bytes: int) -> None:
        """Records that the application has processed body data, and reopens the stream's window when due."""
        if stream.inbound != ENDED and stream.stream_id in self.streams:
            stream.unconsumed_bytes -= size_bytes
            stream.uncredited_bytes += size_bytes
            if stream.uncredited_bytes * 4 >= self._stream_window_bytes - stream.unconsumed_bytes:
                self._credit(stream)

    def _credit(self, stream: Http2Stream) -> None:
        """Sends a WINDOW_UPDATE for the consumed bytes, once they are a quarter of the available window.

        With a window of 2 MiB, that is 512 KiB while nothing is unconsumed. But if a message of 1.8 MiB
        follows one of 500 KiB, it is announced too, or the second message could never be completed.
        """
        size_bytes = stream.uncredited_bytes
        if size_bytes > 0 and size_bytes * 4 >= self._stream_window_bytes - stream.unconsumed_bytes:
            stream.uncredited_bytes = 0
            self.output.append(window_update(stream.stream_id, size_bytes))
            self.schedule_flush()

    def allow_messages(self, max_message_bytes: int) -> None:
        """Changes the largest accepted message, for all streams."""
        self.max_message_bytes = max_message_bytes
        self._stream_window_bytes = max_message_bytes + _WINDOW_MARGIN_BYTES
        if not self.is_over:
            self.output.append(settings_frame({Setting.INITIAL_WINDOW_SIZE: self._stream_window_bytes}))
            self.schedule_flush()

    # The window of the connection -------------------------------------------------------------
    def _update_connection_window(self) -> None:
        """Reopens the connection's window by all that has arrived."""
        if self._received_bytes > self._connection_window_bytes:  # 6.9.1
            self.fail(ErrorCode.FLOW_CONTROL_ERROR, "more came than the connection's window allows")
            return
        self.output.append(window_update(0, self._received_bytes))
        self._received_bytes = 0

    def _report_progress(self, now_ms: int) -> None:
        """Sends a WINDOW_UPDATE at intervals while a large body arrives, to show that this end is alive.

        The sender cannot tell from its pings, which are queued behind that body.
        """
        if (
            self._received_bytes >= DEFAULT_FRAME_BYTES
            and now_ms >= self._progress_due_ms
            and not self.is_over
        ):
            self._progress_due_ms = now_ms + _PROGRESS_INTERVAL_MS
            self._update_connection_window()
            self.schedule_flush()
