"""A graceful shutdown loses no response behind a proxy that speaks HTTP."""

import contextlib
import json
import ssl
import urllib.request
from concurrent.futures import ThreadPoolExecutor

import grpc
import pytest

from miniraft.http.http2.server import Http2Server
from miniraft.pb.rpc_pb2 import PutRequest, PutResponse
from miniraft.server.network import listener
from miniraft.server.tls.context import TlsOptions
from tests.support import proxies
from tests.support.client_api import served
from tests.support.free_ports import free_port
from tests.support.memory_service import MemoryService
from tests.support.patience import PATIENCE_SECONDS
from tests.support.waiting import until

pytestmark = pytest.mark.programs

PUTS = 60


@pytest.fixture(params=["plaintext", "tls"])
def certificates(request, tmp_path):
    return proxies.make_certificates(tmp_path) if request.param == "tls" else None


def member(certificates):
    if not certificates:
        return served(MemoryService())
    pem = str(certificates / "server.pem")
    tls = TlsOptions(pem, pem, str(certificates / "ca.crt"), require_client_certificate=True)
    return served(MemoryService(), urls=["https://127.0.0.1:0"], tls=tls)


def balancer(name, directory, members, certificates, writer):
    port, addresses = free_port(), [api.address for api in members]
    if name == "haproxy":
        return proxies.running_haproxy(
            directory, proxies.haproxy_balancer(port, addresses, certificates), port
        )
    config = proxies.nginx_balancer(port, addresses, certificates, for_json=writer is json_writer)
    return proxies.running_nginx(directory, config, port)


@contextlib.contextmanager
def grpc_writer(address, certificates):
    """Yields a function that puts a key and returns the revision."""
    if certificates:
        ca, pem = ((certificates / name).read_bytes() for name in ("ca.crt", "client.pem"))
        channel = grpc.secure_channel(address, grpc.ssl_channel_credentials(ca, pem, pem))
    else:
        channel = grpc.insecure_channel(address)
    with channel:
        put = channel.unary_unary(
            "/etcdserverpb.KV/Put", PutRequest.SerializeToString, PutResponse.FromString
        )
        yield lambda: put(PutRequest(key=b"k"), timeout=PATIENCE_SECONDS).header.revision


@contextlib.contextmanager
def json_writer(address, certificates):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    if certificates:
        context.load_verify_locations(certificates / "ca.crt")
        context.load_cert_chain(certificates / "client.pem")
    url = f"{'https' if certificates else 'http'}://{address}/v3/kv/put"

    def put():
        with urllib.request.urlopen(url, b'{"key":"aw=="}', PATIENCE_SECONDS, context=context) as response:
            return int(json.load(response)["header"]["revision"])

    yield put


@pytest.mark.parametrize("pause", ["before-goaway", "after-goaway"])
@pytest.mark.parametrize("writer", [grpc_writer, json_writer])
@pytest.mark.parametrize("name", ["haproxy", "nginx"])
def test_responses_reach_a_proxy_that_reads_them_late(
    tmp_path, monkeypatch, certificates, name, writer, pause
):
    monkeypatch.setattr(listener, "_LINGER_SECONDS", PATIENCE_SECONDS)
    pending, apply = [], MemoryService._apply
    monkeypatch.setattr(MemoryService, "_apply", lambda *write: pending.append(write))
    with (
        member(certificates) as api,
        balancer(name, tmp_path, [api], certificates, writer) as proxy,
        writer(proxy.address, certificates) as put,
        ThreadPoolExecutor(PUTS) as threads,
    ):
        puts = [threads.submit(put) for _ in range(PUTS)]
        until(lambda: len(pending) == PUTS, "all puts to be pending")
        accepted = api.do(list, api.listener._connections)
        connections = [
            connection.http for connection in accepted if connection.latest_path.lower().endswith("/put")
        ]
        if pause == "after-goaway":
            api.thread.run(api.listener.drain(0))
            http2 = [http for http in connections if isinstance(http, Http2Server)]
            until(lambda: all(http.is_closing for http in http2), "the proxy to acknowledge the shutdown")
        with proxy.paused():
            api.thread.run(api.listener.drain(0))
            for write in pending:
                api.do(apply, *write)
            until(lambda: api.do(all, (http.is_over for http in connections)), "the last response")
        assert sorted(future.result() for future in puts) == [*range(2, 2 + PUTS)]


@pytest.mark.parametrize("writer", [grpc_writer, json_writer])
def test_haproxy_skips_a_stopped_member_before_its_health_check_fails(tmp_path, certificates, writer):
    with (
        member(certificates) as stopping,
        member(certificates) as staying,
        balancer("haproxy", tmp_path, [stopping, staying], certificates, writer) as proxy,
        writer(proxy.address, certificates) as put,
    ):
        assert [put(), put()] == [2, 2], "each member has its own keyspace"
        stopping.thread.run(stopping.listener.stop())
        assert [put() for _ in range(4)] == [3, 4, 5, 6]
