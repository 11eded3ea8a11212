"""Clients that do not read block no other call, and the calls of clients that disconnect are freed."""

import contextlib
import json
import socket
import ssl
import struct
from pathlib import Path

import grpc
import pytest

from miniraft.errors import Code
from miniraft.member.config import Limits
from miniraft.pb import rpc_pb2 as rpc
from miniraft.server.tls.context import TlsOptions
from tests.support.certificates import CertificateAuthority
from tests.support.client_api import served
from tests.support.descriptors import open_sockets
from tests.support.http2_client import Connection, framed, messages
from tests.support.http_client import encoded
from tests.support.memory_service import MemoryService
from tests.support.patience import PATIENCE_SECONDS
from tests.support.requirements import needs_linux
from tests.support.waiting import until
from tests.support.watch_client import WatchClient

pytestmark = pytest.mark.real_time


KIB = 1024
WATCH = "/etcdserverpb.Watch/Watch"
PUT = "/etcdserverpb.KV/Put"
RANGE = "/etcdserverpb.KV/Range"


@pytest.fixture
def api():
    with served(MemoryService(Limits(max_request_bytes=16 * KIB * KIB))) as served_api:
        yield served_api


def create_request(key):
    return framed(rpc.WatchRequest(create_request=rpc.WatchCreateRequest(key=key)))


def put(connection):
    """Makes an ordinary call, which must not be blocked."""
    answer = connection.call(PUT, framed(rpc.PutRequest(key=b"other", value=b"v" * 1000)))
    assert answer.grpc_status == 0


def event_numbers(body):
    """Returns the number at the start of each received value."""
    responses, _ = messages(body, rpc.WatchResponse)
    return [int.from_bytes(event.kv.value[:2]) for response in responses for event in response.events]


def resident_bytes():
    pages = int(Path("/proc/self/statm").read_text().split()[1])
    return pages * 4096


# Watches left unread --------------------------------------------------------------------------
@needs_linux("reads /proc")
def test_a_watch_that_grpcio_leaves_unread(api):
    with WatchClient(api.own_channel, reads=False) as unread, WatchClient(api.own_channel) as read:
        unread.ask(b"large")
        assert read.create(b"small").created
        until(lambda: api.watches("watcher_count") == 2)
        for number in range(200):
            api.put(b"large", number.to_bytes(2) + b"x" * 64 * KIB)
            api.put(b"small", number.to_bytes(2))
            api.call("KV/Put", rpc.PutRequest(key=b"k"))
            assert read.events(1)[0].kv.value == number.to_bytes(2)
        assert api.watches("slow_watcher_count") == 1
        assert api.watches("pending_event_count") * 64 * KIB < 6 * KIB * KIB
        unread.start_reading()
        assert unread.next().created
        assert [int.from_bytes(event.kv.value[:2]) for event in unread.events(200)] == list(range(200))
        until(lambda: api.watches("slow_watcher_count") == 0)
        api.put(b"large")
        assert len(unread.next().events) == 1


def test_many_watches_left_unread_on_one_connection(api):
    with Connection(api.address) as connection:
        unread = [connection.open(WATCH, create_request(b"w")) for _ in range(100)]
        put(connection)
        connection.until(lambda: all(connection.answer(stream).body for stream in unread))
        before = resident_bytes()
        for number in range(20):
            api.put(b"w", number.to_bytes(2) + b"x" * 64 * KIB)
            put(connection)
        assert resident_bytes() - before < 60 * KIB * KIB, "the unsent events total 125 MiB"
        # A stream that is read again delivers everything, although the others stay unread.
        for stream in unread[::50]:
            answer = connection.read(stream)
            connection.until(lambda answer=answer: len(answer.body) > 20 * 64 * KIB)
            connection.until(lambda answer=answer: len(event_numbers(answer.body)) == 20)
            assert event_numbers(answer.body) == list(range(20))
        put(connection)


def test_a_watch_by_json_left_unread(api):
    with Connection(api.address) as connection:
        create = json.dumps({"create_request": {"key": encoded(b"w")}}).encode()
        stream = connection.open("/v3/watch", create, content_type="application/json")
        connection.until(lambda: connection.answer(stream).body)
        for _ in range(40):
            api.put(b"w", b"x" * 64 * KIB)
            put(connection)
        answer = connection.read(stream)
        connection.until(lambda: answer.body.count(b"\n") == 41)
        assert all(json.loads(line)["result"] for line in answer.body.splitlines())


def test_an_unread_stream_ends_on_a_message_boundary(api):
    with Connection(api.address) as connection:
        stream = connection.open(WATCH, create_request(b"w"))
        connection.until(lambda: connection.answer(stream).body)
        api.put(b"w", b"x" * 200 * KIB, count=30)
        put(connection)
        api.do(api.application.stop)
        answer = connection.whole(stream)
        assert (answer.grpc_status, answer.grpc_message) == (Code.UNAVAILABLE, "etcdserver: server stopped")
        responses, rest = messages(answer.body, rpc.WatchResponse)
        assert responses
        assert not rest, "a message is cut off"


# Unread responses, and requests held back by flow control --------------------------------------
@pytest.mark.parametrize("kind", ["gRPC", "JSON"])
def test_long_answers_left_unread(api, kind):
    value = b"x" * 3 * KIB * KIB
    api.put(b"long", value)
    with Connection(api.address) as connection:
        if kind == "gRPC":
            ask = RANGE, framed(rpc.RangeRequest(key=b"long")), "application/grpc"
        else:
            ask = "/v3/kv/range", b'{"key":"bG9uZw=="}', "application/json"
        unread = [connection.open(*ask[:2], content_type=ask[2], end=True) for _ in range(5)]
        for _ in range(5):
            put(connection)
        for stream in unread:
            body = connection.whole(stream).body
            if kind == "gRPC":
                ((response,), rest) = messages(body, rpc.RangeResponse)
                assert (response.kvs[0].value, rest) == (value, b"")
            else:
                assert len(json.loads(body)["kvs"][0]["value"]) == 4 * KIB * KIB
        put(connection)


def test_requests_held_back_by_flow_control_block_no_other_call():
    progress = framed(rpc.WatchRequest(progress_request=rpc.WatchProgressRequest())) * 10_000
    small = Limits(max_request_bytes=1000)  # so that the server's request buffer fills quickly
    with served(MemoryService(small)) as api, Connection(api.address) as connection:
        stream = connection.open(WATCH, create_request(b"w"))
        connection.until(lambda: connection.answer(stream).body)
        # Nobody reads the answers, so in the end the server accepts no more requests.
        while connection.send(stream, progress) == len(progress):
            pass
        for _ in range(3):
            put(connection)


# Cancelled calls --------------------------------------------------------------------------------
def test_cancelled_streams_are_freed(api):
    both = create_request(b"a") + framed(
        rpc.WatchRequest(create_request={"key": b"a", "progress_notify": True})
    )
    with Connection(api.address) as connection:
        streams = [connection.open(WATCH, both, reads=True) for _ in range(1000)]
        until(lambda: api.watches("watcher_count") == 2000)
        assert api.waiting_count() == 1000
        for stream in streams[:500]:
            connection.reset(stream)
        until(lambda: api.watches("watcher_count") == 1000)
        assert (api.waiting_count(), api.watches("stream_count")) == (500, 500)
        put(connection)
    until(lambda: api.waiting_count() == 0)
    assert [api.watches(f"{what}_count") for what in ("stream", "watcher", "pending_event")] == [0, 0, 0]


def test_a_client_that_does_not_read_and_goes_away_is_freed(api):
    with Connection(api.address) as connection:
        connection.open(WATCH, create_request(b"a"))
        until(lambda: api.watches("watcher_count") == 1)
        api.put(b"a", b"x" * 10_000, count=2000)
        until(lambda: api.watches("slow_watcher_count") == 1)
    until(lambda: api.watches("stream_count") == 0)
    assert (api.waiting_count(), api.watches("pending_event_count")) == (0, 0)


def test_many_expired_deadlines_do_not_close_the_connection(api):
    with WatchClient(api.own_channel) as watch:
        watch.create(b"w")
        api.service.hold_writes = True
        for _ in range(3):
            waiting = [api.begin("KV/Put", rpc.PutRequest(key=b"k"), timeout=0.1) for _ in range(150)]
            codes = {future.exception().code() for future in waiting}
            assert codes == {grpc.StatusCode.DEADLINE_EXCEEDED}
        api.put(b"w", b"still there")
        assert watch.events(1)[0].kv.value == b"still there"


def test_many_cancelled_calls_do_not_close_the_connection(api):
    with WatchClient(api.own_channel) as watch:
        watch.create(b"w")
        for _ in range(300):
            stream = api.own_channel.unary_stream("/grpc.health.v1.Health/Watch")(b"")
            next(stream)
            stream.cancel()
        api.call("KV/Put", rpc.PutRequest(key=b"w"))
        assert watch.events(1)[0].kv.key == b"w"


# HTTP/1 clients that leave while they wait ------------------------------------------------------
LEASE = 0xA1
LOCK = ("/v3/lock/lock", {"name": encoded(b"l"), "lease": LEASE})


@pytest.fixture
def locked_api(api):
    """Another client holds the lock `l`, and leads the election `l`."""
    take_lock(api)
    return api


def take_lock(api):
    api.do(api.service.member.keyspace.leases.grant, LEASE, 60)
    api.put(b"l/1")


def send_request(connection, path, body):
    text = json.dumps(body).encode()
    head = f"POST {path} HTTP/1.1\r\nhost: x\r\ncontent-length: {len(text)}\r\n\r\n"
    connection.sendall(head.encode() + text)


def close(connection):
    connection.close()


def close_with_a_reset(connection):
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    connection.close()


def half_close(connection):
    connection.shutdown(socket.SHUT_WR)


def close_after_another_request(connection):
    connection.sendall(b"GET /version HTTP/1.1\r\nhost: x\r\n\r\n")
    connection.close()


@needs_linux("reads the links in /dev/fd")
@pytest.mark.parametrize("is_queued", [True, False], ids=["while it waits", "before it is queued"])
@pytest.mark.parametrize("leave", [close, close_with_a_reset, half_close, close_after_another_request])
def test_a_lock_waiter_that_disconnects_leaves_the_queue(locked_api, leave, is_queued, capfd):
    before = open_sockets()
    locked_api.service.delay_ms = 0 if is_queued else 20
    with locked_api.connect() as connection:
        send_request(connection, *LOCK)
        if is_queued:
            until(lambda: locked_api.keys() == [b"l/1", b"l/a1"])
        leave(connection)
        until(lambda: open_sockets() <= before + (leave is half_close))
        until(lambda: locked_api.service.revision == 4)  # its key was created at 3, deleted at 4
        assert locked_api.keys() == [b"l/1"]
    until(lambda: open_sockets() == before)
    assert (locked_api.watches("stream_count"), locked_api.waiting_count()) == (0, 0)
    assert capfd.readouterr().err == "", "a disconnect must not be logged"


def test_a_lock_waiter_that_shuts_down_tls_leaves_the_queue(tmp_path):
    authority = CertificateAuthority(tmp_path)
    issued = authority.issue("server")
    tls = TlsOptions(issued.cert_file, issued.key_file)
    context = ssl.create_default_context(cafile=authority.cert_file)
    with served(MemoryService(), urls=["https://127.0.0.1:0"], tls=tls) as api:
        take_lock(api)
        with context.wrap_socket(api.connect(), server_hostname="127.0.0.1") as connection:
            send_request(connection, *LOCK)
            until(lambda: api.keys() == [b"l/1", b"l/a1"])
            connection.settimeout(0.01)
            with contextlib.suppress(OSError):
                connection.unwrap()  # sends close_notify and keeps the socket open
            until(lambda: api.keys() == [b"l/1"])


@pytest.mark.parametrize(
    ("path", "body"),
    [
        ("/v3/election/campaign", {**LOCK[1], "value": "dg=="}),
        ("/v3alpha/election/observe", {"name": LOCK[1]["name"]}),
        ("/v3beta/watch", {"create_request": {"key": "YQ=="}}),
    ],
)
def test_other_waiting_calls_are_freed_on_disconnect(locked_api, path, body):
    with locked_api.connect() as connection:
        send_request(connection, path, body)
        until(lambda: locked_api.watches("stream_count") == 1)
    until(lambda: locked_api.watches("stream_count") == 0)
    assert locked_api.waiting_count() == 0
    assert locked_api.keys() == [b"l/1"]


def test_a_waiter_that_stays_gets_the_lock_and_can_reuse_its_connection(locked_api):
    with locked_api.connect() as connection, locked_api.connect() as other:
        connection.settimeout(PATIENCE_SECONDS)
        send_request(connection, *LOCK)
        until(lambda: locked_api.keys() == [b"l/1", b"l/a1"])
        other.close()
        assert locked_api.post("/v3/kv/deleterange", {"key": encoded(b"l/1")}).status == 200
        assert connection.recv(10_000).startswith(b"HTTP/1.1 200")
        send_request(connection, "/v3/kv/range", {"key": encoded(b"l")})
        assert connection.recv(10_000).startswith(b"HTTP/1.1 200")
    assert locked_api.keys() == [b"l/a1"]
