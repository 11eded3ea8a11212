"""The flags of docs/operating/security.md, from the command line to what each port of a member accepts."""

import asyncio
import http.client
import ssl
from contextlib import closing
from pathlib import Path
from typing import NamedTuple
from urllib.parse import urlsplit

import pytest

from miniraft.server.config.load import load
from miniraft.server.server import start_server
from miniraft.testing.flags import member_flags
from tests.support.certificates import CertificateAuthority
from tests.support.free_ports import free_port
from tests.support.patience import PATIENCE_SECONDS

pytestmark = pytest.mark.real_time


PAGES = {"client": "/version", "peer": "/members", "metrics": "/metrics"}  # by port
ALL_PORTS = set(PAGES)
CLIENT_PORTS = {"client", "metrics"}


class Answer(NamedTuple):
    status: int
    headers: http.client.HTTPMessage
    cipher: str
    has_ticket: bool


class Member:
    """A member in this process, which runs while a request waits for it."""

    def __init__(self, directory, runner):
        self._directory = directory
        self._runner = runner
        # With a fixed peer port, a new member would first wait for calls from an existing cluster.
        self._ports = {"client": free_port(), "peer": 0, "metrics": free_port()}
        self._server = None

    def start(self, *flags, scheme="https", has_http_port=False):
        client, peer, metrics = (f"{scheme}://127.0.0.1:{port}" for port in self._ports.values())
        grpc = f"{scheme}://127.0.0.1:{free_port()}" if has_http_port else client
        own = member_flags("m1", self._directory, grpc, peer)
        if has_http_port:
            own.append(f"--listen-client-http-urls={client}")
        own += [f"--listen-metrics-urls={metrics}", "--unsafe-no-fsync"]
        loaded = load([*own, *flags], {})
        self._server = self._runner.run(start_server(loaded.config))
        self._ports["peer"] = urlsplit(self._server.peer_urls[0]).port

    def stop(self):
        if self._server:
            self._runner.run(self._server.stop(hand_over=False))

    def ask(self, port, path, context=None, body=None, **headers):
        """Sends one request on a new connection. Returns None if the member closes it."""

        def request():
            connection = http.client.HTTPConnection("127.0.0.1", self._ports[port], PATIENCE_SECONDS)
            with closing(connection):
                connection.connect()
                if context:
                    connection.sock = context.wrap_socket(connection.sock)
                connection.request("POST" if body else "GET", path, body, headers)
                with connection.getresponse() as response:
                    cipher = connection.sock.cipher()[0] if context else ""
                    has_ticket = bool(context) and connection.sock.session.has_ticket
                    return Answer(response.status, response.headers, cipher, has_ticket)

        try:
            return self._runner.run(asyncio.to_thread(request))
        except (ssl.SSLError, ConnectionError):
            return None

    def answers(self, certificate, version=ssl.TLSVersion.TLSv1_3, status=200):
        """Returns the answers with this status to a caller with this certificate, by port."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
        context.minimum_version = context.maximum_version = version
        if certificate:
            context.load_cert_chain(certificate.cert_file, certificate.key_file)
        answers = {port: self.ask(port, path, context) for port, path in PAGES.items()}
        return {port: answer for port, answer in answers.items() if answer and answer.status == status}

    def ports_serving(self, certificate, version=ssl.TLSVersion.TLSv1_3):
        return set(self.answers(certificate, version))


@pytest.fixture
def member(tmp_path):
    with asyncio.Runner() as runner:
        member = Member(tmp_path / "data", runner)
        yield member
        member.stop()


@pytest.fixture
def ca(tmp_path):
    return CertificateAuthority(tmp_path / "ca")


def tls_flags(client_ca, peer_ca):
    for prefix, ca in (("--", client_ca), ("--peer-", peer_ca)):
        own = ca.issue("member")
        yield f"{prefix}cert-file={own.cert_file}"
        yield f"{prefix}key-file={own.key_file}"
        yield f"{prefix}trusted-ca-file={ca.cert_file}"


@pytest.mark.parametrize("flags", [(), ("--client-cert-auth", "--peer-client-cert-auth")], ids=["ca", "auth"])
def test_each_port_requires_a_certificate_of_its_own_ca(member, ca, tmp_path, flags):
    peer_ca = CertificateAuthority(tmp_path / "peer-ca", "peers")
    member.start(*tls_flags(ca, peer_ca), *flags)
    assert member.ports_serving(None) == set()
    assert member.ports_serving(ca.issue("caller")) == CLIENT_PORTS
    assert member.ports_serving(peer_ca.issue("caller")) == {"peer"}


def test_each_port_reads_its_own_crl_for_every_handshake(member, ca, tmp_path):
    caller = ca.issue("caller")
    client_crl = Path(ca.revoke(tmp_path / "client.crl", caller))
    peer_crl = Path(ca.revoke(tmp_path / "peer.crl"))
    member.start(*tls_flags(ca, ca), f"--client-crl-file={client_crl}", f"--peer-crl-file={peer_crl}")
    assert member.ports_serving(caller) == {"peer"}
    ca.revoke(client_crl)
    CertificateAuthority(tmp_path / "other", "other").revoke(peer_crl, caller, valid_days=-1)
    assert member.ports_serving(caller) == CLIENT_PORTS, "a list applies whatever its age and signature"
    client_crl.unlink()
    peer_crl.unlink()
    assert member.ports_serving(caller) == set()


@pytest.mark.parametrize("kind", ["cn", "hostname"])
def test_each_port_accepts_only_its_own_allowed_names(member, ca, kind):
    names = (f"--client-cert-allowed-{kind}=app", f"--peer-cert-allowed-{kind}=peer,member,localhost")
    member.start(*tls_flags(ca, ca), *names)
    assert member.ports_serving(ca.issue("app", ("127.0.0.1", "app"))) == CLIENT_PORTS
    assert member.ports_serving(ca.issue("peer", ("127.0.0.1", "peer"))) == {"peer"}
    told_why = member.answers(ca.issue("other", ("127.0.0.1", "other")), status=403)
    assert set(told_why) == {"peer"}


def test_certificates_are_checked_on_a_separate_http_port_and_with_tls_1_2(member, ca, tmp_path):
    revoked = ca.issue("revoked")
    crl = ca.revoke(tmp_path / "crl", revoked)
    rules = (f"crl-file={crl}", "cert-allowed-cn=member,revoked,app")
    flags = [f"--{port}-{rule}" for port in ("client", "peer") for rule in rules]
    member.start(*tls_flags(ca, ca), *flags, has_http_port=True)
    assert member.ports_serving(ca.issue("app"), ssl.TLSVersion.TLSv1_2) == ALL_PORTS
    for refused in (None, revoked, ca.issue("other")):
        assert member.ports_serving(refused, ssl.TLSVersion.TLSv1_2) == set()


def test_an_optional_certificate_is_required_while_authentication_is_off(member, ca):
    member.start(*tls_flags(ca, ca), "--client-cert-auth", "--client-cert-optional")
    assert member.ports_serving(None) == set()
    assert member.ports_serving(ca.issue("caller")) == ALL_PORTS


def test_the_minimum_version_applies_to_all_ports(member, ca):
    caller = ca.issue("caller")
    member.start(*tls_flags(ca, ca), "--tls-min-version=TLS1.3")
    assert member.ports_serving(caller, ssl.TLSVersion.TLSv1_2) == set()
    assert member.ports_serving(caller, ssl.TLSVersion.TLSv1_3) == ALL_PORTS


def test_the_maximum_version_and_the_cipher_suites_apply_to_all_ports(member, ca):
    caller = ca.issue("caller")
    suite = "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256"  # not OpenSSL's first choice
    member.start(*tls_flags(ca, ca), "--tls-max-version=TLS1.2", f"--cipher-suites={suite}")
    assert member.ports_serving(caller, ssl.TLSVersion.TLSv1_3) == set()
    ciphers = {port: answer.cipher for port, answer in member.answers(caller, ssl.TLSVersion.TLSv1_2).items()}
    assert ciphers == dict.fromkeys(ALL_PORTS, "ECDHE-ECDSA-AES128-GCM-SHA256")


def test_no_port_that_requires_certificates_issues_session_tickets(member, ca):
    caller = ca.issue("caller")
    member.start(*tls_flags(ca, ca))
    for version in (ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3):
        tickets = {port: answer.has_ticket for port, answer in member.answers(caller, version).items()}
        assert tickets == dict.fromkeys(ALL_PORTS, False)


def test_the_metrics_port_serves_only_metrics_and_health(member):
    member.start(scheme="http")
    for path in ("/metrics", "/health", "/livez", "/readyz"):
        assert member.ask("metrics", path).status == 200
    for path, body in (("/debug/vars", None), ("/v3/kv/range", '{"key":"YQ=="}')):
        assert member.ask("client", path, body=body).status == 200
        assert member.ask("metrics", path, body=body).status == 404


@pytest.mark.parametrize("has_http_port", [False, True])
def test_the_flags_against_web_pages_apply_to_the_client_port(member, has_http_port):
    site = "http://a.example:80"
    flags = ("--enable-grpc-gateway=false", "--host-whitelist=127.0.0.1", f"--cors={site}")
    member.start(*flags, scheme="http", has_http_port=has_http_port)
    assert member.ask("client", "/v3/kv/put", body='{"key":"YQ=="}').status == 404
    assert member.ask("client", "/version", Host="b.example").status == 421
    for origin, allowed in ((site, site), ("http://b.example:80", None)):
        answer = member.ask("client", "/version", Origin=origin)
        assert answer.headers["Access-Control-Allow-Origin"] == allowed


def test_an_advertised_host_name_is_the_members_own_origin(member):
    member.start("--advertise-client-urls=http://etcd.example:2379", scheme="http")
    for host, status in (("etcd.example:2379", 200), ("rebound.example:2379", 403)):
        assert member.ask("client", "/version", Host=host, Origin=f"http://{host}").status == status
