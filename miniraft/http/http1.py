"""The server side of HTTP/1.0 and 1.1 (RFC 9112).

A connection serves one request at a time; pipelined requests wait in the input buffer. Its state is a
`Phase`, and the transition tables below define the whole state machine.
"""

from __future__ import annotations

from http import HTTPStatus
from itertools import accumulate
from typing import TYPE_CHECKING, Final

from miniraft.http.exchange import Exchange, ServerConnection
from miniraft.http.http1_request import CHUNKED, BadRequest, ChunkedBody, find_end_of_head, parse_head
from miniraft.http.http1_response import CLIENT_CLOSED_REQUEST, Http1Exchange, response_head

if TYPE_CHECKING:
    from collections.abc import Callable

    from miniraft.http.exchange import RemoteAddress
    from miniraft.http.http1_request import Http1Head


class Phase:
    """The state of a connection. Plain integers, because enum access in Python 3.11 is ten times slower."""

    IDLE: Final = 1  # between two requests; there is no timeout
    HEAD: Final = 2  # waiting for a complete head, also on a new connection
    BODY: Final = 3  # receiving the body; the application already has the request
    RESPONSE: Final = 4  # only the response is incomplete; further input stays buffered
    DISCARD: Final = 5  # answered before the body was complete: the rest is discarded
    WEBSOCKET: Final = 6  # exchanging WebSocket frames
    CLOSING: Final = 7  # close frame sent, waiting for the client's
    # RFC 9112, 9.6: closing a socket with unread input resets the connection, and the client may lose the end
    # of the response. So input is read and discarded for a moment.
    LINGER: Final = 8
    OVER: Final = 9


class Event:
    """The cause of a transition."""

    STARTED: Final = 1  # the first bytes of a request arrived
    HEAD_RECEIVED: Final = 2  # the head is complete
    BODY_RECEIVED: Final = 3  # the body is complete
    RESPONDED: Final = 4  # the response is complete
    UPGRADED: Final = 5  # the connection became a WebSocket


# No other transitions are possible, except for errors (to LINGER) and disconnects (to OVER) in any phase.
TRANSITIONS: Final = {
    Phase.IDLE: {Event.STARTED: Phase.HEAD, Event.HEAD_RECEIVED: Phase.BODY},
    Phase.HEAD: {Event.HEAD_RECEIVED: Phase.BODY},
    Phase.BODY: {Event.BODY_RECEIVED: Phase.RESPONSE, Event.RESPONDED: Phase.DISCARD},
    Phase.RESPONSE: {Event.RESPONDED: Phase.IDLE, Event.UPGRADED: Phase.WEBSOCKET},
    Phase.DISCARD: {Event.BODY_RECEIVED: Phase.IDLE},
    Phase.WEBSOCKET: {Event.RESPONDED: Phase.CLOSING},
}
# Replaces a target phase when the connection accepts no further requests.
CLOSING_TRANSITIONS: Final = {Phase.IDLE: Phase.OVER, Phase.HEAD: Phase.OVER, Phase.DISCARD: Phase.LINGER}

LIMITS_MS: Final = {
    Phase.HEAD: 30_000,
    Phase.BODY: 60_000,  # without new data, if the request is a single message
    Phase.DISCARD: 30_000,
    Phase.CLOSING: 2_000,
    Phase.LINGER: 1_000,
}
UNREAD_RESPONSE_LIMIT_MS: Final = 600_000  # for a client that does not read the response

MAX_HEAD_BYTES: Final = 64 * 1024  # also the limit for buffered pipelined requests
MAX_UNCONSUMED_BYTES: Final = 256 * 1024  # of a body, before reading from the socket stops
MAX_DISCARDED_BYTES: Final = 256 * 1024  # of a body; with more left to discard, the connection is closed
HIGH_WATER_BYTES: Final = 64 * 1024  # of output, from which on writers should wait
MAX_WRITE_BYTES: Final = 1024 * 1024  # in one event loop iteration; the last piece may exceed it
MAX_CACHED_HEADS: Final = 16
MAX_CACHED_HEAD_BYTES: Final = 4 * 1024


class Http1Connection(ServerConnection):
    """One accepted connection."""

    def __init__(
        self,
        caller: RemoteAddress,
        open_exchange: Callable[[Exchange], None],
        on_output: Callable[[Http1Connection], None],
    ) -> None:
        """Sets up a connection that waits for its first request.

        `open_exchange` is called with each request once its head is complete, and sets the receiver.

        `on_output` is called when there is new output or another change outside of `receive`, possibly during
        `take_output`. The driver then calls `take_output` at the end of the next event loop iteration.
        """
        self.caller = caller
        self.exchange: Exchange | None = None  # the current one; writes to others are discarded
        self.request_count = 0
        self.has_capacity = True  # see Exchange
        self.expects_one_message = False  # see Exchange
        self._open_exchange = open_exchange
        self._on_output = on_output
        self._is_receiving = False
        self._is_flush_scheduled = False  # `on_output` was called, but not yet `take_output`

        self._phase = Phase.HEAD
        self._since_ms: int | None = None  # when `advance` was first called in this phase
        self._is_last_request = False  # accept no further requests

        self._input = b""
        self._cached_heads: dict[bytes, Http1Head] = {}
        self._head: Http1Head  # of the latest request
        self.latest_path = ""  # see ServerConnection
        self._missing_body_bytes = 0
        self._chunks: ChunkedBody | None = None
        self._unconsumed_bytes = 0
        self._read_frames: Callable[[bytes], None]  # of a WebSocket

        self._output: list[bytes] = []
        self._output_bytes = 0
        self._is_paused = False
        self._has_response_begun = False  # to the latest request

    # What the driver calls ---------------------------------------------------------------------
    def receive(self, data: bytes) -> None:
        self._is_receiving = True
        try:
            if data:
                self._input = self._input + data if self._input else data
                self._read()
            else:
                self._end_input()
        finally:
            self._is_receiving = False

    def take_output(self) -> bytes:
        """Returns the bytes to write now, and resumes a waiting writer and buffered requests."""
        self._is_flush_scheduled = False
        if self._is_paused:
            return b""
        if self._output_bytes > MAX_WRITE_BYTES:
            return self._take_some_output()
        output = b"".join(self._output)
        self._output.clear()
        self._output_bytes = 0
        if not self.has_capacity:
            self.has_capacity = True
            if self.exchange is not None:
                self.exchange.receiver.capacity_available()
        if self._input:
            self._read()
        return output

    def _take_some_output(self) -> bytes:
        """Returns the start of a large response, which would take too long to copy and encrypt at once."""
        sizes = enumerate(accumulate(map(len, self._output)), 1)
        count = next(count for count, size_bytes in sizes if size_bytes >= MAX_WRITE_BYTES)
        output = b"".join(self._output[:count])
        del self._output[:count]
        self._output_bytes -= len(output)
        self._schedule_flush()
        return output

    @property
    def is_over(self) -> bool:
        return self._phase == Phase.OVER and not self._output

    @property
    def wants_input(self) -> bool:
        is_full = self.exchange is not None and self._unconsumed_bytes >= MAX_UNCONSUMED_BYTES
        return len(self._input) <= MAX_HEAD_BYTES and not is_full

    def writing_paused(self) -> None:
        self._is_paused = True
        self.has_capacity = False
        self._since_ms = None

    def writing_resumed(self) -> None:
        self._is_paused = False
        self._since_ms = None
        self._schedule_flush()

    def lost(self) -> None:
        self._output.clear()
        self._output_bytes = 0
        self.close()

    def drain(self) -> None:
        self._is_last_request = True
        if self.exchange is None and self._phase in CLOSING_TRANSITIONS:
            self.close(CLOSING_TRANSITIONS[self._phase])

    def advance(self, now_ms: int) -> None:
        limit_ms = UNREAD_RESPONSE_LIMIT_MS if self._is_paused else LIMITS_MS.get(self._phase)
        if limit_ms is None or (self._phase == Phase.BODY and not self.expects_one_message):
            return
        if self._since_ms is None:
            self._since_ms = now_ms
        elif now_ms - self._since_ms >= limit_ms:
            if self._is_paused:
                self.lost()
            elif self._phase == Phase.BODY or self._input:
                self._fail(BadRequest(HTTPStatus.REQUEST_TIMEOUT, "the request was not received in time"))
            else:
                self.close()

    # Input -------------------------------------------------------------------------------------
    def _read(self) -> None:
        """Processes the input buffer as far as the current phase allows."""
        try:
            while self._input and _READERS[self._phase](self):
                pass
        except BadRequest as error:
            self._fail(error)

    def _read_head(self) -> bool:
        if not self.has_capacity:  # a client that pipelines requests must also read the responses
            return False
        if not self.request_count and self._input.startswith((b"\r", b"\n")):
            raise BadRequest(HTTPStatus.BAD_REQUEST, "empty request line")  # as in etcd, `echo | nc` returns
        data = self._input = self._input.lstrip(b"\r\n")  # RFC 9112, 2.2: empty lines between requests
        end = data.find(b"\r\n\r\n") + 4
        head = self._cached_heads.get(data[:end])
        if head is None:
            end = find_end_of_head(data)
            head = self._read_new_head(end)
            if head is None:
                return False
        self._input = data[end:]
        self._start_exchange(head)
        return True

    def _read_new_head(self, end: int) -> Http1Head | None:
        """Parses and caches the request head in the first `end` bytes of the input. Raises BadRequest.

        Returns None if the head is still incomplete, for which `end` is 0.
        """
        is_whole = end > 0
        raw = self._input[:end] if is_whole else self._input
        if len(raw) > MAX_HEAD_BYTES:
            text = f"the headers are larger than {MAX_HEAD_BYTES} bytes"
            raise BadRequest(HTTPStatus.REQUEST_HEADER_FIELDS_TOO_LARGE, text)
        if not is_whole:
            if raw and self._phase == Phase.IDLE:
                self._step(Event.STARTED)
            return None
        head = parse_head(raw, b"https" if self.caller.is_secure else b"http")
        if len(raw) <= MAX_CACHED_HEAD_BYTES:
            if len(self._cached_heads) == MAX_CACHED_HEADS:
                self._cached_heads.clear()
            self._cached_heads[raw] = head
        return head

    def _start_exchange(self, head: Http1Head) -> None:
        self.request_count += 1
        if head.is_websocket:
            from miniraft.http.websocket import WebSocketExchange  # slow to import and rarely needed

            exchange: Http1Exchange = WebSocketExchange(self, head)
        else:
            exchange = Http1Exchange(self, head)
        self.exchange = exchange
        self.expects_one_message = False
        self._head = head
        self.latest_path = head.request.path
        self._has_response_begun = False
        self._missing_body_bytes = head.body_bytes
        self._chunks = ChunkedBody() if head.body_bytes == CHUNKED else None
        self._unconsumed_bytes = 0
        self._step(Event.HEAD_RECEIVED)
        if not head.body_bytes:
            self._step(Event.BODY_RECEIVED)
        self._open_exchange(exchange)
        if self.exchange is exchange:  # not answered yet
            exchange.accept_body()

    def _read_body(self) -> bool:
        """Delivers received body data to the application, or discards it after the response.

        Always returns True, which tells `_read` to continue with the remaining input.
        """
        data = self._input
        if self._chunks is not None:
            piece, self._input = self._chunks.decode(data)
            ended = self._chunks.has_ended
        else:
            left = self._missing_body_bytes
            piece, self._input = (data, b"") if len(data) <= left else (data[:left], data[left:])
            self._missing_body_bytes = left - len(piece)
            ended = not self._missing_body_bytes
        if ended:
            self._step(Event.BODY_RECEIVED)
        if piece or ended:
            self.deliver_body(piece, ended=ended)
        return True

    def deliver_body(self, piece: bytes, *, ended: bool) -> None:
        """Passes part of the body to the receiver, unless the response is complete."""
        if self.exchange is not None:
            self._since_ms = None
            self._unconsumed_bytes += len(piece)
            self.exchange.receiver.body_received(piece, ended=ended)

    def consumed(self, size_bytes: int) -> None:
        """Reports that this much of the body was processed, so that reading from the socket may resume."""
        was_full = not self.wants_input
        self._unconsumed_bytes -= size_bytes
        if was_full:
            self._schedule_flush()

    def upgrade(self, read_frames: Callable[[bytes], None]) -> None:
        """Switches to the WebSocket protocol; `read_frames` gets all further input."""
        self._read_frames = read_frames
        self._step(Event.UPGRADED)

    def _read_websocket(self) -> bool:
        if not self.has_capacity:  # a client that sends pings must also read the pongs
            return False
        data, self._input = self._input, b""
        self._read_frames(data)
        return True

    def _wait(self) -> bool:
        return False

    def _discard(self) -> bool:
        self._input = b""
        return False

    def _end_input(self) -> None:
        """Handles EOF: the client closed its sending side or disconnected, which look the same.

        The request is cancelled, because a disconnected client must not acquire the lock it was waiting for.
        Go's server does the same, and etcd answers with this status.
        """
        if self.exchange is not None:
            text = "the client closed its side of the connection before it was answered"
            self._fail(BadRequest(CLIENT_CLOSED_REQUEST, text))
        self.close()

    # Output ------------------------------------------------------------------------------------
    def send(self, *pieces: bytes) -> None:
        """Appends `pieces` to the output."""
        self._output += pieces
        self._output_bytes += sum(map(len, pieces))
        if self._output_bytes >= HIGH_WATER_BYTES:
            self.has_capacity = False
        self._schedule_flush()

    @property
    def unsent_bytes(self) -> int:
        """The size of the output that the driver has not taken yet."""
        return self._output_bytes

    def begin_response(self, *, is_last: bool = False) -> bytes:
        """Begins the response, and returns its Connection header (RFC 9112, 9.3).

        With `is_last` the connection is closed afterwards. Raises RuntimeError if it has begun already.
        """
        if self._has_response_begun:
            raise RuntimeError("the response to this request has begun already")
        self._has_response_begun = True
        self._is_last_request = self._is_last_request or is_last or not self._head.keeps_alive
        if self._is_last_request:
            return b"connection: close\r\n"
        return b"connection: keep-alive\r\n" if self._head.is_http10 else b""

    def end_response(self) -> None:
        """Marks the response as complete; the connection then reads the next request, or closes."""
        self._is_last_request = self._is_last_request or self.discards_too_much
        if self.exchange is not None:
            # Breaks the reference cycle, so that both are freed without the garbage collector.
            self.exchange.receiver = None  # type: ignore[assignment]  # not called again
        self.exchange = None
        self._step(Event.RESPONDED)
        self._schedule_flush()

    @property
    def discards_too_much(self) -> bool:
        """Whether it is cheaper to close the connection than to discard the rest of the body.

        A chunked body may have any length. A client that waits for "100 Continue" may leave out the body
        (RFC 9110, 10.1.1), so the start of its next request is unknown.
        """
        if self._phase != Phase.BODY:
            return False
        return (
            self._chunks is not None
            or self._head.awaits_continue
            or self._missing_body_bytes > MAX_DISCARDED_BYTES
        )

    def _fail(self, error: BadRequest) -> None:
        """Closes the connection, with an error response unless a response has already begun."""
        if self._phase <= Phase.HEAD or (self.exchange is not None and not self._has_response_begun):
            text = f"{error}\n".encode()
            headers = ((b"content-type", b"text/plain; charset=utf-8"), *error.headers)
            framing = b"content-length: %d\r\nconnection: close\r\n" % len(text)
            self.send(b"%b%b\r\n%b" % (response_head(error.status, headers), framing, text))
        self.close(Phase.LINGER)

    # Phases ------------------------------------------------------------------------------------
    def _step(self, event: int) -> None:
        phase = TRANSITIONS[self._phase][event]
        self._phase = CLOSING_TRANSITIONS.get(phase, phase) if self._is_last_request else phase
        self._since_ms = None

    def close(self, phase: int = Phase.OVER) -> None:
        """Stops serving the connection, and tells the receiver of an open request that its client is gone.

        `phase` is the next phase: OVER, or LINGER to discard input for a moment before the socket is closed.
        """
        exchange, self.exchange = self.exchange, None
        self._phase = phase
        self._since_ms = None
        self._input = b""
        self._schedule_flush()
        if exchange is not None:
            exchange.receiver.client_gone()

    def _schedule_flush(self) -> None:
        if not self._is_receiving and not self._is_flush_scheduled:
            self._is_flush_scheduled = True
            self._on_output(self)


# Processes the input in each phase. Returns whether to continue with the remaining input.
_READERS: Final = {
    Phase.IDLE: Http1Connection._read_head,
    Phase.HEAD: Http1Connection._read_head,
    Phase.BODY: Http1Connection._read_body,
    Phase.RESPONSE: Http1Connection._wait,
    Phase.DISCARD: Http1Connection._read_body,
    Phase.WEBSOCKET: Http1Connection._read_websocket,
    Phase.CLOSING: Http1Connection._read_websocket,
    Phase.LINGER: Http1Connection._discard,
    Phase.OVER: Http1Connection._discard,
}
