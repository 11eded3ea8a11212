"""Encodes and decodes HTTP/2 frames for tests, independently of miniraft."""

from typing import NamedTuple

import hpack

from miniraft.http.exchange import RemoteAddress
from miniraft.http.http2 import Http2Settings, Http2Stream
from miniraft.http.http2.server import Http2Server

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
DATA, HEADERS, PRIORITY, RST_STREAM, SETTINGS, PUSH_PROMISE, PING, GOAWAY, WINDOW_UPDATE, CONTINUATION = (
    range(10)
)
END_STREAM, ACK, END_HEADERS, PADDED, HAS_PRIORITY = 1, 1, 4, 8, 32

REQUEST = [
    (b":method", b"POST"),
    (b":scheme", b"http"),
    (b":path", b"/a.B/C"),
    (b":authority", b"here"),
    (b"content-type", b"application/grpc"),
    (b"te", b"trailers"),
]


class Frame(NamedTuple):
    kind: int
    flags: int
    stream: int
    payload: bytes


def frame(kind, flags=0, stream=0, payload=b""):
    """Returns an encoded frame."""
    return len(payload).to_bytes(3) + bytes((kind, flags)) + stream.to_bytes(4) + payload


def number(value):
    return value.to_bytes(4)


def settings(**values):
    names = {"table": 1, "push": 2, "streams": 3, "window": 4, "frame": 5, "fields": 6}
    return frame(
        SETTINGS, 0, 0, b"".join(names[name].to_bytes(2) + number(to) for name, to in values.items())
    )


def block(fields):
    """Returns a field block that does not change the dynamic table."""
    return hpack.Encoder().encode([(*field, True) for field in fields], huffman=False)


def headers(stream=1, fields=REQUEST, flags=END_HEADERS, more=()):
    return frame(HEADERS, flags, stream, block([*fields, *more]))


def data(stream, payload=b"", flags=0):
    return frame(DATA, flags, stream, payload)


def frames(output):
    """Splits `output` into frames."""
    found = []
    while output:
        length = int.from_bytes(output[:3])
        assert len(output) >= 9 + length, "incomplete frame"
        found.append(Frame(output[3], output[4], int.from_bytes(output[5:9]), output[9 : 9 + length]))
        output = output[9 + length :]
    return found


class Recorder(Http2Stream):
    """A stream that records its callbacks and sends nothing."""

    def __init__(self, connection, stream_id, head):
        super().__init__(connection, stream_id, head)
        self.pieces = []
        self.has_ended = False
        self.closed_with = None
        self.capacity_calls = 0

    @property
    def body(self):
        return b"".join(self.pieces)

    def data_received(self, data, ended):
        assert not self.has_ended
        assert self.closed_with is None
        self.pieces.append(data)
        self.has_ended = ended

    def closed(self, code, text):
        assert self.closed_with is None
        self.closed_with = (code, text)

    def capacity_available(self):
        self.capacity_calls += 1


class Server:
    """A server connection; the test plays the client."""

    def __init__(self, settings=None, *, preface=None, stream=Recorder, max_message_bytes=1 << 20):
        self.opened = []
        self.calls = 0  # of on_output
        self.stream = stream
        self.connection = Http2Server(
            self._open,
            self._has_output,
            RemoteAddress("", 0, False),
            settings or Http2Settings(),
            max_message_bytes,
        )
        preface = PREFACE + frame(SETTINGS) if preface is None else preface
        self.preface = self.send(preface) if preface else []

    def _open(self, connection, stream_id, head):
        stream = self.stream(connection, stream_id, head)
        self.opened.append(stream)
        return stream

    def _has_output(self, connection):
        assert connection is self.connection
        self.calls += 1

    def send(self, *pieces):
        """Sends bytes to the server; returns the frames of its output."""
        for piece in pieces:
            self.connection.receive(piece)
        return self.take()

    def take(self):
        return frames(self.connection.take_output())
