"""When a server cannot be reached, etcdctl-py names the cause, gives advice and tries other endpoints."""

import contextlib
import socket
import socketserver
import ssl
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import grpc
import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from miniraft.client.transport.diagnosis import HEALTHY, find_cause
from tests.support.certificates import CertificateAuthority
from tests.support.etcdctl import as_in_3_5, run_ours, run_real
from tests.support.free_ports import free_port
from tests.support.member_processes import Processes, initial_cluster
from tests.support.patience import PATIENCE_SECONDS
from tests.support.server_under_test import MINIRAFT, Tls, running_server
from tests.support.waiting import until

LONG_TIMEOUTS = ("--dial-timeout", f"{PATIENCE_SECONDS}s", "--command-timeout", f"{PATIENCE_SECONDS}s")


@contextlib.contextmanager
def listening(backlog=16):
    """A port that accepts connections and sends nothing."""
    with socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))
        listener.listen(backlog)
        yield f"127.0.0.1:{listener.getsockname()[1]}"


@contextlib.contextmanager
def handshake_only(certificate):
    """A TLS port that completes handshakes and sends nothing after them."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate.cert_file, certificate.key_file)
    with socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))
        listener.listen()

        def serve():
            # Closing the listener ends the wait with an error.
            with contextlib.suppress(OSError):
                while True:
                    threading.Thread(target=stay_silent, args=[listener.accept()[0]], daemon=True).start()

        def stay_silent(connection):
            with contextlib.suppress(OSError), context.wrap_socket(connection, server_side=True) as secured:
                while secured.recv(4096):
                    pass

        thread = threading.Thread(target=serve)
        thread.start()
        try:
            yield f"127.0.0.1:{listener.getsockname()[1]}"
        finally:
            listener.shutdown(socket.SHUT_RDWR)
            thread.join()


@contextlib.contextmanager
def black_hole():
    """A port where connection attempts hang, because its accept queue is full."""
    with contextlib.ExitStack() as stack:
        listener = stack.enter_context(socket.socket())
        listener.bind(("127.0.0.1", 0))
        listener.listen(0)
        address = listener.getsockname()
        for _ in range(4):
            filler = stack.enter_context(socket.socket())
            filler.setblocking(False)
            with contextlib.suppress(BlockingIOError):
                filler.connect(address)
        time.sleep(0.05)
        yield f"127.0.0.1:{address[1]}"


@contextlib.contextmanager
def answering(answer):
    """A server that sends the same bytes to every client."""
    with socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))
        listener.listen()
        listener.settimeout(0.1)
        stopped = threading.Event()

        def serve():
            while not stopped.is_set():
                with contextlib.suppress(OSError):
                    connection, _ = listener.accept()
                    with connection:
                        connection.settimeout(1)
                        connection.recv(4096)
                        connection.sendall(answer)

        thread = threading.Thread(target=serve)
        thread.start()
        try:
            yield f"127.0.0.1:{listener.getsockname()[1]}"
        finally:
            stopped.set()
            thread.join()


@contextlib.contextmanager
def waiting_for_http():
    """A port that answers HTTP, and reads any other input up to an empty line."""

    class Handler(socketserver.BaseRequestHandler):
        def handle(self):
            with contextlib.suppress(OSError):
                head = b""
                while b"\r\n\r\n" not in head and (more := self.request.recv(4096)):
                    head += more
                status = b"200 OK" if head.startswith(b"GET ") else b"400 Bad Request"
                self.request.sendall(
                    b"HTTP/1.1 %b\r\nContent-Length: 0\r\nConnection: close\r\n\r\n" % status
                )

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handler) as server:
        thread = threading.Thread(target=server.serve_forever)
        thread.start()
        try:
            yield f"127.0.0.1:{server.server_address[1]}"
        finally:
            server.shutdown()
            thread.join()


@contextlib.contextmanager
def failing_writes(code, text):
    """A gRPC server that ends every put and transaction with this status."""

    def refuse(_request, context):
        context.abort(grpc.StatusCode[code], text)

    server = grpc.server(ThreadPoolExecutor(2))
    method = grpc.unary_unary_rpc_method_handler(refuse)
    server.add_generic_rpc_handlers(
        [grpc.method_handlers_generic_handler("etcdserverpb.KV", {"Put": method, "Txn": method})]
    )
    port = server.add_insecure_port("127.0.0.1:0")
    server.start()
    try:
        yield f"127.0.0.1:{port}"
    finally:
        server.stop(None)


def failure(*words, code=1, **more):
    """Runs a command that must fail; returns its error output, and how long it took in seconds."""
    start = time.monotonic()
    ours = run_ours(*words, **more)
    took_seconds = time.monotonic() - start
    assert ours.code == code, ours.error_text
    assert ours.out == b""
    assert ours.last_error.startswith("Error: ")
    assert "deadline exceeded" not in ours.error_text
    return ours.error_text, took_seconds


@pytest.mark.parametrize("endpoints", ["", ","])
@pytest.mark.parametrize("command", ["defrag", "endpoint status", "endpoint hashkv", "check datascale"])
def test_no_command_succeeds_without_endpoints(command, endpoints):
    stderr, _ = failure(f"--endpoints={endpoints}", *command.split(), code=2)
    assert "no available endpoints" in stderr


@pytest.mark.real_time
def test_nobody_listens():
    address = f"127.0.0.1:{free_port()}"
    stderr, took_seconds = failure("--endpoints", address, *LONG_TIMEOUTS, "get", "k")
    assert "connection refused" in stderr
    assert address in stderr
    assert "If the member is still starting, try again in a moment. Otherwise start it" in stderr
    assert took_seconds < PATIENCE_SECONDS / 2, "the command waited for its timeout"


@pytest.mark.real_time
def test_a_refusal_is_not_hidden_by_an_address_that_cannot_be_used(monkeypatch):
    """Like localhost's ::1 in a container without IPv6."""
    port = free_port()
    hosts = ("127.0.0.1", "255.255.255.255")
    found = [(socket.AF_INET, socket.SOCK_STREAM, 0, "", (host, port)) for host in hosts]
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: found)
    assert (
        f"connection refused: nothing listens on both:{port}"
        in failure("--endpoints", f"both:{port}", "get", "k")[0]
    )


@pytest.mark.real_time
def test_every_endpoint_is_explained():
    addresses = [f"127.0.0.1:{free_port()}" for _ in range(3)]
    stderr, _ = failure("--endpoints", ",".join(addresses), "put", "k", "v")
    assert all(f"{address}: connection refused" in stderr for address in addresses)
    assert "none of the 3 endpoints could serve the request" in stderr


@pytest.mark.real_time
def test_a_name_that_does_not_exist():
    stderr, _ = failure("--endpoints", "no-such-host.invalid:2379", "get", "k")
    assert "no-such-host.invalid" in stderr
    assert "has no address" in stderr
    assert "only in its network, and only while it runs" in stderr


@pytest.mark.real_time
def test_the_status_of_a_stopped_container_takes_one_line():
    stderr = run_ours("--endpoints", "n1.invalid:2379", "endpoint", "status").error_text
    assert stderr == "Failed to get the status of endpoint n1.invalid:2379 (down, or unknown host)\n"


@pytest.mark.real_time
def test_http_to_a_port_that_speaks_https(tls_server, mutual_tls_server):
    for address in (tls_server, mutual_tls_server):
        stderr, _ = failure("--endpoints", address, "get", "k")
        assert "expects https" in stderr
        assert f"https://{address}" in stderr


@pytest.mark.real_time
def test_https_to_a_port_that_speaks_http(server, ca):
    brief = ("--dial-timeout", "500ms")  # miniraft waits for the end of what looks like a request
    for flags in (("--cacert", ca.cert_file), ("--insecure-transport=false",)):
        stderr, _ = failure("--endpoints", server, "get", "k", *flags, *brief)
        assert "expects http" in stderr
        assert f"http://{server}" in stderr
    stderr, _ = failure("--endpoints", f"https://{server}", "get", "k", *brief)
    assert "expects http" in stderr


@pytest.mark.real_time
def test_https_to_a_port_that_waits_for_http(monkeypatch):
    monkeypatch.setattr("miniraft.client.transport.diagnosis._ANSWER_TIMEOUT_SECONDS", PATIENCE_SECONDS)
    with waiting_for_http() as address:
        flags = ("--dial-timeout", "300ms")
        stderr, took_seconds = failure("--endpoints", f"https://{address}", *flags, "get", "k")
        assert "expects http" in stderr
        assert took_seconds < PATIENCE_SECONDS, "the command waited for a second handshake"


@pytest.mark.real_time
def test_a_timeout_on_a_port_with_both_schemes_is_not_blamed_on_the_scheme(tmp_path, ca):
    issued = ca.issue("server")
    with Processes(tmp_path) as processes:
        member = processes.new("m1")
        url = f"https://{member.client}"
        flags = ("--cert-file", issued.cert_file, "--key-file", issued.key_file)
        member.start(
            initial_cluster(member), "new", f"--listen-client-urls={url},http://{member.client}", *flags
        )
        member.keys()
        assert find_cause(url, (ca.cert_file, None, None), timed_out=True) is HEALTHY


@pytest.mark.real_time
def test_an_unknown_ca(tls_server, tmp_path):
    untrusted = CertificateAuthority(tmp_path, "stranger")
    stderr, _ = failure("--endpoints", tls_server, "--cacert", untrusted.cert_file, "get", "k")
    assert f"authority unknown to {untrusted.cert_file}" in stderr
    assert "that signed the server's with --cacert" in stderr
    stderr, _ = failure("--endpoints", f"https://{tls_server}", "get", "k")
    assert "authority unknown to the system's CAs" in stderr


@pytest.mark.real_time
def test_a_certificate_error_on_a_peer_port_suggests_the_client_url(
    mutual_tls_server, ca, tmp_path, monkeypatch
):
    """The peer port is guessed from its number: etcd's default is 2380."""
    connect, port = socket.create_connection, int(mutual_tls_server.rpartition(":")[2])
    monkeypatch.setattr(
        socket, "create_connection", lambda _, *rest, **named: connect(("127.0.0.1", port), *rest, **named)
    )
    untrusted = CertificateAuthority(tmp_path)
    for cacert in (untrusted.cert_file, ca.cert_file):
        at_peer_port, at_client_port = (
            failure("--endpoints", f"https://127.0.0.1:{number}", "--cacert", cacert, "get", "k")[0]
            for number in (22380, 22379)
        )
        assert "Is 22380 the peer port? Then give a client URL" in at_peer_port
        assert "peer port" not in at_client_port


@pytest.mark.real_time
def test_a_certificate_for_another_name(program, tmp_path, ca):
    issued = ca.issue("elsewhere", ("10.0.0.1", "etcd.example"))
    with running_server(tmp_path, program=program, tls=Tls(issued.cert_file, issued.key_file)) as address:
        stderr, _ = failure("--endpoints", address, "--cacert", ca.cert_file, "get", "k")
        assert "not for 127.0.0.1" in stderr
        assert "10.0.0.1, etcd.example" in stderr
        ours = run_ours("--endpoints", f"https://{address}", "--insecure-skip-tls-verify", "put", "k", "v")
        assert ours.out == b"OK\n"


@pytest.mark.real_time
def test_an_expired_certificate(program, tmp_path, ca):
    issued = ca.issue("expired", valid_days=1, started_days_ago=3)
    with running_server(tmp_path, program=program, tls=Tls(issued.cert_file, issued.key_file)) as address:
        stderr, _ = failure("--endpoints", address, "--cacert", ca.cert_file, "get", "k")
        assert "has expired" in stderr


@pytest.mark.real_time
def test_a_missing_client_certificate(mutual_tls_server, ca):
    stderr, _ = failure("--endpoints", mutual_tls_server, "--cacert", ca.cert_file, "get", "k")
    assert "asks for a client certificate" in stderr
    assert "--cert and --key" in stderr


@pytest.mark.real_time
def test_a_rejected_client_certificate(mutual_tls_server, ca, tmp_path):
    untrusted = CertificateAuthority(tmp_path, "stranger").issue("stranger")
    stderr, _ = failure(
        *("--endpoints", mutual_tls_server, "--cacert", ca.cert_file),
        *("--cert", untrusted.cert_file, "--key", untrusted.key_file, "put", "k", "v"),
    )
    assert "rejects the client certificate" in stderr
    assert untrusted.cert_file in stderr


def same_output(*words):
    return as_in_3_5(run_ours(*words)).out == run_real(*words).out


@pytest.mark.programs
def test_a_certificate_is_enough_to_authenticate_a_user(program, tmp_path, ca):
    """Over the JSON gateway it would not be."""
    issued, root, ann = (ca.issue(name) for name in ("guarded", "root", "ann"))
    tls = Tls(issued.cert_file, issued.key_file, ca.cert_file)
    with running_server(tmp_path, "--bcrypt-cost", "4", program=program, tls=tls) as address:

        def run(user, *words, tool=run_ours):
            files = ("--cacert", ca.cert_file, "--cert", user.cert_file, "--key", user.key_file)
            return tool("--endpoints", address, *files, *words)

        for words in ("role add r", "role grant-permission r read k", "user add ann --no-password"):
            assert run(root, *words.split()).code == 0
        for words in ("user grant-role ann r", "user add root --no-password", "put k v", "auth enable"):
            assert run(root, *words.split()).code == 0
        for words in (("get", "k"), ("get", "other"), ("put", "k", "w"), ("user", "list")):
            real, ours = run(ann, *words, tool=run_real), run(ann, *words)
            assert (ours.out, ours.code, ours.last_error) == (real.out, real.code, real.last_error)
        assert run(root, "put", "k", "w").out == b"OK\n"


@pytest.mark.programs
def test_tls_and_mutual_tls_work(tls_server, mutual_tls_server, ca):
    client = ca.issue("client")
    identity = ("--cert", client.cert_file, "--key", client.key_file)
    for address, more in ((tls_server, ()), (mutual_tls_server, identity)):
        flags = ("--endpoints", address, "--cacert", ca.cert_file, *more)
        assert run_ours(*flags, "put", "k", "v").out == b"OK\n"
        for words in (
            ("get", "k", "-w", "json"),
            ("member", "list"),
            ("endpoint", "status", "--cluster"),
            ("endpoint", "hashkv", "--cluster", "-w", "json"),
        ):
            until(partial(same_output, *flags, *words))
        variables = {f"ETCDCTL_{flags[at][2:].upper()}": flags[at + 1] for at in range(0, len(flags), 2)}
        assert run_ours("get", "k", environment=variables).out == b"k\nv\n"


@pytest.mark.real_time
@pytest.mark.parametrize("kind", ["mismatched key", "not PEM", "swapped", "missing", "encrypted"])
def test_certificate_files_that_cannot_work(tls_server, ca, tmp_path, kind):
    client, other = ca.issue("client"), ca.issue("other")
    text = tmp_path / "text"
    text.write_text("no certificate")
    encrypted = tmp_path / "encrypted.pem"
    if kind == "encrypted":
        encrypted.write_bytes(
            ec.generate_private_key(ec.SECP256R1()).private_bytes(
                serialization.Encoding.PEM,
                serialization.PrivateFormat.PKCS8,
                serialization.BestAvailableEncryption(b"secret"),
            )
        )
    cert, key = {
        "mismatched key": (client.cert_file, other.key_file),
        "not PEM": (str(text), client.key_file),
        "swapped": (client.key_file, client.cert_file),
        "missing": (client.cert_file, str(tmp_path / "none.pem")),
        "encrypted": (client.cert_file, str(encrypted)),
    }[kind]
    stderr, _ = failure(
        *(
            "--endpoints",
            tls_server,
            "--cacert",
            ca.cert_file,
            "--cert",
            cert,
            "--key",
            key,
            "get",
            "k",
        ),
        code=128,
    )
    assert key in stderr


@pytest.mark.real_time
def test_a_cacert_file_without_certificates(tls_server, tmp_path):
    text = tmp_path / "text"
    text.write_text("no certificate")
    stderr, _ = failure("--endpoints", tls_server, "--cacert", str(text), "get", "k", code=128)
    assert "no certificate" in stderr


@pytest.mark.real_time
def test_a_server_that_accepts_and_never_responds(monkeypatch):
    monkeypatch.setattr("miniraft.client.transport.diagnosis._PROBE_TIMEOUT_SECONDS", 0.2)
    monkeypatch.setattr("miniraft.client.transport.diagnosis._ANSWER_TIMEOUT_SECONDS", 0.2)
    with listening() as address:
        stderr, _ = failure("--endpoints", address, "get", "k", "--command-timeout", "300ms")
        assert "does not answer" in stderr
        stderr, _ = failure("--endpoints", f"https://{address}", "get", "k", "--command-timeout", "300ms")
        assert "TLS handshake" in stderr


@pytest.mark.real_time
def test_silence_after_the_handshake_is_not_reported_as_a_handshake_failure(ca, monkeypatch):
    monkeypatch.setattr("miniraft.client.transport.diagnosis._ANSWER_TIMEOUT_SECONDS", 0.2)
    with handshake_only(ca.issue("silent")) as address:
        flags = ("--cacert", ca.cert_file, "--command-timeout", "300ms")
        stderr, _ = failure("--endpoints", address, *flags, "get", "k")
        assert "accepts connections but does not answer" in stderr
        assert "handshake" not in stderr


@pytest.mark.real_time
def test_a_host_that_drops_everything(monkeypatch):
    monkeypatch.setattr("miniraft.client.transport.diagnosis._PROBE_TIMEOUT_SECONDS", 0.2)
    with black_hole() as address:
        stderr, _ = failure("--endpoints", address, "get", "k", "--dial-timeout", "300ms")
        assert "does not answer at all" in stderr


@pytest.mark.real_time
def test_the_advice_names_the_dial_timeout_if_a_healthy_member_needs_longer_than_that(monkeypatch):
    def answer_slowly(*_, **__):
        time.sleep(0.15)
        return HEALTHY

    monkeypatch.setattr("miniraft.client.transport.diagnosis.find_cause", answer_slowly)
    with listening() as address:
        flags = ("--dial-timeout=100ms", "--command-timeout=1h")
        stderr, _ = failure("--endpoints", address, "get", "k", *flags)
    assert "--dial-timeout" in stderr


@pytest.mark.real_time
def test_a_member_that_answers_at_once_afterwards_was_starting_and_needs_no_longer_timeouts(monkeypatch):
    monkeypatch.setattr("miniraft.client.transport.diagnosis.find_cause", lambda *_, **__: HEALTHY)
    with listening() as address:
        stderr, _ = failure("--endpoints", address, "get", "k", "--dial-timeout=500ms")
    assert "still starting" in stderr
    assert "timeout" not in stderr


@pytest.mark.real_time
def test_a_black_hole_listed_first_does_not_hide_the_good_endpoint(server):
    run_ours("--endpoints", server, "put", "k", "v")
    with black_hole() as address:
        start = time.monotonic()
        ours = run_ours("--endpoints", f"{address},{server}", *LONG_TIMEOUTS, "put", "k", "v2")
        assert ours.out == b"OK\n"
        assert ours.err == b""
        assert time.monotonic() - start < PATIENCE_SECONDS / 2, "the command waited for the black hole"


@pytest.mark.real_time
def test_a_closed_port_listed_first_does_not_hide_the_good_endpoint(server):
    for words, out in ((("put", "k", "v"), b"OK\n"), (("get", "k"), b"k\nv\n")):
        ours = run_ours("--endpoints", f"127.0.0.1:{free_port()},{server}", *words)
        assert (ours.out, ours.err, ours.code) == (out, b"", 0)


@pytest.mark.real_time
def test_closed_connections_are_not_blamed_on_a_missing_certificate():
    with answering(b"") as address:
        for scheme in ("http", "https"):
            stderr, _ = failure("--endpoints", f"{scheme}://{address}", "get", "k")
            assert "certificate" not in stderr
            assert "it accepts connections and closes them" in stderr


@pytest.mark.real_time
def test_a_server_that_is_not_etcd():
    with answering(b"SSH-2.0-OpenSSH\r\n") as address:
        stderr, _ = failure("--endpoints", address, "get", "k")
        assert "not in HTTP" in stderr
    with answering(b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\nConnection: close\r\n\r\n<htm>") as address:
        stderr, _ = failure("--endpoints", address, "get", "k")
        assert "did not answer as etcd does" in stderr
    with answering(b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\nConnection: close\r\n\r\n") as address:
        stderr, _ = failure("--endpoints", address, "get", "k")
        assert "peer port" in stderr


@pytest.mark.programs
@pytest.mark.parametrize(
    ("code", "text"),
    [
        ("INVALID_ARGUMENT", "etcdserver: key is not provided"),
        ("UNAVAILABLE", "no one"),
        ("UNKNOWN", "odd"),
        ("CANCELLED", "odd, too: 100%"),
        ("DATA_LOSS", "é"),
    ],
)
def test_errors_of_any_server_are_shown_as_etcdctl_does(code, text):
    """Including a server that speaks only gRPC and has no JSON gateway."""
    with failing_writes(code, text) as address:
        real, ours = (run("--endpoints", address, "put", "k", "v") for run in (run_real, run_ours))
    assert (ours.code, ours.last_error) == (real.code, real.last_error)


@pytest.mark.real_time
@pytest.mark.parametrize(
    ("code", "text", "is_unknown"),
    [
        ("UNAVAILABLE", "answered with HTTP status 502", True),
        ("INTERNAL", "the other end reset the stream", True),
        ("UNAVAILABLE", "etcdserver: leader changed", True),
        ("UNAVAILABLE", "etcdserver: request timed out", True),
        ("UNKNOWN", "raft: stopped", True),
        ("INVALID_ARGUMENT", "etcdserver: key is not provided", False),
    ],
)
def test_every_interrupted_write_may_still_be_applied(code, text, is_unknown):
    with failing_writes(code, text) as address:
        stderr, _ = failure("--endpoints", address, "put", "k", "v")
    assert stderr.count("may still be applied") == int(is_unknown)


@pytest.mark.real_time
def test_a_command_without_a_timeout_ends_if_its_only_endpoint_is_a_learner():
    with failing_writes("UNAVAILABLE", "etcdserver: rpc not supported for learner") as address:
        stderr, _ = failure("--endpoints", address, "--command-timeout=200ms", "txn", stdin=b"\ndel k\n\n\n")
    assert "Add a voting member" in stderr


@pytest.mark.real_time
def test_an_unanswered_write_may_still_be_applied():
    """A read is simply retried, and gets no such warning."""
    released = threading.Event()
    method = grpc.unary_unary_rpc_method_handler(lambda *_: released.wait(PATIENCE_SECONDS))
    server = grpc.server(ThreadPoolExecutor(4))
    handler = grpc.method_handlers_generic_handler("etcdserverpb.KV", {"Put": method, "Range": method})
    server.add_generic_rpc_handlers([handler])
    flags = ("--endpoints", f"127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}", "--command-timeout", "1s")
    server.start()
    try:
        assert "may still be applied" in failure(*flags, "put", "k", "v")[0]
        assert "may still be applied" not in failure(*flags, "get", "k")[0]
    finally:
        released.set()
        server.stop(None)


@pytest.mark.slow
def test_a_port_that_speaks_only_grpc():
    settings = b"\0\0\6\4\0\0\0\0\0" + b"\0\3\0\0\0\x64"
    with answering(settings) as address:
        stderr, _ = failure("--endpoints", address, "get", "k")
        assert "only gRPC" in stderr
        assert "peer port" in stderr


@pytest.mark.programs
def test_the_peer_port_is_recognized(program, tmp_path):
    peer = f"http://127.0.0.1:{free_port()}"
    flags = (
        "--listen-peer-urls",
        peer,
        "--initial-advertise-peer-urls",
        peer,
        "--initial-cluster",
        f"m1={peer}",
    )
    with running_server(tmp_path, *flags, program=program):
        real, ours = (run("--endpoints", peer, "get", "k") for run in (run_real, run_ours))
        assert (ours.out, ours.code, ours.last_error) == (real.out, real.code, real.last_error)
        # etcd serves client requests on its peer port too.
        assert ours.code == 0 if program != MINIRAFT else "peer port" in ours.error_text


@pytest.mark.real_time
def test_a_member_without_a_leader_says_so(program, tmp_path):
    """Two members, one of them gone: the other answers but has no majority."""
    peers = {name: f"http://127.0.0.1:{free_port()}" for name in ("m1", "m2")}
    cluster = ",".join(f"{name}={url}" for name, url in peers.items())

    def member(name):
        return running_server(
            tmp_path / name,
            *("--listen-peer-urls", peers[name], "--initial-advertise-peer-urls", peers[name]),
            *("--initial-cluster", cluster, "--heartbeat-interval", "20", "--election-timeout", "100"),
            program=program,
            name=name,
        )

    with contextlib.ExitStack() as stack, ThreadPoolExecutor(2) as pool:
        first, second = member("m1"), member("m2")
        ready = [pool.submit(each.__enter__) for each in (first, second)]
        address = ready[0].result()
        stack.push(first.__exit__)
        ready[1].result()
        assert run_ours("--endpoints", address, "put", "k", "v").code == 0
        second.__exit__(None, None, None)
        deadline = time.monotonic() + PATIENCE_SECONDS
        while True:
            stderr, _ = failure("--endpoints", address, "get", "k", "--command-timeout", "200ms")
            if "no leader" in stderr:
                break
            assert time.monotonic() < deadline, stderr
        assert stderr.splitlines() == [
            "Error: etcdserver: no leader",
            "  m1 reaches 1 of 2 members, counting itself; 2 are needed.",
            "  m2 may be down or paused, or a network partition may have cut m1 off.",
            "  To see which members answer, run 'etcdctl-py endpoint status' with all their endpoints.",
        ]
        both = f"{address},{ready[1].result()}"
        stderr, _ = failure("--endpoints", both, "endpoint", "health", "--command-timeout", "200ms")
        assert stderr.splitlines()[-4:] == [
            "Error: unhealthy cluster",
            "  1 of 2 members is reachable from here; 2 are needed.",
            "  m2 may be down, paused, or behind a network partition.",
            "  Start or reconnect m2. If it is running, read its log.",
        ]
        stale = run_ours("--endpoints", address, "get", "k", "--consistency", "s")
        assert stale.out == b"k\nv\n"
        known = run_ours("--endpoints", address, "member", "list", "--consistency", "s")
        assert b"m1" in known.out
        assert b"m2" in known.out
        stderr = run_ours("--endpoints", address, "endpoint", "status", "--cluster").error_text
        assert "member list" not in stderr, "--cluster must list the members without a leader"


@pytest.mark.real_time
def test_endpoint_health_names_each_cause(server):
    closed = f"127.0.0.1:{free_port()}"
    ours = run_ours("--endpoints", f"{closed},{server}", "endpoint", "health")
    assert ours.code == 1
    assert f"{server} is healthy" in ours.out.decode()
    assert f"{closed} is unhealthy: failed to commit proposal: connection refused" in ours.error_text
    assert ours.last_error == "Error: unhealthy cluster"
    table = run_ours("--endpoints", f"{closed},{server}", "endpoint", "health", "-w", "json").out.decode()
    assert '"error":"connection refused' in table


@pytest.mark.programs
def test_endpoint_status_shows_the_others(server):
    closed = f"127.0.0.1:{free_port()}"
    for words, attempt in (("status", "get the status of"), ("hashkv", "get the hash of")):
        command = ("--endpoints", f"{closed},{server}", "endpoint", words, "--command-timeout", "300ms")
        until(partial(same_output, *command))
        ours = run_ours(*command)
        assert ours.code == run_real(*command).code == 1
        assert f"Failed to {attempt} endpoint {closed} (connection refused" in ours.error_text


@pytest.mark.real_time
def test_the_cluster_cannot_be_listed():
    stderr, _ = failure("--endpoints", f"127.0.0.1:{free_port()}", "endpoint", "health", "--cluster")
    assert "failed to fetch endpoints from etcd cluster member list" in stderr


@pytest.mark.parametrize("endpoint", ["ftp://host:1", "http://", "host:port", "[::1"])
def test_malformed_endpoints(endpoint):
    stderr, _ = failure("--endpoints", endpoint, "get", "k")
    assert endpoint in stderr
    assert "host:port" in stderr


@pytest.mark.usefixtures("ipv6")
def test_a_closed_ipv6_port():
    stderr, _ = failure("--endpoints", f"http://[::1]:{free_port()}", "get", "k")
    assert "connection refused" in stderr


@pytest.mark.real_time
def test_localhost_and_unix_sockets(program, tmp_path):
    with running_server(tmp_path, program=program, name="six") as address:
        port = address.split(":")[1]
        assert run_ours("--endpoints", f"http://localhost:{port}", "put", "k", "v").code == 0
    stderr, _ = failure("--endpoints", f"unix://{tmp_path}/none.sock", "get", "k")
    assert "no socket" in stderr


@pytest.mark.real_time
def test_a_tls_member_that_hangs_is_sent_no_plain_request():
    with socket.create_server(("127.0.0.1", 0)) as hanging:
        url = f"https://127.0.0.1:{hanging.getsockname()[1]}"
        assert find_cause(url, (None, None, None), timed_out=True, timeout=0.2).is_silent
        hanging.setblocking(False)
        hanging.accept()[0].close()  # the handshake
        with pytest.raises(BlockingIOError):
            hanging.accept()
