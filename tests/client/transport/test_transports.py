"""One suite for all transports: those of `Client` and `AsyncClient`, and grpcio under each."""

import asyncio
import gc
import hashlib
import io
import os
import socket
import ssl
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from unittest.mock import Mock

import pytest

from miniraft.client import AsyncClient, Client, ClosedError, OutcomeUnknownError, UnavailableError, prefix
from miniraft.client.transport import endpoints, sockets
from miniraft.client.transport.certificates import TlsFiles, make_context
from miniraft.client.transport.interfaces import RpcFailure
from miniraft.client.transport.proxies import proxy_for
from tests.client.relay import Relay
from tests.client.transport.kinds import ALL, OWN
from tests.support.certificate_forms import Maker, direct
from tests.support.certificates import CertificateAuthority
from tests.support.free_ports import free_port
from tests.support.narrow_faults import patch_in_this_thread
from tests.support.patience import PATIENCE_SECONDS
from tests.support.resolver import Resolver
from tests.support.server_under_test import FAST_ELECTION, PROGRAMS, Tls, running_server
from tests.support.waiting import eventually, until

ESTABLISHED = b"HTTP/1.1 200 Connection established\r\n\r\n"


@pytest.fixture(params=ALL)
def connect(request):
    return partial(ALL[request.param], timeout=PATIENCE_SECONDS)


@pytest.fixture(params=OWN)
def connect_own(request):
    return partial(OWN[request.param], timeout=PATIENCE_SECONDS)


@pytest.fixture(autouse=True)
def no_proxy_variables(monkeypatch):
    for name in list(os.environ):
        if name.lower().endswith("_proxy"):
            monkeypatch.delenv(name)
    monkeypatch.setattr(endpoints, "_proxied", set())


@pytest.fixture(scope="module")
def plain(tmp_path_factory):
    with running_server(
        tmp_path_factory.mktemp("plain"), *FAST_ELECTION, program=PROGRAMS["miniraft"]()
    ) as address:
        yield address


@pytest.fixture(scope="module")
def secure(tmp_path_factory):
    """A member that requires client certificates: its address, and the files of a client."""
    directory = tmp_path_factory.mktemp("secure")
    ca = CertificateAuthority(directory)
    own, ann = ca.issue("server", hosts=("127.0.0.1", "member.test")), ca.issue("ann")
    tls = Tls(own.cert_file, own.key_file, ca.cert_file)
    with running_server(directory, *FAST_ELECTION, program=PROGRAMS["miniraft"](), tls=tls) as address:
        yield address, {"cacert": ca.cert_file, "cert": ann.cert_file, "key": ann.key_file}


# Calls and streams --------------------------------------------------------------------------
@pytest.mark.real_time
def test_large_messages_and_streams(connect, plain):
    value = os.urandom(1024 * 1024)
    with connect(plain) as client, client.watch(prefix("big/")) as watch:
        for n in range(5):
            client.put(f"big/{n}", value)
        assert [watch.next(PATIENCE_SECONDS).value == value for _ in range(5)] == [True] * 5
        assert len(client.get_range(prefix("big/"))) == 5
        client.delete(prefix("big/"))
        with client.maintenance.snapshot() as chunks:
            assert sum(map(len, iter(chunks.next, None))) % 512 == 32
            assert chunks.next() is None


@pytest.mark.real_time
def test_a_write_that_was_not_sent_goes_to_the_next_member(connect, plain):
    with connect([f"127.0.0.1:{free_port()}", plain]) as client:
        client._connection.endpoints._index = 0
        assert client.put("a", "1").revision


@pytest.mark.real_time
def test_a_write_to_a_member_that_never_greets_counts_as_not_sent(connect):
    with (
        socket.create_server(("127.0.0.1", 0)) as silent,
        connect(f"127.0.0.1:{silent.getsockname()[1]}", timeout=0.2) as client,
        pytest.raises(UnavailableError, match="no connection within"),
    ):
        client.put("a", "1")


@pytest.mark.real_time
def test_a_refused_connection_is_named(connect):
    with (
        connect(f"127.0.0.1:{free_port()}") as client,
        pytest.raises(UnavailableError, match="onnection refused"),
    ):
        client.within(PATIENCE_SECONDS, wait_for_ready=False).put("a", "1")


@pytest.mark.real_time
def test_a_write_whose_response_is_lost_is_not_repeated(connect, plain):
    with (
        Relay(plain) as relay,
        connect(relay.address) as client,
        Client(plain) as other,
        ThreadPoolExecutor() as pool,
    ):
        client.delete("once")
        relay.passing.clear()
        writing = pool.submit(client.put, "once", "1")
        until(lambda: other.get("once"))
        relay.disconnect()
        relay.passing.set()
        assert isinstance(writing.exception(PATIENCE_SECONDS), OutcomeUnknownError)
        assert client.get("once").version == 1


@pytest.mark.real_time
def test_a_write_in_progress_is_not_repeated_by_a_forked_child(plain, monkeypatch):
    def become_child(*_):
        monkeypatch.setattr(sockets, "os", Mock(getpid=lambda: 0))

    with Client(plain, timeout=PATIENCE_SECONDS) as client:
        monkeypatch.setattr(sockets._Call, "call_ended", become_child)
        with pytest.raises(OutcomeUnknownError, match="belongs to the parent"):
            client.put("a", "1")


@pytest.mark.real_time
def test_a_connection_that_is_interrupted_while_it_reads_is_replaced(plain, monkeypatch):
    with Relay(plain) as relay, Client(relay.address, timeout=PATIENCE_SECONDS) as client:
        chunks = client.maintenance.snapshot(serializable=True)
        with monkeypatch.context() as patch:
            patch.setattr(sockets._Call, "data_received", Mock(side_effect=KeyboardInterrupt))
            with pytest.raises(KeyboardInterrupt):
                chunks.next()
        until(lambda: not relay.connections)
        snapshot = b"".join(chunks)
        assert hashlib.sha256(snapshot[:-32]).digest() == snapshot[-32:]


@pytest.mark.real_time
def test_a_signal_handler_may_close_the_client_while_its_thread_uses_a_connection(plain, monkeypatch):
    with Client(plain, timeout=PATIENCE_SECONDS) as client, client.watch("quiet") as watch:
        monkeypatch.setattr(watch._stream._link, "write", client.close)
        with pytest.raises(ClosedError):
            watch.next(PATIENCE_SECONDS)


@pytest.mark.real_time
def test_a_watch_that_is_only_polled_resumes_after_failed_attempts(connect, plain):
    def poll():
        try:
            return watch.next(0)
        except TimeoutError:
            return None

    with (
        Relay(plain) as relay,
        connect([relay.address, f"127.0.0.1:{free_port()}"]) as client,
        client.watch("polled") as watch,
    ):
        relay.disconnect()
        client.idempotent().put("polled", "1")
        assert until(poll).text == "1"


@pytest.mark.real_time
def test_closing_ends_calls_streams_and_connections(connect, plain):
    with Relay(plain) as relay, Client(plain) as other, ThreadPoolExecutor() as pool:
        with connect(relay.address) as client:
            watch = client.watch("quiet").__enter__()
            client.delete("closing")
            relay.passing.clear()
            waiting = [pool.submit(watch.next), pool.submit(client.put, "closing", "1")]
            until(lambda: other.get("closing"))
        assert [type(future.exception(PATIENCE_SECONDS)) for future in waiting] == [ClosedError] * 2
        with pytest.raises(ClosedError):
            client.get("a")
        relay.passing.set()
        until(lambda: not relay.connections)


@pytest.mark.real_time
def test_a_name_lookup_outlasts_neither_the_timeout_nor_the_client(connect_own, plain, monkeypatch):
    resolver, answering = Resolver(monkeypatch), threading.Event()
    resolver.hosts["member.test"] = ["127.0.0.1"]
    resolver.before_answer = answering.wait
    address = plain.replace("127.0.0.1", "member.test")
    try:
        with connect_own(address) as client, ThreadPoolExecutor() as pool:
            for _ in range(3):
                with pytest.raises(UnavailableError, match="no connection within"):
                    client.within(0.05).put("a", "1")
            assert until(lambda: resolver.asked) == ["member.test"], "later calls wait for the same lookup"
            with connect_own(address) as closing:
                waiting = pool.submit(closing.get, "a")
                until(lambda: len(resolver.asked) == 2)
            assert isinstance(waiting.exception(PATIENCE_SECONDS), ClosedError)
            answering.set()
            assert client.put("a", "1").revision
    finally:
        answering.set()


@pytest.mark.real_time
def test_closing_ends_an_unlimited_wait_for_a_connection(monkeypatch):
    resolver, answering = Resolver(monkeypatch), threading.Event()
    resolver.before_answer = answering.wait
    transport = sockets.SocketGrpc(TlsFiles((None, None, None), make_context), first_attempt_share=1)
    stream = transport.open("http://member.test:2379", "/any", ())
    with ThreadPoolExecutor() as pool:
        try:
            waiting = pool.submit(asyncio.run, stream.receive(None))
            until(lambda: resolver.asked and transport.connecting)
            asyncio.run(transport.close())
            assert str(waiting.exception(PATIENCE_SECONDS)) == "the client was closed"
        finally:
            answering.set()


@pytest.mark.real_time
def test_an_async_client_that_nobody_closes_leaves_no_connection(plain):
    async def main(relay):
        await AsyncClient(relay.address).get("a")
        gc.collect()
        await asyncio.to_thread(until, lambda: not relay.connections)

    with Relay(plain) as relay:
        asyncio.run(main(relay))


@pytest.mark.real_time
def test_grpcio_closes_a_replaced_connection_after_its_stream_has_failed(plain, request):
    async def main(relay):
        async with AsyncClient(relay.address, transport="grpcio") as client:
            transport, endpoint = client._connection.transport, client.endpoints[0]
            with pytest.raises(RpcFailure):
                await transport.open(endpoint, "/unknown/Method", ()).receive(PATIENCE_SECONDS)
            assert relay.connections
            transport.reconnect(endpoint)
            await eventually(lambda: not relay.connections)

    gc.disable()  # an idle program may not collect for a long time
    request.addfinalizer(gc.enable)
    with Relay(plain) as relay:
        asyncio.run(main(relay))


@pytest.mark.real_time
def test_an_async_client_works_in_several_event_loops(plain):
    client = AsyncClient(plain, timeout=PATIENCE_SECONDS)
    with asyncio.Runner() as first, asyncio.Runner() as second:
        first.run(client.put("loops", "1"))
        assert second.run(client.get("loops")).text == "1"
        second.run(client.close())
        first.run(client.close())


@pytest.mark.real_time
def test_a_forked_child_shares_neither_sockets_nor_threads_with_its_parent(plain):
    program = """if True:
        import asyncio, os, socket, sys, threading
        from miniraft.client import AsyncClient, Client
        from miniraft.client.runtime import threads

        def create_connection(*arguments, original=socket.create_connection):
            connections.append(original(*arguments))
            return connections[-1]

        def fork_and_block(gate, timeout, original=threads._block):  # as a signal handler might
            threads._block = original
            if os.fork() == 0:
                assert gate.acquire(blocking=False), "it would wait for a thread of its parent"
                assert not any(connection.getpeername() for connection in connections)
                asyncio.run(write_and_close())
                with client.lease(600) as own:
                    assert own._renewer is not lease._renewer
                os._exit(0)
            assert os.wait()[1] == 0

        async def write_and_close():
            await async_client.put("forked", "child")
            await async_client.close()

        connections, socket.create_connection = [], create_connection
        async_client = AsyncClient(sys.argv[1], timeout=60)
        with Client(sys.argv[1], timeout=60) as client, asyncio.Runner() as loop:
            with client.lease(600) as lease:
                loop.run(async_client.get("a"))
            for thread in set(threading.enumerate()) - {threading.main_thread()}:
                thread.join()
            connections = [connection for connection in connections if connection.fileno() >= 0]
            threads._block = fork_and_block
            threads.Threads().run(threads.ThreadEvent().wait())
            print(loop.run(async_client.get("forked")).text, client.get("forked").text, len(connections))
    """
    done = subprocess.run([sys.executable, "-c", program, plain], capture_output=True, text=True, check=False)
    assert done.stdout == "child child 2\n", done.stderr


@pytest.mark.real_time
def test_grpcio_in_a_forked_child_raises_instead_of_hanging(plain):
    program = """if True:
        import os, sys
        from miniraft.client import Client, ClosedError

        with Client(sys.argv[1], transport="grpcio", timeout=60) as client:
            client.put("a", "parent")
            if os.fork() == 0:
                try:
                    client.get("a")
                except ClosedError as error:
                    print(error, flush=True)
                client.close()
                os._exit(0)
            assert os.wait()[1] == 0
            print(client.get("a").text)
    """
    done = subprocess.run([sys.executable, "-c", program, plain], capture_output=True, text=True, check=True)
    assert done.stdout.startswith("grpcio belongs to the parent process")
    assert done.stdout.endswith("\nparent\n")


# Proxies ------------------------------------------------------------------------------------
@pytest.fixture
def only_through_a_proxy():
    """An endpoint that refuses connections. It is this machine, in a form that is not exempt from proxies."""
    return f"[::ffff:127.0.0.1]:{free_port()}"


@pytest.mark.real_time
def test_a_member_behind_a_proxy(connect, plain, only_through_a_proxy, monkeypatch):
    with Relay(plain, ESTABLISHED) as proxy:
        monkeypatch.setenv("https_proxy", f"http://ann:s%40cret@{proxy.address}")
        with connect(only_through_a_proxy) as client, client.watch("proxied") as watch:
            client.put("proxied", "1")
            assert watch.next(PATIENCE_SECONDS).text == "1"
    for head in proxy.requests:
        assert head.startswith(f"CONNECT {only_through_a_proxy} HTTP/1.")
        assert "Basic YW5uOnNAY3JldA==\r\n" in head


@pytest.mark.real_time
def test_tls_through_a_proxy_which_resolves_the_name(connect_own, secure, monkeypatch):
    address, files = secure
    Resolver(monkeypatch)
    with Relay(address, ESTABLISHED) as proxy:
        monkeypatch.setenv("HTTPS_PROXY", proxy.address)
        with connect_own("member.test:2379", **files) as client:
            assert client.put("a", "1").revision
        with (
            connect_own("other.test:2379", **files) as client,
            pytest.raises(UnavailableError, match="not for other"),
        ):
            client.get("a")


@pytest.mark.real_time
def test_a_proxy_is_not_used_for_a_member_that_can_be_reached_directly(connect_own, plain, monkeypatch):
    Resolver(monkeypatch).hosts["member.test"] = ["127.0.0.1"]
    with Relay(plain, ESTABLISHED) as proxy:
        monkeypatch.setenv("http_proxy", proxy.address)
        with connect_own(plain.replace("127.0.0.1", "member.test")) as client:
            client.put("a", "1")
    assert not proxy.requests


@pytest.mark.real_time
def test_a_proxy_is_never_used_for_loopback(connect, plain, monkeypatch):
    with Relay(plain, ESTABLISHED) as proxy:
        monkeypatch.setenv("http_proxy", f"http://{proxy.address}")
        with connect(f"127.0.0.1:{free_port()}") as client, pytest.raises(UnavailableError):
            client.within(PATIENCE_SECONDS, wait_for_ready=False).get("a")
    assert not proxy.requests


@pytest.mark.real_time
@pytest.mark.parametrize(
    ("scheme", "answer", "cause"),
    [
        ("http", b"HTTP/1.1 407 Who are you\r\n\r\n", "it answered '407 Who are you'"),
        ("http", b"SSH-2.0\r\n", "it does not answer in HTTP"),
        ("socks5", ESTABLISHED, "write it as http://host:port"),
    ],
    ids=["refuses", "no-http", "socks"],
)
def test_a_proxy_that_fails_is_named(
    connect, plain, only_through_a_proxy, monkeypatch, scheme, answer, cause
):
    with Relay(plain, answer) as proxy:
        monkeypatch.setenv("grpc_proxy", f"{scheme}://ann:secret@{proxy.address}")
        with connect(only_through_a_proxy) as client, pytest.raises(UnavailableError) as error:
            client.within(PATIENCE_SECONDS, wait_for_ready=False).put("a", "1")
    assert f"through the proxy in grpc_proxy: {cause}" in str(error.value)
    assert "secret" not in str(error.value)


def test_the_first_variable_that_is_set_counts(monkeypatch):
    for name in ("http_proxy", "HTTPS_PROXY", "https_proxy", "grpc_proxy"):
        monkeypatch.setenv(name, "proxy.test:3128")
        assert proxy_for("member.test", 2379).variable == name
    hosts = {"NO_PROXY": "a.test", "no_proxy": "b.test", "no_grpc_proxy": "c.test"}
    for name, exempt in hosts.items():
        monkeypatch.setenv(name, exempt)
        assert [host for host in hosts.values() if not proxy_for(host, 2379)] == [exempt]


def test_all_of_loopback_is_exempt_besides_the_listed_hosts(monkeypatch):
    monkeypatch.setenv("http_proxy", "proxy.test:3128")
    monkeypatch.setenv("no_proxy", "a.test, B.test")
    for host in ("localhost", "LOCALHOST.", "127.0.0.1", "127.1.2.3", "::1", "a.test", "b.test"):
        assert proxy_for(host, 2379) is None, host
    assert proxy_for("not-a.test", 2379)


def test_later_connections_prefer_the_route_that_worked(monkeypatch):
    def routes_tried(reachable):
        def create_connection(address, _timeout):
            tried.append(address[0].decode())
            if tried[-1] != reachable:
                raise ConnectionRefusedError
            return Mock(recv=io.BytesIO(ESTABLISHED).read)

        tried = []
        patch_in_this_thread(monkeypatch, socket, "create_connection", create_connection)
        endpoints.connect("http://member.test:2379", 1)
        return tried

    monkeypatch.setenv("https_proxy", "proxy.test:3128")
    assert routes_tried("proxy.test") == ["member.test", "proxy.test"]
    assert routes_tried("proxy.test") == ["proxy.test"]
    assert routes_tried("member.test") == ["proxy.test", "member.test"]
    assert routes_tried("member.test") == ["member.test"]


def test_which_members_are_exempt_from_the_proxy(monkeypatch):
    assert proxy_for("c.test", 2379) is None
    monkeypatch.setenv("https_proxy", "proxy.test:3128")
    monkeypatch.setenv("NO_PROXY", "A.test, .b.test,,10.0.0.0/8,d.test:2379,e.test:1,[fd00::1]:2379")
    exempt = (
        "a.test",
        "x.a.test.",
        "x.b.test",
        "10.1.2.3",
        "d.test",
        "fd00::1",
        "localhost",
        "127.0.0.2",
        "::1",
    )
    proxied = ["c.test", "xa.test", "11.0.0.1", "e.test", "fd00::2", "127.test"]
    assert [host for host in (*exempt, *proxied) if proxy_for(host, 2379)] == proxied
    monkeypatch.setenv("no_grpc_proxy", "*")
    assert proxy_for("c.test", 2379) is None


# Certificates -------------------------------------------------------------------------------
@pytest.mark.real_time
@pytest.mark.parametrize(
    "form",
    [Path, os.fsencode, lambda name: Path(name).read_bytes(), lambda name: Path(name).read_text()],
    ids=["path", "path-as-bytes", "bytes", "text"],
)
def test_the_forms_of_certificates(connect, secure, form):
    address, files = secure
    with connect(address, **{name: form(file) for name, file in files.items()}) as client:
        assert client.put("a", "1").revision


@pytest.mark.real_time
def test_errors_never_show_a_key(connect, secure, tmp_path):
    address, files = secure
    eve = CertificateAuthority(tmp_path, "another ca").issue("eve")
    cert, key = Path(eve.cert_file).read_bytes(), Path(eve.key_file).read_bytes()
    with pytest.raises(ValueError, match="and <the given key> are no certificate with its key"):
        connect(address, cert=files["cert"], key=key)
    with pytest.raises(ValueError, match="<the given cacert> has no certificate"):
        connect(address, cacert=key)
    with pytest.raises(ValueError, match=r"^the bytes given as key= are not in PEM form"):
        connect(address, cert=cert, key=b"0\x82\0\1")
    with (
        connect(address, cacert=files["cacert"], cert=cert, key=key) as client,
        pytest.raises(UnavailableError, match="rejects the client certificate <the given cert>"),
    ):
        client.get("a")


@pytest.mark.real_time
def test_an_ssl_context(connect_own, secure):
    address, files = secure
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    for problem, remedy in (
        ("unknown to ssl_context", lambda: context.load_verify_locations(files["cacert"])),
        (
            "no client certificate that it accepts in ssl_context",
            lambda: context.load_cert_chain(files["cert"], files["key"]),
        ),
    ):
        with (
            connect_own(address, ssl_context=context) as client,
            pytest.raises(UnavailableError, match=problem) as error,
        ):
            client.get("a")
        assert "gave up" not in str(error.value)
        remedy()
    with connect_own(address, ssl_context=context) as client:
        assert client.put("a", "1").revision


@pytest.mark.real_time
@pytest.mark.parametrize("kind", [Client, AsyncClient])
def test_arguments_that_do_not_fit_are_explained(kind):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    for arguments, message in (
        ({"ssl_context": context, "cacert": "ca.crt"}, "give either ssl_context="),
        ({"ssl_context": context, "transport": "grpcio"}, "TLS library of its own"),
        ({"ssl_context": ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)}, "is for servers"),
        ({"ssl_context": True}, "takes an ssl.SSLContext, not bool"),
        ({"transport": "grpc"}, 'write "grpcio"'),
    ):
        with pytest.raises((TypeError, ValueError), match=message):
            kind(**arguments)


@pytest.mark.programs
@pytest.mark.parametrize("key", ["ed25519", "ec -pkeyopt ec_paramgen_curve:P-521"], ids=["Ed25519", "P-521"])
def test_key_types_that_grpcio_refuses(key, tmp_path):
    files = direct(key=key)(Maker(tmp_path))
    tls = Tls(str(files.cert), str(files.key), str(files.cacert))
    with running_server(tmp_path, *FAST_ELECTION, program=PROGRAMS["miniraft"](), tls=tls) as address:
        for kind in OWN.values():
            with kind(address, timeout=PATIENCE_SECONDS, **files._asdict()) as client:
                assert client.put("a", "1").revision
