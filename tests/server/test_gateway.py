"""`miniraft gateway`: the real etcdctl through it, and endpoints that come and go."""

import asyncio
import collections
import contextlib
import json
import os
import random
import signal
import socket
import ssl
import subprocess
import sys
import threading

import pytest

from miniraft.server.discovery import DiscoveryError
from miniraft.server.discovery.srv import Target
from miniraft.server.gateway import Balancer, Discovery, Gateway, discover, parse_endpoint
from tests.support.certificates import CertificateAuthority
from tests.support.dns_server import dns_records
from tests.support.etcdctl import run_real
from tests.support.free_ports import free_port
from tests.support.member_processes import Processes, initial_cluster, wait_for_leader
from tests.support.patience import PATIENCE_SECONDS
from tests.support.processes import launch
from tests.support.real_etcd import real_binary
from tests.support.server_under_test import running_etcd
from tests.support.waiting import retry_until


# As a process -----------------------------------------------------------------------------------
class GatewayProcess:
    def __init__(self, directory, *flags):
        self.address = f"127.0.0.1:{free_port()}"
        self.log_file = directory / "gateway.log"
        command = [
            sys.executable,
            "-m",
            "miniraft",
            "gateway",
            "start",
            "--listen-addr",
            self.address,
            *flags,
        ]
        self.process = launch(command, self.log_file)

    def log(self):
        return self.log_file.read_text()

    def messages(self):
        return [json.loads(line)["msg"] for line in self.log().splitlines() if line.startswith("{")]

    def wait_for(self, message):
        retry_until(lambda: message in self.messages(), message)


@contextlib.contextmanager
def gateway(directory, *flags):
    proxy = GatewayProcess(directory, *flags)
    try:
        proxy.wait_for("ready to proxy client requests")
        yield proxy
    finally:
        proxy.process.kill()
        proxy.process.wait()


def etcdctl(address, *words):
    done = run_real("--endpoints", address, *words)
    assert done.code == 0, done.error_text
    return done.out.decode()


@pytest.mark.programs
def test_etcdctl_reaches_the_real_etcd_through_the_gateway(tmp_path):
    with running_etcd(tmp_path) as endpoint, gateway(tmp_path, f"--endpoints=http://{endpoint}") as proxy:
        assert etcdctl(proxy.address, "put", "a", "b") == "OK\n"
        assert etcdctl(proxy.address, "get", "a") == "a\nb\n"
        watching = subprocess.Popen(
            [real_binary("etcdctl"), "--endpoints", proxy.address, "watch", "w"], stdout=subprocess.PIPE
        )
        try:
            # The watch misses puts made before it is created, so keep putting.
            stop = threading.Event()
            thread = threading.Thread(target=_put_until, args=(endpoint, stop))
            thread.start()
            lines = [watching.stdout.readline() for _ in range(3)]
            stop.set()
            thread.join()
            assert lines == [b"PUT\n", b"w\n", b"seen\n"]
        finally:
            watching.kill()
            watching.wait()
            watching.stdout.close()
        proxy.process.send_signal(signal.SIGTERM)
        assert proxy.process.wait(PATIENCE_SECONDS) == 0


def _put_until(endpoint, stop):
    while not stop.wait(0.1):
        run_real("--endpoints", endpoint, "put", "w", "seen")


@pytest.mark.programs
def test_a_stopped_member_is_skipped_until_it_returns(tmp_path):
    with Processes(tmp_path) as processes:
        members = [processes.new(name) for name in ("n1", "n2", "n3")]
        for member in members:
            member.start(initial_cluster(*members))
        for member in members:
            retry_until(member.status, f"{member.name} is up")
        endpoints = ",".join(member.client for member in members)
        with gateway(tmp_path, f"--endpoints={endpoints}", "--retry-delay=500ms") as proxy:
            for number in range(3):
                etcdctl(proxy.address, "put", f"key{number}", "value")
            members[0].kill()
            wait_for_leader(members[1:])
            for number in range(6):  # whichever endpoint's turn it is
                etcdctl(proxy.address, "get", f"key{number % 3}")
            assert "deactivated endpoint" in proxy.messages()
            members[0].start(initial_cluster(*members))
            retry_until(members[0].status, "n1 is back")

            def is_called_again():
                etcdctl(proxy.address, "get", "key0")
                return "activated" in proxy.messages()

            retry_until(is_called_again, "the endpoint is reactivated")


@pytest.mark.real_time
@pytest.mark.parametrize(
    ("flags", "words"),
    [
        (["--endpoints="], "no endpoints found"),
        (["--endpoints=bar"], 'error parsing endpoint "bar"'),
        (["--endpoints=nowhere.invalid:1"], "failed to resolve endpoint host: nowhere.invalid"),
        (["--listen-addr=foo"], "failed to validate listen address: foo"),
        (
            ["--endpoints=localhost:4321", "--listen-addr=127.0.0.1:4321"],
            "the gateway would connect to itself",
        ),
        (["--retry-delay=x"], 'time: invalid duration "x"'),
        (["--nosuch"], "No such option"),
        (["--discovery-srv=a..b"], "dns lookup errors"),
    ],
)
def test_invalid_flags_are_reported(flags, words):
    command = [sys.executable, "-m", "miniraft", "gateway", "start", *flags]
    done = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE_SECONDS)
    assert done.returncode == 1
    assert words in done.stderr


@pytest.mark.real_time
def test_data_and_closes_are_forwarded_in_both_directions(tmp_path):
    content = os.urandom(4 << 20)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        endpoint = f"127.0.0.1:{listener.getsockname()[1]}"
        with gateway(tmp_path, f"--endpoints={endpoint}") as proxy:
            host, port = proxy.address.split(":")
            for ends in ("client", "server"):
                client = socket.create_connection((host, int(port)), timeout=PATIENCE_SECONDS)
                server, _ = listener.accept()
                server.settimeout(PATIENCE_SECONDS)
                with client, server:
                    for one, other in ((client, server), (server, client)):
                        sending = threading.Thread(target=one.sendall, args=(content,))
                        sending.start()
                        assert _received(other, len(content)) == content
                        sending.join()
                    first, last = (client, server) if ends == "client" else (server, client)
                    first.close()
                    assert last.recv(1) == b""


def _received(connection, size):
    found = bytearray()
    while len(found) < size:
        piece = connection.recv(size)
        assert piece, "it ended too early"
        found += piece
    return bytes(found)


@pytest.mark.real_time
def test_a_client_is_disconnected_if_no_endpoint_is_reachable(tmp_path):
    with gateway(tmp_path, f"--endpoints=127.0.0.1:{free_port()}") as proxy:
        host, port = proxy.address.split(":")
        client = socket.create_connection((host, int(port)), timeout=PATIENCE_SECONDS)
        with client, contextlib.suppress(ConnectionResetError):
            assert client.recv(1) == b""
        assert "deactivated endpoint" in proxy.messages()


@pytest.mark.real_time
def test_buffering_is_bounded_and_lossless_while_the_endpoint_connects(monkeypatch):
    """TCP flow control blocks a client that keeps sending."""
    flood = os.urandom(1 << 20) * 64

    async def scenario():
        connect, is_full, finished = asyncio.open_connection, asyncio.Event(), asyncio.Event()

        async def connect_late(**address):
            await is_full.wait()
            return await connect(**address)

        async def endpoint(reader, writer):
            found.append(await reader.read())
            writer.close()
            await writer.wait_closed()

        async def serve(reader, writer):
            await proxy.serve(reader, writer)
            await writer.wait_closed()
            finished.set()

        back = await asyncio.start_server(endpoint, "127.0.0.1", 0)
        port = back.sockets[0].getsockname()[1]
        proxy = Gateway(Balancer([Target("", "127.0.0.1", port, 0, 0)], random.Random(1)), 1.0)
        front = await asyncio.start_server(serve, "127.0.0.1", 0)
        monkeypatch.setattr(asyncio, "open_connection", connect_late)
        _, writer = await connect(*front.sockets[0].getsockname())
        writer.write(flood)
        await asyncio.sleep(0.3)
        assert writer.transport.get_write_buffer_size() > len(flood) // 2
        is_full.set()
        writer.close()
        async with asyncio.timeout(PATIENCE_SECONDS):
            await finished.wait()
        await writer.wait_closed()
        front.close()
        back.close()

    found = []
    asyncio.run(scenario())
    assert found == [flood]


# Choosing an endpoint ---------------------------------------------------------------------------
def target(host, priority=0, weight=0):
    return Target("", host, 1, priority, weight)


def picked(balancer, count, tried=()):
    return collections.Counter(balancer.next(tried, 0.0).target.host for _ in range(count))


def test_endpoints_take_turns():
    balancer = Balancer([target("a"), target("b"), target("c")], random.Random(1))
    assert picked(balancer, 30) == {"a": 10, "b": 10, "c": 10}


def test_endpoints_are_chosen_by_lowest_priority_then_by_weight():
    targets = [target("a", 1, 3), target("b", 1, 1), target("zero", 1), target("later", 2, 9)]
    balancer = Balancer(targets, random.Random(1))
    counts = picked(balancer, 4000)
    assert counts["later"] == 0
    assert 2700 < counts["a"] < 3300
    assert 0 < counts["zero"] < 100
    assert picked(balancer, 10, tried=balancer.endpoints[:3]) == {"later": 10}


def test_deactivated_endpoints_are_tried_last():
    balancer = Balancer([target("a"), target("b")], random.Random(1))
    balancer.endpoints[0].inactive_until_seconds = 10.0
    assert picked(balancer, 4) == {"b": 4}
    assert balancer.next(balancer.endpoints[1:], 0.0) is balancer.endpoints[0]
    assert balancer.next(balancer.endpoints, 0.0) is None
    assert {balancer.next((), 10.0).target.host for _ in range(2)} == {"a", "b"}


def test_endpoints_are_parsed_with_or_without_a_scheme():
    assert parse_endpoint("10.0.0.1:2379").address == "10.0.0.1:2379"
    assert parse_endpoint("https://n1.example:2379").address == "n1.example:2379"
    assert parse_endpoint("[::1]:2379").address == "[::1]:2379"
    for text in ("", "n1", "n1:x", ":2379", "n1:0"):
        with pytest.raises(DiscoveryError, match="error parsing endpoint"):
            parse_endpoint(text)


# Endpoints in the DNS ---------------------------------------------------------------------------
@pytest.mark.real_time
def test_discovered_endpoints_must_present_a_certificate_for_the_domain(tmp_path, monkeypatch):
    ca = CertificateAuthority(tmp_path / "ca")
    right, wrong = ca.issue("right", ("etcd.test",)), ca.issue("wrong", ("localhost",))

    async def scenario():
        async with tls_server(right) as good, tls_server(wrong) as bad:
            records = {
                "_etcd-client-ssl._tcp.etcd.test": [(0, 0, good, "localhost."), (0, 0, bad, "localhost.")],
                "_etcd-client._tcp.etcd.test": [(0, 0, 1, "localhost.")],
            }
            with dns_records(monkeypatch, records):
                options = Discovery("etcd.test", trusted_ca_file=ca.cert_file)
                assert [found.port for found in await discover(options)] == [good]
                absolute = options._replace(domain="etcd.test.")
                assert [found.port for found in await discover(absolute)] == [good]
                everything = await discover(options._replace(insecure=True))
                assert sorted(found.port for found in everything) == sorted((good, bad, 1))
                pinned = options._replace(trusted_ca_file=right.cert_file)  # as in Go, it need not be a CA
                assert [found.port for found in await discover(pinned)] == [good]
                with pytest.raises(DiscoveryError, match=r"open /nowhere: .*: correct --trusted-ca-file"):
                    await discover(options._replace(trusted_ca_file="/nowhere"))

    asyncio.run(scenario())


@contextlib.asynccontextmanager
async def tls_server(issued):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(issued.cert_file, issued.key_file)

    async def handle(reader, writer):
        with contextlib.suppress(OSError):
            await reader.read()
        writer.close()

    server = await asyncio.start_server(handle, "127.0.0.1", 0, ssl=context)
    try:
        yield server.sockets[0].getsockname()[1]
    finally:
        server.close()


@pytest.mark.real_time
def test_nothing_is_looked_up_without_a_domain(monkeypatch):
    monkeypatch.setattr("miniraft.server.gateway.look_up", lambda *_: pytest.fail("the DNS was asked"))
    assert asyncio.run(discover(Discovery())) == []
