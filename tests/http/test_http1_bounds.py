"""Limits on memory and time for HTTP/1 clients, and notification of the application when they disconnect."""

from functools import partial

import pytest

from miniraft.http.http1 import Http1Connection
from tests.support.http_connections import InMemoryClient

connect = partial(InMemoryClient, Http1Connection)

GET = b"GET / HTTP/1.1\r\nHost: x\r\n\r\n"
POST = b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 1000000\r\n\r\n"
CHUNKS = b"POST / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n"
KIB = 1024


# Heads ----------------------------------------------------------------------------------------------
def test_the_size_of_a_head():
    fits = b"GET / HTTP/1.1\r\nHost: x\r\nX: %b\r\n\r\n"
    fits %= b"a" * (64 * KIB - len(fits) + 2)
    client = connect()
    client.send(fits)
    assert len(client.last.head.header(b"x")) > 65_000
    too_large = fits.replace(b"X: ", b"X: a")
    for pieces in ([too_large], [too_large[:-2], b"\r\n"], [b"x" * 70_000]):
        client = connect()
        assert client.send(*pieces).startswith(b"HTTP/1.1 431 Request Header Fields Too Large\r\n")
        assert client.requests == []


def test_the_number_of_headers():
    assert connect().send(b"GET / HTTP/1.1\r\nHost: x\r\n" + b"a: b\r\n" * 127 + b"\r\n") == b""
    refused = connect().send(b"GET / HTTP/1.1\r\nHost: x\r\n" + b"a: b\r\n" * 128 + b"\r\n")
    assert refused.startswith(b"HTTP/1.1 431 ")
    assert b"more than 128 headers" in refused


def test_a_head_has_a_timeout():
    client = connect()
    client.send(GET.removesuffix(b"\r\n"))
    for _ in range(29):
        client.pass_time(1)
        assert client.send(b"x") == b"", "the limit is for the whole head, not for each byte"
    client.pass_time(1)
    assert client.receive().startswith(b"HTTP/1.1 408 Request Timeout\r\n")
    client.pass_time(1)
    assert client.connection.is_over


def test_later_heads_have_a_timeout_from_their_first_byte():
    client = connect(lambda request: request.exchange.respond(200, ()))
    client.send(GET)
    client.pass_time(100_000)
    assert not client.connection.is_over
    client.send(b"\r\n")
    client.pass_time(100)
    assert not client.connection.is_over, "an empty line does not start a request"
    client.send(b"G")
    client.pass_time(30)
    assert client.receive().startswith(b"HTTP/1.1 408 ")


def test_a_silent_client_is_disconnected_without_a_response():
    client = connect()
    client.pass_time(29)
    assert not client.connection.is_over
    client.pass_time(1)
    assert client.receive() == b""
    assert client.connection.is_over


# Bodies ---------------------------------------------------------------------------------------------
def test_flow_control_of_large_bodies():
    client = connect()
    client.send(POST.replace(b"1000000", b"%d" % 2**40))
    sent = 0
    while client.connection.wants_input:
        client.send(b"x" * 64 * KIB)
        sent += 64 * KIB
    assert sent == len(client.last.body) == 256 * KIB
    client.last.exchange.consumed(1)
    assert client.notifications == 1, "the driver must be notified that it may read again"
    assert client.connection.wants_input


def test_an_unread_body_does_not_block_the_next_request():
    client = connect()
    client.send(POST, b"x" * 900_000)
    assert not client.connection.wants_input
    client.last.exchange.respond(400, ())
    assert b"connection" not in client.receive(), "the rest of the body is short enough to discard"
    assert client.connection.wants_input
    client.send(b"x" * 100_000 + GET)
    assert len(client.requests) == 2


def test_a_single_message_has_a_timeout():
    client = connect()
    client.send(POST)
    client.last.exchange.expect_one_message()
    for _ in range(3):
        client.pass_time(59)
        client.send(b"x")
    client.pass_time(60)
    assert client.receive().startswith(b"HTTP/1.1 408 ")
    assert client.last.is_gone


def test_a_stream_has_no_timeout():
    client = connect()
    client.send(POST.replace(b"1000000", b"1"))
    client.last.exchange.expect_one_message()
    client.send(b"x")
    client.last.exchange.respond(200, ())
    client.receive()
    client.send(POST)
    client.pass_time(1000)
    assert not client.last.is_gone


def test_an_answered_request_must_be_completed_in_time():
    client = connect()
    client.send(POST.replace(b"1000000", b"5"))
    client.last.exchange.respond(400, ())
    client.receive()
    client.pass_time(30)
    assert client.connection.is_over


def test_a_stream_without_end_closes_the_connection_after_its_response():
    client = connect()
    client.send(CHUNKS, b"1\r\nx\r\n")
    client.last.exchange.start(200, ())
    client.last.exchange.end()
    assert client.receive().endswith(b"0\r\n\r\n")
    client.send(b"1\r\nx\r\n")
    assert not client.connection.is_over
    client.pass_time(1)
    assert client.connection.is_over


@pytest.mark.parametrize("start", [b"1;", b"0\r\nTrailer: "])
def test_data_between_chunks_is_limited(start):
    client = connect()
    client.send(CHUNKS, start)
    for _ in range(16):
        assert client.send(b"x" * KIB) == b"" or client.last.is_gone
    assert client.last.is_gone


# Pipelined requests and unread responses ----------------------------------------------------------
def test_pipelined_requests_are_limited():
    client = connect()
    client.send(GET)
    sent = 0
    while client.connection.wants_input:
        client.send(GET * 100)
        sent += 100
    assert sent * len(GET) < 70 * KIB
    for _ in range(sent):
        client.last.exchange.respond(200, ())
        client.receive()
    assert client.connection.wants_input
    assert len(client.requests) == sent + 1


def test_pipelined_requests_wait_for_unsent_responses():
    client = connect(lambda request: request.exchange.respond(200, (), b"x" * 10 * KIB))
    output = client.send(GET * 1000)
    assert len(client.requests) == 7 + 7, "seven fill the buffer, and seven more follow its flush"
    assert len(output) < 80 * KIB
    while output := client.receive():
        assert len(output) < 80 * KIB
    assert len(client.requests) == 1000


def test_writers_can_see_a_slow_reader():
    client = connect()
    client.send(GET)
    request = client.last
    request.exchange.start(200, ())
    written = 0
    while request.exchange.has_capacity:
        request.exchange.write(b"x" * KIB)
        written += KIB
    assert written <= 64 * KIB
    client.connection.writing_paused()
    assert client.receive() == b"", "output stays buffered while the socket is full"
    assert request.capacity_calls == 0
    client.connection.writing_resumed()
    assert len(client.receive()) > written
    assert request.capacity_calls == 1
    client.connection.writing_paused()
    assert not request.exchange.has_capacity
    client.connection.writing_resumed()
    assert client.receive() == b""
    assert request.capacity_calls == 2


def test_a_client_that_reads_nothing_is_disconnected():
    client = connect()
    client.send(GET)
    client.last.exchange.start(200, ())
    client.connection.writing_paused()
    client.pass_time(599)
    assert not client.last.is_gone
    client.pass_time(1)
    assert client.last.is_gone
    assert client.connection.is_over, "there is no output left to write"


# Clients that disconnect ----------------------------------------------------------------------------
def test_eof_cancels_a_pending_request_with_status_499():
    client = connect()
    client.send(GET + GET)
    received = client.send(b"")
    assert client.last.is_gone
    assert received.startswith(b"HTTP/1.1 499 Client Closed Request\r\n")
    assert client.connection.is_over
    client.last.exchange.respond(200, ())
    assert client.receive() == b""
    assert len(client.requests) == 1


def test_output_is_still_sent_after_eof():
    client = connect(lambda request: request.exchange.respond(200, ()))
    client.connection.receive(GET)
    client.connection.receive(b"")
    assert not client.connection.is_over
    assert client.connection.take_output().startswith(b"HTTP/1.1 200 ")
    assert client.connection.is_over


@pytest.mark.parametrize("sent", [b"", b"GET / HT", GET, POST + b"x", CHUNKS + b"1\r\n"])
def test_a_lost_connection(sent):
    client = connect()
    client.send(*filter(None, [sent]))
    client.connection.lost()
    assert client.connection.is_over
    assert [request.is_gone for request in client.requests] == [True] * len(client.requests)
    client.connection.lost()
    client.connection.drain()
    client.connection.advance(0)
    assert client.connection.take_output() == b""
