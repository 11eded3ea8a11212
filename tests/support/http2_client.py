"""An HTTP/2 client that sends exactly the bytes a test wants, whole or in pieces."""

import socket
from dataclasses import dataclass, field

import h2.config
import h2.connection
import h2.errors
import h2.events

from tests.support.patience import PATIENCE_SECONDS


@dataclass
class Answer:
    """A response; `trailers` is empty for a trailers-only response."""

    headers: dict = field(default_factory=dict)
    body: bytes = b""
    trailers: dict = field(default_factory=dict)
    reset: int | None = None

    @property
    def grpc_status(self):
        return int({**self.headers, **self.trailers}["grpc-status"])

    @property
    def grpc_message(self):
        return {**self.headers, **self.trailers}.get("grpc-message", "")


class Connection:
    """One connection with many streams, each of which is either read or left unread.

    The socket is always read, but an unread stream gets no window updates, as with a client whose
    application has stopped reading.
    """

    def __init__(self, address):
        host, port = address.rsplit(":", 1)
        self._h2 = h2.connection.H2Connection(h2.config.H2Configuration(header_encoding="utf-8"))
        self._transport = socket.create_connection((host, int(port)), timeout=PATIENCE_SECONDS)
        self._transport.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._authority = address
        self._answers = {}
        self._unread_bytes = {}  # of the streams left unread
        self._ended = set()
        self.unanswered_pings = 0
        self.goaway = ""  # the debug data of the server's GOAWAY
        self._h2.initiate_connection()
        self._flush()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self._transport.close()

    def open(self, path, *pieces, content_type="application/grpc", headers=(), end=False, reads=False):
        """Starts a POST, with each piece in separate frames; returns the stream id."""
        stream = self._h2.get_next_available_stream_id()
        self._answers[stream] = Answer(body=bytearray())
        if not reads:
            self._unread_bytes[stream] = 0
        all_headers = [(":method", "POST"), (":scheme", "http"), (":authority", self._authority)]
        all_headers += [(":path", path), ("te", "trailers"), *headers]
        if content_type:
            all_headers.append(("content-type", content_type))
        self._h2.send_headers(stream, all_headers)
        for piece in pieces:
            rest = piece
            while len(rest) > (capacity := self._sendable_bytes(stream)):
                self._h2.send_data(stream, rest[:capacity])
                rest = rest[capacity:]
                self._flush()
                self._receive()
            self._h2.send_data(stream, rest)
            self._flush()
        if end:
            self._h2.end_stream(stream)
        self._flush()
        return stream

    def reset(self, stream):
        """Cancels a request."""
        self._h2.reset_stream(stream, h2.errors.ErrorCodes.CANCEL)
        self._flush()

    def ping(self):
        self.unanswered_pings += 1
        self._h2.ping(b"how long")
        self._flush()

    def _sendable_bytes(self, stream):
        return min(self._h2.local_flow_control_window(stream), self._h2.max_outbound_frame_size)

    def send(self, stream, content):
        """Sends as much of the content as flow control allows; returns the number of bytes sent."""
        self._receive(block=False)
        sent = 0
        while sent < len(content) and (capacity := self._sendable_bytes(stream)):
            piece = content[sent : sent + capacity]
            self._h2.send_data(stream, piece)
            self._flush()
            sent += len(piece)
        return sent

    def call(self, path, content, content_type="application/grpc"):
        """Returns the whole Answer to one request."""
        return self.whole(self.open(path, content, content_type=content_type, end=True, reads=True))

    def answer(self, stream):
        """Returns the part of the Answer received so far."""
        return self._answers[stream]

    def read(self, stream):
        """Starts reading a stream; returns its Answer, which grows as data arrives."""
        unread_bytes = self._unread_bytes.pop(stream, 0)
        if unread_bytes and stream not in self._ended:
            self._h2.increment_flow_control_window(unread_bytes, stream)
            self._flush()
        return self._answers[stream]

    def whole(self, stream):
        """Reads a stream to its end and returns its Answer."""
        answer = self.read(stream)
        while stream not in self._ended:
            self._receive()
        return answer

    def until(self, condition):
        """Receives frames until the condition holds."""
        while not condition():
            self._receive()

    def _flush(self):
        self._transport.sendall(self._h2.data_to_send())

    def _receive(self, *, block=True):
        self._transport.settimeout(PATIENCE_SECONDS if block else 0.05)
        try:
            data = self._transport.recv(1 << 20)
        except TimeoutError:
            if block:
                raise
            return
        finally:
            self._transport.settimeout(PATIENCE_SECONDS)
        assert data, "the server has closed the connection"
        events = self._h2.receive_data(data)
        for event in events:
            self._handle(event)
        for event in events:
            if isinstance(event, h2.events.DataReceived) and event.flow_controlled_length:
                self._update_windows(event.stream_id, event.flow_controlled_length)
        self._flush()

    def _update_windows(self, stream, size):
        self._h2.increment_flow_control_window(size)
        if stream in self._unread_bytes:
            self._unread_bytes[stream] += size
        elif stream not in self._ended:
            self._h2.increment_flow_control_window(size, stream)

    def _handle(self, event):
        answer = self._answers.get(getattr(event, "stream_id", None))
        if isinstance(event, h2.events.DataReceived):
            answer.body += event.data
        elif isinstance(event, h2.events.ResponseReceived):
            answer.headers = dict(event.headers)
        elif isinstance(event, h2.events.TrailersReceived):
            answer.trailers = dict(event.headers)
        elif isinstance(event, h2.events.StreamReset):
            answer.reset = int(event.error_code)
        elif isinstance(event, h2.events.PingAckReceived):
            self.unanswered_pings -= 1
        elif isinstance(event, h2.events.ConnectionTerminated):
            self.goaway = (event.additional_data or b"goaway").decode()
        if isinstance(event, h2.events.StreamEnded | h2.events.StreamReset):
            self._ended.add(event.stream_id)


def framed(message):
    """Returns a message, or raw bytes, with gRPC's length prefix."""
    raw = message if isinstance(message, bytes) else message.SerializeToString()
    return b"\0" + len(raw).to_bytes(4) + raw


def messages(body, kind):
    """Returns the complete messages at the start of a gRPC body, and the remaining bytes."""
    found, rest = [], memoryview(bytes(body))
    while len(rest) >= (end := 5 + int.from_bytes(rest[1:5])):
        found.append(kind.FromString(rest[5:end]))
        rest = rest[end:]
    return found, bytes(rest)


def request(address, path, pieces, headers=(), content_type="application/grpc", end=True):
    """POSTs `pieces` over a new connection; returns the Answer."""
    with Connection(address) as connection:
        stream = connection.open(
            path, *pieces, headers=headers, content_type=content_type, end=end, reads=True
        )
        return connection.whole(stream)
