"""The load generator's HTTP/2 client follows the protocol; otherwise its results would be wrong."""

import select
import socket

import pytest
from hpack import Decoder, Encoder

from benchmarks import http2_client
from benchmarks.http2_client import (
    ACK,
    DATA,
    END_HEADERS,
    END_STREAM,
    FRAME,
    GOAWAY,
    HEADERS,
    PING,
    RESET,
    RST_STREAM,
    SETTINGS,
    WINDOW_UPDATE,
    Connection,
    DeadlineBlocks,
    framed,
    header_block,
)
from tests.support.patience import PATIENCE_SECONDS

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
RANGE = "/etcdserverpb.KV/Range"


class Ends:
    """A connection and a minimal server for it."""

    def __init__(self):
        with socket.create_server(("127.0.0.1", 0)) as listener:
            self.connection = Connection(listener.getsockname()[1], self)
            self.server, _ = listener.accept()
        self.server.settimeout(PATIENCE_SECONDS)
        self.encoder = Encoder()
        self.messages, self.ends = [], []
        self.connection.flush()
        assert self.server.recv(len(PREFACE)) == PREFACE

    def on_message(self, connection, stream, message):
        self.messages.append((stream.number, message))

    def on_end(self, connection, stream, status):
        self.ends.append((stream.number, status))

    def send(self, kind, flags, number, payload=b""):
        """Sends a frame to the client, which then writes its replies."""
        self.server.sendall(FRAME.pack(len(payload) >> 8, len(payload) & 0xFF, kind, flags, number) + payload)
        assert select.select([self.connection], [], [], 10)[0]
        self.connection.receive()
        self.connection.flush()

    def end(self, number, status):
        """Sends trailers."""
        block = self.encoder.encode([("grpc-status", status)])
        self.send(HEADERS, END_HEADERS | END_STREAM, number, block)

    def heard(self):
        """Returns all frames that the client has sent, up to the reply to a new ping."""
        self.send(PING, 0, 0, b"all sent")
        frames = []
        with self.server.makefile("rb") as stream:
            while not frames or frames[-1][0] != PING:
                high, low, kind, flags, number = FRAME.unpack(stream.read(9))
                frames.append((kind, flags, number, stream.read(high << 8 | low)))
        assert frames.pop() == (PING, ACK, 0, b"all sent")
        return frames

    def data(self):
        """Returns only the DATA frames."""
        return [(number, payload) for kind, _, number, payload in self.heard() if kind == DATA]


@pytest.fixture
def ends():
    both = Ends()
    yield both
    both.connection.close()
    both.server.close()


@pytest.fixture
def few_deadlines(monkeypatch):
    monkeypatch.setattr(http2_client, "DISTINCT_DEADLINES", 1000)


@pytest.mark.usefixtures("few_deadlines")
def test_calls_differ_only_in_their_deadline():
    decoder, seen = Decoder(), set()
    expected = {
        ":method": "POST",
        ":scheme": "http",
        ":path": RANGE,
        ":authority": "127.0.0.1:2379",
        "content-type": "application/grpc",
        "user-agent": "grpc-go/1.81.1",
        "te": "trailers",
    }
    for _, block in zip(range(2500), DeadlineBlocks(2379, RANGE), strict=False):
        headers = dict(decoder.decode(block))
        seen.add(headers.pop("grpc-timeout"))
        assert headers == expected
    assert len(seen) >= 1000


@pytest.mark.usefixtures("few_deadlines")
def test_a_block_without_table_entries_is_always_valid():
    decoder = Decoder()
    blocks = iter(DeadlineBlocks(2379, RANGE))
    for _ in range(100):
        decoder.decode(next(blocks))
        assert dict(decoder.decode(header_block(2379, "/other")))[":path"] == "/other"


@pytest.mark.real_time
def test_a_stream_respects_its_window(ends):
    ends.send(SETTINGS, 0, 0, b"\0\4" + (10).to_bytes(4, "big"))
    stream = ends.connection.call(b"", b"123456", 0.0, more=True)
    ends.connection.send(stream, b"abcdef")
    assert ends.data() == [(1, b"123456")]
    ends.send(WINDOW_UPDATE, 0, 1, (1).to_bytes(4, "big"))
    assert ends.data() == []
    ends.send(WINDOW_UPDATE, 0, 1, (1).to_bytes(4, "big"))
    assert ends.data() == [(1, b"abcdef")]


@pytest.mark.real_time
def test_a_changed_window_applies_to_open_streams(ends):
    stream = ends.connection.call(b"", b"123456", 0.0, more=True)
    ends.send(SETTINGS, 0, 0, b"\0\4" + (10).to_bytes(4, "big"))
    ends.connection.send(stream, b"abcdef")
    assert ends.data() == [(1, b"123456")]


@pytest.mark.real_time
def test_all_streams_share_the_window_of_the_connection(ends):
    half = b"x" * 40_000
    for _ in range(2):
        ends.connection.call(b"", half, 0.0)
    assert ends.data() == [(1, half)]
    ends.send(WINDOW_UPDATE, 0, 0, len(half).to_bytes(4, "big"))
    assert ends.data() == [(3, half)]


@pytest.mark.real_time
def test_window_updates_for_received_data(ends, monkeypatch):
    monkeypatch.setattr(http2_client, "STREAM_WINDOW", 100)
    monkeypatch.setattr(http2_client, "CONNECTION_WINDOW", 150)
    ends.connection.call(b"", b"", 0.0)
    ends.heard()
    for _ in range(2):
        ends.send(DATA, 0, 1, framed(b"x" * 35))
    assert [(number, payload[-1]) for kind, _, number, payload in ends.heard() if kind == WINDOW_UPDATE] == [
        (0, 80),
        (1, 80),
    ]


@pytest.mark.real_time
def test_messages_are_reassembled(ends):
    ends.connection.call(b"", b"", 0.0)
    bytes_sent = framed(b"first") + framed(b"") + framed(b"second")
    for cut in (bytes_sent[:3], bytes_sent[3:16], bytes_sent[16:]):
        ends.send(DATA, 0, 1, cut)
    assert ends.messages == [(1, b"first"), (1, b""), (1, b"second")]


@pytest.mark.real_time
def test_the_status_in_any_encoding(ends):
    statuses = ["0", "0", "14", "0", "14", "14"]
    for _ in statuses:
        ends.connection.call(b"", b"", 0.0)
    for place, status in enumerate(statuses):
        ends.end(2 * place + 1, status)
    assert ends.ends == [(2 * place + 1, int(status)) for place, status in enumerate(statuses)]


@pytest.mark.real_time
def test_a_reset_call_has_no_status(ends):
    ends.connection.call(b"", b"", 0.0)
    ends.send(RST_STREAM, 0, 1, b"\0\0\0\7")
    assert ends.ends == [(1, RESET)]


@pytest.mark.real_time
def test_nothing_is_reported_of_a_cancelled_call(ends):
    ends.on_message = lambda connection, stream, message: (
        ends.messages.append(message),
        connection.cancel(stream),
    )
    ends.connection.call(b"", b"", 0.0, more=True)
    ends.heard()
    ends.send(DATA, 0, 1, framed(b"first") + framed(b"second"))
    ends.send(DATA, 0, 1, framed(b"third"))
    ends.end(1, "1")
    assert (ends.messages, ends.ends) == ([b"first"], [])
    assert ends.heard() == [(RST_STREAM, 0, 1, b"\0\0\0\10")]


@pytest.mark.real_time
def test_the_reason_of_a_goaway_is_reported(ends):
    with pytest.raises(ConnectionError, match="too many pings"):
        ends.send(GOAWAY, 0, 0, bytes(8) + b"too many pings")
