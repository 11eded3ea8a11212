"""HTTP/1 connections: parsing requests and writing responses."""

from functools import partial
from itertools import pairwise

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from miniraft.http.exchange import RemoteAddress
from miniraft.http.http1 import Http1Connection
from tests.support.http_connections import CALLER, InMemoryClient
from tests.support.mutations import mutated

GET = b"GET /version?a=b HTTP/1.1\r\nHost: x\r\n\r\n"
POST = b"POST /v3/kv/put HTTP/1.1\r\nHost: x\r\nContent-Length: 5\r\n\r\n"
CHUNKS = b"POST /v3/watch HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n"
OK = b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok"
CONTINUE = b"HTTP/1.1 100 Continue\r\n\r\n"

connect = partial(InMemoryClient, Http1Connection)


def ok(request):
    request.exchange.respond(200, (), b"ok")


# Requests -----------------------------------------------------------------------------------------
def test_the_parts_of_a_request():
    client = connect(caller=RemoteAddress("10.1.2.3", 4, is_secure=True))
    client.send(
        b"GET /v3%2Fa%c3%a9?b=%20c HTTP/1.1\r\nHost: etcd:2379\r\nAuthorization:  token \r\n"
        b"Grpc-Timeout: 5S\r\nx-empty:\r\n\r\n"
    )
    (request,) = client.requests
    head = request.head
    assert (head.method, head.path, head.query) == (b"GET", "/v3/aé", "b=%20c")
    assert (head.scheme, head.authority) == (b"https", b"etcd:2379")
    assert head.headers == ((b"host", b"etcd:2379"), (b"authorization", b"token"), (b"x-empty", b""))
    assert request.exchange.timeout == b"5S"
    assert request.exchange.caller.host == "10.1.2.3"
    assert (request.body, request.has_ended) == (b"", True)


def test_an_absolute_target_overrides_the_host():
    client = connect(ok)
    for target, path in ((b"http://a:1/b?c", "/b"), (b"HTTPS://a:1", "/"), (b"http://a:1?c", "/")):
        client.send(b"GET %b HTTP/1.1\r\nHost: x\r\n\r\n" % target)
        assert (client.last.head.authority, client.last.head.path) == (b"a:1", path)
    client.send(b"OPTIONS * HTTP/1.1\r\nHost: x\r\n\r\n")
    assert client.last.head.path == "*"


def test_the_body_is_delivered_as_it_arrives():
    client = connect()
    client.send(POST + b"he")
    assert (client.last.pieces, client.last.has_ended) == ([b"he"], False)
    client.send(b"llo")
    assert (client.last.pieces, client.last.has_ended) == ([b"he", b"llo"], True)


def test_a_chunked_body():
    client = connect()
    client.send(CHUNKS, b"5\r\nhello\r", b"\n2;extension=1\r\n \n\r\n")
    assert (client.last.body, client.last.has_ended) == (b"hello \n", False)
    client.send(b"0\r\nTrailer: is read over\r\n\r", b"\n" + GET)
    assert (client.last.body, client.last.has_ended) == (b"hello \n", True)
    ok(client.last)
    assert client.receive() == OK
    assert client.last.head.path == "/version"


def test_equal_requests_share_one_head():
    client = connect(ok)
    client.send(GET, POST + b"first", GET, POST + b"again")
    one, two, three, four = (request.head for request in client.requests)
    assert one is three
    assert two is four
    assert client.last.body == b"again"


def test_the_cache_for_heads_is_bounded():
    client = connect(ok)
    for number in range(1000):
        client.send(b"GET /%d HTTP/1.1\r\nHost: x\r\n\r\n" % number)
        assert client.last.head.path == f"/{number}"
    client.send(b"GET /large HTTP/1.1\r\nHost: x\r\nX: %b\r\n\r\n" % (b"a" * 10_000))
    known = client.connection._cached_heads
    assert len(known) <= 16
    assert max(map(len, known)) <= 4096


def test_empty_lines_between_requests_are_ignored():
    client = connect(ok)
    assert client.send(GET, b"\r\n", b"\r", b"\n" + GET + b"\r\n\r\n" + GET) == 3 * OK


@pytest.mark.parametrize("line", [b"\n", b"\r\n"])
def test_a_connection_that_begins_with_an_empty_line_is_refused(line):
    assert connect(ok).send(line).startswith(b"HTTP/1.1 400 ")


# Responses ----------------------------------------------------------------------------------------
def test_a_complete_response():
    client = connect()
    client.send(GET)
    client.last.exchange.respond(404, [(b"content-type", b"text/plain"), (b"x", b"y")], b"nothing\n")
    assert client.receive() == (
        b"HTTP/1.1 404 Not Found\r\ncontent-type: text/plain\r\nx: y\r\ncontent-length: 8\r\n\r\nnothing\n"
    )


def test_each_write_sends_a_chunk():
    client = connect()
    client.send(GET)
    exchange = client.last.exchange
    exchange.start(200, ((b"content-type", b"application/json"),))
    assert client.receive() == (
        b"HTTP/1.1 200 OK\r\ncontent-type: application/json\r\ntransfer-encoding: chunked\r\n\r\n"
    )
    exchange.write(b'{"result":', b"1" * 20, b"}\n")
    exchange.write(b"")
    exchange.write(b"x")
    assert client.receive() == b'20\r\n{"result":11111111111111111111}\n\r\n1\r\nx\r\n'
    exchange.end()
    assert client.receive() == b"0\r\n\r\n"
    assert not client.connection.is_over


def test_responses_without_a_body():
    client = connect()
    client.send(GET.replace(b"GET", b"HEAD"))
    ok(client.last)
    assert client.receive() == b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n"
    client.send(GET.replace(b"GET", b"HEAD"))
    client.last.exchange.start(200, ())
    client.last.exchange.write(b"ok")
    client.last.exchange.end()
    assert client.receive() == b"HTTP/1.1 200 OK\r\n\r\n"
    for status, line in ((204, b"204 No Content"), (304, b"304 Not Modified")):
        client.send(GET)
        client.last.exchange.respond(status, ())
        assert client.receive() == b"HTTP/1.1 %b\r\n\r\n" % line


def test_header_injection_is_prevented():
    client = connect()
    client.send(GET)
    client.last.exchange.respond(401, ((b"www-authenticate", b"a\r\nset-cookie: b"),))
    assert b"\r\nwww-authenticate: a  set-cookie: b\r\n" in client.receive()


def test_the_application_cannot_set_framing_headers():
    client = connect()
    client.send(GET)
    client.last.exchange.start(200, ((b"content-length", b"7"), (b"connection", b"close")))
    assert client.receive() == b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n"


def test_late_writes_are_discarded():
    client = connect()
    client.send(GET)
    first = client.last.exchange
    ok(client.last)
    assert client.receive() == OK
    client.send(GET)
    ok(client.requests[0])
    first.start(200, ())
    first.write(b"late")
    first.end()
    first.consumed(1)
    assert client.receive() == b""
    ok(client.last)
    assert client.receive() == OK


def test_a_response_can_begin_only_once():
    client = connect()
    client.send(GET)
    client.last.exchange.start(200, ())
    with pytest.raises(RuntimeError, match="has begun already"):
        client.last.exchange.respond(500, ())


def test_the_driver_is_notified_once_of_output_outside_of_receive():
    client = connect()
    client.send(GET)
    assert client.notifications == 0
    client.last.exchange.start(200, ())
    client.last.exchange.write(b"x")
    client.last.exchange.end()
    assert client.notifications == 1
    assert client.receive().endswith(b"1\r\nx\r\n0\r\n\r\n")
    immediate = connect(ok)
    assert immediate.send(GET) == OK
    assert immediate.notifications == 0


# One request after another ------------------------------------------------------------------------
def test_pipelined_requests_are_answered_in_order():
    client = connect()
    assert client.send(GET + POST + b"hello" + GET.replace(b"version", b"third")) == b""
    assert [request.head.path for request in client.requests] == ["/version"]
    ok(client.last)
    assert len(client.requests) == 1, "no request is opened during a call to respond"
    assert client.receive() == OK
    assert client.last.body == b"hello"
    ok(client.last)
    assert client.receive() == OK
    ok(client.last)
    assert client.receive() == OK
    assert [request.head.path for request in client.requests] == ["/version", "/v3/kv/put", "/third"]


def test_responses_to_one_input_are_one_output():
    assert connect(ok).send(GET * 5 + POST + b"hello") == OK * 6


@pytest.mark.parametrize(
    ("head", "closes", "header"),
    [
        (b"GET / HTTP/1.1\r\nHost: x\r\n\r\n", False, b""),
        (b"GET / HTTP/1.1\r\nHost: x\r\nConnection: x, Close\r\n\r\n", True, b"connection: close\r\n"),
        (b"GET / HTTP/1.0\r\n\r\n", True, b"connection: close\r\n"),
        (b"GET / HTTP/1.0\r\nConnection: Keep-Alive\r\n\r\n", False, b"connection: keep-alive\r\n"),
    ],
)
def test_keep_alive(head, closes, header):
    client = connect(ok)
    answer = b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n%b\r\nok" % header
    assert client.send(head) == answer
    assert client.connection.is_over == closes
    assert client.send(head) == (b"" if closes else answer)


def test_http_1_0_responses_have_no_chunks():
    client = connect()
    client.send(b"GET / HTTP/1.0\r\nConnection: keep-alive\r\n\r\n")
    client.last.exchange.start(200, ())
    client.last.exchange.write(b"a", b"b")
    client.last.exchange.write(b"c")
    client.last.exchange.end()
    assert client.receive() == b"HTTP/1.1 200 OK\r\nconnection: close\r\n\r\nabc"
    assert client.connection.is_over


def test_drain_closes_idle_connections_at_once_and_busy_ones_after_the_response():
    idle, busy, streaming = connect(ok), connect(), connect()
    idle.send(GET)
    idle.connection.drain()
    assert idle.connection.is_over
    busy.send(GET + GET)
    streaming.send(GET)
    streaming.last.exchange.start(200, ())
    for client in (busy, streaming):
        client.connection.drain()
        assert not client.connection.is_over
        assert not client.last.is_gone
    ok(busy.last)
    assert busy.receive() == b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\nconnection: close\r\n\r\nok"
    streaming.last.exchange.end()
    assert streaming.receive().endswith(b"0\r\n\r\n")
    assert busy.connection.is_over
    assert streaming.connection.is_over
    assert len(busy.requests) == 1


# 100-continue, and responses before the end of the body ---------------------------------------------
EXPECTS = POST.replace(b"\r\n\r\n", b"\r\nExpect: 100-Continue\r\n\r\n")


def test_100_continue():
    client = connect(ok)
    assert client.send(EXPECTS) == CONTINUE
    assert client.send(b"hello") == OK
    assert client.send(GET) == OK


def test_100_continue_only_if_requested_and_supported():
    assert connect().send(POST) == b""
    assert connect().send(EXPECTS.replace(b"HTTP/1.1", b"HTTP/1.0")) == b""
    assert connect().send(EXPECTS.replace(b": 5", b": 0")) == b""


def refuse_immediately(request):
    def open_exchange(exchange):
        opened.append(exchange.head.path)
        exchange.respond(403, ())

    opened = []
    connection = Http1Connection(CALLER, open_exchange, lambda _: None)
    connection.receive(request)
    return connection, connection.take_output(), opened


REFUSED = b"HTTP/1.1 403 Forbidden\r\ncontent-length: 0\r\n\r\n"
REFUSED_AND_CLOSED = b"HTTP/1.1 403 Forbidden\r\ncontent-length: 0\r\nconnection: close\r\n\r\n"


def test_the_rest_of_a_small_body_is_discarded():
    connection, answer, opened = refuse_immediately(POST + b"he")
    assert answer == REFUSED
    connection.receive(b"llo" + GET)
    assert connection.take_output() == REFUSED
    assert opened == ["/v3/kv/put", "/version"]


@pytest.mark.parametrize(
    "head",
    [
        pytest.param(EXPECTS, id="waits for 100 Continue"),
        pytest.param(CHUNKS + b"1\r\n", id="chunks"),
        pytest.param(POST.replace(b"5", b"1000000"), id="large"),
    ],
)
def test_the_connection_closes_rather_than_discard_a_long_or_chunked_body(head):
    connection, answer, opened = refuse_immediately(head)
    assert answer == REFUSED_AND_CLOSED
    assert not connection.is_over, "closing with unread input could lose the response"
    connection.receive(GET)
    assert connection.take_output() == b""
    connection.receive(b"")
    assert connection.is_over
    assert len(opened) == 1


# Fragmentation and random input ---------------------------------------------------------------------
STREAM = (
    GET
    + POST
    + b"a\r\n\r\n"
    + CHUNKS
    + b"3\r\n\n\r\n\r\n5;x=y\r\nhello\r\n0\r\nA: b\r\n\r\n"
    + EXPECTS
    + b"hello"
    + b"\r\nHEAD / HTTP/1.1\r\nHost: y\r\n\r\n"
)
BODIES = [b"", b"a\r\n\r\n", b"\n\r\nhello", b"hello", b""]


@settings(max_examples=100)
@given(st.sets(st.integers(1, len(STREAM) - 1)))
def test_fragmentation_makes_no_difference(cuts):
    client = connect(ok)
    edges = [0, *sorted(cuts), len(STREAM)]
    received = client.send(*(STREAM[start:end] for start, end in pairwise(edges)))
    assert [request.body for request in client.requests] == BODIES
    assert received.replace(CONTINUE, b"") == OK * 4 + OK.removesuffix(b"ok")
    assert not client.connection.is_over


@settings(max_examples=100)
@given(mutated(st.just(STREAM), st.sampled_from(STREAM.split()) | st.binary(max_size=8)))
def test_random_input_raises_no_exception(data):
    client = connect(ok)
    client.send(data, b"\r\n\r\n")
    client.send(b"")
    assert client.connection.is_over
