"""When a graceful shutdown closes the socket of an HTTP/2 client that does not close it itself."""

import pytest

from miniraft.http.http2 import server
from miniraft.http.http2.frames import PING_ACK_HEAD
from miniraft.pb.rpc_pb2 import PutRequest
from miniraft.server.network import listener
from tests.support.client_api import served
from tests.support.http2_client import Connection, framed
from tests.support.memory_service import MemoryService
from tests.support.patience import PATIENCE_SECONDS
from tests.support.waiting import until

pytestmark = pytest.mark.real_time


PUT = ("/etcdserverpb.KV/Put", framed(PutRequest(key=b"k")))


@pytest.fixture
def api(monkeypatch):
    monkeypatch.setattr(listener, "_LINGER_SECONDS", 10 * PATIENCE_SECONDS)
    monkeypatch.setattr(server, "IDLE_DRAIN_PING_TIMEOUT_MS", 10_000 * PATIENCE_SECONDS)
    with served(MemoryService()) as api:
        yield api


@pytest.fixture
def client(api):
    with Connection(api.address) as client:
        assert client.call(*PUT).grpc_status == 0
        yield client


def acknowledge_shutdown(client):
    client._transport.sendall(PING_ACK_HEAD + server._DRAINING)


def wait_until_closed(api):
    until(lambda: not api.listener._connections, "the connection to be closed")


@pytest.mark.parametrize("request_time", ["before-goaway", "after-goaway"])
def test_the_socket_of_a_busy_client_stays_open_until_the_client_closes_it(
    api, client, monkeypatch, request_time
):
    (accepted,) = api.listener._connections
    pending, apply = [], MemoryService._apply
    monkeypatch.setattr(MemoryService, "_apply", lambda *write: pending.append(write))
    if request_time == "after-goaway":
        api.do(accepted.drain)
    with client:
        client.open(*PUT, end=True)
        until(lambda: pending, "the put to be pending")
        api.do(accepted.drain)
        acknowledge_shutdown(client)
        api.do(apply, *pending[0])
        until(lambda: accepted.http.is_over, "the last response")
        assert not api.do(accepted.transport.is_closing)
    wait_until_closed(api)


def test_the_wait_for_a_busy_client_is_bounded(api, client, monkeypatch):
    monkeypatch.setattr(listener, "_LINGER_SECONDS", 0.01)
    api.thread.run(api.listener.drain(0))
    client.open(*PUT, end=True)
    acknowledge_shutdown(client)
    wait_until_closed(api)


def test_a_shutdown_does_not_wait_for_an_idle_client_to_close(api, client):
    api.thread.run(api.listener.drain(0))
    acknowledge_shutdown(client)
    wait_until_closed(api)
