"""Flow control for the bodies that a connection receives (RFC 9113, sections 5.2 and 6.9).

A stream's window reopens as the application consumes its body. The connection's window reopens as bodies
arrive, so an unread stream does not stall the others. A stream that keeps within its window is never reset.

To bound the memory of all streams together, the application can `throttle` the connection. Each stream may
then send only its first bytes, until `open_window` lets it send a whole message.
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
THROTTLED_WINDOW_BYTES: Final = 1024  # of each stream
# A stream's window exceeds the largest message by this much, so that a message is never stuck half-way.
_WINDOW_MARGIN_BYTES: Final = 64 * 1024
# Some clients still send frames that they had prepared before they acknowledged the throttling.
_THROTTLING_SLACK_BYTES: Final = 4 * 1024 * 1024
_PROGRESS_INTERVAL_MS: Final = 500


class BodyReceiver(Sender):
    """The windows that a connection gives the other end.

    Invariant: a stream may send `_initial_bytes - unconsumed_bytes - uncredited_bytes` more.
    """

    def __init__(
        self, on_output: Callable[[Any], None], max_message_bytes: int, window_range: tuple[int, int]
    ) -> None:
        """Sets the initial windows. A stream's is a little larger than the largest message.

        The connection's window begins at the first size in `window_range`, and grows to the second with use.
        """
        super().__init__(on_output)
        self.max_message_bytes = max(max_message_bytes, DEFAULT_FRAME_BYTES)
        self._stream_window_bytes = self.max_message_bytes + _WINDOW_MARGIN_BYTES
        self._initial_bytes = self._stream_window_bytes  # as last announced; less while throttled
        self._unacknowledged_settings = 1  # those of the preface
        self._slack_bytes = 0
        self._min_window_bytes, self._max_window_bytes = window_range
        self._connection_window_bytes = self._min_window_bytes  # as of the last WINDOW_UPDATE
        self._received_bytes = 0  # of bodies, since then
        self._update_bytes = self._min_window_bytes // 2  # received before the next one is sent
        self._progress_due_ms = 0

    def fail(self, code: ErrorCode, text: str) -> None:
        """Closes the connection and sends the reason."""
        raise NotImplementedError

    # The windows of streams -------------------------------------------------------------------
    def _count_body(self, stream: Http2Stream, size_bytes: int) -> None:
        """Counts received body data. Raises StreamFault when it exceeds the stream's window (6.9.1)."""
        stream.unconsumed_bytes += size_bytes
        used_bytes = stream.unconsumed_bytes + stream.uncredited_bytes
        if used_bytes > self._initial_bytes and size_bytes:
            if not self._unacknowledged_settings:
                self._slack_bytes -= size_bytes
            if used_bytes > self._stream_window_bytes or self._slack_bytes < 0:
                raise StreamFault(ErrorCode.FLOW_CONTROL_ERROR, "more came than the stream's window allows")
        if stream.uncredited_bytes > 0 and used_bytes * 2 > self._initial_bytes:
            self._credit(stream)

    def body_consumed(self, stream: Http2Stream, size_bytes: int) -> None:
        """Records that the application has processed body data, and reopens the stream's window when due."""
        if stream.inbound != ENDED and stream.stream_id in self.streams:
            stream.unconsumed_bytes -= size_bytes
            stream.uncredited_bytes += size_bytes
            if stream.uncredited_bytes * 4 >= self._initial_bytes - stream.unconsumed_bytes:
                self._credit(stream)

    def _credit(self, stream: Http2Stream) -> None:
        """Sends a WINDOW_UPDATE for the consumed bytes, once they are a quarter of the available window.

        With a window of 2 MiB, that is 512 KiB while nothing is unconsumed. But if a message of 1.8 MiB
        follows one of 500 KiB, it is announced too, or the second message could never be completed.
        """
        size_bytes = stream.uncredited_bytes
        if size_bytes > 0 and size_bytes * 4 >= self._initial_bytes - stream.unconsumed_bytes:
            self._grow_stream(stream, size_bytes)

    def open_window(self, stream: Http2Stream, size_bytes: int) -> None:
        """Lets a stream send at least this much more, also while the connection is throttled."""
        missing_bytes = size_bytes - (self._initial_bytes - stream.unconsumed_bytes - stream.uncredited_bytes)
        if missing_bytes > 0 and stream.inbound != ENDED and stream.stream_id in self.streams:
            self._grow_stream(stream, missing_bytes)

    def _grow_stream(self, stream: Http2Stream, size_bytes: int) -> None:
        stream.uncredited_bytes -= size_bytes  # negative: credited before it is consumed
        self.output.append(window_update(stream.stream_id, size_bytes))
        self.schedule_flush()

    def allow_messages(self, max_message_bytes: int) -> None:
        """Changes the largest accepted message, for all streams."""
        self.max_message_bytes = max_message_bytes
        self._stream_window_bytes = max_message_bytes + _WINDOW_MARGIN_BYTES
        self._announce_initial_window(self._stream_window_bytes)

    def throttle(self) -> None:
        """Shrinks the window of all streams, open or future ones, to THROTTLED_WINDOW_BYTES."""
        self._slack_bytes = _THROTTLING_SLACK_BYTES
        self._announce_initial_window(THROTTLED_WINDOW_BYTES)
        for stream in self.streams.values():
            if stream.inbound != ENDED:
                self._credit(stream)

    def end_throttling(self) -> None:
        """Restores the window of all streams."""
        self._announce_initial_window(self._stream_window_bytes)

    def _announce_initial_window(self, size_bytes: int) -> None:
        """Sends a SETTINGS frame with a new initial window size for streams.

        The change applies to open streams too, whose windows may become negative (6.9.2).
        """
        self._initial_bytes = size_bytes
        if not self.is_over:
            self._unacknowledged_settings += 1
            self.output.append(settings_frame({Setting.INITIAL_WINDOW_SIZE: size_bytes}))
            self.schedule_flush()

    def _settings_acknowledged(self) -> None:
        self._unacknowledged_settings = max(0, self._unacknowledged_settings - 1)

    # The window of the connection -------------------------------------------------------------
    def _update_connection_window(self, *, is_busy: bool) -> None:
        """Reopens the connection's window. It doubles if `is_busy` (half was used quickly), else shrinks.

        Throttling has no effect on what is already on its way, which is at most this window. So it stays
        closed until the other end has acknowledged the throttling.
        """
        window_bytes = self._connection_window_bytes
        if self._received_bytes > window_bytes:  # 6.9.1
            self.fail(ErrorCode.FLOW_CONTROL_ERROR, "more came than the connection's window allows")
            return
        is_throttled = self._initial_bytes < self._stream_window_bytes
        if is_throttled and self._unacknowledged_settings:
            return
        left_bytes = window_bytes - self._received_bytes
        if not is_busy:
            window_bytes = max(self._min_window_bytes, left_bytes + self._received_bytes // 2)
        elif not is_throttled:
            window_bytes = min(self._max_window_bytes, 2 * window_bytes)
        self.output.append(window_update(0, window_bytes - left_bytes))
        self._connection_window_bytes = window_bytes
        self._received_bytes, self._update_bytes = 0, window_bytes // 2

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
            self._update_connection_window(is_busy=False)
            self.schedule_flush()
