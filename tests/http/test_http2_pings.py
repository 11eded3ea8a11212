"""Limits on pings of clients, pings of the server, and graceful shutdown."""

import pytest

from miniraft.http.http2 import Http2Settings
from miniraft.http.http2.frames import ErrorCode
from tests.http.wire import (
    ACK,
    END_HEADERS,
    END_STREAM,
    GOAWAY,
    PING,
    RST_STREAM,
    WINDOW_UPDATE,
    Frame,
    Server,
    data,
    frame,
    headers,
    number,
)

PING_FRAME = frame(PING, 0, 0, b"12345678")
PING_ACK = Frame(PING, ACK, 0, b"12345678")
TOO_MANY = Frame(GOAWAY, 0, 0, number(1) + number(ErrorCode.ENHANCE_YOUR_CALM) + b"too_many_pings")


def pings(server, gap_ms, count, before=lambda: None):
    """Sends a ping every `gap_ms`, on a clock with 100 ms steps; returns how many of `count` are answered."""
    now = server.now = getattr(server, "now", 0)
    for number_of_ping in range(count):
        before()
        if server.send(PING_FRAME)[-1] != PING_ACK:
            return number_of_ping
        for now in range(server.now + 100, server.now + gap_ms + 1, 100):
            server.connection.advance(now)
        server.now = now
    return count


def server_with_stream(settings=None):
    server = Server(settings)
    server.connection.advance(0)
    server.send(headers(1))
    return server


# Pings of clients, with the rules of grpc-go's servers ------------------------------------------
def test_pings_at_the_allowed_rate():
    assert pings(server_with_stream(), 5000, 20) == 20


def test_too_many_pings():
    server = server_with_stream()
    assert pings(server, 4000, 20) == 3
    assert server.connection.is_over
    assert server.opened[0].closed_with == (None, "too_many_pings")


def test_with_tls_only_a_flood_of_pings_ends_the_connection():
    lenient = Http2Settings(has_tls_ping_gap=False)
    assert pings(server_with_stream(lenient), 100, 20) == 3, "without TLS"
    for settings, answered in ((Http2Settings(), 3), (lenient, 20)):
        server = server_with_stream(settings)
        server.connection.caller = server.connection.caller._replace(is_secure=True)
        assert pings(server, 100, 20) == answered
    assert server.send(PING_FRAME * 2000)[-1] == TOO_MANY


def test_goaway_for_too_many_pings():
    server = server_with_stream()
    assert server.send(PING_FRAME * 10)[-1] == TOO_MANY


def test_pings_after_responses_are_allowed():
    server = server_with_stream()
    assert pings(server, 100, 50, before=lambda: server.opened[0].send_data(b"x")) == 50


def test_pings_without_a_stream():
    server = server_with_stream()
    server.send(frame(RST_STREAM, 0, 1, number(8)))
    assert pings(server, 10_000, 20) == 3
    server = Server()
    server.connection.advance(0)
    assert pings(server, 2 * 3600 * 1000, 5) == 5


def test_the_minimum_gap_is_configurable():
    assert pings(server_with_stream(Http2Settings(min_ping_gap_ms=100)), 100, 20) == 20


def test_clock_granularity_favours_the_client():
    server = server_with_stream()
    for second in range(0, 40, 4):
        server.connection.advance((second + 1) * 1000)
        server.connection.advance((second + 2) * 1000)
        assert server.send(PING_FRAME) == [PING_ACK]
        server.connection.advance((second + 3) * 1000)
        server.connection.advance((second + 4) * 1000)


# Pings of the server ----------------------------------------------------------------------------
def test_a_silent_client_is_pinged_and_then_disconnected():
    server = server_with_stream(Http2Settings(ping_interval_ms=10_000, ping_timeout_ms=2000))
    server.connection.advance(100)
    server.connection.advance(10_099)
    assert server.take() == []
    server.connection.advance(10_100)
    assert server.take() == [Frame(PING, 0, 0, b"miniraft")]
    assert server.calls == 1
    server.send(frame(PING, ACK, 0, b"miniraft"))
    server.connection.advance(11_000)
    server.connection.advance(21_000)
    assert [sent.kind for sent in server.take()] == [PING]
    server.connection.advance(22_999)
    assert not server.connection.is_over
    server.connection.advance(23_000)
    assert server.connection.is_over
    assert server.opened[0].closed_with == (None, "the other end does not answer pings")


def test_an_active_client_is_not_pinged():
    server = server_with_stream(Http2Settings(ping_interval_ms=10_000))
    for second in range(0, 100, 9):
        server.connection.advance(second * 1000)
        assert server.send(frame(0xFA)) == []


def test_a_slow_sender_hears_from_the_receiver_every_second():
    """Its own pings wait behind the body, so it would otherwise take the receiver for dead."""
    server = server_with_stream()
    for second in range(1, 10):
        server.send(data(1, bytes(16_384)))
        server.connection.advance(second * 1000)
        assert server.take() == [Frame(WINDOW_UPDATE, 0, 0, number(16_384))]
    server.connection.advance(10_000)
    assert server.take() == []


# Closing ----------------------------------------------------------------------------------------
def test_6_8_drain_serves_requests_in_flight():
    server = server_with_stream()
    server.connection.drain()
    server.connection.drain()
    assert server.calls == 1
    goaway, ping = server.take()
    assert goaway == Frame(GOAWAY, 0, 0, number(2**31 - 1) + number(0))
    server.send(headers(3))  # sent before the client received GOAWAY
    acknowledgement = frame(PING, ACK, 0, ping.payload)
    assert server.send(acknowledgement) == [Frame(GOAWAY, 0, 0, number(3) + number(0))]
    assert server.send(headers(5)) == [Frame(RST_STREAM, 0, 5, number(ErrorCode.REFUSED_STREAM))]
    server.opened[0].send_end(b"x" * 70_000)
    server.opened[1].send_end(b"y")
    server.take()
    assert not server.connection.is_over, "part of the response is still queued"
    server.send(frame(8, 0, 0, number(10_000)) + frame(8, 0, 1, number(10_000)))
    assert server.connection.is_over


def test_6_8_the_last_stream_id_never_increases():
    server = server_with_stream()
    server.connection.drain()
    server.send(frame(PING, ACK, 0, server.take()[1].payload), headers(3))
    assert server.send(frame(PING)) == [
        Frame(GOAWAY, 0, 0, number(1) + number(6) + b"frame type 6 has 8 bytes")
    ]


def test_an_idle_connection_closes_after_the_drain_ping():
    server = Server()
    server.connection.drain()
    _, ping = server.take()
    assert not server.connection.is_over
    server.send(frame(PING, ACK, 0, ping.payload))
    assert server.connection.is_over


@pytest.mark.parametrize("drained_first", [False, True])
def test_drain_does_not_wait_for_a_silent_client(drained_first):
    server = Server()
    if drained_first:
        server.connection.drain()
    server.connection.advance(1000)
    server.connection.drain()
    server.connection.advance(1499)
    assert not server.connection.is_over
    server.connection.advance(1500)
    server.take()
    assert server.connection.is_over


def test_drain_waits_longer_for_a_client_with_open_calls():
    server = server_with_stream()
    server.connection.advance(1000)
    server.connection.drain()
    server.take()
    server.connection.advance(5999)
    assert server.take() == []
    server.connection.advance(6000)
    assert server.take() == [Frame(GOAWAY, 0, 0, number(1) + number(0))]


def test_the_client_closes():
    server = server_with_stream()
    server.connection.receive(b"")
    assert server.connection.is_over
    assert server.opened[0].closed_with == (None, "the other end closed the connection")
    assert server.send(headers(3, flags=END_HEADERS | END_STREAM)) == []
