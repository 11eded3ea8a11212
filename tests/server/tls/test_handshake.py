"""Certificates that OpenSSL accepts but CertificateRules refuse."""

import asyncio
import contextlib
import datetime as dt
import socket
import ssl
import threading
import time
from pathlib import Path
from types import SimpleNamespace

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from miniraft.common import der
from miniraft.server.tls import context as tls_context
from miniraft.server.tls.context import TlsOptions, server_context
from miniraft.server.tls.handshake import CertificateRules, HandshakeRefused, enforce_rules
from miniraft.server.tls.reloading import ReloadingContext
from tests.server.tls.in_memory import shake_hands
from tests.support.certificates import CertificateAuthority, Issued
from tests.support.patience import PATIENCE_SECONDS
from tests.support.waiting import eventually, until


@pytest.fixture
def ca(tmp_path):
    return CertificateAuthority(tmp_path / "ca")


@contextlib.contextmanager
def tls_server(ca, rules, highest=ssl.TLSVersion.MAXIMUM_SUPPORTED):
    """Runs a server that sends one byte to each accepted client; yields its address and its refusals."""
    issued = ca.issue("server")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(issued.cert_file, issued.key_file)
    context.load_verify_locations(ca.cert_file)
    context.verify_mode = ssl.CERT_REQUIRED
    context.maximum_version = highest
    enforce_rules(context, rules)
    refused = []

    async def serve(accepted):
        try:
            transport, _ = await loop.connect_accepted_socket(asyncio.Protocol, accepted, ssl=context)
            transport.write(b"x")
        except ssl.SSLError as error:
            refused.append(error)

    async def accept():
        while True:
            accepted, _ = await loop.sock_accept(listener)
            await serve(accepted)

    async def main():
        with contextlib.suppress(asyncio.CancelledError):
            await accept()

    listener = socket.create_server(("127.0.0.1", 0))
    listener.setblocking(False)
    loop = asyncio.new_event_loop()
    serving = loop.create_task(main())
    thread = threading.Thread(target=lambda: loop.run_until_complete(serving), daemon=True)
    thread.start()
    try:
        yield listener.getsockname(), refused
    finally:
        loop.call_soon_threadsafe(serving.cancel)
        thread.join(PATIENCE_SECONDS)
        loop.close()
        listener.close()


def nth_refusal(refused, count):
    """Waits for refusal number `count`, which the server may record after the client has seen it."""
    until(lambda: len(refused) >= count, "a refusal")
    return refused[count - 1]


def call(address, ca, client, session=None, context=None):
    """Returns whether the server accepted the client, and the TLS session for resumption."""
    context = context or client_context(ca, client)
    with socket.create_connection(address, timeout=PATIENCE_SECONDS) as raw:
        try:
            with context.wrap_socket(raw, server_hostname="127.0.0.1", session=session) as connection:
                return connection.recv(1) == b"x", connection.session
        except OSError:
            return False, None


def client_context(ca, client):
    context = ssl.create_default_context(cafile=ca.cert_file)
    context.load_cert_chain(client.cert_file, client.key_file)
    return context


@pytest.mark.real_time
def test_each_rule_must_hold(ca, tmp_path):
    good, wrong = ca.issue("good"), ca.issue("wrong", ("10.0.0.1",))
    for rules in (
        CertificateRules(allowed_common_names=("other", "good")),
        CertificateRules(allowed_hostnames=("127.0.0.1",)),
        CertificateRules(ca.revoke(tmp_path / "crl.pem", wrong)),
    ):
        with tls_server(ca, rules) as (address, refused):
            assert call(address, ca, good)[0]
            assert not call(address, ca, wrong)[0]
            error = nth_refusal(refused, 1)
        assert isinstance(error, HandshakeRefused)
    serial = x509.load_pem_x509_certificate(Path(wrong.cert_file).read_bytes()).serial_number
    assert str(error) == f"transport: certificate serial {serial:x} revoked"


@pytest.mark.real_time
@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
def test_a_revoked_client_cannot_resume_a_session(ca, tmp_path, version):
    client = ca.issue("client")
    crl_file = ca.revoke(tmp_path / "crl.pem")
    with tls_server(ca, CertificateRules(crl_file), version) as (address, refused):
        context = client_context(ca, client)
        is_accepted, session = call(address, ca, client, context=context)
        assert is_accepted
        ca.revoke(tmp_path / "crl.pem", client)
        assert not call(address, ca, client, session, context)[0]
        assert "revoked" in str(nth_refusal(refused, 1))


def contexts(ca, version, client_days):
    own = ca.issue("server")
    issued = ca.issue("client", valid_days=client_days)
    # It trusts no CA, or OpenSSL would add that CA to the chain that it presents.
    client = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    client.check_hostname, client.verify_mode = False, ssl.CERT_NONE
    client.load_cert_chain(issued.cert_file, issued.key_file)
    client.maximum_version = version
    return server_context(TlsOptions(own.cert_file, own.key_file, ca.cert_file, True)), client


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
def test_a_client_with_a_certificate_gets_no_ticket(ca, version):
    client_end, _ = shake_hands(*contexts(ca, version, client_days=30))
    assert not client_end.session.has_ticket


@pytest.mark.parametrize(("client_days", "later_days"), [(30, 31), (5000, 3651)], ids=["own", "authority"])
def test_a_session_is_resumed_by_its_id_only_until_a_certificate_expires(
    ca, monkeypatch, client_days, later_days
):
    server, client = contexts(ca, ssl.TLSVersion.TLSv1_2, client_days)
    first = shake_hands(server, client)
    second = shake_hands(server, client, first[0].session)
    assert second[1].session_reused
    later = SimpleNamespace(time=lambda: time.time() + later_days * 86400)
    monkeypatch.setattr("miniraft.server.tls.handshake.time", later)
    with pytest.raises(HandshakeRefused, match="expired"):
        shake_hands(server, client, first[0].session)


@pytest.mark.real_time
def test_an_intermediate_ca_can_be_revoked(ca, tmp_path):
    """The client presents its own certificate and that of the intermediate CA."""
    intermediate = CertificateAuthority(tmp_path / "intermediate", "intermediate")
    signed = _sign(ca, intermediate)
    Path(intermediate.cert_file).write_bytes(signed)
    client = intermediate.issue("client")
    chain = Path(client.cert_file).read_bytes() + signed
    Path(client.cert_file).write_bytes(chain)
    crl_file = ca.revoke(tmp_path / "crl.pem")
    with tls_server(ca, CertificateRules(crl_file)) as (address, refused):
        assert call(address, ca, client)[0]
        ca.revoke(tmp_path / "crl.pem", Issued(intermediate.cert_file, ""))
        assert not call(address, ca, client)[0]
        assert "revoked" in str(nth_refusal(refused, 1))


@pytest.mark.real_time
def test_every_revocation_list_in_a_file_counts(ca, tmp_path):
    first, second, allowed = (ca.issue(name) for name in ("first", "second", "allowed"))
    lists = [Path(ca.revoke(tmp_path / "one.pem", client)).read_text() for client in (first, second)]
    crl_file = tmp_path / "both.pem"
    crl_file.write_text("# of the old CA\n" + "# of the new CA\n".join(lists))
    with tls_server(ca, CertificateRules(str(crl_file))) as (address, _):
        assert [bool(call(address, ca, client)[0]) for client in (first, second, allowed)] == [
            False,
            False,
            True,
        ]
        crl_file.write_text(lists[0] + lists[1][:100])  # half written
        assert not call(address, ca, allowed)[0]


def _sign(ca, intermediate):
    """The certificate of `intermediate`, signed by `ca`, in PEM."""
    now = dt.datetime.now(dt.UTC)
    return (
        x509.CertificateBuilder()
        .subject_name(intermediate._name)
        .issuer_name(ca._name)
        .public_key(intermediate._key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - dt.timedelta(days=1))
        .not_valid_after(now + dt.timedelta(days=1))
        .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
        .sign(ca._key, hashes.SHA256())
        .public_bytes(serialization.Encoding.PEM)
    )


@pytest.mark.real_time
def test_an_unreadable_crl_refuses_all_clients(ca, tmp_path):
    client, crl_file = ca.issue("client"), tmp_path / "crl.pem"
    crl_file.write_text("-----BEGIN nonsense")
    with tls_server(ca, CertificateRules(str(crl_file))) as (address, refused):
        assert not call(address, ca, client)[0]
        assert "holds no certificate revocation list" in str(nth_refusal(refused, 1))
        crl_file.unlink()
        assert not call(address, ca, client)[0]
        assert str(nth_refusal(refused, 2)).startswith(f"open {crl_file}: no such file or directory")


@pytest.mark.parametrize("has_ca_file", [False, True])
def test_the_systems_cas_are_trusted_only_without_a_ca_file(ca, tmp_path, monkeypatch, has_ca_file):
    public_ca = CertificateAuthority(tmp_path / "public", "public")
    monkeypatch.setenv("SSL_CERT_FILE", public_ca.cert_file)
    own = public_ca.issue("server")
    server = server_context(TlsOptions(own.cert_file, own.key_file))
    caller = tls_context.client_context(TlsOptions(trusted_ca_file=ca.cert_file if has_ca_file else ""))
    with pytest.raises(ssl.SSLCertVerificationError) if has_ca_file else contextlib.nullcontext():
        shake_hands(server, caller)


@pytest.mark.real_time
def test_a_replaced_ca_file_is_loaded_without_a_restart(ca):
    async def reload():
        earlier = reloading.context
        following = asyncio.create_task(reloading.follow_files(0))
        await eventually(lambda: reloading.context is not earlier)
        following.cancel()

    own, client = ca.issue("server"), client_context(ca, ca.issue("client"))
    reloading = ReloadingContext(TlsOptions(own.cert_file, own.key_file, ca.cert_file, True))
    shake_hands(reloading.context, client)
    CertificateAuthority(ca.directory, "the successor of the test ca")
    asyncio.run(reload())
    with pytest.raises(ssl.SSLCertVerificationError):
        shake_hands(reloading.context, client)


def test_the_rules_apply_to_a_certificate_that_cryptography_refuses(ca, tmp_path):
    issued, server_files = ca.issue("app"), ca.issue("server")
    encoded = ssl.PEM_cert_to_DER_cert(Path(issued.cert_file).read_text())
    crl_file = ca.revoke(tmp_path / "crl.pem", issued)
    # `*` is not allowed in a PrintableString.
    signed = der.signed_part(encoded).replace(b"\x0c\x03app", b"\x13\x03a*p")
    signature = der.encode(0x03, b"\0" + ca._key.sign(signed, ec.ECDSA(hashes.SHA256())))
    unusual = der.encode(der.SEQUENCE_TAG, signed + der.encode(*der.members(encoded)[1]) + signature)
    with pytest.raises(ValueError, match="asn1"):
        x509.load_der_x509_certificate(unusual).subject.rfc4514_string()
    Path(issued.cert_file).write_text(ssl.DER_cert_to_PEM_cert(unusual))

    def connect(rules):
        server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        server.load_cert_chain(server_files.cert_file, server_files.key_file)
        server.load_verify_locations(ca.cert_file)
        server.verify_mode = ssl.CERT_REQUIRED
        enforce_rules(server, rules)
        return shake_hands(server, client_context(ca, issued))[1].getpeercert(binary_form=True)

    assert (
        connect(CertificateRules(allowed_common_names=("a*p",), allowed_hostnames=("localhost",))) == unusual
    )
    with pytest.raises(HandshakeRefused, match="is not among"):
        connect(CertificateRules(allowed_common_names=("app",)))
    with pytest.raises(HandshakeRefused, match="revoked"):
        connect(CertificateRules(crl_file))
