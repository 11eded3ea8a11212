"""Listen URLs mean what they mean in etcd."""

import socket
import ssl
import urllib.request

import pytest

from miniraft.common.urls import parse_url
from miniraft.server.network.sockets import SocketOptions, accept, bound_url, listen
from miniraft.server.tls.context import TlsOptions
from tests.support.certificates import CertificateAuthority
from tests.support.client_api import served
from tests.support.free_ports import free_port
from tests.support.memory_service import MemoryService
from tests.support.patience import PATIENCE_SECONDS
from tests.support.requirements import needs_linux

pytestmark = pytest.mark.real_time


def listening(url, options=None, beside=()):
    return listen(parse_url(url), options or SocketOptions(), "--flag", map(parse_url, beside))


def connect(host, listener):
    socket.create_connection((host, listener.getsockname()[1]), PATIENCE_SECONDS).close()


@pytest.mark.usefixtures("ipv6")
@pytest.mark.parametrize("host", ["0.0.0.0", "[::]"])
def test_a_wildcard_serves_ipv4_and_ipv6(host):
    url = f"http://{host}:0"
    with listening(url) as listener:
        connect("127.0.0.1", listener)
        connect("::1", listener)
        assert bound_url(parse_url(url), listener) == f"http://{host}:{listener.getsockname()[1]}"


@pytest.mark.parametrize("host", ["0.0.0.0", "[::]"])
def test_a_wildcard_serves_ipv4_on_a_system_without_ipv6(host, monkeypatch):
    monkeypatch.setattr(socket, "has_dualstack_ipv6", lambda: False)
    with listening(f"http://{host}:0") as listener:
        assert listener.family == socket.AF_INET
        connect("127.0.0.1", listener)


@pytest.mark.usefixtures("ipv6")
def test_the_ipv4_wildcard_allows_an_ipv6_url_with_its_port():
    port = free_port()
    urls = [f"http://0.0.0.0:{port}", f"http://[::1]:{port}"]
    with listening(urls[0], beside=urls) as first, listening(urls[1], beside=urls) as second:
        connect("127.0.0.1", first)
        connect("::1", second)


@pytest.mark.usefixtures("ipv6")
def test_an_ipv4_address_in_ipv6_notation():
    with listening("http://[::ffff:127.0.0.1]:0") as listener:
        connect("127.0.0.1", listener)


@needs_linux("the names of the socket options")
def test_an_accepted_connection_gets_the_keepalive_probes_of_etcd():
    with listening("http://127.0.0.1:0") as listener, socket.create_connection(listener.getsockname()):
        listener.settimeout(PATIENCE_SECONDS)
        with accept(listener)[0] as accepted:
            assert accepted.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
            options = (socket.TCP_KEEPIDLE, socket.TCP_KEEPINTVL, socket.TCP_KEEPCNT)
            assert [accepted.getsockopt(socket.IPPROTO_TCP, option) for option in options] == [30, 15, 9]


def test_http_and_https_on_one_port(tmp_path):
    ca = CertificateAuthority(tmp_path)
    server, client = ca.issue("server"), ca.issue("client")
    tls = TlsOptions(
        server.cert_file,
        server.key_file,
        trusted_ca_file=ca.cert_file,
        require_client_certificate=True,
    )
    port = free_port()
    plain, secure = f"http://127.0.0.1:{port}", f"https://127.0.0.1:{port}"
    context = ssl.create_default_context(cafile=ca.cert_file)

    def status(url):
        with urllib.request.urlopen(f"{url}/version", timeout=PATIENCE_SECONDS, context=context) as response:
            return response.status

    with served(MemoryService(), urls=[plain, secure], tls=tls):
        socket.create_connection(("127.0.0.1", port)).close()  # without a first byte
        assert status(plain) == 200
        with pytest.raises(OSError, match=r"(?i)certificate|reset|closed|pipe|EOF"):
            status(secure)
        context.load_cert_chain(client.cert_file, client.key_file)
        assert status(secure) == 200
