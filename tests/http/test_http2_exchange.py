"""Plain HTTP requests over HTTP/2, from the application's point of view."""

import hpack
import pytest

from miniraft.http.exchange import RemoteAddress
from miniraft.http.http2 import Http2Exchange
from miniraft.http.http2.frames import ErrorCode
from tests.http.wire import (
    DATA,
    END_HEADERS,
    END_STREAM,
    HEADERS,
    RST_STREAM,
    WINDOW_UPDATE,
    Frame,
    Server,
    data,
    frame,
    headers,
    number,
    settings,
)


class Receiver:
    def __init__(self):
        self.events = []

    def body_received(self, data, *, ended):
        self.events.append((data, ended))

    def capacity_available(self):
        self.events.append("room")

    def client_gone(self):
        self.events.append("gone")


def open_exchange(connection, stream_id, head):
    exchange = Http2Exchange(connection, stream_id, head)
    exchange.receiver = Receiver()
    return exchange


def request(method=b"GET", stream=1, flags=END_HEADERS | END_STREAM):
    fields = [
        (b":method", method),
        (b":scheme", b"http"),
        (b":path", b"/a%62c?x=1"),
        (b":authority", b"here"),
    ]
    return headers(stream, [*fields, (b"grpc-timeout", b"5S")], flags)


@pytest.fixture
def server():
    return Server(stream=open_exchange)


def fields_of(sent):
    return list(map(tuple, hpack.Decoder().decode(sent.payload, raw=True)))


def test_a_request_and_its_response(server):
    server.send(request(b"POST", flags=END_HEADERS), data(1, b"abc"), data(1, b"", END_STREAM))
    (exchange,) = server.opened
    assert (exchange.head.method, exchange.head.query, exchange.timeout) == (b"POST", "x=1", b"5S")
    assert exchange.caller == RemoteAddress("", 0, False)
    assert exchange.receiver.events == [(b"abc", False), (b"", True)]
    exchange.respond(200, [(b"content-type", b"text/plain")], b"hello")
    response, body = server.take()
    assert fields_of(response) == [
        (b":status", b"200"),
        (b"content-type", b"text/plain"),
        (b"content-length", b"5"),
    ]
    assert body == Frame(DATA, END_STREAM, 1, b"hello")


def test_a_response_in_parts(server):
    server.send(request())
    (exchange,) = server.opened
    assert exchange.receiver.events == [(b"", True)]
    exchange.start(200, [])
    exchange.write(b"a", b"b")
    exchange.write()
    exchange.end()
    exchange.write(b"late")
    exchange.respond(500, [])
    assert [(sent.kind, sent.flags, sent.payload) for sent in server.take()[1:]] == [
        (DATA, 0, b"ab"),
        (DATA, END_STREAM, b""),
    ]


@pytest.mark.parametrize(
    "frames",
    [
        [request()],
        [request(flags=END_HEADERS), data(1, b"abc", END_STREAM)],
        [request(flags=END_HEADERS), headers(1, [(b"a", b"b")], END_HEADERS | END_STREAM)],
    ],
    ids=["no body", "body", "trailers"],
)
def test_an_immediate_response_needs_no_receiver_while_it_waits_for_the_window(frames):
    def refuse(connection, stream_id, head):
        exchange = Http2Exchange(connection, stream_id, head)
        exchange.respond(404, [], b"not found")
        return exchange

    server = Server(stream=refuse)
    server.send(settings(window=0), *frames)
    assert server.send(frame(WINDOW_UPDATE, 0, 1, number(100))) == [Frame(DATA, END_STREAM, 1, b"not found")]


def test_head_responses_have_no_body(server):
    server.send(request(b"HEAD"))
    server.opened[0].respond(200, [], b"hello")
    response, end = server.take()
    assert fields_of(response)[-1] == (b"content-length", b"5")
    assert end == Frame(DATA, END_STREAM, 1, b"")


def test_capacity_available_after_window_updates(server):
    server.send(request())
    (exchange,) = server.opened
    exchange.start(200, [])
    exchange.write(b"x" * 65_536)
    server.take()
    assert not exchange.has_capacity
    server.send(frame(WINDOW_UPDATE, 0, 0, number(20_000)), frame(WINDOW_UPDATE, 0, 1, number(1000)))
    assert exchange.has_capacity
    assert exchange.receiver.events[1:] == ["room"]


def test_resets_by_either_end(server):
    server.send(request(), request(stream=3))
    mine, theirs = server.opened
    mine.start(200, [])
    mine.reset(ErrorCode.INTERNAL_ERROR)
    assert server.take()[-1] == Frame(RST_STREAM, 0, 1, number(ErrorCode.INTERNAL_ERROR))
    assert mine.receiver.events[1:] == []
    server.send(frame(RST_STREAM, 0, 3, number(8)))
    assert theirs.receiver.events[1:] == ["gone"]
    assert [sent.kind for sent in server.take()] != [HEADERS]
