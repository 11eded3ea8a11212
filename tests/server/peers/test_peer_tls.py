"""TLS between members, and the error messages when it fails."""

import asyncio
import logging
import shutil
import socket
import ssl
from contextlib import nullcontext
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest
from aiohttp import web

from miniraft.member.host import PeerUnreachableError
from miniraft.server.config.assembly import peer_tls
from miniraft.server.config.settings import ServerConfig
from miniraft.server.network.calls import CallError
from miniraft.server.peers import caller_certificate, handshake
from miniraft.server.peers.dialing import (
    CONFIRM,
    CUT,
    DESCRIBE,
    INSTALL_SNAPSHOT,
    MESSAGES,
    PROVE,
    SERVICE,
    dial,
)
from miniraft.server.peers.questions import describe_peer
from miniraft.server.start.self_signed import with_self_signed
from miniraft.server.tls.context import TlsLimits, TlsOptions
from tests.server.peers.helpers import HTTPS, mutual_tls
from tests.support.certificates import CertificateAuthority, Issued
from tests.support.free_ports import free_port
from tests.support.patience import PATIENCE_SECONDS
from tests.support.peer_ends import End, connected, member
from tests.support.server_under_test import running_etcd
from tests.support.waiting import eventually

pytestmark = pytest.mark.real_time


def self_signed(directory):
    """As with --peer-auto-tls."""
    config = ServerConfig(peer_auto_tls=True, listen_peer_urls=(HTTPS,))
    return peer_tls(with_self_signed(config, directory))


async def run_two_peers(directory, tls_one, tls_two, until, url_one=HTTPS, url_two=HTTPS, mutually=True):
    """Runs members 1 and 2 until `until(one, two)` holds."""
    one, two = End(directory / "1", 1, tls=tls_one), End(directory / "2", 2, tls=tls_two)
    await one.start(url_one)
    await two.start(url_two)
    try:
        one.transport.set_members([two.member])
        two.transport.set_members([one.member] if mutually else [])
        await eventually(lambda: until(one, two))
    finally:
        await one.close()
        await two.close()


def both_connected(one, two):
    return connected(one, two) and connected(two, one)


def fails_with(*words):
    """The condition that member 1 has logged a failure with all these words."""

    def condition(one, two):
        assert not connected(one, two)
        return any(all(word in str(line) for word in words) for line in one.log_lines)

    return condition


def test_mutual_tls(tmp_path):
    ca = CertificateAuthority(tmp_path / "ca")
    asyncio.run(run_two_peers(tmp_path, mutual_tls(ca, "one"), mutual_tls(ca, "two"), both_connected))


def test_members_with_self_signed_certificates_do_not_check_each_other(tmp_path):
    tls_one, tls_two = self_signed(tmp_path / "one"), self_signed(tmp_path / "two")
    asyncio.run(run_two_peers(tmp_path, tls_one, tls_two, both_connected))


def test_self_signed_and_other_certificates_do_not_mix(tmp_path):
    ca = CertificateAuthority(tmp_path / "ca")
    tls_one, tls_two = self_signed(tmp_path / "one"), mutual_tls(ca, "two")
    expected = fails_with("--peer-auto-tls uses self-signed ones")
    asyncio.run(run_two_peers(tmp_path, tls_one, tls_two, expected, mutually=False))
    expected = fails_with("O=etcd", "not trusted by")
    asyncio.run(run_two_peers(tmp_path, tls_two, tls_one, expected, mutually=False))


def test_the_error_names_an_untrusted_ca(tmp_path):
    tls_one = mutual_tls(CertificateAuthority(tmp_path / "ca1", "first ca"), "one")
    tls_two = mutual_tls(CertificateAuthority(tmp_path / "ca2", "second ca"), "two")
    expected = fails_with("second ca", "--peer-trusted-ca-file", tls_one.trusted_ca_file)
    asyncio.run(run_two_peers(tmp_path, tls_one, tls_two, expected))


def test_a_certificate_for_another_host_lists_its_names(tmp_path):
    ca = CertificateAuthority(tmp_path / "ca")
    tls_two = mutual_tls(ca, "two", hosts=("10.9.8.7", "two.example"))
    expected = fails_with("DNS:two.example, IP:10.9.8.7", "does not cover the host 127.0.0.1")
    asyncio.run(run_two_peers(tmp_path, mutual_tls(ca, "one"), tls_two, expected))


def test_the_error_for_a_missing_client_certificate_names_the_flag(tmp_path):
    ca = CertificateAuthority(tmp_path / "ca")
    issued = ca.issue("one")
    bare = TlsOptions(issued.cert_file, issued.key_file, ca.cert_file)
    expected = fails_with("does not accept this member's certificate", "--peer-cert-file")
    asyncio.run(run_two_peers(tmp_path, bare, mutual_tls(ca, "two"), expected, mutually=False))


def test_http_to_an_https_peer(tmp_path):
    ca = CertificateAuthority(tmp_path / "ca")

    async def scenario():
        two = End(tmp_path / "2", 2, tls=mutual_tls(ca, "two"))
        await two.start(HTTPS)
        async with End(tmp_path / "1", 1) as one:
            wrong = two.url.replace("https", "http")
            one.transport.set_members([member(2, wrong)])
            await eventually(lambda: one.logged("it may expect TLS"))
        await two.close()

    asyncio.run(scenario())


@pytest.mark.parametrize("scheme", ["http", "https"])
def test_a_peer_that_speaks_only_http1_may_be_a_proxy(tmp_path, scheme):
    tls = mutual_tls(CertificateAuthority(tmp_path / "ca"), "one")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(tls.cert_file, tls.key_file)

    async def scenario():
        runner = web.AppRunner(web.Application())
        await runner.setup()
        await web.TCPSite(runner, "127.0.0.1", 0, ssl_context=context if scheme == "https" else None).start()
        url = f"{scheme}://127.0.0.1:{runner.addresses[0][1]}"
        with pytest.raises(PeerUnreachableError, match=r"a proxy that speaks only HTTP/1\.1"):
            await describe_peer(url, tls, int(PATIENCE_SECONDS * 1000))
        await runner.cleanup()

    asyncio.run(scenario())


def test_https_to_an_http_peer(tmp_path):
    ca = CertificateAuthority(tmp_path / "ca")

    async def scenario():
        async with End(tmp_path / "2", 2) as two:
            wrong = two.url.replace("http", "https")
            with pytest.raises(PeerUnreachableError, match="does not speak TLS"):
                await describe_peer(wrong, mutual_tls(ca, "one"), 3000)

    asyncio.run(scenario())


@pytest.mark.programs
def test_a_member_of_etcd_cannot_be_joined(tmp_path):
    refusal = "etcd cannot talk to miniraft: stop it, and start miniraft on its data directory"
    with running_etcd(tmp_path) as address, pytest.raises(PeerUnreachableError, match=refusal):
        asyncio.run(describe_peer(f"http://{address}", TlsOptions(), 3000))


@pytest.mark.programs
@pytest.mark.parametrize("is_trusted", [True, False])
def test_a_member_of_etcd_with_tls_is_told_from_a_refused_certificate(tmp_path, is_trusted):
    ca, other_ca = (CertificateAuthority(tmp_path / name, name) for name in ("ca", "other"))
    issued, url = ca.issue("etcd"), f"https://127.0.0.1:{free_port()}"
    flags = (
        f"--listen-peer-urls={url}",
        f"--peer-cert-file={issued.cert_file}",
        f"--peer-key-file={issued.key_file}",
        f"--peer-trusted-ca-file={(ca if is_trusted else other_ca).cert_file}",
        "--peer-client-cert-auth",
    )
    with running_etcd(tmp_path, *flags), pytest.raises(PeerUnreachableError) as caught:
        asyncio.run(describe_peer(url, mutual_tls(ca, "one"), 3000))
    assert ("most likely runs etcd" in str(caught.value)) == is_trusted
    assert ("does not accept this member's certificate" in str(caught.value)) != is_trusted


def test_the_common_name_must_be_allowed(tmp_path):
    ca = CertificateAuthority(tmp_path / "ca")
    tls_two = mutual_tls(ca, "two", allowed_common_names=("member",))

    def refused(one, two):
        return one.logged("common name 'one' is not among --peer-cert-allowed-cn=member")

    asyncio.run(run_two_peers(tmp_path, mutual_tls(ca, "one"), tls_two, refused))
    tls_two = mutual_tls(ca, "two", allowed_common_names=("two", "one"))
    asyncio.run(run_two_peers(tmp_path, mutual_tls(ca, "one"), tls_two, both_connected))


def test_a_called_member_must_have_an_allowed_name_too(tmp_path):
    """As in etcd the rule holds for both ends of a connection."""
    ca = CertificateAuthority(tmp_path / "ca")
    strict = mutual_tls(ca, "one", allowed_common_names=("one",))
    expected = fails_with("is not allowed for a member", "common name 'two'", "--peer-cert-allowed-cn=one")
    asyncio.run(run_two_peers(tmp_path, strict, mutual_tls(ca, "two"), expected, mutually=False))
    strict = mutual_tls(ca, "one", allowed_hostnames=("members.example",))
    expected = fails_with("is not allowed for a member", "--peer-cert-allowed-hostname=members.example")
    asyncio.run(run_two_peers(tmp_path, strict, mutual_tls(ca, "two"), expected, mutually=False))


def test_a_member_with_a_revoked_certificate_is_refused(tmp_path, caplog):
    ca = CertificateAuthority(tmp_path / "ca")
    tls_one = mutual_tls(ca, "one")
    crl_file = tmp_path / "crl.pem"
    tls_two = mutual_tls(ca, "two", crl_file=ca.revoke(crl_file))
    asyncio.run(run_two_peers(tmp_path, tls_one, tls_two, both_connected))
    ca.revoke(crl_file, Issued(tls_one.cert_file, tls_one.key_file))

    def refused(one, two):
        has_hint = one.logged("its --peer-crl-file must not list it")
        return has_hint and "transport: certificate serial" in caplog.text and not connected(one, two)

    asyncio.run(run_two_peers(tmp_path, tls_one, tls_two, refused))


@pytest.mark.parametrize("revoked", ["caller", "called"])
def test_an_open_connection_ends_when_either_end_is_revoked(tmp_path, revoked):
    ca = CertificateAuthority(tmp_path / "ca")
    lists = {end: tmp_path / f"{end}.crl" for end in ("caller", "called")}
    tls = {end: mutual_tls(ca, end, crl_file=ca.revoke(lists[end])) for end in lists}
    (other,) = lists.keys() - {revoked}

    async def scenario():
        called = End(tmp_path / "2", 2, tls=tls["called"])
        await called.start(HTTPS)
        connection = await dial(called.url, tls["caller"])
        await connection.ask(SERVICE + DESCRIBE, b"", 3000)
        ca.revoke(lists[other], Issued(tls[revoked].cert_file, tls[revoked].key_file))
        await eventually(connection.transport.is_closing)
        with pytest.raises(PeerUnreachableError):
            await describe_peer(called.url, tls["caller"], 3000)
        await called.close()

    asyncio.run(scenario())


def test_the_crl_is_read_for_every_connection(tmp_path, caplog):
    caplog.set_level(logging.DEBUG, "miniraft.listener")
    ca = CertificateAuthority(tmp_path / "ca")
    tls_one, crl_file = mutual_tls(ca, "one"), tmp_path / "crl.pem"

    async def scenario():
        two = End(tmp_path / "2", 2, tls=mutual_tls(ca, "two", crl_file=ca.revoke(crl_file)))
        await two.start(HTTPS)
        await describe_peer(two.url, tls_one, 3000)
        ca.revoke(crl_file, Issued(tls_one.cert_file, tls_one.key_file))
        with pytest.raises(PeerUnreachableError):
            await describe_peer(two.url, tls_one, 3000)
        ca.revoke(crl_file)
        await describe_peer(two.url, tls_one, 3000)
        crl_file.unlink()
        with pytest.raises(PeerUnreachableError):
            await describe_peer(two.url, tls_one, 3000)
        assert f"open {crl_file}: no such file or directory" in caplog.text
        await two.close()

    asyncio.run(scenario())


AES128, AES256 = (f"TLS_ECDHE_ECDSA_WITH_AES_{size}" for size in ("128_GCM_SHA256", "256_GCM_SHA384"))


@pytest.mark.parametrize(
    ("limits_one", "limits_two", "agreed"),
    [
        (TlsLimits(), TlsLimits("TLS1.3"), "TLSv1.3"),
        (
            TlsLimits(),
            TlsLimits(max_version="TLS1.2", cipher_suites=(AES256,)),
            "ECDHE-ECDSA-AES256-GCM-SHA384",
        ),
        (
            TlsLimits(max_version="TLS1.2", cipher_suites=(AES128,)),
            TlsLimits(),
            "ECDHE-ECDSA-AES128-GCM-SHA256",
        ),
        (TlsLimits(max_version="TLS1.2"), TlsLimits("TLS1.3"), None),
        (TlsLimits("TLS1.3"), TlsLimits(max_version="TLS1.2"), None),
        (
            TlsLimits(max_version="TLS1.2", cipher_suites=(AES128,)),
            TlsLimits(max_version="TLS1.2", cipher_suites=(AES256,)),
            None,
        ),
    ],
)
def test_version_and_cipher_suite_limits_apply_at_both_ends(tmp_path, caplog, limits_one, limits_two, agreed):
    ca = CertificateAuthority(tmp_path / "ca")
    tls_one, tls_two = mutual_tls(ca, "one", limits=limits_one), mutual_tls(ca, "two", limits=limits_two)

    async def scenario():
        two = End(tmp_path / "2", 2, tls=tls_two)
        await two.start(HTTPS)
        if agreed is None:
            with pytest.raises((ssl.SSLError, ConnectionError)):
                await dial(two.url, tls_one)
            await eventually(lambda: "rejected connection on peer endpoint" in caplog.text)
            with pytest.raises(PeerUnreachableError, match="of the two members overlap"):
                await describe_peer(two.url, tls_one, 3000)
        else:
            connection = await dial(two.url, tls_one)
            tls = connection.transport.get_extra_info("ssl_object")
            assert agreed in (tls.version(), tls.cipher()[0])
            connection.close()
        await two.close()

    asyncio.run(scenario())


def test_the_host_name_must_be_allowed(tmp_path):
    ca = CertificateAuthority(tmp_path / "ca")
    tls_two = mutual_tls(ca, "two", allowed_hostnames=("members.example",))

    def refused(one, two):
        return one.logged("--peer-cert-allowed-hostname=members.example")

    asyncio.run(run_two_peers(tmp_path, mutual_tls(ca, "one"), tls_two, refused))
    hosts = ("127.0.0.1", "members.example")
    tls_one = mutual_tls(ca, "one", hosts=hosts)
    tls_two = mutual_tls(ca, "two", hosts=hosts, allowed_hostnames=("members.example",))
    asyncio.run(run_two_peers(tmp_path, tls_one, tls_two, both_connected))


def test_the_caller_must_come_from_an_address_its_certificate_names(tmp_path):
    ca = CertificateAuthority(tmp_path / "ca")
    elsewhere = ca.issue("elsewhere", ("10.1.2.3",))
    outgoing = {"client_cert_file": elsewhere.cert_file, "client_key_file": elsewhere.key_file}
    tls_one = mutual_tls(ca, "one", **outgoing)

    def refused(one, two):
        return one.logged("peer IP 127.0.0.1")

    asyncio.run(run_two_peers(tmp_path, tls_one, mutual_tls(ca, "two"), refused))
    lenient = mutual_tls(ca, "two", checks_source=False)
    asyncio.run(run_two_peers(tmp_path, tls_one, lenient, both_connected))


def test_renewed_certificates_are_used_without_a_restart(tmp_path, caplog):
    caplog.set_level(logging.INFO, "miniraft.listener")
    old, new = (
        CertificateAuthority(tmp_path / "old", "old ca"),
        CertificateAuthority(tmp_path / "new", "new ca"),
    )
    tls_two = mutual_tls(old, "two")

    async def scenario():
        two = End(tmp_path / "2", 2, tls=tls_two)
        await two.start(HTTPS, certificate_check_seconds=0.01)
        await describe_peer(two.url, mutual_tls(old, "one"), 3000)
        renewed = new.issue("two")
        files = (
            (renewed.cert_file, tls_two.cert_file),
            (renewed.key_file, tls_two.key_file),
            (new.cert_file, old.cert_file),
        )
        for source, target in files:
            shutil.copyfile(source, target)
        await eventually(lambda: "serving with the changed certificate files" in caplog.text)
        reply = await describe_peer(two.url, mutual_tls(new, "one"), 3000)
        assert reply.member_name == "m2"
        await two.close()

    asyncio.run(scenario())


def test_a_caller_without_an_allowed_name_is_refused_every_call_except_prove(tmp_path):
    ca = CertificateAuthority(tmp_path / "ca")

    async def scenario():
        one = End(tmp_path / "1", 1, tls=mutual_tls(ca, "one", allowed_common_names=("one",)))
        await one.start(HTTPS)
        connection = await dial(one.url, mutual_tls(ca, "other"))
        timeout_ms = int(PATIENCE_SECONDS * 1000)
        try:
            for method in (DESCRIBE, CONFIRM, CUT, MESSAGES, INSTALL_SNAPSHOT):
                with pytest.raises(CallError, match="--peer-cert-allowed-cn"):
                    await connection.ask(SERVICE + method, b"", timeout_ms)
            await connection.ask(SERVICE + PROVE, b"", timeout_ms)
            one.server.stop()
            with pytest.raises(CallError, match="still finding its cluster"):
                await connection.ask(SERVICE + MESSAGES, b"", timeout_ms)
            assert one.early_calls == [], "it cannot keep a cluster from being formed either"
        finally:
            connection.transport.abort()
            await one.close()

    asyncio.run(scenario())


@pytest.mark.parametrize(
    ("names", "is_accepted"),
    [
        ((), True),
        (("127.0.0.1",), True),
        (("there.test", "here.test"), True),
        (("*.reverse.test",), True),
        (("known.test",), True),
        (("127.0.0.2",), False),
        (("there.test",), False),
        (("*.other.test",), False),
    ],
)
def test_a_callers_address_is_matched_by_dns_in_both_directions(tmp_path, monkeypatch, names, is_accepted):
    async def addresses_of(name):
        return [("127.0.0.1" if name == "here.test" else "127.0.0.2", socket.AF_INET)]

    monkeypatch.setattr(caller_certificate, "addresses_of", addresses_of)
    monkeypatch.setattr(caller_certificate, "name_of", AsyncMock(return_value="a.reverse.test"))
    pem = Path(CertificateAuthority(tmp_path).issue("caller", names).cert_file).read_text()
    caller = Mock(host="127.0.0.1", certificate=ssl.PEM_cert_to_DER_cert(pem))
    with nullcontext() if is_accepted else pytest.raises(handshake.PeerRefusal, match="is not covered"):
        asyncio.run(caller_certificate.check_certificate(TlsOptions(), caller, ["known.test"]))
    asyncio.run(caller_certificate.check_certificate(TlsOptions(checks_source=False), caller))
