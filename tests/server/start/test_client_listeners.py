"""The rules of a start and a stop hold on every listener for clients, and for JSON as for gRPC."""

import asyncio
import socket
import ssl
from contextlib import closing
from urllib.parse import urlsplit

import pytest

from miniraft.api.admission.scheduler import Scheduler
from miniraft.api.metrics.counters import Metrics
from miniraft.client import Client
from miniraft.client.transport.async_sockets import AsyncSocketGrpc
from miniraft.client.transport.certificates import TlsFiles, make_context
from miniraft.client.transport.interfaces import RpcFailure
from miniraft.pb.rpc_pb2 import RangeRequest
from miniraft.server.network.listener import AcceptedConnection
from miniraft.server.start.client_listeners import ClientListeners
from tests.support.auth_client import JsonClient, tls_context
from tests.support.certificates import CertificateAuthority
from tests.support.free_ports import free_port
from tests.support.http2_client import request
from tests.support.http_client import fetch, post
from tests.support.memory_service import MemoryService
from tests.support.patience import PATIENCE_SECONDS
from tests.support.servers import single_config
from tests.support.waiting import eventually

pytestmark = pytest.mark.real_time


BODY = b'{"key":"aw"}'
JSON_FLAGS = ["listen_client_urls", "listen_client_http_urls"]


@pytest.fixture
def address():
    return f"127.0.0.1:{free_port()}"


@pytest.fixture
def in_thread(on_loop):
    """Calls a blocking function while the event loop runs."""
    return lambda *call: on_loop(asyncio.to_thread(*call))


@pytest.fixture
def bind(on_loop, tmp_path, address):
    """Returns the listeners of a member that has `address` in the given flag."""
    bound = []

    def bind(flag):
        bound.append(ClientListeners(single_config(tmp_path, **{flag: (f"http://{address}",)})))
        bound[0].bind()
        return bound[0]

    yield bind
    on_loop(bound[0].stop())


def connect(address):
    return socket.create_connection(("127.0.0.1", urlsplit(f"//{address}").port), PATIENCE_SECONDS)


@pytest.mark.parametrize("flag", JSON_FLAGS)
def test_a_stopping_member_applies_a_pending_json_write(start_member, on_loop, in_thread, address, flag):
    server = start_member(election_timeout_ms=20_000, **{flag: (f"http://{address}",)})

    def finish_write():
        assert idle.recv(1) == b"", "the stop has reached this listener"
        writing.sendall(BODY)
        return writing.recv(1000)

    async def stop():
        _, response = await asyncio.gather(server.stop(), asyncio.to_thread(finish_write))
        return response

    with connect(address) as idle, connect(address) as writing:
        writing.sendall(
            b"POST /v3/kv/put HTTP/1.1\r\nHost: x\r\nExpect: 100-continue\r\nContent-Length: 12\r\n\r\n"
        )
        assert in_thread(writing.recv, 1000).startswith(b"HTTP/1.1 100")
        assert on_loop(stop()).startswith(b"HTTP/1.1 200")


@pytest.mark.parametrize("flag", JSON_FLAGS)
def test_a_json_request_waits_until_the_member_is_ready(bind, on_loop, address, monkeypatch, flag):
    arrived, begin = [], AcceptedConnection.begin
    monkeypatch.setattr(
        AcceptedConnection, "begin", lambda self, data: arrived.append(data) or begin(self, data)
    )

    async def scenario():
        listeners, service = bind(flag), MemoryService()
        await listeners.start(service, Metrics(), print)
        writing = asyncio.create_task(asyncio.to_thread(post, address, "/v3/kv/put", BODY))
        await eventually(lambda: BODY in b"".join(arrived) or writing.done())
        assert service.revision == 1
        listeners.release()
        assert (await writing).status == 200

    on_loop(scenario())


def test_a_viewer_reads_no_keys_until_the_member_is_ready(bind, on_loop):
    listeners = bind("listen_client_urls")
    viewer = AsyncSocketGrpc(TlsFiles((None, None, None), make_context), is_viewer=True)
    message = RangeRequest(key=b"k", serializable=True).SerializeToString()

    def read():
        return on_loop(
            viewer.call(listeners.urls[0], "/etcdserverpb.KV/Range", message, (), PATIENCE_SECONDS)
        )

    on_loop(listeners.start(MemoryService(), Metrics(), print))
    with pytest.raises(RpcFailure, match="no leader"):
        read()
    listeners.release()
    assert read()
    on_loop(viewer.close())


def test_a_process_without_a_member_is_alive_but_not_ready(bind, on_loop, in_thread, address):
    def statuses():
        return [fetch(address, "GET", path).status for path in ("/livez", "/readyz", "/health")]

    listeners = bind("listen_metrics_urls")
    on_loop(listeners.start_monitoring(None, Metrics()))
    assert in_thread(statuses) == [200, 503, 503]
    on_loop(listeners.start_monitoring(MemoryService(), Metrics()))
    assert in_thread(statuses) == [200, 503, 503]
    listeners.release()
    assert in_thread(statuses) == [200, 200, 200]
    assert in_thread(request, address, "/etcdserverpb.KV/Range", [b""]).headers[":status"] == "404"


@pytest.mark.parametrize("flag", [*JSON_FLAGS, "listen_metrics_urls"])
def test_under_overload_a_probe_is_scheduled_and_answered(
    start_member, in_thread, address, monkeypatch, flag
):
    def client(scheduler, caller, *, is_urgent=False):
        urgencies.append(is_urgent)
        return original(scheduler, caller, is_urgent=is_urgent)

    urgencies, original = [], Scheduler.client
    start_member(**{flag: (f"http://{address}",)})
    monkeypatch.setattr(Scheduler, "may_run", lambda _: False)
    monkeypatch.setattr(Scheduler, "client", client)
    assert in_thread(fetch, address, "GET", "/livez").status == 200
    assert urgencies == [False, True], "its input queues like any other, and then it goes first"


@pytest.mark.parametrize("flag", [*JSON_FLAGS, "listen_metrics_urls"])
def test_a_stop_without_a_drain_closes_every_port(start_member, on_loop, address, flag):
    on_loop(start_member(**{flag: (f"http://{address}",)}).stop(hand_over=False))
    with pytest.raises(ConnectionRefusedError), connect(address):
        pass


def test_the_http_listener_takes_a_login_but_no_certificate_as_a_user(
    start_member, in_thread, address, tmp_path
):
    ca = CertificateAuthority(tmp_path / "ca")
    own = ca.issue("member")
    anonymous = ssl.create_default_context(cafile=ca.cert_file)
    root = tls_context(ca.issue("root"), ca.cert_file)
    server = start_member(
        listen_client_http_urls=(f"https://{address}",),
        cert_file=own.cert_file,
        key_file=own.key_file,
        trusted_ca_file=ca.cert_file,
        client_cert_auth=True,
        client_cert_optional=True,
        bcrypt_cost=4,
    )

    def status(context, path, body=b"{}"):
        with closing(JsonClient(address, context)) as client:
            return client.post(f"/v3/{path}", body)[0]

    def scenario():
        login = b'{"name":"root","password":"p"}'
        with pytest.raises((ConnectionError, ssl.SSLError)):
            status(anonymous, "kv/put", BODY)
        with Client(server.client_urls, timeout=PATIENCE_SECONDS) as client:
            assert client.get("k") is None
        assert status(root, "auth/user/add", login) == 200
        assert status(root, "auth/user/grant", b'{"user":"root","role":"root"}') == 200
        assert status(root, "auth/enable") == 200
        assert status(anonymous, "auth/authenticate", login) == 200
        assert status(root, "kv/put", BODY) == status(root, "watch") == 400

    in_thread(scenario)
