"""`miniraft-certs`: the files that it creates and the errors that it reports."""

import os
import ssl
import stat
import subprocess
import sys
import threading
from datetime import timedelta
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.x509.oid import ExtendedKeyUsageOID

from miniraft.certs import CertificateError
from miniraft.certs import make as make_module
from miniraft.certs.__main__ import parse_owner
from miniraft.certs.directory import CertificateDirectory, Owner
from miniraft.certs.explain import explain
from miniraft.certs.hosts import CertificateNames
from miniraft.certs.make import Member, Request, make, parse_member
from tests.support.patience import PATIENCE_SECONDS
from tests.support.requirements import require

TWO_MEMBERS = Request((Member("n1", ("10.0.0.1", "n1.example")), Member("n2", ())))


@pytest.fixture(scope="module")
def certs(tmp_path_factory):
    directory = tmp_path_factory.mktemp("made") / "out"
    make(CertificateDirectory(directory), TWO_MEMBERS)
    return directory


def read(path):
    return x509.load_pem_x509_certificate(path.read_bytes())


def usages(path):
    return set(read(path).extensions.get_extension_for_class(x509.ExtendedKeyUsage).value)


def run(*arguments):
    return subprocess.run(
        [sys.executable, "-m", "miniraft.certs", *arguments],
        capture_output=True,
        text=True,
        timeout=PATIENCE_SECONDS,
    )


def content(directory):
    return {path.name: path.read_bytes() for path in directory.iterdir()}


def test_file_names_and_permissions(certs):
    names = {path.name for path in certs.iterdir()}
    pairs = ("ca", "peer-ca", "n1-server", "n1-peer", "n2-server", "n2-peer", "client")
    assert names == {f"{pair}.{extension}" for pair in pairs for extension in ("crt", "key")}
    assert stat.S_IMODE(certs.stat().st_mode) == 0o700
    for path in certs.iterdir():
        assert stat.S_IMODE(path.stat().st_mode) == (0o600 if path.suffix == ".key" else 0o644), path


def test_names_and_usages(certs):
    names = CertificateNames(read(certs / "n1-server.crt"))
    assert set(names.dns_names) == {"n1", "n1.example", "localhost"}
    assert set(names.ip_addresses) == {"10.0.0.1", "127.0.0.1", "::1"}
    both = {ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH}
    assert usages(certs / "n1-server.crt") == usages(certs / "n1-peer.crt") == both
    assert usages(certs / "client.crt") == {ExtendedKeyUsageOID.CLIENT_AUTH}
    assert read(certs / "client.crt").subject.rfc4514_string() == "CN=root"
    for name in ("ca", "peer-ca"):
        constraints = read(certs / f"{name}.crt").extensions.get_extension_for_class(x509.BasicConstraints)
        assert constraints.critical
        assert constraints.value.ca


def handshake(certs, server, client, server_ca, client_ca, host="localhost"):
    """Runs a TLS handshake in memory and returns whether it completed. Raises ssl.SSLError."""
    server_context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=certs / f"{client_ca}.crt")
    server_context.load_cert_chain(certs / f"{server}.crt", certs / f"{server}.key")
    server_context.verify_mode = ssl.CERT_REQUIRED
    client_context = ssl.create_default_context(cafile=certs / f"{server_ca}.crt")
    client_context.load_cert_chain(certs / f"{client}.crt", certs / f"{client}.key")
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    ends = [
        server_context.wrap_bio(to_server, to_client, server_side=True),
        client_context.wrap_bio(to_client, to_server, server_hostname=host),
    ]
    for _ in range(8):
        for end in list(ends):
            try:
                end.do_handshake()
                ends.remove(end)
            except ssl.SSLWantReadError:
                pass
    return not ends


@pytest.mark.parametrize("host", ["localhost", "127.0.0.1", "n1", "10.0.0.1"])
def test_certificates_work_in_a_handshake(certs, host):
    assert handshake(certs, "n1-server", "client", "ca", "ca", host)
    assert handshake(certs, "n1-peer", "n2-peer", "peer-ca", "peer-ca", host)


def test_a_client_certificate_does_not_open_the_peer_port(certs):
    with pytest.raises(ssl.SSLError):
        handshake(certs, "n1-peer", "client", "peer-ca", "peer-ca")
    with pytest.raises(ssl.SSLError):
        handshake(certs, "n1-server", "client", "ca", "ca", "elsewhere")


@pytest.mark.real_time
def test_new_key_replaces_only_the_files_of_that_member(tmp_path):
    directory = CertificateDirectory(tmp_path / "out")
    make(directory, TWO_MEMBERS)
    before = content(directory.path)
    (directory.path / "n1-peer.key").unlink()  # as after an interrupted run
    outcomes = {
        outcome.file: outcome.action for outcome in make(directory, TWO_MEMBERS._replace(new_keys=("n1",)))
    }
    assert outcomes["n1-server.crt"] == outcomes["n1-peer.crt"] == "replaced"
    changed = {name for name, data in content(directory.path).items() if before[name] != data}
    assert changed == {"n1-server.crt", "n1-server.key", "n1-peer.crt", "n1-peer.key"}
    assert handshake(directory.path, "n1-peer", "n2-peer", "peer-ca", "peer-ca")
    assert stat.S_IMODE((directory.path / "n1-peer.key").stat().st_mode) == 0o600
    refused = run("--out", str(directory.path), "--member", "n1", "--new-key", "n3")
    assert refused.stderr == "miniraft-certs: --new-key n3: expected one of n1, client\n"


def test_a_second_run_changes_nothing_and_a_new_member_is_added(tmp_path):
    directory = CertificateDirectory(tmp_path / "out")
    make(directory, TWO_MEMBERS)
    before = content(directory.path)
    assert {outcome.action for outcome in make(directory, TWO_MEMBERS)} == {"kept"}
    assert content(directory.path) == before
    more = TWO_MEMBERS._replace(members=(*TWO_MEMBERS.members, Member("n3", ())), extra_clients=("alice",))
    created = [outcome.file for outcome in make(directory, more) if outcome.action == "created"]
    assert created == ["n3-server.crt", "n3-peer.crt", "client-alice.crt"]
    assert {name: data for name, data in content(directory.path).items() if name in before} == before


def test_an_interrupted_run_is_resumed_with_the_same_key(tmp_path):
    directory = CertificateDirectory(tmp_path / "out")
    make(directory, TWO_MEMBERS)
    key = (tmp_path / "out" / "n2-peer.key").read_bytes()
    (tmp_path / "out" / "n2-peer.crt").unlink()
    assert [o.file for o in make(directory, TWO_MEMBERS) if o.action == "created"] == ["n2-peer.crt"]
    assert (tmp_path / "out" / "n2-peer.key").read_bytes() == key


@pytest.fixture
def existing(tmp_path):
    """A complete directory, and a function to assert that `make` fails with a message and changes nothing."""
    directory = tmp_path / "out"
    make(CertificateDirectory(directory), TWO_MEMBERS)

    def refused(message, request=TWO_MEMBERS):
        before = content(directory)
        with pytest.raises(CertificateError, match=message):
            make(CertificateDirectory(directory), request)
        assert content(directory) == before

    return directory, refused


def test_a_certificate_of_another_ca_is_refused(existing, tmp_path):
    directory, refused = existing
    make(CertificateDirectory(tmp_path / "other"), TWO_MEMBERS)
    for extension in ("crt", "key"):
        (tmp_path / "other" / f"n1-server.{extension}").replace(directory / f"n1-server.{extension}")
    refused("n1-server.crt was not signed by the ca.crt")


def test_a_missing_ca_is_refused(existing):
    directory, refused = existing
    (directory / "ca.crt").unlink()
    refused("CA that signed it, ca.crt, is missing")


def test_mismatched_or_missing_keys_are_refused(existing):
    directory, refused = existing
    (directory / "n1-server.key").write_bytes((directory / "n2-server.key").read_bytes())
    refused("n1-server.key is not the key of n1-server.crt")
    (directory / "n1-server.key").unlink()
    refused("n1-server.crt has no key file")


def test_an_unparsable_certificate_is_refused(existing):
    directory, refused = existing
    (directory / "n1-peer.crt").write_text("garbage")
    refused("n1-peer.crt contains no certificate")


def test_a_host_that_is_not_in_the_certificate_is_refused_and_renewed_when_asked(existing):
    directory, refused = existing
    request = TWO_MEMBERS._replace(members=(Member("n1", ("10.0.0.9",)),))
    refused("is not valid for 10.0.0.9; run again with --renew", request)
    key = (directory / "n1-server.key").read_bytes()
    outcomes = {o.file: o.action for o in make(CertificateDirectory(directory), request._replace(renew=True))}
    assert outcomes["n1-server.crt"] == outcomes["n1-peer.crt"] == "renewed"
    assert outcomes["ca.crt"] == outcomes["client.crt"] == "kept"
    assert CertificateNames(read(directory / "n1-server.crt")).covers("10.0.0.9")
    assert (directory / "n1-server.key").read_bytes() == key


def test_a_different_client_name_is_refused(existing):
    _, refused = existing
    refused("is for CN=root, not for CN=alice", TWO_MEMBERS._replace(client_name="alice"))


def test_expired_certificates_are_refused_and_renewed(existing, monkeypatch):
    directory, refused = existing

    class Later(make_module.datetime):
        @classmethod
        def now(cls, tz=None):
            return super().now(tz) + timedelta(days=400)

    monkeypatch.setattr(make_module, "datetime", Later)
    monkeypatch.setattr("miniraft.certs.issue.datetime", Later)
    refused("expired on .*; run again with --renew")
    assert "renewed" in {
        o.action for o in make(CertificateDirectory(directory), TWO_MEMBERS._replace(renew=True))
    }
    assert {o.action for o in make(CertificateDirectory(directory), TWO_MEMBERS)} == {"kept"}


@pytest.mark.parametrize("key", ["ca.key", "peer-ca.key"])
def test_the_ca_key_is_needed_only_to_create_certificates(existing, key):
    directory, refused = existing
    (directory / key).unlink()
    assert {o.action for o in make(CertificateDirectory(directory), TWO_MEMBERS)} == {"kept"}
    message = f"CA's key, .*/{key}, is missing"
    refused(message, TWO_MEMBERS._replace(members=(*TWO_MEMBERS.members, Member("n3", ()))))
    refused(message, TWO_MEMBERS._replace(new_keys=("n1",)))


def test_certificates_do_not_outlive_their_ca(tmp_path):
    make(CertificateDirectory(tmp_path), TWO_MEMBERS._replace(days=500, ca_days=10))
    assert read(tmp_path / "client.crt").not_valid_after_utc == read(tmp_path / "ca.crt").not_valid_after_utc


@pytest.mark.parametrize(
    ("request_", "message"),
    [
        (Request((Member("n1", ()), Member("n1", ()))), "named twice"),
        (Request((Member("n1", ("a b",)),)), "neither an IP address nor a host name"),
        (Request((), client_name="../x"), "is not a valid name"),
        (Request((), client_name="x" * 65), "is not a valid name"),  # too long for a common name
        (Request((Member("client", ()),), extra_clients=("server",)), "both be client-server.crt"),
        (Request((), days=0), "from 1 to"),
        (Request((), ca_days=10**9), "from 1 to"),
    ],
)
def test_invalid_requests_are_refused_before_anything_is_written(tmp_path, request_, message):
    with pytest.raises(CertificateError, match=message):
        make(CertificateDirectory(tmp_path / "out"), request_)
    assert not (tmp_path / "out").exists()


def test_member_and_owner_flags_are_parsed():
    assert parse_member("n1=10.0.0.1, n1.local,10.0.0.1") == Member("n1", ("10.0.0.1", "n1.local"))
    assert parse_member("n1") == Member("n1", ())
    for text in ("", "=x", "../n1=x", "a/b"):
        with pytest.raises(CertificateError, match="is not a valid name"):
            parse_member(text)
    assert parse_owner("10:20") == Owner(10, 20)
    with pytest.raises(CertificateError, match="two numbers"):
        parse_owner("me")


def test_a_wildcard_matches_one_label(tmp_path):
    make(CertificateDirectory(tmp_path), Request((Member("n1", ("*.example.org",)),)))
    certificate = read(tmp_path / "n1-server.crt")
    assert CertificateNames(certificate).covers("a.example.org")
    assert not CertificateNames(certificate).covers("a.b.example.org")


@pytest.mark.real_time
def test_concurrent_runs_create_one_set(tmp_path):
    directory = tmp_path / "out"
    failures = []

    def make_once():
        try:
            make(CertificateDirectory(directory), TWO_MEMBERS)
        except CertificateError as error:
            failures.append(error)

    threads = [threading.Thread(target=make_once) for _ in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert failures == []
    assert {o.action for o in make(CertificateDirectory(directory), TWO_MEMBERS)} == {"kept"}


@pytest.mark.programs
def test_the_owner_gets_everything_but_the_keys_of_the_cas(tmp_path):
    require(os.getuid() == 0, "changing the owner of a file", "run the tests as root")
    directory = tmp_path / "out"
    make(CertificateDirectory(directory, Owner(12345, 23456)), TWO_MEMBERS)
    for path in directory.iterdir():
        expected = 0 if path.name in ("ca.key", "peer-ca.key") else 12345
        assert path.stat().st_uid == expected, path.name
    assert directory.stat().st_uid == 12345


@pytest.mark.real_time
def test_the_command_prints_its_results_and_the_flags_to_use(tmp_path):
    directory = tmp_path / "out"
    result = run("--out", str(directory), "--member", "n1=10.0.0.1")
    assert result.returncode == 0, result.stderr
    for message in (
        "5 created, 0 kept",
        f"--cert-file={directory}/n1-server.crt",
        f"--peer-trusted-ca-file={directory}/peer-ca.crt",
        f"export ETCDCTL_CERT={directory}/client.crt",
    ):
        assert message in result.stdout
    again = run("--out", str(directory), "--member", "n1=10.0.0.1")
    assert again.returncode == 0
    assert f"nothing to do in {directory}" in again.stdout
    other = run("--out", str(directory), "--member", "n1=10.0.0.2")
    assert other.returncode == 1
    assert other.stderr.startswith("miniraft-certs: ")
    assert "--renew" in other.stderr
    assert run("--out", str(directory), "--quiet", "--renew", "--member", "n1=10.0.0.2").stdout == ""


@pytest.mark.real_time
def test_usage_errors(tmp_path):
    assert run("--nosuch").returncode == 2
    assert "not a directory" in run("--out", "/dev/null").stderr.lower()
    assert run("show", str(tmp_path / "x")).returncode == 1


def test_certificates_and_keys_are_described(certs):
    text = explain(certs / "n1-server.crt")
    for message in ("CN=n1", "miniraft authority", "10.0.0.1", "be a server", "be a client", "more days"):
        assert message in text
    assert "signed by  itself" in explain(certs / "ca.crt")
    assert "only its owner may read it" in explain(certs / "n1-server.key")
    with pytest.raises(CertificateError, match="no certificate in PEM"):
        explain(Path(__file__))
