"""WebSockets that are served like a POST, tested with wsproto's client."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from wsproto import ConnectionType, WSConnection
from wsproto.events import (
    AcceptConnection,
    BytesMessage,
    CloseConnection,
    Ping,
    Pong,
    RejectConnection,
    Request,
    TextMessage,
)

from miniraft.http.exchange import RemoteAddress
from miniraft.http.http1 import MAX_WRITE_BYTES, Http1Connection
from tests.support.http_connections import CALLER, InMemoryClient
from tests.support.mutations import mutated

HANDSHAKE = (
    b"GET /v3/watch?a=b HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"
    b"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n"
)
KIB = 1024


class Client:
    """A WebSocket client without a socket."""

    def __init__(self, protocols=(), answer=None, caller=CALLER):
        self.http = InMemoryClient(Http1Connection, answer, caller)
        self.frames = WSConnection(ConnectionType.CLIENT)
        self.handshake_events = self.receive(
            self.http.send(self.frames.send(Request("x", "/v3/watch?a=b", subprotocols=list(protocols))))
        )

    def send(self, *events):
        return self.receive(self.http.send(b"".join(map(self.frames.send, events))))

    def receive(self, data=None):
        if data := self.http.receive() if data is None else data:
            self.frames.receive_data(data)
        return list(self.frames.events())

    @property
    def request(self):
        return self.http.last

    @property
    def is_over(self):
        return self.http.connection.is_over


def test_a_websocket_is_served_like_a_post():
    client = Client(caller=RemoteAddress("10.1.2.3", 4, is_secure=True))
    (accepted,) = client.handshake_events
    assert isinstance(accepted, AcceptConnection)
    assert accepted.extensions == []
    head = client.request.head
    assert (head.method, head.path, head.query) == (b"POST", "/v3/watch", "a=b")
    assert (head.authority, head.scheme) == (b"x", b"wss")
    assert client.request.pieces == []


def test_the_handshake_response():
    assert InMemoryClient(Http1Connection).send(HANDSHAKE) == (
        b"HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
        b"Sec-WebSocket-Accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n\r\n"
    )


def test_messages_are_lines_of_the_body_and_writes_are_messages():
    client = Client()
    client.send(TextMessage('{"a":"é"}'), BytesMessage(b"12"), TextMessage("34"))
    assert client.request.pieces == ['{"a":"é"}\n'.encode(), b"12\n", b"34\n"]
    assert not client.request.has_ended
    client.request.exchange.start(200, ((b"content-type", b"application/json"),))
    client.request.exchange.write(b'{"result":', '"é"'.encode(), b"}\n")
    client.request.exchange.write(b"\n")
    client.request.exchange.write(b"{}")
    assert [event.data for event in client.receive()] == ['{"result":"é"}', "{}"]


def test_a_large_message_is_sent_in_parts():
    client = Client()
    client.request.exchange.write(*[b"x" * MAX_WRITE_BYTES] * 3, b"}\n")
    parts = list(iter(client.http.connection.take_output, b""))
    assert max(map(len, parts)) < 2 * MAX_WRITE_BYTES
    assert client.receive(b"".join(parts)) == [TextMessage("x" * 3 * MAX_WRITE_BYTES + "}")]


def test_a_fragmented_message_is_one_line():
    client = Client()
    client.send(TextMessage('{"a"', message_finished=False), Ping(b"p"), TextMessage(":1}"))
    assert client.request.body == b'{"a":1}\n'


def test_a_single_expected_message_is_the_whole_body():
    def answer(request):
        request.exchange.respond(400, (), b'{"code":3}')

    client = Client(answer=answer)
    client.request.exchange.expect_one_message()
    received = client.send(BytesMessage(b"{", message_finished=False), BytesMessage(b"}"), TextMessage("{}"))
    assert client.request.body == b"{}\n"
    message, closing = received
    assert message.data == '{"code":3}'
    assert closing == CloseConnection(1000, "")
    assert not client.is_over, "the client has not said good-bye yet"
    client.send(closing.response())
    assert client.is_over
    assert not client.request.is_gone


def test_after_one_message_has_come_others_are_dropped():
    client = Client()
    client.request.exchange.expect_one_message()
    client.send(TextMessage("1"), TextMessage("2"))
    assert (client.request.body, client.request.has_ended) == (b"1\n", True)


def test_a_token_in_the_subprotocols():
    client = Client(["Bearer", "a.token", "other"])
    assert client.handshake_events[0].subprotocol == "Bearer"
    assert client.request.head.header(b"authorization") == b"a.token"
    for protocols in ((), ["Bearer"], ["other", "Bearer"]):
        client = Client(protocols)
        assert client.handshake_events[0].subprotocol is None
        assert client.request.head.header(b"authorization") is None


@pytest.mark.parametrize("begin", [None, 200])
def test_an_immediate_response_rejects_the_websocket(begin):
    def refuse(exchange):
        if begin:
            exchange.start(begin, ())
            exchange.write(b"dropped")
            exchange.end()
        else:
            exchange.respond(404, ((b"content-type", b"text/plain"),), b"nothing")

    connection = Http1Connection(CALLER, refuse, lambda _: None)
    connection.receive(HANDSHAKE)
    rejection = connection.take_output()
    assert rejection.startswith(b"HTTP/1.1 403 Forbidden\r\n")
    assert rejection.endswith(b"\r\n\r\n" if begin else b"\r\n\r\nnothing")
    connection.receive(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n")
    assert connection.take_output().startswith(b"HTTP/1.1 "), "the connection stays open"


@pytest.mark.parametrize(
    ("old", "new", "status"),
    [
        (b"Version: 13", b"Version: 8", 426),
        (b"Sec-WebSocket-Version: 13\r\n", b"", 400),
        (b"Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n", b"", 400),
        (b"Host: x", b"Host: xn--a", 400),
    ],
)
def test_invalid_handshakes(old, new, status):
    client = InMemoryClient(Http1Connection)
    refused = client.send(HANDSHAKE.replace(old, new))
    assert refused.startswith(b"HTTP/1.1 %d " % status)
    assert (b"\r\nSec-WebSocket-Version: 13\r\n" in refused) == (b"Version" in old)
    assert client.requests == []


@pytest.mark.parametrize(
    ("old", "new"),
    [
        (b"GET", b"POST"),
        (b"websocket", b"h2c"),
        (b"Connection: Upgrade\r\n", b""),
        (b"HTTP/1.1", b"HTTP/1.0"),
        (b"Host: x", b"Host: x\r\nContent-Length: 1"),
    ],
)
def test_other_upgrades_are_ignored(old, new):
    client = InMemoryClient(Http1Connection)
    assert client.send(HANDSHAKE.replace(old, new)) == b""
    assert client.last.head.scheme == b"http"


# Closing --------------------------------------------------------------------------------------------
def test_pings_are_answered():
    assert Client().send(Ping(b"hello")) == [Pong(b"hello")]


def test_a_close_frame_cancels_the_request():
    client = Client()
    assert client.send(CloseConnection(1001, "bye")) == [CloseConnection(1001, "bye")]
    assert client.request.is_gone
    assert client.is_over


@pytest.mark.parametrize("disconnect", [lambda connection: connection.receive(b""), Http1Connection.lost])
def test_a_disconnect_cancels_the_request(disconnect):
    client = Client()
    disconnect(client.http.connection)
    assert client.request.is_gone
    assert client.http.connection.take_output() == b""
    assert client.is_over


def test_no_output_after_the_end():
    client = Client()
    ping = client.frames.send(Ping())
    client.request.exchange.end()
    assert client.receive() == [CloseConnection(1000, "")]
    client.request.exchange.write(b"late")
    assert client.receive() == []
    assert client.http.send(ping) == b"", "nothing follows a close frame"


def test_a_missing_close_frame_has_a_timeout():
    client = Client()
    client.request.exchange.end()
    client.receive()
    client.http.connection.advance(0)
    client.http.connection.advance(1999)
    assert not client.is_over
    client.http.connection.advance(2000)
    assert client.is_over


# Limits ---------------------------------------------------------------------------------------------
@pytest.mark.parametrize("size", [8 * KIB, 2**40])
def test_flow_control_of_large_messages(size):
    client = Client()
    connection = client.http.connection
    sent = 0
    while connection.wants_input:
        # The header of a final text frame, masked with zeros; wsproto would need the whole message.
        head = (
            b"\x81\xff" + size.to_bytes(8, "big") + bytes(4) if size > 2**16 else b"\x81\xfe\x20\0" + bytes(4)
        )
        client.http.send((head if not sent or size < 2**16 else b"") + b"x" * 8 * KIB)
        sent += 8 * KIB
    assert sent == 256 * KIB
    assert client.request.body.count(b"x") == sent
    client.request.exchange.consumed(64 * KIB)
    assert connection.wants_input


def test_pings_of_a_client_that_does_not_read_are_limited():
    client = Client()
    connection = client.http.connection
    connection.writing_paused()
    ping = client.frames.send(Ping(b"x" * 100))
    sent = 0
    while connection.wants_input:
        connection.receive(ping)
        sent += 1
    assert sent * len(ping) < 70 * KIB
    connection.writing_resumed()
    assert client.receive() == []
    assert len(client.receive()) == sent


@pytest.mark.parametrize(
    ("frame", "code"),
    [
        (b"\x81\x01x", 1002),  # not masked
        (b"\x83\x80" + bytes(4), 1002),  # unknown
        (b"\xc1\x80" + bytes(4), 1002),  # compressed, which was not negotiated
        (b"\x81\x81" + bytes(4) + b"\xff", 1007),  # invalid UTF-8
    ],
)
def test_invalid_frames_close_the_connection(frame, code):
    client = Client()
    (closing,) = client.receive(client.http.send(frame))
    assert closing.code == code
    assert client.request.is_gone
    assert client.is_over


def frame(first_byte, payload):
    """A client's frame. Its mask of zeros leaves the payload as it is."""
    return bytes([first_byte, 0x80 | len(payload), 0, 0, 0, 0]) + payload


FRAMES = st.sampled_from(
    [
        frame(0x81, '{"a":"é"}'.encode()),
        frame(0x82, b"binary"),
        frame(0x01, b"first") + frame(0x89, b"ping") + frame(0x80, b"last"),
        frame(0x8A, b"pong"),
        frame(0x88, b"\x03\xe8closed"),
    ]
)


@settings(max_examples=100)
@given(st.lists(FRAMES | mutated(FRAMES, st.binary(max_size=2)), min_size=3, max_size=10), st.booleans())
def test_random_input_raises_no_exception(pieces, has_ended):
    client = Client()
    if has_ended:
        client.request.exchange.end()
    client.http.send(*filter(None, pieces))
    client.http.send(b"")
    assert client.is_over
    assert client.request.is_gone != has_ended


def test_clients_understand_a_rejection():
    connection = Http1Connection(CALLER, lambda exchange: exchange.respond(404, ()), lambda _: None)
    frames = WSConnection(ConnectionType.CLIENT)
    connection.receive(frames.send(Request("x", "/")))
    frames.receive_data(connection.take_output())
    refused = next(frames.events())
    assert isinstance(refused, RejectConnection)
    assert refused.status_code == 403
