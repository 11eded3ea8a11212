"""TLS on the client port: access control, certificate reloading, and stalled handshakes."""

import asyncio
import contextlib
import http.client
import json
import logging
import select
import socket
import ssl
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import grpc
import pytest
import uvloop
from cryptography.hazmat.primitives import serialization

from miniraft.pb.rpc_pb2 import PutRequest, PutResponse
from miniraft.server.network import connections
from miniraft.server.network import listener as listener_module
from miniraft.server.network.listener import Listener, ListenerOptions
from miniraft.server.network.sockets import ListenError
from miniraft.server.tls.context import TlsLimits, TlsOptions, server_context
from miniraft.server.tls.revocations import revoked_now
from tests.support.certificates import CertificateAuthority
from tests.support.client_api import served
from tests.support.descriptors import open_sockets
from tests.support.memory_service import MemoryService
from tests.support.patience import PATIENCE_SECONDS
from tests.support.requirements import needs_linux
from tests.support.waiting import until

URLS = ["https://127.0.0.1:0"]


@pytest.fixture
def ca(tmp_path):
    return CertificateAuthority(tmp_path / "ca")


def files(issued):
    return issued.cert_file, issued.key_file


def served_to_clients_of(ca, **rules):
    """Serves only clients with a certificate issued by `ca`."""
    tls = TlsOptions(
        *files(ca.issue("server")),
        trusted_ca_file=ca.cert_file,
        require_client_certificate=True,
        **rules,
    )
    return served(MemoryService(), urls=URLS, tls=tls)


def secure_channel(url, ca, client=None):
    credentials = grpc.ssl_channel_credentials(
        Path(ca.cert_file).read_bytes(),
        Path(client.key_file).read_bytes() if client else None,
        Path(client.cert_file).read_bytes() if client else None,
    )
    options = [("grpc.use_local_subchannel_pool", 1)]
    return grpc.secure_channel(url.partition("://")[2], credentials, options=options)


def put(channel, timeout=PATIENCE_SECONDS):
    call = channel.unary_unary("/etcdserverpb.KV/Put", response_deserializer=PutResponse.FromString)
    return call(PutRequest(key=b"k", value=b"v").SerializeToString(), timeout=timeout)


def is_accepted(api, ca, client):
    """Whether a client with this certificate is accepted."""
    with secure_channel(api.url, ca, client) as channel:
        try:
            return bool(put(channel))
        except grpc.RpcError:
            return False


def trusts(url, ca):
    """Whether the server's certificate was issued by `ca`."""
    context = ssl.create_default_context(cafile=ca.cert_file)
    try:
        with urllib.request.urlopen(f"{url}/version", context=context, timeout=PATIENCE_SECONDS):
            return True
    except OSError:
        return False


# Access control -------------------------------------------------------------------------------
@pytest.mark.real_time
def test_with_and_without_tls_side_by_side(ca, tmp_path):
    urls = ["http://127.0.0.1:0", "https://127.0.0.1:0", f"unixs://{tmp_path}/socket"]
    tls = TlsOptions(*files(ca.issue("server")))
    with served(MemoryService(), urls=urls, tls=tls) as api:
        plain, secure, path = api.listener.urls
        with grpc.insecure_channel(plain[7:]) as channel:
            assert put(channel).header.revision == 2
        with secure_channel(secure, ca) as channel:
            assert put(channel).header.revision == 3
        credentials = grpc.ssl_channel_credentials(Path(ca.cert_file).read_bytes())
        options = [("grpc.ssl_target_name_override", "localhost")]
        with grpc.secure_channel(path.replace("unixs", "unix"), credentials, options) as channel:
            assert put(channel).header.revision == 4


@pytest.mark.real_time
def test_mutual_tls(ca, tmp_path):
    client, stranger = ca.issue("client"), CertificateAuthority(tmp_path / "b", "others").issue("client")
    with served_to_clients_of(ca) as api:
        assert is_accepted(api, ca, client)
        assert not is_accepted(api, ca, None)
        assert not is_accepted(api, ca, stranger)
        context = ssl.create_default_context(cafile=ca.cert_file)
        context.load_cert_chain(*files(client))
        with urllib.request.urlopen(
            f"{api.url}/version", context=context, timeout=PATIENCE_SECONDS
        ) as answer:
            assert answer.status == 200
        assert api.service.revision == 2


@pytest.mark.real_time
def test_changes_to_the_crl_take_effect_immediately(ca, tmp_path, caplog):
    good, bad = ca.issue("good"), ca.issue("bad")
    crl_file = tmp_path / "crl.pem"
    with served_to_clients_of(ca, crl_file=ca.revoke(crl_file)) as api:
        assert is_accepted(api, ca, good)
        assert is_accepted(api, ca, bad)
        ca.revoke(crl_file, bad, valid_days=-1)  # an expired CRL still applies
        assert is_accepted(api, ca, good)
        assert not is_accepted(api, ca, bad)
        ca.revoke(crl_file, good, encoding=serialization.Encoding.DER)
        assert is_accepted(api, ca, bad)
        assert not is_accepted(api, ca, good)
        crl_file.unlink()
        assert not is_accepted(api, ca, bad), "without the CRL, every client is refused"
    assert "rejected connection on client endpoint: transport: certificate serial" in caplog.text
    assert f"open {crl_file}: no such file or directory" in caplog.text


@pytest.mark.real_time
def test_rejected_connections_are_logged_with_a_readable_reason(ca, tmp_path, caplog):
    caplog.set_level(logging.DEBUG, "miniraft.listener")
    others = CertificateAuthority(tmp_path / "b", "others")
    with served_to_clients_of(ca) as api:
        assert not is_accepted(api, ca, None)
        until(lambda: "endpoint: no certificate was presented, but one is required (from" in caplog.text)
        assert not is_accepted(api, ca, others.issue("client"))
        until(lambda: "endpoint: certificate verification failed: " in caplog.text)
        assert not trusts(api.url, others)
        until(lambda: "does not know the CA of this member's certificate" in caplog.text)
        with api.connect() as connection:
            connection.sendall(b"GET / HTTP/1.1\r\n\r\n")
            until(lambda: "endpoint: an http request was sent to an https port" in caplog.text)
    assert "_ssl.c" not in caplog.text


@pytest.mark.real_time
def test_the_host_name_in_a_clients_certificate_must_be_allowed(ca):
    with served_to_clients_of(ca, allowed_hostnames=("apps.example", "10.1.2.3")) as api:
        for hosts, passes in (
            (("apps.example", "other"), True),
            (("*.example",), True),
            (("10.1.2.3",), True),
            (("127.0.0.1",), False),
            ((), False),
        ):
            assert is_accepted(api, ca, ca.issue("client", hosts)) is passes


@pytest.mark.real_time
def test_versions_and_cipher_suites(ca):
    server = files(ca.issue("server"))

    def negotiated(limits, highest=ssl.TLSVersion.MAXIMUM_SUPPORTED):
        """Returns the negotiated version and cipher suite."""
        context = ssl.create_default_context(cafile=ca.cert_file)
        context.maximum_version = highest
        tls = TlsOptions(*server, limits=limits)
        with served(MemoryService(), urls=URLS, tls=tls) as api:
            with secure_channel(api.url, ca) as channel:
                assert put(channel).header.revision == 2
            with context.wrap_socket(api.connect(), server_hostname="127.0.0.1") as connection:
                return connection.version(), connection.cipher()[0]

    suites = ("TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384", "TLS_RSA_WITH_AES_128_GCM_SHA256")
    assert negotiated(TlsLimits(max_version="TLS1.2", cipher_suites=suites)) == (
        "TLSv1.2",
        "ECDHE-ECDSA-AES256-GCM-SHA384",
    )
    assert negotiated(TlsLimits(cipher_suites=suites))[0] == "TLSv1.3", "the suites of TLS 1.3 are always on"
    assert negotiated(TlsLimits(min_version="TLS1.3"))[0] == "TLSv1.3"
    for limits in (TlsLimits(min_version="TLS1.3"), TlsLimits(cipher_suites=("TLS_AES_128_GCM_SHA256",))):
        with pytest.raises(ssl.SSLError):
            negotiated(limits, highest=ssl.TLSVersion.TLSv1_2)


@pytest.mark.real_time
def test_a_revoked_client_loses_its_open_connection(ca, tmp_path, caplog):
    good, bad = ca.issue("good"), ca.issue("bad")
    crl_file = tmp_path / "crl.pem"
    with (
        served_to_clients_of(ca, crl_file=ca.revoke(crl_file)) as api,
        secure_channel(api.url, ca, good) as kept,
        secure_channel(api.url, ca, bad) as lost,
    ):
        streams = [channel.unary_stream("/grpc.health.v1.Health/Watch")(b"") for channel in (kept, lost)]
        for stream in streams:
            next(stream)
        ca.revoke(crl_file, bad)
        with pytest.raises(grpc.RpcError):
            next(streams[1])
        assert put(kept).header.revision == 2
        assert not streams[0].done()
        streams[0].cancel()
    assert "rejected connection on client endpoint: transport: certificate serial" in caplog.text


def test_an_unreadable_list_closes_no_connection(tmp_path):
    (tmp_path / "half.pem").write_text("-----BEGIN X509 CRL")
    assert revoked_now(str(tmp_path / "half.pem")) == revoked_now(str(tmp_path / "missing")) == frozenset()


# Files ----------------------------------------------------------------------------------------
def replace_files(old, new):
    for name in ("cert_file", "key_file"):
        Path(getattr(new, name)).rename(getattr(old, name))


@pytest.mark.real_time
def test_changed_certificates_are_served_and_open_streams_survive(tmp_path):
    old, new = CertificateAuthority(tmp_path / "old"), CertificateAuthority(tmp_path / "new")
    server = old.issue("server")
    tls = TlsOptions(*files(server))
    with served(MemoryService(), urls=URLS, tls=tls, certificate_check_seconds=0.02) as api:
        with secure_channel(api.url, old) as before:
            stream = before.unary_stream("/grpc.health.v1.Health/Watch")(b"")
            next(stream)
            replace_files(server, new.issue("server"))
            until(lambda: trusts(api.url, new))
            assert not trusts(api.url, old)
            assert put(before).header.revision == 2
            assert not stream.done(), "a stream under the old certificate stays open"
            stream.cancel()
        with secure_channel(api.url, new) as after:
            assert put(after).header.revision == 3


@pytest.mark.real_time
def test_a_broken_certificate_does_not_replace_a_good_one(ca, caplog):
    caplog.set_level(logging.INFO, "miniraft.listener")
    server = ca.issue("server")
    tls = TlsOptions(*files(server))
    with served(MemoryService(), urls=URLS, tls=tls, certificate_check_seconds=0.02) as api:
        Path(server.key_file).write_text("nothing good")
        until(lambda: "changed certificate files are not used" in caplog.text)
        assert server.key_file in caplog.text
        assert trusts(api.url, ca)
        time.sleep(0.1)
        assert caplog.text.count("changed certificate files are not used") == 1, "logged only once"
        replace_files(server, ca.issue("again"))
        until(lambda: "serving with the changed certificate files" in caplog.text)
        assert trusts(api.url, ca)


def refusal(tls):
    """Returns the listener's error message for invalid TLS options."""
    with pytest.raises(ListenError) as raised:
        Listener(None, URLS, tls)
    return str(raised.value)


def test_invalid_files_are_named_in_the_error(ca, tmp_path):
    cert, key = files(ca.issue("server"))
    other = ca.issue("other")
    garbage = tmp_path / "garbage"
    garbage.write_text("garbage")
    missing = refusal(TlsOptions("/nowhere", key))
    assert "/nowhere: no such file" in missing
    assert "correct --cert-file" in missing
    assert f"{other.key_file} is not the key of" in refusal(TlsOptions(cert, other.key_file))
    garbled = refusal(TlsOptions(cert, key, trusted_ca_file=str(garbage)))
    assert f"{garbage} holds no certificate" in garbled
    assert "correct --trusted-ca-file" in garbled


def test_an_encrypted_key_is_refused_with_the_command_to_decrypt_it(ca):
    cert, key = files(ca.issue("server"))
    loaded = serialization.load_pem_private_key(Path(key).read_bytes(), None)
    Path(key).write_bytes(
        loaded.private_bytes(
            serialization.Encoding.PEM,
            serialization.PrivateFormat.PKCS8,
            serialization.BestAvailableEncryption(b"secret"),
        )
    )
    assert f"openssl pkey -in {key}" in refusal(TlsOptions(cert, key))


def test_unknown_cipher_suites_and_versions(ca):
    server = files(ca.issue("server"))
    for limits, text in (
        (TlsLimits(cipher_suites=("NULL",)), 'unexpected TLS cipher suite "NULL"'),
        (TlsLimits(min_version="TLS1.1"), 'unexpected TLS version "TLS1.1"'),
        (TlsLimits("TLS1.3", "TLS1.2"), "is greater than max version"),
    ):
        assert text in refusal(TlsOptions(*server, limits=limits))


# Handshakes that never end (CVE-2026-73500 of etcd) -----------------------------------------------
@pytest.fixture
def api(ca):
    with served(MemoryService(), urls=URLS, tls=TlsOptions(*files(ca.issue("server")))) as api:
        yield api


def client_hello():
    outgoing = ssl.MemoryBIO()
    client = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).wrap_bio(
        ssl.MemoryBIO(), outgoing, server_hostname="localhost"
    )
    with contextlib.suppress(ssl.SSLWantReadError):
        client.do_handshake()
    return outgoing.read()


def is_closed(connection):
    """Whether the server has closed the connection. Discards any data received."""
    while select.select([connection], [], [], 0)[0]:
        try:
            if not connection.recv(4096):
                return True
        except OSError:
            return True
    return False


HELLO = client_hello()
PARTIAL_HANDSHAKES = {"nothing": b"", "half a ClientHello": HELLO[: len(HELLO) // 2], "a ClientHello": HELLO}


@pytest.mark.real_time
@pytest.mark.parametrize("sent", PARTIAL_HANDSHAKES.values(), ids=PARTIAL_HANDSHAKES)
def test_stalled_handshakes_do_not_block_other_clients(api, ca, sent):
    with contextlib.ExitStack() as stack:
        for _ in range(100):
            stack.enter_context(api.connect()).sendall(sent)
        with secure_channel(api.url, ca) as channel:
            put(channel, timeout=listener_module.HANDSHAKE_SECONDS / 2)


@pytest.mark.real_time
@pytest.mark.parametrize(("handshake_seconds", "per_turn"), [(0, 1), (1, 1), (0.001, 10), (1e-6, 64)])
def test_a_turn_begins_as_many_handshakes_as_fit_its_time(ca, handshake_seconds, per_turn):
    tls = TlsOptions(*files(ca.issue("server")))
    listener = Listener(None, URLS, tls, ListenerOptions(handshake_turn_seconds=0.01))
    context, count, begun = listener._tls.context, 2 * per_turn + 1, [0]  # by turn
    context.count_handshake(handshake_seconds)

    def wrap_bio(*arguments, **named):
        begun[-1] += 1
        return type(context).wrap_bio(context, *arguments, **named)

    async def serve():
        await listener.start()
        while sum(begun) < count:
            begun.append(0)
            await asyncio.sleep(0)
        await listener.stop(0)

    context.wrap_bio = wrap_bio
    listener.bind()
    with contextlib.ExitStack() as stack:
        address = ("127.0.0.1", int(listener.urls[0].rpartition(":")[2]))
        for _ in range(count):
            stack.enter_context(socket.create_connection(address)).sendall(HELLO)
        uvloop.run(serve())
    assert max(begun) == per_turn


def test_a_handshake_is_timed(ca):
    context = server_context(TlsOptions(*files(ca.issue("server"))))
    client = ssl.create_default_context(cafile=ca.cert_file)
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    for end in (client.wrap_bio(down, up, server_hostname="localhost"), context.wrap_bio(up, down, True)) * 2:
        assert context.handshake_seconds == 0
        with contextlib.suppress(ssl.SSLWantReadError):
            end.do_handshake()
    assert context.handshake_seconds > 0


@pytest.mark.real_time
@needs_linux("reads the links in /dev/fd")
@pytest.mark.parametrize("sent", PARTIAL_HANDSHAKES.values(), ids=PARTIAL_HANDSHAKES)
def test_stalled_handshakes_time_out(api, ca, sent, monkeypatch):
    with secure_channel(api.url, ca) as channel, contextlib.ExitStack() as stack:
        stream = channel.unary_stream("/grpc.health.v1.Health/Watch")(b"")
        next(stream)
        before = open_sockets()
        monkeypatch.setattr(listener_module, "HANDSHAKE_SECONDS", 0.1)
        silent = [stack.enter_context(api.connect()) for _ in range(10)]
        for connection in silent:
            connection.sendall(sent)
        until(lambda: all(map(is_closed, silent)))
        for connection in silent:
            connection.close()
        until(lambda: open_sockets() <= before)
        put(channel)
        assert not stream.done()
        stream.cancel()


@pytest.mark.real_time
def test_a_slow_handshake_within_the_timeout_is_served(api, ca):
    incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
    context = ssl.create_default_context(cafile=ca.cert_file)
    client = context.wrap_bio(incoming, outgoing, server_hostname="127.0.0.1")
    with api.connect() as connection:
        while True:
            try:
                client.do_handshake()
                break
            except ssl.SSLWantReadError:
                sent = outgoing.read()
                connection.sendall(sent[:100])
                time.sleep(0.05)
                connection.sendall(sent[100:])
                incoming.write(connection.recv(65536))
        client.write(b"GET /version HTTP/1.1\r\nhost: x\r\n\r\n")
        connection.sendall(outgoing.read())
        answer = b""
        while b"etcdserver" not in answer:
            received = connection.recv(65536)
            assert received, answer
            incoming.write(received)
            with contextlib.suppress(ssl.SSLWantReadError):
                while True:
                    answer += client.read(65536)


@pytest.mark.real_time
def test_a_stopping_listener_leaves_no_handshake_behind(api):
    with contextlib.ExitStack() as stack:
        silent = [stack.enter_context(api.connect()) for _ in range(20)]
        for connection in silent[10:]:
            connection.sendall(HELLO)
        api.thread.run(api.listener.stop())
        until(lambda: all(map(is_closed, silent)))


@pytest.mark.real_time
def test_only_clients_with_an_allowed_common_name_are_served(ca):
    with served_to_clients_of(ca, allowed_common_names=("api",)) as api:
        assert is_accepted(api, ca, ca.issue("api"))
        assert not is_accepted(api, ca, ca.issue("other"))


# Stopping -------------------------------------------------------------------------------------
@contextlib.contextmanager
def a_connection(ca):
    """Yields the API and a TLS socket, which reads only when the test does."""
    context = ssl.create_default_context(cafile=ca.cert_file)
    with (
        served(MemoryService(), urls=URLS, tls=TlsOptions(*files(ca.issue("server")))) as api,
        context.wrap_socket(api.connect(), server_hostname="127.0.0.1") as connection,
    ):
        yield api, connection


@pytest.mark.real_time
def test_stop_does_not_wait_for_an_idle_client_to_close(ca, caplog, monkeypatch):
    monkeypatch.setattr(connections, "_MAX_WAIT_MS", 600_000)
    with a_connection(ca) as (api, connection):
        connection.sendall(b"GET /version HTTP/1.1\r\nHost: x\r\n\r\n")
        assert connection.recv(10_000).startswith(b"HTTP/1.1 200")
        api.thread.run(api.listener.stop(grace_seconds=25))  # the event loop would give up after 30 s
    assert "still busy" not in caplog.text


@pytest.mark.real_time
def test_stop_waits_until_a_slow_client_has_its_response(ca):
    with a_connection(ca) as (api, connection), secure_channel(api.url, ca) as channel:
        for number in range(12):
            request = PutRequest(key=b"k%d" % number, value=bytes(1_000_000)).SerializeToString()
            channel.unary_unary("/etcdserverpb.KV/Put")(request, timeout=PATIENCE_SECONDS)
        body = b'{"key":"AA==","range_end":"AA=="}'
        connection.sendall(b"POST /v3/kv/range HTTP/1.1\r\nHost: x\r\nContent-Length: 33\r\n\r\n" + body)
        response = http.client.HTTPResponse(connection)
        response.begin()
        with ThreadPoolExecutor(1) as thread:
            stopped = thread.submit(api.thread.run, api.listener.stop(grace_seconds=PATIENCE_SECONDS))
            parts = []
            while part := response.read(1 << 20):
                parts.append(part)
                time.sleep(0.15)
            stopped.result()
    assert len(json.loads(b"".join(parts))["kvs"]) == 12
