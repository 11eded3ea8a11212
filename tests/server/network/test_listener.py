"""The client listener: addresses, what is served where, pings, graceful shutdown."""

import asyncio
import os
import socket
import time
from pathlib import Path
from urllib.parse import urlsplit

import grpc
import pytest

from miniraft.api.application import ApiOptions, ClientApi, MonitoringApi
from miniraft.api.metrics.counters import Metrics
from miniraft.http.http2 import Http2Settings
from miniraft.pb.health_pb2 import HealthCheckRequest
from miniraft.pb.rpc_pb2 import PutRequest
from miniraft.server.network import connections
from miniraft.server.network.listener import AcceptedConnection, Listener
from miniraft.server.network.sockets import ListenError
from miniraft.server.process import port_holder
from tests.support.client_api import LoopThread, served
from tests.support.http2_client import Connection, framed, request
from tests.support.http_client import fetch
from tests.support.memory_service import MemoryService
from tests.support.patience import PATIENCE_SECONDS
from tests.support.waiting import eventually, run_with_timeout, until

PUT = PutRequest(key=b"k", value=b"v")


def listener(*urls):
    return Listener(ClientApi(MemoryService(), Metrics()), urls)


# Addresses ------------------------------------------------------------------------------------
def test_port_taken_names_url_flag_and_remedy():
    with socket.create_server(("127.0.0.1", 0)) as other:
        url = f"http://127.0.0.1:{other.getsockname()[1]}"
        with pytest.raises(ListenError) as raised:
            listener(url).bind()
    text = str(raised.value)
    assert url in text
    assert "is in use" in text
    assert f"(pid {os.getpid()})" in text
    assert "--listen-client-urls" in text


def test_a_failed_bind_releases_the_ports_already_bound():
    with socket.create_server(("127.0.0.1", 0)) as other:
        taken = other.getsockname()[1]
        with socket.create_server(("127.0.0.1", 0)) as probe:
            free = probe.getsockname()[1]
        with pytest.raises(ListenError):
            listener(f"http://127.0.0.1:{free}", f"http://127.0.0.1:{taken}").bind()
        socket.create_server(("127.0.0.1", free), reuse_port=False).close()


@pytest.mark.parametrize(
    ("url", "text"),
    [
        ("ftp://127.0.0.1:1", "URL scheme must be"),
        ("http://127.0.0.1", "form .host:port."),
        ("http://:2379", "form .host:port."),
        ("http://127.0.0.1:x", "Port could not be cast"),
        ("http://127.0.0.1:1/v3", "must not contain a path"),
        ("unix://", "path of the socket is missing"),
        ("https://127.0.0.1:0", "needs --cert-file and --key-file"),
        ("unixs:///tmp/x.sock", "needs --cert-file and --key-file"),
    ],
)
def test_urls_that_cannot_be_served(url, text):
    with pytest.raises(ListenError, match=text) as raised:
        listener(url)
    assert "--listen-client-urls" in str(raised.value)


def test_unknown_host_and_foreign_address():
    with pytest.raises(ListenError, match=r"host nowhere\.invalid is unknown"):
        listener("http://nowhere.invalid:0").bind()
    with pytest.raises(ListenError, match=r"no interface has the address 203\.0\.113\.1"):
        listener("http://203.0.113.1:0").bind()


def put_at_each(*targets):
    for target in targets:
        with grpc.insecure_channel(target) as channel:
            channel.unary_unary("/etcdserverpb.KV/Put")(PUT.SerializeToString(), timeout=PATIENCE_SECONDS)


@pytest.mark.real_time
def test_several_addresses(tmp_path):
    urls = ["http://127.0.0.1:0", "http://[::]:0", f"unix://{tmp_path}/socket"]
    with served(MemoryService(), urls=urls) as api:
        four, every, path = api.listener.urls
        put_at_each(four[7:], f"127.0.0.1:{every.rpartition(':')[2]}", path)
    assert api.service.revision == 1 + 3


@pytest.mark.usefixtures("ipv6")
def test_ipv6_addresses():
    with served(MemoryService(), urls=["http://127.0.0.1:0", "http://[::1]:0", "http://[::]:0"]) as api:
        _, six, every = api.listener.urls
        assert six.startswith("http://[::1]:")
        put_at_each(six[7:], f"[::1]:{every.rpartition(':')[2]}")
    assert api.service.revision == 1 + 2


@pytest.mark.real_time
def test_a_stale_unix_socket_is_replaced_but_one_in_use_is_not(tmp_path):
    path = tmp_path / "socket"
    with socket.socket(socket.AF_UNIX) as dead:
        dead.bind(str(path))
    with served(MemoryService(), urls=[f"unix://{path}"]):
        with pytest.raises(ListenError, match="another program is listening there"):
            listener(f"unix://{path}").bind()
        with grpc.insecure_channel(f"unix://{path}") as channel:
            channel.unary_unary("/etcdserverpb.KV/Put")(PUT.SerializeToString(), timeout=PATIENCE_SECONDS)
    assert not path.exists()
    path.write_text("not a socket")
    with pytest.raises(ListenError, match="exists and is not a socket"):
        listener(f"unix://{path}").bind()


# What is served where -------------------------------------------------------------------------
@pytest.mark.real_time
def test_grpc_and_http_on_different_listeners():
    service, metrics = MemoryService(), Metrics()
    with (
        served(service, api=ApiOptions(serve_http=False), metrics=metrics) as grpc_api,
        served(service, api=ApiOptions(serve_grpc=False), metrics=metrics) as http_api,
    ):
        grpc_api.call("KV/Put", PUT)
        assert grpc_api.get("/version").status == 404
        assert grpc_api.post("/v3/kv/put", {"key": "YQ=="}).status == 404
        assert http_api.post("/v3/kv/put", {"key": "YQ=="}).status == 200
        refused = request(http_api.address, "/etcdserverpb.KV/Put", [framed(PUT)])
        assert refused.headers[":status"] == "415"
        text = http_api.get("/metrics").text
    labels = 'grpc_method="Put",grpc_service="etcdserverpb.KV",grpc_type="unary"'
    assert f"grpc_server_started_total{{{labels}}} 2\n" in text, "both listeners count together"


@pytest.mark.real_time
def test_a_listener_for_monitoring_serves_nothing_else():
    with LoopThread() as thread:
        monitoring = MonitoringApi(MemoryService(), Metrics())
        monitoring.note_serving()
        serving = Listener(monitoring, ["http://127.0.0.1:0"])
        thread.run(serving.start())
        address = serving.urls[0].removeprefix("http://")
        for path in ("/metrics", "/health", "/livez", "/readyz/non_learner"):
            assert fetch(address, "GET", path).status == 200
        for path in ("/version", "/debug/vars", "/v3/kv/range", "/etcdserverpb.KV/Range"):
            assert fetch(address, "GET", path).status == 404
        thread.run(serving.stop())


@pytest.mark.real_time
def test_a_request_that_blocks_the_loop_is_reported():
    class Slow(MonitoringApi):
        def open_exchange(self, exchange):
            time.sleep(0.15)
            super().open_exchange(exchange)

    reports = []
    with LoopThread() as thread:
        serving = Listener(Slow(MemoryService(), Metrics()), ["http://127.0.0.1:0"])
        serving.on_blocking_request = lambda seconds, request: reports.append((seconds, request))
        thread.run(serving.start())
        assert fetch(serving.urls[0].removeprefix("http://"), "GET", "/livez").status == 200
        until(lambda: reports)
        thread.run(serving.stop())
    seconds, name = reports[0]
    assert seconds >= 0.15
    assert name.startswith("/livez of 127.0.0.1:")


# Pings ----------------------------------------------------------------------------------------
@pytest.mark.real_time
@pytest.mark.parametrize("shortest_gap_ms", [0, 5000])
def test_a_client_that_pings_too_often_gets_a_goaway(monkeypatch, shortest_gap_ms):
    """etcd does the same; five seconds is its default."""
    monkeypatch.setattr(connections, "_CHECK_INTERVAL_SECONDS", 0.01)
    settings = Http2Settings(min_ping_gap_ms=shortest_gap_ms)
    with served(MemoryService(), http2=settings) as api, Connection(api.address) as connection:
        stream = connection.open("/grpc.health.v1.Health/Watch", framed(b""), reads=True)
        connection.until(lambda: connection.answer(stream).body)
        for _ in range(50):
            if connection.goaway:
                break
            connection.ping()
            connection.until(lambda: connection.goaway or not connection.unanswered_pings)
            time.sleep(0.005)
        assert connection.goaway == ("too_many_pings" if shortest_gap_ms else "")


# Start and stop -------------------------------------------------------------------------------
@pytest.mark.real_time
@pytest.mark.parametrize("padding_bytes", [0, 10_000])
def test_a_request_that_arrives_before_the_member_is_ready_is_answered_afterwards(monkeypatch, padding_bytes):
    begun, begin = [], AcceptedConnection.begin
    monkeypatch.setattr(
        AcceptedConnection, "begin", lambda self, data: begun.append(self) or begin(self, data)
    )

    async def scenario():
        holding = listener("http://127.0.0.1:0")
        holding.is_holding = True
        await holding.start()
        reader, writer = await asyncio.open_connection("127.0.0.1", urlsplit(holding.urls[0]).port)
        writer.write(b"GET /version HTTP/1.0\r\npadding: " + b"x" * padding_bytes)
        (connection,) = set(await eventually(lambda: begun))
        assert connection.http is None
        assert connection.transport.is_reading() is (padding_bytes == 0)
        holding.release()
        assert connection.http is not None
        writer.write(b"\r\n\r\n")
        assert b"etcdserver" in await reader.read()
        writer.close()
        await holding.stop()

    run_with_timeout(scenario())


@pytest.mark.real_time
def test_nothing_is_answered_between_bind_and_start():
    with LoopThread() as thread:
        bound = listener("http://127.0.0.1:0")
        thread.call(bound.bind)
        host, port = bound.urls[0].removeprefix("http://").split(":")
        with socket.create_connection((host, int(port)), timeout=0.1) as connection:
            connection.sendall(b"GET /version HTTP/1.1\r\nHost: x\r\n\r\n")
            with pytest.raises(TimeoutError):
                connection.recv(1)
            thread.run(bound.start())
            connection.settimeout(PATIENCE_SECONDS)
            assert connection.recv(100).startswith(b"HTTP/1.1 200")
        thread.run(bound.stop())


@pytest.mark.real_time
@pytest.mark.parametrize("kind", ["gRPC", "JSON"])
def test_stop_lets_requests_finish(kind):
    service = MemoryService()
    service.delay_ms = 100
    with served(service) as api:
        if kind == "gRPC":
            future = api.begin("KV/Put", PUT)
        else:
            connection = api.connect()
            connection.sendall(
                b'POST /v3/kv/put HTTP/1.1\r\nHost: x\r\nContent-Length: 12\r\n\r\n{"key":"aw"}'
            )
        until(lambda: api.waiting_count() == 1)
        api.thread.run(api.listener.stop(grace_seconds=5))
        if kind == "gRPC":
            assert future.result(timeout=PATIENCE_SECONDS).header.revision == 2
        else:
            with connection:
                assert connection.recv(10_000).startswith(b"HTTP/1.1 200")
                assert connection.recv(1) == b""
        with pytest.raises(OSError, match="refused"):
            api.get("/version")


@pytest.mark.real_time
def test_stop_does_not_wait_for_ever(caplog):
    with served(MemoryService()) as api:
        api.service.hold_writes = True
        future = api.begin("KV/Put", PUT)
        until(lambda: api.waiting_count() == 1)
        api.thread.run(api.listener.stop(grace_seconds=0.1))
        assert future.exception().code() == grpc.StatusCode.UNAVAILABLE
        assert api.waiting_count() == 0
    assert "client connections are still busy after 0.1 s" in caplog.text


@pytest.mark.real_time
def test_stop_ends_idle_connections_and_streams_at_once():
    with served(MemoryService()) as api, api.connect() as silent, api.connect() as idle:
        stream = api.responses("Health/Watch", HealthCheckRequest())
        next(stream)
        idle.sendall(b"GET /version HTTP/1.1\r\nHost: x\r\n\r\n")
        assert idle.recv(10_000)
        api.thread.run(api.listener.stop(grace_seconds=60))
        assert (silent.recv(1), idle.recv(1)) == (b"", b"")
        with pytest.raises(grpc.RpcError, match="server stopped"):
            next(stream)


@pytest.mark.real_time
def test_nothing_is_printed(capfd):
    with served(MemoryService()) as api:
        api.get("/version")
    assert capfd.readouterr() == ("", "")


def test_the_holder_of_a_port_is_found_while_it_closes_other_files(monkeypatch):
    listed = Path.iterdir
    monkeypatch.setattr(Path, "iterdir", lambda directory: [directory / "closed", *listed(directory)])
    with socket.create_server(("127.0.0.1", 0)) as taken:
        assert f"(pid {os.getpid()})" in port_holder(taken.getsockname()[1])
