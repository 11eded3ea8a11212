"""Requests whose member fails behind a proxy that speaks HTTP/2."""

import pytest

from miniraft.api.grpc import GrpcUnaryCall
from miniraft.client import OutcomeUnknownError
from tests.client.transport.kinds import ALL
from tests.support import proxies
from tests.support.client_api import served
from tests.support.free_ports import free_port
from tests.support.memory_service import MemoryService
from tests.support.patience import PATIENCE_SECONDS

pytestmark = pytest.mark.programs

PROXIES = {
    "haproxy": (proxies.running_haproxy, proxies.haproxy_balancer),
    "nginx": (proxies.running_nginx, proxies.nginx_balancer),
}


@pytest.fixture
def api():
    with served(MemoryService()) as api:
        yield api


@pytest.fixture(params=PROXIES)
def proxy(request, api, tmp_path):
    running, balancer = PROXIES[request.param]
    port = free_port()
    with running(tmp_path, balancer(port, [api.address]), port) as proxy:
        yield proxy


@pytest.fixture(params=ALL)
def client(request, proxy):
    with ALL[request.param](proxy.address, timeout=PATIENCE_SECONDS) as client:
        client.put("earlier", "1")  # HAProxy treats a reused connection differently
        yield client


def lose_next_response(api, monkeypatch):
    def serve_without_connection(call, message):
        monkeypatch.undo()
        for connection in list(api.listener._connections):
            connection.transport.abort()
        call.message_received(message)

    monkeypatch.setattr(GrpcUnaryCall, "message_received", serve_without_connection)


def test_a_write_whose_response_is_lost_is_applied_once(api, client, monkeypatch):
    lose_next_response(api, monkeypatch)
    with pytest.raises(OutcomeUnknownError):
        client.put("a", "1")
    assert client.get("a").version == 1


def test_a_read_whose_response_is_lost_is_sent_again(api, client, monkeypatch):
    lose_next_response(api, monkeypatch)
    assert client.get("earlier").value == b"1"
