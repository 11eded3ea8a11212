"""A minimal HTTP/2 client that is fast enough to load a server from Python.

It implements the parts of RFC 9113 that a gRPC client needs: flow control in both directions, pings,
settings, and header blocks as encoded by grpc-go.
"""

from __future__ import annotations

import socket
import ssl
import struct
from collections import deque
from itertools import chain, cycle
from typing import TYPE_CHECKING, Protocol

from hpack import Decoder, Encoder, NeverIndexedHeaderTuple

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

DATA, HEADERS, RST_STREAM, SETTINGS, PING, GOAWAY, WINDOW_UPDATE = 0, 1, 3, 4, 6, 7, 8
END_STREAM = ACK = 0x1
END_HEADERS, PADDED = 0x4, 0x8
HEADER_TABLE_SIZE, INITIAL_WINDOW_SIZE = 1, 4  # settings
CANCEL = 8  # an error code

FRAME = struct.Struct(">HBBBI")  # length in 16 and 8 bits, type, flags, stream
READ_BYTES = 1 << 16
DEFAULT_WINDOW = 65_535
STREAM_WINDOW = 1 << 20  # the receive window of each stream
CONNECTION_WINDOW = 16 << 20

OK = 0
RESET = -1  # in place of the gRPC status of a call that ended without one

DISTINCT_DEADLINES = 10_000


class Stream:
    """One call."""

    __slots__ = ("began", "number", "partial", "tag", "unreported", "window")

    def __init__(self, number: int, began: float, window: int) -> None:
        self.number = number
        self.began = began  # on the workload's clock
        self.tag = 0  # for use by the workload
        self.window = window  # bytes that may still be sent
        self.partial = bytearray()  # an incomplete message
        self.unreported = 0  # bytes received since the last WINDOW_UPDATE


class Workload(Protocol):
    """Callbacks for the responses on a connection."""

    def on_message(self, connection: Connection, stream: Stream, message: bytes) -> None:
        """Handles one response message, without its gRPC prefix."""

    def on_end(self, connection: Connection, stream: Stream, status: int) -> None:
        """Handles the end of a call, with its gRPC status or RESET."""


def framed(message: bytes) -> bytes:
    """Returns a message with its gRPC prefix."""
    return b"\0" + len(message).to_bytes(4, "big") + message


def _frame(kind: int, flags: int, number: int, payload: bytes) -> bytes:
    size = len(payload)
    return FRAME.pack(size >> 8, size & 0xFF, kind, flags, number) + payload


def _window_update(number: int, increment: int) -> bytes:
    return _frame(WINDOW_UPDATE, 0, number, increment.to_bytes(4, "big"))


def _headers(port: int, path: str) -> list[tuple[str, str]]:
    return [
        (":method", "POST"),
        (":scheme", "http"),
        (":path", path),
        (":authority", f"127.0.0.1:{port}"),
        ("content-type", "application/grpc"),
        ("user-agent", "grpc-go/1.81.1"),
        ("te", "trailers"),
    ]


def header_block(port: int, path: str, metadata: Mapping[str, str] | None = None) -> bytes:
    """Returns a header block without dynamic table entries, which is always valid."""
    fields = [*_headers(port, path), *(metadata or {}).items()]
    return Encoder().encode([NeverIndexedHeaderTuple(*pair) for pair in fields])


class DeadlineBlocks:
    """The header blocks of one connection's calls, each with a different deadline.

    grpc-go sends the remaining time of a deadline in microseconds, so each call adds a new value to the HPACK
    table, which shifts the indexes of all other entries. Each block therefore depends on the previous ones.
    They are encoded once, until the table has the same layout as at an earlier block, and repeat from there.
    """

    def __init__(self, port: int, path: str, timeout_seconds: int = 5) -> None:
        encoder = Encoder()
        self._blocks: list[bytes] = []
        self._repeat_from = DISTINCT_DEADLINES // 10  # by then the table is full
        shape = None
        while len(self._blocks) < DISTINCT_DEADLINES or self._shape(encoder) != shape:
            if len(self._blocks) == self._repeat_from:
                shape = self._shape(encoder)
            timeout = ("grpc-timeout", f"{timeout_seconds * 1_000_000 - 1 - len(self._blocks)}u")
            self._blocks.append(encoder.encode([*_headers(port, path), timeout]))

    @staticmethod
    def _shape(encoder: Encoder) -> list[tuple[bytes, bytes]]:
        """Returns the entries of the HPACK dynamic table, with the deadline values blanked.

        Deadlines have equal lengths and are never referenced, so their values do not affect later blocks.
        """
        entries = encoder.header_table.dynamic_entries
        return [(name, b"" if name == b"grpc-timeout" else value) for name, value in entries]

    def __iter__(self) -> Iterator[bytes]:
        """Yields the blocks for a new connection, endlessly."""
        return chain(self._blocks, cycle(self._blocks[self._repeat_from :]))


class Connection:
    """A connection to a server on 127.0.0.1. Raises ConnectionError when the server closes it."""

    def __init__(self, port: int, workload: Workload, tls: ssl.SSLContext | None = None) -> None:
        self._socket = socket.create_connection(("127.0.0.1", port))
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if tls is not None:
            self._socket = tls.wrap_socket(self._socket, server_hostname="127.0.0.1")
        self._socket.setblocking(False)
        self._workload = workload
        self._streams: dict[int, Stream] = {}
        self._next_number = 1
        self._window = DEFAULT_WINDOW  # bytes that may still be sent on all streams together
        self._stream_window = DEFAULT_WINDOW
        self._waiting: deque[tuple[Stream, bytes, int]] = deque()  # messages beyond the send windows
        self._unreported = 0
        self._decoder = Decoder()
        self._statuses: dict[bytes, int] = {}  # by header block; valid until the HPACK table changes
        self._received = b""
        self._out = [
            b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n",
            _frame(SETTINGS, 0, 0, struct.pack(">HI", INITIAL_WINDOW_SIZE, STREAM_WINDOW)),
            _window_update(0, CONNECTION_WINDOW - DEFAULT_WINDOW),
        ]

    def fileno(self) -> int:
        """Returns the file descriptor, for `select` and similar functions."""
        return self._socket.fileno()

    def close(self) -> None:
        """Closes the socket, which cancels all calls."""
        self._socket.close()

    def call(self, block: bytes, message: bytes, began: float, *, more: bool = False) -> Stream:
        """Starts a call with its first message. With `more`, further messages follow through `send`."""
        stream = Stream(self._next_number, began, self._stream_window)
        self._next_number += 2
        self._streams[stream.number] = stream
        self._out.append(_frame(HEADERS, END_HEADERS, stream.number, block))
        self.send(stream, message, 0 if more else END_STREAM)
        return stream

    def send(self, stream: Stream, message: bytes, flags: int = 0) -> None:
        """Sends a message, given with its gRPC prefix, as soon as the send windows allow it."""
        size = len(message)
        if self._waiting or size > self._window or size > stream.window:
            self._waiting.append((stream, message, flags))
            return
        self._window -= size
        stream.window -= size
        self._out.append(_frame(DATA, flags, stream.number, message))

    def cancel(self, stream: Stream) -> None:
        """Ends a call whose messages have been sent. The workload hears no more of it."""
        del self._streams[stream.number]
        self._out.append(_frame(RST_STREAM, 0, stream.number, CANCEL.to_bytes(4, "big")))

    def flush(self) -> bool:
        """Writes the buffered output; returns whether all of it was written."""
        if not self._out:
            return True
        data = b"".join(self._out)
        try:
            written = self._socket.send(data)
        except (BlockingIOError, ssl.SSLWantWriteError):
            written = 0
        self._out = [data[written:]] if written < len(data) else []
        return not self._out

    def receive(self) -> None:
        """Reads all available input and calls the workload."""
        while True:
            try:
                arrived = self._socket.recv(READ_BYTES)
            except (BlockingIOError, ssl.SSLWantReadError):
                return
            if not arrived:
                raise ConnectionError("the server closed the connection")
            self._read_frames(self._received + arrived)
            if len(arrived) < READ_BYTES:
                return

    def _read_frames(self, data: bytes) -> None:
        at, end = 0, len(data)
        while at + 9 <= end:
            high, low, kind, flags, number = FRAME.unpack_from(data, at)
            after = at + 9 + (high << 8 | low)
            if after > end:
                break
            payload = data[at + 9 : after]
            at = after
            if kind == DATA:
                self._on_data(self._streams.get(number), payload)
            elif kind == HEADERS:
                self._on_headers(number, flags, payload)
            else:
                self._on_control(kind, flags, number, payload)
        self._received = data[at:]

    def _on_data(self, stream: Stream | None, payload: bytes) -> None:
        size = len(payload)
        self._unreported += size
        if self._unreported > CONNECTION_WINDOW // 2:
            self._out.append(_window_update(0, self._unreported))
            self._unreported = 0
        if stream is None:  # cancelled
            return
        stream.unreported += size
        if stream.unreported > STREAM_WINDOW // 2:
            self._out.append(_window_update(stream.number, stream.unreported))
            stream.unreported = 0
        if stream.partial:
            stream.partial += payload  # in place: a page of a list arrives in thousands of frames
            if len(stream.partial) < 5 + int.from_bytes(stream.partial[1:5], "big"):
                return
            payload = bytes(stream.partial)
            stream.partial.clear()
        while len(payload) >= 5 and len(payload) >= (after := 5 + int.from_bytes(payload[1:5], "big")):
            self._workload.on_message(self, stream, payload[5:after])
            if stream.number not in self._streams:
                return
            payload = payload[after:]
        stream.partial += payload

    def _on_headers(self, number: int, flags: int, block: bytes) -> None:
        if flags & PADDED or not flags & END_HEADERS:
            raise ConnectionError(
                "the server sent padded or continued headers, which this client cannot read"
            )
        status = self._statuses.get(block)
        if status is None:
            status = self._decode(block)
        if flags & END_STREAM and (stream := self._streams.pop(number, None)):
            self._workload.on_end(self, stream, status)

    def _decode(self, block: bytes) -> int:
        table = self._decoder.header_table
        before = list(table.dynamic_entries)
        fields = dict(self._decoder.decode(block, raw=True))
        status = int(fields.get(b"grpc-status", RESET))
        if before == list(table.dynamic_entries):
            self._statuses[block] = status
        else:
            self._statuses.clear()
        return status

    def _on_control(self, kind: int, flags: int, number: int, payload: bytes) -> None:
        if kind == WINDOW_UPDATE:
            increment = int.from_bytes(payload, "big")
            if number == 0:
                self._window += increment
            elif stream := self._streams.get(number):
                stream.window += increment
            self._send_waiting()
        elif kind == PING and not flags & ACK:
            self._out.append(_frame(PING, ACK, 0, payload))
        elif kind == SETTINGS and not flags & ACK:
            self._on_settings(dict(struct.iter_unpack(">HI", payload)))
        elif kind == RST_STREAM and (stream := self._streams.pop(number, None)):
            self._workload.on_end(self, stream, RESET)
        elif kind == GOAWAY:
            raise ConnectionError(f"the server closed the connection: {payload[8:].decode(errors='replace')}")

    def _on_settings(self, settings: dict[int, int]) -> None:
        if settings.get(HEADER_TABLE_SIZE, 4096) < 4096:
            raise ConnectionError("the server's header table is smaller than the encoded blocks require")
        change = settings.get(INITIAL_WINDOW_SIZE, self._stream_window) - self._stream_window
        self._stream_window += change
        for stream in self._streams.values():
            stream.window += change
        self._out.append(_frame(SETTINGS, ACK, 0, b""))
        self._send_waiting()

    def _send_waiting(self) -> None:
        waiting, self._waiting = self._waiting, deque()
        for stream, message, flags in waiting:
            self.send(stream, message, flags)
