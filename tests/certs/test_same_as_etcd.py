"""Each form of certificate gets the verdict of the real etcd and etcdctl, as a server's and as a client's."""

import contextlib
import http.client
import re
import socket
import ssl
import subprocess
from types import SimpleNamespace

import pytest

from miniraft.api.application import ClientApi
from miniraft.api.metrics.counters import Metrics
from miniraft.client import Client, UnavailableError
from miniraft.client.transport.certificates import make_context
from miniraft.server.config.checks import ConfigError
from miniraft.server.config.load import load
from miniraft.server.network.calls import CallError
from miniraft.server.network.listener import Listener
from miniraft.server.network.sockets import ListenError
from miniraft.server.peers.dialing import dial
from miniraft.server.tls.context import TlsLimits, TlsOptions, server_context
from tests.client.clusters import BlockingAsyncClient
from tests.support import certificate_forms as forms
from tests.support.free_ports import free_port
from tests.support.memory_service import MemoryService
from tests.support.patience import PATIENCE_SECONDS
from tests.support.real_etcd import real_binary
from tests.support.server_under_test import FAST_ELECTION, PROGRAMS, Tls, running_server
from tests.support.waiting import run_with_timeout

FORMS = forms.ACCEPTED | forms.REFUSED | forms.ONLY_GO_ACCEPTS | forms.ONLY_OPENSSL_ACCEPTS
GO_ACCEPTS = {*forms.ACCEPTED, *forms.ONLY_GO_ACCEPTS}
WE_ACCEPT = {*forms.ACCEPTED, *forms.ONLY_OPENSSL_ACCEPTS}


@pytest.fixture(scope="module")
def made(tmp_path_factory, other_programs):
    directory = tmp_path_factory.mktemp("forms")
    return {name: make(forms.Maker(directory / name)) for name, make in FORMS.items()}


def showing(files, protocol):
    """A context that presents any certificate and checks none."""
    context = ssl.SSLContext(protocol)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    context.set_ciphers("DEFAULT:@SECLEVEL=0")
    context.load_cert_chain(files.cert, files.key)
    return context


def is_served(address, context):
    connection = http.client.HTTPSConnection(address, timeout=PATIENCE_SECONDS, context=context)
    with contextlib.closing(connection), contextlib.suppress(ssl.SSLError, ConnectionError):
        connection.request("GET", "/version")
        return connection.getresponse().status == 200
    return False


@pytest.mark.parametrize(("program", "expected"), [("etcd", GO_ACCEPTS), ("miniraft", WE_ACCEPT)])
def test_a_members_verdict_on_clients(made, tmp_path, program, expected):
    own = made["ordinary"]
    (tmp_path / "all.pem").write_text("".join(files.cacert.read_text() for files in made.values()))

    def accepts(files, version):
        context = showing(files, ssl.PROTOCOL_TLS_CLIENT)
        context.maximum_version = version
        return is_served(address, context)

    tls = Tls(str(own.cert), str(own.key), str(tmp_path / "all.pem"))
    with running_server(tmp_path, *FAST_ELECTION, program=PROGRAMS[program](), tls=tls) as address:
        for version in (ssl.TLSVersion.TLSv1_3, ssl.TLSVersion.TLSv1_2):
            assert {name for name, files in made.items() if accepts(files, version)} == expected


def etcdctl_accepts(files):
    """Whether the real etcdctl completes a handshake with a server that has these files."""
    context = showing(files, ssl.PROTOCOL_TLS_SERVER)
    context.set_alpn_protocols(["h2"])
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(PATIENCE_SECONDS)
        url = f"https://127.0.0.1:{listener.getsockname()[1]}"
        command = [real_binary("etcdctl"), f"--endpoints={url}", f"--cacert={files.cacert}", "get", "a"]
        with subprocess.Popen([*command, "--command-timeout=1h"], stderr=subprocess.DEVNULL) as etcdctl:
            try:
                context.wrap_socket(listener.accept()[0], server_side=True).close()
            except ssl.SSLError:
                return False
            finally:
                etcdctl.kill()
    return True


def test_etcdctls_verdict_on_servers(made):
    assert {name for name, files in made.items() if etcdctl_accepts(files)} == GO_ACCEPTS


@pytest.mark.parametrize("kind", [Client, BlockingAsyncClient])
def test_the_clients_verdict_on_etcd(made, tmp_path, kind):
    """etcd reads its certificate for every handshake."""
    cert, key = tmp_path / "cert.pem", tmp_path / "key.pem"

    def install(files):
        cert.write_bytes(files.cert.read_bytes())
        key.write_bytes(files.key.read_bytes())

    def accepts(files):
        install(files)
        with kind(address, cacert=files.cacert, timeout=PATIENCE_SECONDS) as client:
            try:
                client.put("a", "1")
            except UnavailableError as error:
                assert "the server's certificate" in str(error)  # noqa: PT017
                return False
        return True

    install(made["ordinary"])
    tls = Tls(str(cert), str(key))
    with running_server(tmp_path, *FAST_ELECTION, program=PROGRAMS["etcd"](), tls=tls) as address:
        assert {name for name, files in made.items() if accepts(files)} == WE_ACCEPT


def warnings_at_start(files, *flags):
    """Raises ConfigError."""
    url = "https://127.0.0.1:2380"
    paths = zip(("trusted-ca", "cert", "key"), files, strict=True)
    flags += (f"--listen-peer-urls={url}", f"--initial-advertise-peer-urls={url}")
    files.key.chmod(0o600)
    return load([*flags, *(f"--peer-{name}-file={path}" for name, path in paths)], {}).warnings


def members_connect(files, version="TLS1.3"):
    cacert, cert, key = map(str, files)
    limits = TlsLimits(version, version)
    tls = TlsOptions(cert, key, cacert, True, client_cert_file=cert, client_key_file=key, limits=limits)

    async def connect():
        listener = Listener(ClientApi(MemoryService(), Metrics()), ["https://127.0.0.1:0"], tls)
        await listener.start()
        try:
            with contextlib.closing(await dial(listener.urls[0], tls)) as connection:
                await connection.ask("/no.Such/Method", b"", PATIENCE_SECONDS * 1000)
        except CallError:
            return True
        finally:
            await listener.stop()

    with contextlib.suppress(OSError, ListenError):
        return run_with_timeout(connect())
    return False


def test_a_python_without_the_undocumented_callback_accepts_fewer_certificates(made, monkeypatch):
    monkeypatch.setattr("miniraft.certs.contexts._ssl", SimpleNamespace(_SSLContext=object))
    accepted = {name for name, files in made.items() if members_connect(files)}
    assert "ordinary" in accepted
    assert accepted < WE_ACCEPT - {"any-usage-of-both", "common-name-outside-constraints"}


@pytest.mark.parametrize("version", ["TLS1.2", "TLS1.3"])
def test_members_verdict_on_each_other_and_their_warnings_agree(made, version):
    def starts_silently(files):
        with contextlib.suppress(ConfigError):
            return not warnings_at_start(files, f"--tls-max-version={version}")
        return False

    # OpenSSL sends the CA along, so these two are like "any-usage-of-leaf-and-intermediate".
    expected = WE_ACCEPT - {"any-usage-of-both", "common-name-outside-constraints"}
    expected -= {"ecdsa-may-not-sign"} if version == "TLS1.2" else set()
    assert {name for name, files in made.items() if members_connect(files, version)} == expected
    assert {name for name, files in made.items() if starts_silently(files)} == expected


@pytest.mark.programs
@pytest.mark.parametrize(
    ("form", "cause"),
    [
        ("rsa-1024", "its RSA key has fewer than 2048 bits"),
        ("plain-sha1", "signed with SHA-1"),
        ("any-usage-of-both", "its key usage, or that of its CA"),
        ("common-name-outside-constraints", "the common name counts"),
    ],
)
def test_the_advised_command_fixes_the_certificate(tmp_path, form, cause):
    maker = forms.Maker(tmp_path)
    files = FORMS[form](maker)
    try:
        (warning,) = warnings_at_start(files)
        text = warning.fields["error"]
    except ConfigError as error:
        text = f"{error.message}: {error.fix}"
    assert cause in text
    command = re.search(r"(openssl|printf) .*", text)[0]
    maker.run(command.replace("OLD.", "leaf.").replace("CA.", "ca.").replace("NAME", "a.inside.test"))
    fixed = files._replace(cert=tmp_path / "new.crt", key=next(tmp_path.glob("new.key"), files.key))
    assert members_connect(fixed)


@pytest.mark.programs
def test_an_accepted_certificate_does_not_become_a_ca(tmp_path):
    """Not even one that says it is: its own CA allows none below itself."""
    maker = forms.Maker(tmp_path)
    maker.make_ca(extensions={"basicConstraints": "CA:TRUE,pathlen:0"})
    maker.leaf("ca", forms.ANY | {"basicConstraints": "CA:TRUE"}, name="odd")
    maker.leaf("odd")
    odd = maker.files(("odd",))
    context = server_context(TlsOptions(str(odd.cert), str(odd.key), str(odd.cacert), True))

    def shake_hands(files):
        to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
        server = context.wrap_bio(to_server, to_client, server_side=True)
        for end in (showing(files, ssl.PROTOCOL_TLS_CLIENT).wrap_bio(to_client, to_server), server) * 2:
            with contextlib.suppress(ssl.SSLWantReadError):
                end.do_handshake()
        return server

    assert shake_hands(odd).context._msg_callback is None, "it would slow down every request"
    for presented in (("leaf", "odd"), ("leaf",)):
        with pytest.raises(ssl.SSLCertVerificationError):
            shake_hands(maker.files(presented))


@pytest.mark.programs
@pytest.mark.parametrize(("usage", "missing"), [("serverAuth", "client"), ("clientAuth", "server")])
def test_a_certificate_for_one_end_is_refused_at_the_other(tmp_path, usage, missing):
    files = forms.direct({"extendedKeyUsage": usage, "nsCertType": "server,client"})(forms.Maker(tmp_path))
    assert not members_connect(files)
    (warning,) = warnings_at_start(files)
    assert f"does not allow {missing} authentication" in warning.message


@pytest.mark.programs
def test_a_separate_certificate_for_calling_peers_causes_no_warning(tmp_path):
    maker = forms.Maker(tmp_path)
    files = forms.direct({"extendedKeyUsage": "serverAuth"})(maker)
    maker.leaf("ca", {"extendedKeyUsage": "clientAuth"}, name="caller")
    flags = (
        f"--peer-client-cert-file={tmp_path}/caller.crt",
        f"--peer-client-key-file={tmp_path}/caller.key",
    )
    assert warnings_at_start(files, *flags) == []


def test_systems_without_files_in_memory(made, monkeypatch):
    monkeypatch.delattr("os.memfd_create", raising=False)
    assert members_connect(made["any-usage"])


HOSTS = [  # the name in the certificate, the host in the URL, and whether they match
    ("DNS:*.store", "m0.store", True),
    ("DNS:*.store.test", "m_0.store.test", True),
    ("DNS:*.store.test", "m0.store.test.", True),
    ("DNS:M0.Store.test", "m0.STORE.test", True),
    ("DNS:m0.store.test.", "m0.store.test.", True),
    ("DNS:m0.store.test.", "m0.store.test", False),
    ("DNS:*.store.test", "store.test", False),
    ("DNS:*.test", "m0.store.test", False),
    ("DNS:m*.store.test", "m0.store.test", False),
    ("DNS:m0.*.test", "m0.store.test", False),
    ("DNS:*", "m0", False),
    ("DNS:*.store.test", "-m.store.test", False),
    ("DNS:127.0.0.1", "127.0.0.1", False),
    ("DNS:*.0.0.1", "127.0.0.1", False),
    ("IP:::ffff:127.0.0.1", "127.0.0.1", True),
    ("IP:127.0.0.2", "127.0.0.1", False),
    ("IP:::1", "0:0:0:0:0:0:0:1", True),
    ("email:a@leaf", "leaf", False),  # its common name
]


@pytest.mark.programs
def test_host_names_match_as_in_etcd(tmp_path):
    """etcd matches --client-cert-allowed-hostname with the function that its clients use for servers."""
    maker = forms.Maker(tmp_path)
    maker.make_ca()
    for name, host, matches in HOSTS:
        maker.leaf("ca", {"subjectAltName": name})
        files = maker.files()
        to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
        server = showing(files, ssl.PROTOCOL_TLS_SERVER).wrap_bio(to_server, to_client, server_side=True)
        client = make_context(files.cacert, None, None).wrap_bio(to_client, to_server, server_hostname=host)
        with contextlib.nullcontext() if matches else pytest.raises(ssl.SSLError, match="mismatch"):
            for end in (client, server, client):
                with contextlib.suppress(ssl.SSLWantReadError):
                    end.do_handshake()
        assert not client.server_hostname.endswith("."), "Go's servers refuse that"
        assert etcd_allows(tmp_path, files, host) == matches, (name, host)


def etcd_allows(directory, files, host):
    port, peer = free_port(), f"http://127.0.0.1:{free_port()}"
    url = f"https://127.0.0.1:{port}"
    command = [
        *(real_binary("etcd"), f"--data-dir={directory}/{port}", "--unsafe-no-fsync", *FAST_ELECTION),
        *(f"--listen-client-urls={url}", f"--advertise-client-urls={url}", f"--listen-peer-urls={peer}"),
        *Tls(files.cert, files.key, files.cacert).flags(),
        *(f"--initial-advertise-peer-urls={peer}", f"--initial-cluster=default={peer}"),
        f"--client-cert-allowed-hostname={host}",
    ]
    with subprocess.Popen(command, stderr=subprocess.PIPE) as etcd:
        try:
            assert any(b"serving client traffic securely" in line for line in etcd.stderr)
            return is_served(f"127.0.0.1:{port}", showing(files, ssl.PROTOCOL_TLS_CLIENT))
        finally:
            etcd.kill()
