"""Every endpoint and every duration that works with the real etcdctl works with etcdctl-py."""

import contextlib
import socket

import pytest

from miniraft.cli.flags import DURATION
from miniraft.cli.options import GLOBAL_FLAGS
from miniraft.client.transport.endpoints import address, connect
from tests.support import server_under_test
from tests.support.dns_server import dns_records
from tests.support.etcdctl import run_ours, run_process, run_real
from tests.support.free_ports import free_port
from tests.support.patience import PATIENCE_SECONDS
from tests.support.requirements import needs_linux
from tests.support.server_under_test import PROGRAMS, Tls, running_etcd, running_server

LONGEST = "2562047h47m16s"  # 292 years
PATIENT = f"--command-timeout={PATIENCE_SECONDS}s"


@pytest.fixture(scope="module")
def listeners(tmp_path_factory, ca, other_programs):
    """A real etcd with two ports and three sockets; yields the values for the spellings below."""
    directory = tmp_path_factory.mktemp("listeners")
    issued = ca.issue("listeners", ("localhost", "127.0.0.1", "proven.test"))
    tls_port, plain_port = free_port(), free_port()
    urls = f"http://127.0.0.1:{plain_port},https://127.0.0.1:{tls_port},unix://{directory}/s,unix://{directory}/n:1"
    tls = Tls(issued.cert_file, issued.key_file).flags()
    with contextlib.ExitStack() as stack:
        with pytest.MonkeyPatch.context() as patch:  # the first port is the one that is waited for
            patch.setattr(server_under_test, "free_port", iter((plain_port, free_port())).__next__)
            stack.enter_context(
                running_etcd(directory, f"--listen-client-urls={urls},unixs://{directory}/localhost", *tls)
            )
        yield {"port": plain_port, "tls": tls_port, "directory": directory, "closed": free_port()}


@pytest.mark.parametrize(
    "spelling",
    [
        ":{port}",
        "http://:{port}",
        "HTTP://127.0.0.1:{port}",
        "http://127.0.0.1:{port}/v3/?a=b#c",
        "http://127.0.0.1:{port}?a",
        "http://ann:secret@127.0.0.1:{port}",
        " 127.0.0.1:{port} ",
        "127.0.0.1:{port},",
        ",127.0.0.1:{port}",
        "127.0.0.1:port,127.0.0.1:{port}",
        "0.0.0.0:{port}",
        "[127.0.0.1]:{port}",
        "127.0.0.1:+0{port}",
        "LOCALHOST:{port}",
        "unix:{directory}/s",
        "unix://{directory}/s",
        "unix:s",
        "unix:n:1",
        "unix://n:1",
        "unix://./s",
        # The first scheme applies to endpoints without one.
        "https://127.0.0.1:{closed},127.0.0.1:{tls} --cacert={ca}",
        "http://127.0.0.1:{closed},127.0.0.1:{port} --cacert={ca}",
        "HTTPS://127.0.0.1:{tls}/ --cacert={ca}",
        "unixs:localhost --cacert={ca}",
        "unix://localhost --cacert={ca}",
        "127.0.0.1:{port} --insecure-skip-tls-verify",
    ],
)
def test_spellings_of_an_endpoint(listeners, ca, spelling, monkeypatch):
    monkeypatch.chdir(listeners["directory"])
    endpoints, _, flag = spelling.format(**listeners, ca=ca.cert_file).partition(" --")
    words = ("--endpoints", endpoints, *([f"--{flag}"] if flag else []), PATIENT, "put", "k", "v")
    assert run_real(*words).out == b"OK\n"
    ours = run_ours(*words)
    assert ours.out == b"OK\n", ours.error_text


def test_the_server_decides_where_a_command_line_is_used_with_and_without_tls(listeners, ca):
    """Two of these work since etcdctl 3.6, the last has always worked with etcdctl-py."""
    for words in (
        (
            f"--endpoints=https://127.0.0.1:{listeners['closed']},:{listeners['tls']}",
            "--insecure-skip-tls-verify",
        ),
        (f"--endpoints=127.0.0.1:{listeners['tls']}", "--insecure-skip-tls-verify"),
        (f"--endpoints=unix://{listeners['directory']}/s", "--cacert", ca.cert_file),
    ):
        assert run_ours(*words, "put", "k", "v").out == b"OK\n"


def test_certificates_never_fall_back_to_a_port_without_tls(listeners, ca):
    flags = ("--cacert", ca.cert_file, "--insecure-skip-tls-verify")
    ours = run_ours(f"--endpoints=127.0.0.1:{listeners['port']}", *flags, "get", "k")
    assert "expects http" in ours.last_error


@pytest.mark.real_time
def test_an_invalid_endpoint_among_others_is_reported(server):
    ours = run_ours(f"--endpoints=ftp://x:1,{server}", "put", "k", "v")
    assert (ours.out, ours.code) == (b"OK\n", 0)
    assert ours.error_text.startswith("Warning: left out endpoint 'ftp://x:1'")


@pytest.mark.parametrize(
    ("written", "url"),
    [
        ("http://[fe80::1%25eth0]:1/", "http://[fe80::1%eth0]:1"),
        ("[::1]", "http://[::1]:2379"),
        ("host:ssh", "http://host:22"),
        ("unix:2379", "http://unix:2379"),
        ("unixs:a#b?c", "unixs://a#b?c"),
    ],
)
def test_spellings_without_a_server(written, url, monkeypatch):
    monkeypatch.setattr(socket, "getservbyname", lambda name, _: {"ssh": 22}[name])
    assert address(written, tls=False) == url


@pytest.mark.parametrize(
    "written", ["::1:2379", "/run/etcd.sock", "unix:", "a\0:1", "\u00e4..b:1", "\udcff:1"]
)
def test_what_is_no_endpoint(written):
    with pytest.raises(ValueError, match="write host:port"):
        address(written, tls=False)


@pytest.mark.real_time
@needs_linux("uses an abstract socket")
def test_an_abstract_socket():
    name = f"miniraft-test-{free_port()}"
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(f"\0{name}")
        listener.listen()
        with connect(address(f"unix:@{name}", tls=False), PATIENCE_SECONDS) as connection:
            assert connection.getpeername() == listener.getsockname()


def test_endpoints_from_the_dns(listeners, ca, monkeypatch):
    plain, secure = ([(0, 0, listeners[port], "localhost.")] for port in ("port", "tls"))
    records = {"_etcd-client._tcp.plain.test": plain, "_etcd-client-b._tcp.plain.test": secure}
    for domain in ("proven.test", "other.test"):
        records |= {f"_etcd-client-ssl._tcp.{domain}": secure, f"_etcd-client._tcp.{domain}": plain}

    def run(*flags):
        return run_ours(*flags, "--cacert", ca.cert_file, PATIENT, "endpoint", "health")

    with dns_records(monkeypatch, records):
        assert run("-d", "plain.test").out.startswith(b"http://localhost:%d is healthy" % listeners["port"])
        assert "expects https" in run("-d", "plain.test", "--discovery-srv-name=b").error_text
        assert run("-d", "other.test").out.count(b"is healthy") == 2
        assert "_etcd-client-ssl._tcp.none.test" in run("-d", "none.test").last_error
        strict = "--insecure-discovery=false"
        (line,) = run("-d", "proven.test", strict).out.splitlines()
        assert line.startswith(b"https://localhost:%d is healthy" % listeners["tls"])
        assert "certificate is not for other.test" in run("-d", "other.test", strict).error_text
        assert "only endpoints without TLS" in run("-d", "plain.test", strict).last_error


# --- durations ---


@pytest.mark.programs
@pytest.mark.parametrize("value", ["0", "-1s", "1ns", "1000h", "30000h", LONGEST])
@pytest.mark.parametrize("flag", [flag.long for flag in GLOBAL_FLAGS if flag.kind is DURATION])
def test_every_duration(server, flag, value):
    words = ("--endpoints", server, f"--{flag}={value}", "put", "k", "v")
    real, ours = run_real(*words), run_ours(*words)
    assert (ours.code, ours.out, ours.last_error) == (real.code, real.out, real.last_error)


@pytest.mark.programs
@pytest.mark.parametrize("value", ["0", LONGEST])
@pytest.mark.parametrize("command", ["lease list", "user list", "lock name true --ttl=9000000000"])
def test_commands_without_a_timeout_take_any(server, command, value):
    words = ("--endpoints", server, f"--command-timeout={value}", f"--dial-timeout={value}", *command.split())
    assert run_real(*words).code == 0
    ours = run_process(*words)
    assert ours.code == 0, ours.error_text


@pytest.mark.real_time
def test_a_watch_takes_any_timeout(tmp_path):
    with running_server(tmp_path, program=PROGRAMS["miniraft"]()) as server:
        assert run_ours("--endpoints", server, "put", "k", "v").code == 0
        for value in ("0", LONGEST):
            words = (
                "--endpoints",
                server,
                f"--command-timeout={value}",
                "watch",
                "k",
                "--rev=1",
                "--",
                "false",
            )
            assert run_ours(*words).out == b"PUT\nk\nv\n"
