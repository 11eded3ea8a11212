"""gRPC calls of clients and servers: message framing, limits, status and deadlines."""

import gzip
from urllib.parse import unquote_to_bytes

import hpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from miniraft.errors import Code, EtcdError
from miniraft.http.exchange import RemoteAddress
from miniraft.http.grpc import (
    GrpcClientCall,
    GrpcServerCall,
    GrpcStatus,
    UnknownMethodCall,
    is_grpc,
    parse_timeout_ms,
    percent_encode,
)
from miniraft.http.http2 import Http2Settings
from miniraft.http.http2.client import Http2Client
from miniraft.http.http2.frames import ErrorCode
from tests.http.wire import (
    DATA,
    END_HEADERS,
    END_STREAM,
    HEADERS,
    PING,
    PREFACE,
    REQUEST,
    RST_STREAM,
    SETTINGS,
    WINDOW_UPDATE,
    Frame,
    Server,
    data,
    frame,
    frames,
    headers,
    number,
    settings,
)

LIMIT = 1 << 20
SIZES = [0, 1, 100, 16_379, 16_380, 65_530, 65_531, 300_000]  # around frames and windows


def framed(message, flags=0):
    return bytes((flags,)) + len(message).to_bytes(4) + message


class Echo(GrpcServerCall):
    """Echoes by path: /t/unary one message, /t/stream all messages, /t/silent nothing."""

    def __init__(self, connection, stream_id, head):
        super().__init__(connection, stream_id, head)
        self.messages = []
        self.events = []

    def message_received(self, message):
        assert not self.events
        self.messages.append(message)
        if self.head.path == "/t/unary":
            self.respond(message)
        elif self.head.path == "/t/stream":
            self.send_message(message[:10], message[10:])
            self.message_consumed(len(message))

    def requests_ended(self):
        self.events.append("ended")
        if self.head.path == "/t/stream":
            self.finish_call(Code.OK)

    def client_gone(self):
        self.events.append("gone")


def server_for(path, **more):
    server = Server(stream=Echo, **more)
    server.send(headers(1, [*REQUEST[:2], (b":path", path), *REQUEST[3:]]))
    return server


def response(frames):
    """Returns the headers and trailers of a response as one dictionary, and its body."""
    decoder, fields, body = hpack.Decoder(), [], b""
    for sent in frames:
        if sent.kind == HEADERS:
            fields += decoder.decode(sent.payload, raw=True)
        elif sent.kind == DATA:
            body += sent.payload
    return dict(map(tuple, fields)), body


# Requests ---------------------------------------------------------------------------------------
@given(st.lists(st.binary(max_size=40), max_size=6), st.lists(st.integers(1, 30), min_size=1), st.booleans())
def test_messages_are_reassembled_from_any_frames(messages, sizes, at_once):
    server = server_for(b"/t/silent")
    body, position, number_of_piece, sent = b"".join(map(framed, messages)), 0, 0, []
    while position < len(body):
        size = sizes[number_of_piece % len(sizes)]
        sent.append(data(1, body[position : position + size]))
        position, number_of_piece = position + size, number_of_piece + 1
    server.send(*([b"".join(sent)] if at_once and sent else sent))
    server.send(data(1, b"", END_STREAM))
    assert server.opened[0].messages == messages
    assert server.opened[0].events == ["ended"]


INVALID = {
    "in a prefix": ([framed(b"abc")[:4]], Code.INTERNAL, "unexpected EOF: the request ends inside a prefix"),
    "in a message": (
        [framed(b"abc")[:-1]],
        Code.INTERNAL,
        "unexpected EOF: the request ends inside a message",
    ),
    "in the second": ([framed(b"abc") + b"\0"], Code.INTERNAL, "inside a prefix"),
    "compressed without an encoding": ([framed(b"abc", 1)], Code.INTERNAL, "with identity or empty encoding"),
    "flags": ([framed(b"abc", 128)], Code.INTERNAL, "malformed gRPC frame: flags 128 instead of 0 or 1"),
    "too large": (
        [b"\0" + number(LIMIT + 1)],
        Code.RESOURCE_EXHAUSTED,
        f"grpc: received message larger than max ({LIMIT + 1} vs. {LIMIT})",
    ),
}


@pytest.mark.parametrize(("pieces", "code", "text"), INVALID.values(), ids=INVALID)
def test_invalid_messages_are_rejected(pieces, code, text):
    server = server_for(b"/t/silent", max_message_bytes=LIMIT)
    sent = server.send(*(data(1, piece) for piece in pieces), data(1, b"", END_STREAM))
    fields, body = response(sent)
    assert fields[b"content-type"] == b"application/grpc", "the status must be in the headers"
    assert Code(int(fields[b"grpc-status"])) is code
    assert text in unquote_to_bytes(fields[b"grpc-message"]).decode()
    assert not body
    assert server.opened[0].events == ["gone"]
    assert not server.connection.streams


def compressed_server(encoding=b"gzip"):
    server = Server(stream=Echo, max_message_bytes=LIMIT)
    server.send(
        headers(1, [*REQUEST[:2], (b":path", b"/t/silent"), *REQUEST[3:], (b"grpc-encoding", encoding)])
    )
    return server


def test_compressed_messages():
    server = compressed_server()
    body = framed(gzip.compress(b"x" * 100_000), 1) + framed(b"plain") + framed(gzip.compress(b""), 1)
    server.send(data(1, body))
    assert server.opened[0].messages == [b"x" * 100_000, b"plain", b""]
    assert server.opened[0].unconsumed_bytes == 3 * 5 + 100_005
    for message in server.opened[0].messages:
        server.opened[0].message_consumed(len(message))
    assert (server.opened[0].unconsumed_bytes, server.opened[0].uncredited_bytes) == (0, len(body))


@pytest.mark.parametrize(
    ("messages", "code", "text"),
    [
        ([b"no gzip"], Code.INTERNAL, "failed to decompress"),
        ([gzip.compress(b"abc")[:-9]], Code.INTERNAL, "unexpected EOF"),
        (
            [gzip.compress(b"x" * (LIMIT + 9))],
            Code.RESOURCE_EXHAUSTED,
            f"larger than max ({LIMIT + 1} vs. {LIMIT})",
        ),
        ([gzip.compress(b"x" * LIMIT)] * 3, Code.RESOURCE_EXHAUSTED, "after decompression larger than max"),
    ],
    ids=["something else", "cut off", "too large", "too many"],
)
def test_invalid_compressed_messages_are_rejected(messages, code, text):
    server = compressed_server()
    fields, _ = response(server.send(data(1, b"".join(framed(message, 1) for message in messages))))
    assert Code(int(fields[b"grpc-status"])) is code
    assert text in unquote_to_bytes(fields[b"grpc-message"]).decode()


def test_unsupported_compressions_are_named():
    fields, _ = response(compressed_server(b"deflate").send(data(1, framed(b"abc", 1))))
    assert Code(int(fields[b"grpc-status"])) is Code.UNIMPLEMENTED
    assert b"%22deflate%22" in fields[b"grpc-message"] or b'"deflate"' in fields[b"grpc-message"]


def test_the_largest_message_fits_into_the_stream_window():
    server = server_for(b"/t/silent", max_message_bytes=LIMIT)
    body = framed(b"x" * LIMIT)
    sent = server.send(*(data(1, body[start : start + 16_384]) for start in range(0, len(body), 16_384)))
    assert [frame for frame in sent if frame.stream] == []
    assert server.opened[0].messages == [b"x" * LIMIT]


def test_the_message_limit_can_be_raised():
    """The limit and the windows of all streams grow (RFC 9113, 6.9.2)."""
    server = server_for(b"/t/silent", max_message_bytes=20_000)
    message = framed(b"x" * LIMIT)
    server.connection.allow_messages(LIMIT)
    (grown,) = server.take()
    assert (grown.kind, grown.payload[:2]) == (SETTINGS, b"\0\4")
    assert int.from_bytes(grown.payload[2:]) > LIMIT
    answers = server.send(
        *(data(1, message[start : start + 16_384]) for start in range(0, len(message), 16_384))
    )
    assert server.opened[0].messages == [b"x" * LIMIT]
    assert answers == []


# Responses --------------------------------------------------------------------------------------
@pytest.mark.parametrize("end", ["with the message", "later", "never"])
@pytest.mark.parametrize("longest", [16_384, 2**20])
@pytest.mark.parametrize("size", SIZES)
def test_a_unary_response(size, longest, end):
    plenty = settings(window=LIMIT, frame=longest) + frame(WINDOW_UPDATE, 0, 0, number(LIMIT))
    server = server_for(b"/t/unary", preface=PREFACE + plenty)
    server.connection.headers_frame(0, b"")  # the fast path is not used for the first field block
    message = bytes(range(256)) * (size // 256 + 1)
    body = framed(message[:size])
    pieces = [body[start : start + 16_384] for start in range(0, len(body), 16_384)]
    flags = END_STREAM if end == "with the message" else 0
    sent = server.send(*(data(1, piece) for piece in pieces[:-1]), data(1, pieces[-1], flags))
    if end == "later":
        assert server.send(data(1, b"", END_STREAM)) == []
    assert (sent[-1] == Frame(RST_STREAM, 0, 1, number(0))) is (end != "with the message")
    fields, answered = response(sent)
    assert answered == body
    assert fields == {b":status": b"200", b"content-type": b"application/grpc", b"grpc-status": b"0"}
    assert not server.connection.streams
    # The next response uses the fast path.
    server.send(headers(3, [*REQUEST[:2], (b":path", b"/t/unary"), *REQUEST[3:]]))
    assert response(server.send(data(3, framed(b"abc"), END_STREAM))) == (fields, framed(b"abc"))
    assert server.opened[1].events == []


def test_no_callbacks_after_the_response_is_written():
    """Even if part of it is still queued."""
    server = server_for(b"/t/unary", preface=PREFACE + settings(window=10))
    body = framed(b"x" * 100)
    server.send(data(1, body + body[:50]), data(1, body[50:] + b"\7", END_STREAM))
    assert server.opened[0].messages == [b"x" * 100]
    assert server.opened[0].events == []
    server.send(headers(3, [*REQUEST[:2], (b":path", b"/t/unary"), *REQUEST[3:]]), data(3, body, END_STREAM))
    server.send(frame(RST_STREAM, 0, 3, number(8)))
    assert server.opened[1].events == []


def test_fast_path_and_slow_path_send_the_same_bytes():
    server = server_for(b"/t/unary")
    server.send(data(1, framed(b"x"), END_STREAM))
    request = headers(3, [*REQUEST[:2], (b":path", b"/t/unary"), *REQUEST[3:]]) + data(
        3, framed(b"y"), END_STREAM
    )
    fast = server.send(request)
    server.connection.first_frame_bytes = 0
    slow = server.send(request.replace(number(3), number(5)))
    assert [sent._replace(stream=3) for sent in slow] == fast


def test_a_late_response_schedules_a_flush():
    server = server_for(b"/t/silent")
    server.connection.headers_frame(0, b"")  # enables the fast path
    server.send(data(1, framed(b"x"), END_STREAM))
    server.opened[0].respond(b"late")
    assert server.calls == 1
    assert response(server.take())[1] == framed(b"late")
    server.opened[0].respond(b"too late")
    server.opened[0].finish_call(Code.OK)
    assert server.take() == []


def test_responses_wait_for_the_connection_window():
    server = server_for(b"/t/unary", preface=PREFACE + settings(window=2**20))
    sent = []
    for stream in range(3, 23, 2):
        sent += server.send(headers(stream, [*REQUEST[:2], (b":path", b"/t/unary"), *REQUEST[3:]]))
        sent += server.send(data(stream, framed(b"x" * 9995), END_STREAM))
    assert sum(len(part.payload) for part in sent if part.kind == DATA) == 65_535
    late = server.send(frame(WINDOW_UPDATE, 0, 0, number(2**20)))
    assert sum(len(part.payload) for part in late if part.kind == DATA) == 100_000 - 65_535


def test_pings_after_responses_are_allowed():
    server = server_for(b"/t/unary")
    server.connection.advance(0)
    for stream in range(3, 43, 2):
        request = headers(stream, [*REQUEST[:2], (b":path", b"/t/unary"), *REQUEST[3:]])
        assert server.send(request + data(stream, framed(b"x"), END_STREAM))
        assert [part.kind for part in server.send(frame(PING, 0, 0, b"12345678"))] == [PING]


def test_status_and_metadata():
    server = server_for(b"/t/silent")
    text = "not so: 100 % – ünïcödé\nsecond line"
    server.opened[0].send_message(b"first")
    server.opened[0].finish_call(Code.DATA_LOSS, text, [(b"miniraft-refusal", b"wrong-cluster")])
    fields, body = response(server.take())
    assert fields[b"grpc-status"] == b"15"
    assert unquote_to_bytes(fields[b"grpc-message"]).decode() == text
    assert fields[b"miniraft-refusal"] == b"wrong-cluster"
    assert body == framed(b"first")


@pytest.mark.parametrize(
    ("path", "text"),
    [
        (b"/etcdserverpb.KV/Nothing", "unknown method Nothing for service etcdserverpb.KV"),
        (b"/x", "malformed method name: '/x'"),
        (b"/", "malformed method name: '/'"),
    ],
)
def test_unknown_methods(path, text):
    server = Server(stream=UnknownMethodCall)
    request = headers(1, [*REQUEST[:2], (b":path", path), *REQUEST[3:]])
    fields, _ = response(server.send(request + data(1, framed(b"x"), END_STREAM)))
    assert (int(fields[b"grpc-status"]), unquote_to_bytes(fields[b"grpc-message"])) == (12, text.encode())


# Both ends --------------------------------------------------------------------------------------
class Call(GrpcClientCall):
    def __init__(self, *arguments, **more):
        super().__init__(*arguments, **more)
        self.messages = []
        self.ended_with = None

    def message_received(self, message):
        assert self.ended_with is None
        self.messages.append(message)
        self.message_consumed(len(message))

    def call_ended(self, status):
        assert self.ended_with is None
        self.ended_with = status


class Ends:
    """A client and a server that are connected in memory."""

    def __init__(self, stream=Echo, max_message_bytes=16 * LIMIT):
        self.server = Server(preface=b"", stream=stream, max_message_bytes=max_message_bytes)
        self.client = Http2Client(
            lambda _: None, RemoteAddress("", 0, False), Http2Settings(), max_message_bytes, "there:2380"
        )
        self.exchange()

    def exchange(self):
        """Transfers output in both directions until there is none."""
        while True:
            asked, answered = self.client.take_output(), self.server.connection.take_output()
            if not (asked or answered):
                return
            if asked:
                self.server.connection.receive(asked)
            if answered:
                self.client.receive(answered)


def test_a_call_that_is_aborted_inside_its_message_ends_with_the_reason():
    class Aborted(GrpcServerCall):
        def message_received(self, _message):
            self.respond(bytes(4 * LIMIT + (1 << 20)))
            self.abort_call(Code.UNAVAILABLE, "the reason")

    ends = Ends(Aborted)
    call = Call(ends.client, "/t/unary")
    call.send_message(b"x")
    call.end_requests()
    ends.exchange()
    assert (call.messages, call.ended_with[:2]) == ([], (Code.UNAVAILABLE, "the reason"))
    assert (ends.server.connection.streams, ends.server.connection.response_bytes) == ({}, 0)


def test_calls_between_both_ends():
    ends = Ends()
    for size in SIZES:
        unary, stream = Call(ends.client, "/t/unary", timeout_ms=5000), Call(ends.client, "/t/stream")
        unary.send_message(b"x" * size)
        unary.end_requests()
        stream.send_message(b"y" * size)
        stream.send_message(b"z", b"zz")
        ends.exchange()
        assert (unary.messages, unary.ended_with) == ([b"x" * size], GrpcStatus(Code.OK))
        assert (stream.messages, stream.ended_with) == ([b"y" * size, b"zzz"], None)
        stream.end_requests()
        ends.exchange()
        assert stream.status == GrpcStatus(Code.OK)
    served = ends.server.opened[0]
    assert served.timeout == b"5000m"
    assert served.head.authority == b"there:2380"
    assert not ends.client.streams
    assert not ends.server.connection.streams


def test_errors_reach_the_caller():
    ends = Ends()
    refused, late = (
        Call(ends.client, "/t/silent", metadata=((b"member", b"1"),)),
        Call(ends.client, "/t/silent"),
    )
    ends.exchange()
    first, second = ends.server.opened
    assert first.head.header(b"member") == b"1"
    first.finish_call(Code.FAILED_PRECONDITION, "100 % so", [(b"a", b"b")])
    second.send_message(b"first")
    second.finish_call(Code.DATA_LOSS)
    ends.exchange()
    assert refused.status == GrpcStatus(Code.FAILED_PRECONDITION, "100 % so", ((b"a", b"b"),))
    assert (late.messages, late.status.code) == ([b"first"], Code.DATA_LOSS)
    assert not ends.client.streams


def test_cancelled_calls():
    ends = Ends()
    call = Call(ends.client, "/t/silent")
    ends.exchange()
    call.cancel()
    call.cancel()
    call.send_message(b"late")
    ends.exchange()
    assert ends.server.opened[0].events == ["gone"]
    assert call.status.code is Code.CANCELLED
    assert call.ended_with is None


@pytest.mark.parametrize(
    ("code", "status"),
    [
        (ErrorCode.REFUSED_STREAM, Code.UNAVAILABLE),
        (ErrorCode.CANCEL, Code.CANCELLED),
        (ErrorCode.ENHANCE_YOUR_CALM, Code.RESOURCE_EXHAUSTED),
        (ErrorCode.INTERNAL_ERROR, Code.INTERNAL),
    ],
)
def test_resets_by_the_server(code, status):
    ends = Ends()
    call = Call(ends.client, "/t/silent")
    ends.exchange()
    ends.server.opened[0].reset(code)
    ends.exchange()
    assert call.ended_with.code is status


def test_a_lost_connection_ends_calls():
    ends = Ends()
    call = Call(ends.client, "/t/silent")
    ends.exchange()
    ends.client.lost()
    assert call.ended_with == GrpcStatus(Code.UNAVAILABLE, "the connection was lost")
    with pytest.raises(ConnectionError):
        Call(ends.client, "/t/silent")


def test_a_server_that_drains():
    ends = Ends()
    call = Call(ends.client, "/t/stream")
    ends.exchange()
    ends.server.connection.drain()
    ends.exchange()
    assert not ends.client.can_open_stream
    call.send_message(b"still here")
    call.end_requests()
    ends.exchange()
    assert (call.messages, call.status.code) == ([b"still here"], Code.OK)
    assert ends.client.is_over
    assert ends.server.connection.is_over


@pytest.mark.parametrize(
    ("fields", "status"),
    [
        (
            [(b":status", b"503")],
            GrpcStatus(Code.UNAVAILABLE, "answered with HTTP status 503 instead of gRPC"),
        ),
        (
            [(b":status", b"200"), (b"content-type", b"text/html")],
            GrpcStatus(Code.UNKNOWN, "the response is not gRPC"),
        ),
        (
            [(b":status", b"200"), (b"content-type", b"application/grpc")],
            GrpcStatus(Code.INTERNAL, "the server closed the stream without sending trailers"),
        ),
    ],
)
def test_responses_that_are_not_grpc(fields, status):
    client = Http2Client(lambda _: None, RemoteAddress("", 0, False), Http2Settings(), LIMIT, "there")
    call = Call(client, "/t/unary")
    client.receive(frame(4) + headers(1, fields, END_HEADERS) + data(1, b"", END_STREAM))
    assert call.ended_with == status


def test_a_grpc_status_overrides_the_http_status():
    client = Http2Client(lambda _: None, RemoteAddress("", 0, False), Http2Settings(), LIMIT, "there")
    call = Call(client, "/t/unary")
    fields = [(b":status", b"204"), (b"grpc-status", b"14"), (b"grpc-message", b"unavailable")]
    client.receive(frame(4) + headers(1, fields, END_HEADERS | END_STREAM))
    assert call.ended_with == GrpcStatus(Code.UNAVAILABLE, "unavailable")


def test_8_1_an_early_response_cancels_the_request():
    client = Http2Client(lambda _: None, RemoteAddress("", 0, False), Http2Settings(), LIMIT, "there")
    call = Call(client, "/t/unary")
    client.receive(frame(4))
    client.take_output()
    fields = [(b":status", b"200"), (b"content-type", b"application/grpc"), (b"grpc-status", b"0")]
    client.receive(headers(1, fields, END_HEADERS | END_STREAM))
    assert call.ended_with == GrpcStatus(Code.OK)
    assert frames(client.take_output()) == [Frame(RST_STREAM, 0, 1, number(ErrorCode.CANCEL))]


# Helper functions -------------------------------------------------------------------------------
@pytest.mark.parametrize(
    ("value", "ms"),
    [
        (b"5S", 5000),
        (b"100m", 100),
        (b"2M", 120_000),
        (b"1H", 3_600_000),
        (b"7u", 7e-3),
        (b"9n", 9e-6),
        (b"0m", 0),
    ],
)
def test_timeouts(value, ms):
    assert parse_timeout_ms(value) == pytest.approx(ms)


@pytest.mark.parametrize("value", [b"", b"S", b"5", b"5s", b"-5S", b"5.0S", b"123456789S", b"\xb2S"])
def test_malformed_timeouts(value):
    with pytest.raises(EtcdError, match="malformed grpc-timeout"):
        parse_timeout_ms(value)


@pytest.mark.medium
@given(st.text())
def test_status_messages_survive_the_header(text):
    encoded = percent_encode(text)
    assert all(0x20 <= byte < 0x7F for byte in encoded)
    assert unquote_to_bytes(encoded) == text.encode()


def test_is_grpc():
    assert is_grpc(b"application/grpc")
    assert is_grpc(b"Application/GRPC+Proto; x=y")
    assert not is_grpc(b"application/grpc-web+proto")
    assert not is_grpc(b"application/grpc+json")
    assert not is_grpc(None)
