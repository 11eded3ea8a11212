"""Mutual TLS, and certificates that change while the client runs."""

import asyncio
import contextlib
import select
import shutil
import socket
import ssl
import struct
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from miniraft.client import AsyncClient, Client, PermissionDeniedError, UnavailableError, get, prefix
from miniraft.client import messages as pb
from miniraft.client.rpcs import LEASE_KEEP_ALIVE
from miniraft.client.transport import async_sockets, certificates, diagnosis, sockets
from miniraft.http.http2.frames import PING_HEAD
from miniraft.testing.etcd import Etcd
from tests.client.clusters import BlockingAsyncClient
from tests.client.relay import Relay
from tests.support.certificates import CertificateAuthority
from tests.support.patience import PATIENCE_SECONDS
from tests.support.server_under_test import PROGRAMS, Tls, running_server
from tests.support.waiting import until

pytestmark = pytest.mark.real_time


@pytest.fixture(scope="module", params=["miniraft", "etcd"])
def server(request, tmp_path_factory):
    """A member that authenticates users by certificate; yields its address and the CA."""
    directory = tmp_path_factory.mktemp(f"tls-{request.param}")
    ca = CertificateAuthority(directory / "pki")
    issued = ca.issue("server")
    tls = Tls(issued.cert_file, issued.key_file, ca.cert_file)
    with running_server(directory / "member", program=PROGRAMS[request.param](), tls=tls) as address:
        yield address, ca


def files(ca, issued):
    return {"cacert": ca.cert_file, "cert": issued.cert_file, "key": issued.key_file}


def replace(target, issued):
    """Like certificate renewal tools: replaces each file atomically, but one after the other."""
    for source, name in ((issued.cert_file, "tls.crt"), (issued.key_file, "tls.key")):
        shutil.copy(source, target / "new")
        (target / "new").replace(target / name)
        time.sleep(0.1)


def test_certificates_change_without_a_restart(server, tmp_path):
    address, ca = server
    root, ann = ca.issue("root"), ca.issue("ann")
    replace(tmp_path, ann)
    options = {"cacert": ca.cert_file, "cert": tmp_path / "tls.crt", "key": tmp_path / "tls.key"}
    with Client(address, **files(ca, root)) as admin, Client(address, **options) as client:
        admin.auth.add_role("reader")
        admin.auth.permit("reader", prefix(""), "READ")
        for user, role in (("root", "root"), ("ann", "reader")):
            admin.auth.add_user(user, None)
            admin.auth.grant_role(user, role)
        admin.auth.enable()
        try:
            with client.watch("a") as watch:
                stream = watch._stream
                with pytest.raises(PermissionDeniedError):
                    client.put("a", "1")
                replace(tmp_path, root)
                deadline = time.monotonic() + PATIENCE_SECONDS
                while True:
                    try:
                        client.put("a", "2")
                        break
                    except PermissionDeniedError:
                        assert time.monotonic() < deadline, "the new certificate is not used"
                        time.sleep(0.1)
                assert watch.next(PATIENCE_SECONDS).text == "2"
                assert watch._stream is stream, "the change broke a connection in use"
        finally:
            admin.auth.disable()
            for user in ("root", "ann"):
                admin.auth.delete_user(user)
            admin.auth.delete_role("reader")


def test_the_asyncio_client_speaks_tls_too(server):
    address, ca = server

    async def main():
        async with AsyncClient(f"https://{address}", **files(ca, ca.issue("bob"))) as client:
            await client.put("b", "1")
            assert (await client.get("b")).text == "1"

    asyncio.run(main())


@pytest.fixture(params=[Client, BlockingAsyncClient])
def error_message(request):
    """Returns the error message of a client that must fail immediately, without waiting for its timeout."""

    def find(endpoints, **options):
        with request.param(endpoints, **options) as client:
            for work in (client.get, lambda key: client.put(key, "1"), lambda key: watch(client, key)):
                with pytest.raises(UnavailableError) as error:
                    work("a")
                assert "gave up after" not in str(error.value)
        return str(error.value)

    return find


def watch(client, key):
    with client.watch(key, start=1):
        pass


def test_a_rejected_certificate_is_reported_immediately(server, error_message, tmp_path):
    """Whichever side rejects it, and with advice."""
    address, ca = server
    other_ca = CertificateAuthority(tmp_path / "other", "another ca")
    eve = other_ca.issue("eve")
    message = error_message(address, **files(other_ca, eve))
    assert f"{address}: the server's certificate is signed by an authority unknown to /" in message
    assert "that signed the server's with cacert=" in message
    message = error_message(address, **files(ca, eve))
    assert f"the server rejects the client certificate {eve.cert_file}" in message
    message = error_message(address, cacert=ca.cert_file)
    assert "asks for a client certificate, and none was given. Give cert= and key=, signed by" in message


def test_a_tls_alert_is_read_even_after_a_connection_reset(tmp_path, monkeypatch):
    """etcd leaves the rest of the handshake unread, which resets the connection."""
    ca, other_ca = (
        CertificateAuthority(tmp_path / "ca"),
        CertificateAuthority(tmp_path / "other", "another ca"),
    )
    issued, eve = ca.issue("server"), other_ca.issue("eve")
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=ca.cert_file)
    context.load_cert_chain(issued.cert_file, issued.key_file)
    context.verify_mode = ssl.CERT_REQUIRED
    gone = threading.Event()

    def refuse():
        connection, _ = listener.accept()
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        with connection, contextlib.suppress(ssl.SSLError):
            context.wrap_socket(connection, server_side=True)
        gone.set()

    ask = diagnosis._ask_health
    monkeypatch.setattr(diagnosis, "_ask_health", lambda *args: gone.wait(PATIENCE_SECONDS) and ask(*args))
    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor(1) as pool:
        pool.submit(refuse)
        url = f"https://127.0.0.1:{listener.getsockname()[1]}"
        cause = diagnosis.diagnose(url, (ca.cert_file, eve.cert_file, eve.key_file), 10.0)
    assert "unknown ca" in cause.text
    assert cause.is_permanent


@pytest.mark.parametrize("has_certificate", [True, False])
def test_a_close_after_the_handshake_may_be_a_restart_or_a_refusal(tmp_path, has_certificate):
    ca = CertificateAuthority(tmp_path)
    issued = ca.issue("server")
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=ca.cert_file)
    context.load_cert_chain(issued.cert_file, issued.key_file)
    context.verify_mode = ssl.CERT_OPTIONAL
    own = (issued.cert_file, issued.key_file) if has_certificate else (None, None)
    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor(1) as pool:
        stopped = pool.submit(lambda: context.wrap_socket(listener.accept()[0], server_side=True).close())
        url = f"https://127.0.0.1:{listener.getsockname()[1]}"
        cause = diagnosis.diagnose(url, (ca.cert_file, *own), PATIENCE_SECONDS)
        stopped.result()
    assert cause.text.startswith("it closed the connection after the TLS handshake. ")
    assert "the member is restarting" in cause.text
    assert (f"{issued.cert_file}, which may be revoked" in cause.text) == has_certificate
    assert not cause.is_permanent


def test_a_wrong_scheme_is_reported_immediately(server, error_message):
    address, ca = server
    assert f"expects https. Write https://{address}" in error_message(f"http://{address}")
    with Etcd() as plain:
        address = plain.endpoint
        message = error_message(f"https://{address}", cacert=ca.cert_file)
        assert f"expects http. Write http://{address}" in message


@pytest.mark.parametrize("kind", [Client, BlockingAsyncClient])
def test_repeated_failures_are_diagnosed_once(kind, monkeypatch):
    """A failing member is not probed again for every call."""
    probes = []

    def diagnose(url, *_):
        probes.append(url)
        return diagnosis.Diagnosis("a planted cause", is_permanent=True)

    monkeypatch.setattr(diagnosis, "diagnose", diagnose)
    monkeypatch.setattr(sockets, "DIAGNOSIS_INTERVAL_SECONDS", PATIENCE_SECONDS)
    monkeypatch.setattr(async_sockets, "DIAGNOSIS_INTERVAL_SECONDS", PATIENCE_SECONDS)
    with Etcd() as plain, kind(f"https://{plain.endpoint}") as client:
        for _ in range(20):
            with pytest.raises(UnavailableError, match="planted cause"):
                client.get("a")
    assert len(probes) == 1


@pytest.mark.parametrize("kind", [Client, BlockingAsyncClient])
def test_a_permanent_failure_of_one_endpoint_fails_over_to_another(server, kind):
    address, _ = server
    with Etcd() as plain:
        for _ in range(8):  # the first endpoint is chosen at random
            with kind([f"http://{address}", plain.endpoint]) as client:
                client.put("a", "1")


def test_the_common_name_is_not_accepted_as_a_host_name(tmp_path):
    """As with Go's verifier, and so with etcdctl."""
    ca = CertificateAuthority(tmp_path)
    named = ca.issue("localhost", hosts=())
    tls = Tls(named.cert_file, named.key_file)
    with (
        running_server(tmp_path, program=PROGRAMS["miniraft"](), tls=tls) as address,
        Client(address.replace("127.0.0.1", "localhost"), cacert=ca.cert_file) as client,
        pytest.raises(UnavailableError, match="not for localhost: it is for no name at all"),
    ):
        client.get("a")


def test_invalid_certificate_files_are_refused_immediately(tmp_path):
    ca = CertificateAuthority(tmp_path)
    one, other = ca.issue("one"), ca.issue("other")
    with pytest.raises(ValueError, match="needs both cert= and key="):
        Client("https://localhost", cert=one.cert_file)
    with pytest.raises(ValueError, match="no certificate with its key"):
        Client("https://localhost", cert=one.cert_file, key=other.key_file)
    with pytest.raises(FileNotFoundError):
        Client("https://localhost", cacert=Path("missing.pem"))


@pytest.mark.parametrize("kind", [Client, BlockingAsyncClient])
def test_the_connections_of_an_old_certificate_are_closed(server, kind, monkeypatch):
    address, ca = server
    monkeypatch.setattr(certificates, "_CHECK_INTERVAL_SECONDS", 0)
    options = files(ca, ca.issue("rotated"))
    with Relay(address) as relay, kind(relay.address, timeout=PATIENCE_SECONDS, **options) as client:
        with client.watch("rotated") as watch:
            for _ in range(4):
                ca.issue("rotated")
                assert client.put("rotated", "").revision == watch.next(PATIENCE_SECONDS).revision
        until(lambda: relay.connections <= 2, lambda: f"{relay.connections} connections")


@pytest.mark.parametrize("kind", [Client, AsyncClient])
def test_a_connection_of_an_old_certificate_is_closed_once_it_is_idle(server, kind, monkeypatch):
    address, ca = server
    monkeypatch.setattr(certificates, "_CHECK_INTERVAL_SECONDS", 0)

    async def main(relay):
        connection = kind(relay.address, timeout=PATIENCE_SECONDS, **files(ca, ca.issue("old")))._connection

        async def wait_for_connections(count):
            await asyncio.to_thread(until, lambda: relay.connections == count, f"{count} connections")

        async with contextlib.AsyncExitStack() as stack:
            stack.push_async_callback(connection.transport.close)
            busy, _, _ = await connection.open(LEASE_KEEP_ALIVE, pb.LeaseKeepAliveRequest(ID=1))
            assert await busy.receive(PATIENCE_SECONDS)
            await connection.perform(get("a"))  # a `Client` now has an idle connection too
            # While this refers to the old connections, garbage collection cannot close them.
            _pools = connection.transport._pools.copy()
            ca.issue("old")
            await connection.perform(get("a"))
            await wait_for_connections(2)
            await busy.finish()
            assert await busy.receive(PATIENCE_SECONDS) is None
            await wait_for_connections(1)

    with Relay(address) as relay:
        asyncio.run(main(relay))


def ping(link):
    link.http.output.append(PING_HEAD + bytes(8))
    link.write()


def test_a_poll_finds_an_event_behind_another_tls_record(server):
    address, ca = server
    with (
        Client(address, timeout=PATIENCE_SECONDS, **files(ca, ca.issue("root"))) as client,
        client.watch("polled") as watch,
    ):
        link = watch._stream._link
        ping(link)
        assert select.select([link._socket], [], [], PATIENCE_SECONDS)[0]
        value = b"x" * 500
        client.put("polled", value)
        until(lambda: len(socket.socket.recv(link._socket, 4096, socket.MSG_PEEK)) > len(value), "the event")
        assert watch.next(timeout=0).value == value


@contextlib.contextmanager
def link_to_a_killed_member(address, options):
    """Yields a connection that was closed without a TLS alert, and then reset. It has noticed neither."""
    with Relay(address) as relay, Client(relay.address, **options) as client, client.watch("quiet") as watch:
        link = watch._stream._link
        relay.disconnect()
        until(lambda: not relay.connections)
        ping(link)
        reset = select.poll()
        reset.register(link._socket, select.POLLHUP)
        assert reset.poll(PATIENCE_SECONDS * 1000)
        yield link


def keeps_its_connection(watch):
    """Polls a watch that has no events."""
    stream = watch._stream
    with pytest.raises(TimeoutError):
        watch.next(timeout=0)
    return watch._stream is stream


@pytest.mark.parametrize("step", [ping, lambda link: link.run_once(0)], ids=["write", "read"])
def test_a_failed_connection_does_not_break_the_others_of_its_thread(server, step):
    """This can fail only with OpenSSL 3.4 or later."""
    address, ca = server
    options = {"timeout": PATIENCE_SECONDS, **files(ca, ca.issue("root"))}
    with (
        Client(address, **options) as client,
        client.watch("quiet") as watch,
        link_to_a_killed_member(address, options) as link,
    ):
        step(link)
        assert keeps_its_connection(watch)


def test_a_thread_recovers_from_a_tls_error_of_another_library(server):
    """This can fail only with OpenSSL 3.4 or later."""
    address, ca = server
    options = {"timeout": PATIENCE_SECONDS, **files(ca, ca.issue("root"))}
    with (
        Client(address, **options) as client,
        client.watch("quiet") as first,
        client.watch("quiet") as second,
        link_to_a_killed_member(address, options) as link,
    ):
        with pytest.raises((ConnectionError, ssl.SSLError)):
            link._socket.send(b"as another library would")
        keeps_its_connection(first)  # the first one to read may have to reconnect
        assert keeps_its_connection(second)


def test_a_diagnosis_does_not_break_the_connections_of_its_thread(server, monkeypatch):
    """Under gevent, the whole program shares that thread. This can fail only with OpenSSL 3.4 or later."""
    address, ca = server
    issued = ca.issue("root")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(issued.cert_file, issued.key_file)
    ask_health = diagnosis._ask_health

    def close_after_the_handshake(listener):
        context.wrap_socket(listener.accept()[0], server_side=True).close()

    def ask_once_it_is_closed(*arguments):
        closing.result(PATIENCE_SECONDS)
        return ask_health(*arguments)

    monkeypatch.setattr(diagnosis, "_ask_health", ask_once_it_is_closed)
    with (
        Client(address, timeout=PATIENCE_SECONDS, **files(ca, issued)) as client,
        client.watch("quiet") as watch,
        ThreadPoolExecutor() as threads,
        socket.create_server(("127.0.0.1", 0)) as listener,
    ):
        listener.settimeout(PATIENCE_SECONDS)
        closing = threads.submit(close_after_the_handshake, listener)
        diagnosis.find_cause(f"https://127.0.0.1:{listener.getsockname()[1]}", (ca.cert_file, None, None))
        assert keeps_its_connection(watch)
