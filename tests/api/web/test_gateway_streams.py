"""Streams over the JSON gateway: as curl and HTTP libraries see them byte by byte, and over WebSockets."""

import asyncio
import json

import aiohttp
import pytest

from miniraft.api.application import ApiOptions
from miniraft.member.config import Limits
from tests.storage.keyspace.helpers import compact
from tests.support.client_api import served
from tests.support.http_client import encoded
from tests.support.memory_service import MemoryService
from tests.support.patience import PATIENCE_SECONDS
from tests.support.waiting import until

pytestmark = pytest.mark.real_time


KEY, VALUE = encoded(b"key"), encoded(b"value")


def create(key, **fields):
    return json.dumps({"create_request": {"key": encoded(key), **fields}}).encode()


@pytest.fixture
def api():
    with served(MemoryService(Limits(max_request_bytes=10_000))) as served_api:
        yield served_api


class Stream:
    """One POST on its own socket. Without `body`, the request is chunked and stays open."""

    def __init__(self, api, path="/v3/watch", headers=(), body=None):
        self.socket = api.connect()
        self.received = b""
        framing = "Transfer-Encoding: chunked" if body is None else f"Content-Length: {len(body)}"
        lines = [f"POST {path} HTTP/1.1", f"Host: {api.address}", *headers, framing]
        self.socket.sendall("\r\n".join(lines).encode() + b"\r\n\r\n" + (body or b""))

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.socket.close()

    def send(self, text):
        self.socket.sendall(b"%x\r\n%b\r\n" % (len(text), text))

    def _receive(self):
        piece = self.socket.recv(65536)
        assert piece, f"closed after {self.received!r}"
        self.received += piece

    def _until(self, mark):
        while mark not in self.received:
            self._receive()
        before, _, self.received = self.received.partition(mark)
        return before

    def _exactly(self, count):
        while len(self.received) < count:
            self._receive()
        taken, self.received = self.received[:count], self.received[count:]
        return taken

    def head(self):
        """Returns (status, headers)."""
        first, *lines = self._until(b"\r\n\r\n").decode().split("\r\n")
        return int(first.split()[1]), {
            name.lower(): value for name, value in (line.split(": ", 1) for line in lines)
        }

    def chunk(self):
        """Returns the next chunk of the body; empty at its end."""
        size = int(self._until(b"\r\n"), 16)
        content = self._exactly(size)
        assert self._exactly(2) == b"\r\n"
        return content

    def message(self):
        """Parses the next chunk, which must be one line of JSON."""
        line = self.chunk()
        assert line.endswith(b"\n")
        assert line.count(b"\n") == 1
        return json.loads(line)

    def refusal(self):
        """Returns (status, error) of a response that contains only an error."""
        status, headers = self.head()
        (error,) = json.loads(self._exactly(int(headers["content-length"]))).values()
        return status, error

    def is_silent(self, seconds=0.1):
        self.socket.settimeout(seconds)
        try:
            self._receive()
        except TimeoutError:
            return True
        finally:
            self.socket.settimeout(PATIENCE_SECONDS)
        return False


def header_of(api, revision):
    return {
        "cluster_id": str(api.service.member.cluster_id),
        "member_id": str(api.service.member.member_id),
        "revision": str(revision),
        "raft_term": "3",
    }


# Requests and responses -----------------------------------------------------------------------
@pytest.mark.parametrize("prefix", ["v3", "v3beta", "v3alpha"])
def test_created_then_one_line_for_each_message(api, prefix):
    with Stream(api, f"/{prefix}/watch") as stream:
        stream.send(create(b"a"))
        status, headers = stream.head()
        assert (status, headers["content-type"]) == (200, "application/json")
        assert headers["transfer-encoding"] == "chunked"
        assert "access-control-allow-origin" not in headers
        assert stream.message() == {"result": {"header": header_of(api, 1), "created": True}}
        api.put(b"a", b"1", count=20)
        lines = [stream.message()["result"]["events"] for _ in range(20)]
        assert lines[0] == [
            {
                "kv": {
                    "key": encoded(b"a"),
                    "create_revision": "2",
                    "mod_revision": "2",
                    "version": "1",
                    "value": encoded(b"1"),
                }
            }
        ]


def test_the_status_line_waits_for_the_first_message(api):
    with Stream(api) as stream:
        stream.send(b"{}")
        assert stream.is_silent()
        stream.send(create(b"a"))
        assert stream.head()[0] == 200


def test_several_requests_in_one_chunk_and_one_request_in_several(api):
    with Stream(api) as stream:
        pretty = json.dumps(json.loads(create(b"b")), indent=2).encode()
        stream.send(create(b"a") + pretty + b"\n\n" + create(b"c")[:9])
        stream.head()
        assert [stream.message()["result"].get("watch_id") for _ in range(2)] == [None, "1"]
        stream.send(create(b"c")[9:])
        assert stream.message()["result"]["watch_id"] == "2"
        stream.send(b'{"progress_request":{}} {"cancel_request":{"watch_id":"1"}}')
        assert stream.message()["result"]["watch_id"] == "-1"
        canceled = {"header": header_of(api, 1), "watch_id": "1", "canceled": True}
        assert stream.message()["result"] == canceled


def test_an_empty_body_is_an_empty_request(api):
    with Stream(api, "/v3/maintenance/snapshot", body=b"") as stream:
        assert stream.head()[0] == 200
        assert stream.message()["result"]["blob"] == encoded(b"first")


def test_the_end_of_the_request_is_not_the_end_of_the_stream(api):
    with Stream(api, body=create(b"a")) as stream:
        stream.head()
        assert stream.message()["result"]["created"]
        api.put(b"a")
        assert len(stream.message()["result"]["events"]) == 1


@pytest.mark.parametrize("has_whole_body", [False, True])
def test_a_client_that_goes_away_is_freed_without_a_write(api, has_whole_body):
    streams = [Stream(api, body=create(b"a") if has_whole_body else None) for _ in range(20)]
    for stream in streams:
        if not has_whole_body:
            stream.send(create(b"a"))
        stream.head()
    assert api.watches("watcher_count") == 20
    for stream in streams:
        stream.socket.close()
    until(lambda: api.watches("stream_count") == 0)
    assert api.waiting_count() == 0


def test_a_slow_reader_is_bounded_and_gets_everything(api):
    with Stream(api) as stream:
        stream.send(create(b"a"))
        stream.head()
        stream.message()
        for _ in range(40):
            api.put(b"a", b"x" * 10_000, count=50)
        assert api.watches("slow_watcher_count") == 1
        revisions = []
        while len(revisions) < 2000:
            events = json.loads(stream.chunk())["result"]["events"]
            revisions += [int(event["kv"]["mod_revision"]) for event in events]
        assert revisions == list(range(2, 2002))


# Errors ---------------------------------------------------------------------------------------
@pytest.mark.parametrize(
    ("text", "message"),
    [
        (b"garbage", "must be an object"),
        (b'{"create_request":{"key":"Y"}}', "key must be base64"),
        (b'{"create_request":5}', "must be a JSON object"),
    ],
)
def test_an_invalid_first_request_gets_an_http_error(api, text, message):
    with Stream(api) as stream:
        stream.send(text)
        status, error = stream.refusal()
        assert status == 400
        assert message in error["message"]
        assert (error["grpc_code"], error["code"], error["http_code"]) == (3, 3, 400)
        assert (error["http_status"], error["details"]) == ("Bad Request", [])


def test_a_truncated_first_request_gets_an_http_error(api):
    with Stream(api, body=b'{"create_request":') as stream:
        status, error = stream.refusal()
        assert status == 400
        assert "ends inside an object" in error["message"]


def test_an_invalid_later_request_ends_the_stream_with_an_error_line(api):
    with Stream(api) as stream:
        stream.send(create(b"a"))
        stream.head()
        stream.message()
        stream.send(b"garbage")
        line = stream.message()
        assert "must be an object" in line["error"]["message"]
        assert line["error"]["grpc_code"] == 3
        assert stream.chunk() == b""
    until(lambda: api.watches("stream_count") == 0)


def test_requests_before_an_invalid_one_are_answered(api):
    """Even if they have to wait for something."""
    api.service.renewal_delay_ms = 20
    api.post("/v3/lease/grant", {"ID": 7, "TTL": 60})
    with Stream(api, "/v3/lease/keepalive", body=b'{"ID":7}{"ID":7}garbage') as stream:
        assert stream.head()[0] == 200
        assert [stream.message()["result"]["TTL"] for _ in range(2)] == ["60", "60"]
        assert "must be an object" in stream.message()["error"]["message"]


def test_more_requests_than_the_server_buffers(api):
    """The server pauses reading while it serves the first requests, then resumes."""
    api.service.renewal_delay_ms = 20
    api.post("/v3/lease/grant", {"ID": 7, "TTL": 60})
    with Stream(api, "/v3/lease/keepalive", body=(b'{"ID":7}' + b" " * 1000) * 1000) as stream:
        assert stream.head()[0] == 200
        assert {stream.message()["result"]["TTL"] for _ in range(1000)} == {"60"}


@pytest.mark.parametrize("text", [create(b"a" * 600_000), b'{"create_request":{"key":"' + b"A" * 1_200_000])
def test_a_request_that_is_too_large_is_refused_before_it_has_ended(api, text):
    with Stream(api) as stream:
        for start in range(0, len(text), 60_000):
            stream.send(text[start : start + 60_000])
        status, error = stream.refusal()
        assert status == 429
        assert "larger than max" in error["message"]


def test_a_compacted_watch(api):
    api.put(b"a", count=5)
    api.do(compact, api.service.member.keyspace, 4)
    with Stream(api) as stream:
        stream.send(create(b"a", start_revision="2"))
        stream.head()
        assert stream.message()["result"]["created"]
        result = stream.message()["result"]
        assert (result["canceled"], result["compact_revision"]) == (True, "4")
        assert "revision" not in result["header"]


def test_no_leader(api):
    with Stream(api, headers=["Grpc-Metadata-hasleader: true"]) as stream, Stream(api) as other:
        for client in (stream, other):
            client.send(create(b"a"))
            client.head()
            client.message()
        api.do(api.service.lose_leader)
        error = stream.message()["error"]
        assert (error["message"], error["grpc_code"]) == ("etcdserver: no leader", 14)
        assert error["http_code"] == 503
        assert stream.chunk() == b""
        api.put(b"a")
        assert other.message()["result"]["events"]
    with Stream(api, headers=["Grpc-Metadata-hasleader: true"]) as late:
        late.send(create(b"a"))
        assert late.head()[0] == 503


def test_the_server_stops(api):
    with Stream(api) as stream:
        stream.send(create(b"a"))
        stream.head()
        stream.message()
        api.do(api.application.stop)
        assert stream.message()["error"]["message"] == "etcdserver: server stopped"


def test_a_method_other_than_post_is_refused(api):
    assert api.get("/v3/watch").status == 501


# Over a WebSocket -----------------------------------------------------------------------------
def talk(api, path, conversation, **options):
    """Runs `conversation(socket)` over a WebSocket to a path; returns its result."""

    async def run():
        async with (
            asyncio.timeout(PATIENCE_SECONDS),
            aiohttp.ClientSession() as session,
            session.ws_connect(f"http://{api.address}{path}", **options) as socket,
        ):
            return await conversation(socket)

    return asyncio.run(run())


async def answer(socket):
    return json.loads(await socket.receive_str())


def test_watches_are_created_and_cancelled_on_an_open_websocket(api):
    async def conversation(socket):
        await socket.send_json({"create_request": {"key": KEY, "watch_id": "7"}})
        assert (await answer(socket))["result"]["created"] is True
        await asyncio.to_thread(api.put, b"key", b"value")
        event = (await answer(socket))["result"]
        assert (event["watch_id"], event["events"][0]["kv"]["value"]) == ("7", VALUE)
        await socket.send_json({"progress_request": {}})
        assert set((await answer(socket))["result"]) == {"header", "watch_id"}
        await socket.send_json({"cancel_request": {"watch_id": "7"}})
        assert (await answer(socket))["result"]["canceled"] is True

    talk(api, "/v3/watch", conversation)
    until(lambda: api.waiting_count() == 0)
    assert api.watches("stream_count") == 0


def test_a_unary_call_is_answered_and_the_connection_ends(api):
    async def conversation(socket):
        await socket.send_bytes(json.dumps({"key": KEY, "value": VALUE}).encode())
        assert (await answer(socket))["header"]["revision"] == "2"
        assert (await socket.receive()).type == aiohttp.WSMsgType.CLOSE
        assert socket.close_code == 1000

    talk(api, "/v3/kv/put", conversation)


def test_a_stopping_member_answers_a_pending_write_on_a_websocket(api):
    async def conversation(socket):
        api.thread.run(api.listener.drain(grace_seconds=0))
        await socket.send_json({"key": KEY})
        assert (await answer(socket))["header"]["revision"] == "2"

    talk(api, "/v3/kv/put", conversation)


def test_errors_come_as_messages(api):
    async def conversation(socket):
        await socket.send_str('{"create_request": nonsense}')
        error = (await answer(socket))["error"]
        assert (error["grpc_code"], error["http_code"]) == (3, 400)
        assert (await socket.receive()).type == aiohttp.WSMsgType.CLOSE

    talk(api, "/v3/watch", conversation)


def test_a_long_response_is_one_message(api):
    api.put(b"key", b"x" * 150_000)

    async def conversation(socket):
        await socket.send_json({"key": KEY})
        return await answer(socket)

    assert len(talk(api, "/v3/kv/range", conversation)["kvs"][0]["value"]) == 200_000


def test_the_token_may_come_as_a_subprotocol(api):
    async def conversation(socket):
        assert socket.protocol == "Bearer"
        await socket.send_json({"key": KEY, "value": VALUE})
        return await answer(socket)

    tokens = api.enable_users("guest")
    root, guest = (talk(api, "/v3/kv/put", conversation, protocols=("Bearer", token)) for token in tokens)
    assert "header" in root
    assert guest["message"] == "etcdserver: permission denied"


def refusal(api, path, **options):
    with pytest.raises(aiohttp.WSServerHandshakeError) as caught:
        talk(api, path, lambda socket: socket.close(), **options)
    return caught.value.status


@pytest.mark.parametrize(
    "path", ["/version", "/nothing", "/v4/watch", "/etcdserverpb.KV/Put", "/config/local/log", "/v3/nothing"]
)
def test_other_paths_refuse_websockets(api, path):
    assert refusal(api, path) == 403


def test_a_page_of_a_foreign_origin_is_refused():
    options = ApiOptions(cors=frozenset(["https://ours.example"]))
    with served(MemoryService(), api=options) as api:
        assert refusal(api, "/v3/watch", origin="https://other.example") == 403
        talk(api, "/v3/watch", lambda socket: socket.close(), origin="https://ours.example")
        talk(api, "/v3/watch", lambda socket: socket.close())


@pytest.mark.parametrize("path", ["/v3/observer/observe", "/v3beta/observer/cut"])
def test_the_observers_operations_refuse_a_foreign_origin_although_cors_allows_all(path):
    with served(MemoryService(), api=ApiOptions(cors=frozenset("*"))) as api:
        assert refusal(api, path, origin="https://other.example") == 403
        talk(api, "/v3/watch", lambda socket: socket.close(), origin="https://other.example")


def test_a_foreign_host_is_refused():
    with served(MemoryService(), api=ApiOptions(host_whitelist=frozenset(["127.0.0.1"]))) as api:
        assert refusal(api, "/v3/watch", headers={"Host": "rebound.example"}) == 403
        talk(api, "/v3/watch", lambda socket: socket.close())
