"""Invalid and ambiguous requests are rejected, and the connection is closed."""

from functools import partial

import pytest

from miniraft.http.http1 import Http1Connection
from tests.support.http_connections import InMemoryClient

connect = partial(InMemoryClient, Http1Connection)

LINE = b"POST /v3/kv/put HTTP/1.1\r\n"
HOST = b"Host: x\r\n"
LENGTH = b"Content-Length: 5\r\n"
CODING = b"Transfer-Encoding: chunked\r\n"
END = b"\r\n"
SMUGGLED = b"GET /smuggled HTTP/1.1\r\nHost: x\r\n\r\n"


def rejection(*pieces):
    """Sends a request with a smuggled one; returns the status and text of the only response."""
    client = connect(lambda request: request.exchange.respond(200, ()))
    head, _, body = client.send(*pieces).partition(b"\r\n\r\n")
    assert b"\r\nconnection: close" in head
    assert b"\r\ncontent-length: %d" % len(body) in head, "no output may follow the error response"
    assert body.endswith(b"\n")
    assert client.send(SMUGGLED) == b""
    assert all(request.head.path != "/smuggled" for request in client.requests)
    client.send(b"")
    assert client.connection.is_over
    return int(head.split()[1]), body.decode().strip()


@pytest.mark.parametrize(
    "headers",
    [
        LENGTH + CODING,
        CODING + LENGTH,
        LENGTH + LENGTH,
        LENGTH + b"Content-Length: 6\r\n",
        b"Content-Length: 5, 5\r\n",
        b"Content-Length: +5\r\n",
        b"Content-Length: -5\r\n",
        b"Content-Length: 0x5\r\n",
        b"Content-Length: \r\n",
        b"Content-Length: 99999999999999999999\r\n",
        CODING + CODING,
        b"Transfer-Encoding: identity\r\n",
        b"Transfer-Encoding: chunked, identity\r\n",
        b"Transfer-Encoding: xchunked\r\n",
        b"Transfer-Encoding : chunked\r\n",
        b"Transfer-Encoding: \x0bchunked\r\n",
        b"X: a\r\n Content-Length: 5\r\n",
        b"X: a\nContent-Length: 5\r\n",
        b"X: a\rContent-Length: 5\r\n",
        b"X: a\0\r\n",
        b"X\r\n",
        b": x\r\n",
    ],
)
def test_ambiguous_headers(headers):
    for pieces in ([HOST + headers + END, SMUGGLED], [HOST + headers + END + SMUGGLED]):
        status, text = rejection(LINE, *pieces)
        assert status == 400
        assert text


def test_unsupported_transfer_codings():
    refused = rejection(LINE + HOST + b"Transfer-Encoding: gzip, chunked\r\n" + END)
    assert refused == (501, "chunked is the only Transfer-Encoding supported")


@pytest.mark.parametrize(
    ("line", "status"),
    [
        (b"hello", 501),
        (b"get / HTTP/1.1", 501),
        (b"CONNECT a:1 HTTP/1.1", 501),
        (b"GET /", 400),
        (b"GET / HTTP/1.1 ", 400),
        (b"GET / HTTP/1.1\nA: b", 400),
        (b"GET / HTTP/1.2", 400),
        (b"GET / RTSP/1.0", 400),
        (b"PRI * HTTP/2.0", 400),
        (b"GET /a b HTTP/1.1", 400),
        (b"GET /%zz HTTP/1.1", 400),
        (b"GET /#a HTTP/1.1", 400),
        (b"GET a HTTP/1.1", 400),
        (b"GET ftp://a/ HTTP/1.1", 400),
    ],
)
def test_request_lines(line, status):
    assert rejection(line + b"\r\n" + HOST + END)[0] == status


@pytest.mark.parametrize(
    ("hosts", "text"),
    [
        (b"", "one Host header is required, not 0"),
        (HOST + HOST, "one Host header is required, not 2"),
        (b"Host: a b\r\n", "malformed Host header"),
        (b"Host: a/b\r\n", "malformed Host header"),
    ],
)
def test_hosts(hosts, text):
    assert rejection(b"GET / HTTP/1.1\r\n" + hosts + END) == (400, text)


def test_an_unsupported_expectation():
    refused = rejection(LINE + HOST + LENGTH + b"Expect: a miracle\r\n" + END)
    assert refused == (417, "Expect supports only 100-continue")


def test_chunks_in_http_1_0():
    refused = rejection(b"POST / HTTP/1.0\r\n" + CODING + END)
    assert refused == (400, "Transfer-Encoding in HTTP/1.0")


@pytest.mark.parametrize(
    "chunk",
    [
        b"\r\n",
        b"x\r\n",
        b"-1\r\n",
        b"0x5\r\nhello\r\n",
        b"5 \r\nhello\r\n",
        b"5\nhello\r\n",
        b"5\r\nhelloo",
        b"5\r\nhello\n",
        b"fffffffffffffffff\r\n",
        b"0\r\nno trailer\r\n",
    ],
)
def test_invalid_chunks(chunk):
    client = connect()
    refused = client.send(LINE + HOST + CODING + END, b"1\r\na\r\n", chunk, SMUGGLED)
    assert refused.startswith(b"HTTP/1.1 400 Bad Request\r\n")
    (request,) = client.requests
    assert request.is_gone
    assert not request.has_ended


def test_an_invalid_chunk_aborts_a_response_in_progress():
    client = connect()
    client.send(LINE + HOST + CODING + END)
    client.last.exchange.start(200, ())
    client.last.exchange.write(b"x")
    assert client.send(b"x\r\n").endswith(b"1\r\nx\r\n"), "neither a second response nor a final chunk"
    assert client.last.is_gone


def test_the_error_for_a_pipelined_request_follows_the_first_response():
    client = connect()
    client.send(b"GET / HTTP/1.1\r\nHost: x\r\n\r\nnonsense\r\n\r\n")
    client.last.exchange.respond(200, ())
    assert client.receive() == b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n"
    assert client.receive().startswith(b"HTTP/1.1 501 ")
    assert not client.last.is_gone


@pytest.mark.parametrize(
    ("request_bytes", "body"),
    [
        (b"GET /a HTTP/1.0\n\n", b""),
        (b"GET /a HTTP/1.1\nHost: x\n\n", b""),
        (b"GET /a HTTP/1.1\r\nHost: x\r\n\n", b""),
        (b"GET /a HTTP/1.1\r\nHost: x\n\r\n", b""),
        (b"POST /a HTTP/1.1\nHost: x\nContent-Length: 2\n\n{}", b"{}"),
    ],
)
def test_a_request_with_bare_line_feeds_is_answered_and_is_the_last(request_bytes, body):
    data = request_bytes + SMUGGLED
    for pieces in ([data], [bytes([byte]) for byte in data]):
        client = connect(lambda request: request.exchange.respond(200, ()))
        assert client.send(*pieces) == b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\nconnection: close\r\n\r\n"
        assert [(request.head.path, request.body) for request in client.requests] == [("/a", body)]
        assert client.connection.is_over


@pytest.mark.parametrize(("line", "status"), [(b"exit\n", 501), (b"exit\r\n", 501), (b"GET /health\n", 400)])
def test_a_first_line_that_is_no_request_is_rejected_at_once(line, status):
    assert rejection(line)[0] == status
