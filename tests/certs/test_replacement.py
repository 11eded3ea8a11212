"""A file is replaced only if the new one fits its key, its CA and its chain as the old one did."""

import shutil

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.hazmat.primitives.serialization import BestAvailableEncryption, Encoding, PrivateFormat

from miniraft.certs import CertificateError
from miniraft.certs.directory import CertificateDirectory
from miniraft.certs.issue import new_key
from miniraft.certs.replacement import why_worse
from tests.certs.files import certs, content, failed_renewal, read, sign, without_syncs  # noqa: F401 (a fixture)


@pytest.fixture
def directory(tmp_path):
    certs(tmp_path / "tls", "--member=n1", "--days=10")
    return tmp_path / "tls"


def assert_refused(directory, reason, *words):
    before = content(directory)
    with pytest.raises(CertificateError, match=reason):
        certs(directory, *words)
    assert content(directory) == before


@pytest.mark.parametrize("flag", ["--renew", "--new-key=n1"])
@pytest.mark.parametrize(
    "parts", ["n1-server.crt ca.crt n1-server.key", "n1-server.key n1-server.crt ca.crt"]
)
def test_a_file_keeps_its_chain_and_holds_its_current_key(directory, flag, parts):
    combined = directory / "n1-server.crt"
    combined.write_bytes(b"".join(content(directory)[name] for name in parts.split()))
    combined.chmod(0o600)
    old = read(directory, "n1-server")
    assert certs(directory, flag) == ""
    new = read(directory, "n1-server")
    assert new != old
    assert new.public_key() == CertificateDirectory(directory).key("n1-server.key").public_key()
    files = content(directory) | {"n1-server.crt": new.public_bytes(Encoding.PEM)}
    assert combined.read_bytes() == b"".join(files[name] for name in parts.split())


def test_a_new_key_in_a_public_certificate_file_gets_a_warning(directory):
    (directory / "client.crt").write_bytes(
        content(directory)["client.crt"] + content(directory)["client.key"]
    )
    assert "client.crt holds the new key" in certs(directory, "--new-key=client")


def test_a_damaged_certificate_keeps_its_chain(directory):
    damaged = b"-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"
    (directory / "client.crt").write_bytes(damaged + content(directory)["ca.crt"])
    assert "client.crt cannot be copied" in certs(directory, "--new-key=client")
    assert x509.load_pem_x509_certificates(content(directory)["client.crt"])[1:] == [read(directory, "ca")]


def test_a_new_key_does_not_move_a_certificate_to_another_ca(directory, tmp_path):
    certs(tmp_path / "other", "--member=n1")
    for file in (tmp_path / "other").glob("n1-peer.*"):
        shutil.copy(file, directory)
    assert_refused(
        directory, r"n1-peer\.crt stays as it is, because another CA has signed it", "--new-key=n1"
    )

    for file in directory.glob("n1-peer.*"):  # as the message advises
        file.rename(tmp_path / file.name)
    certs(directory, "--member=n1")
    read(directory, "n1-peer").verify_directly_issued_by(read(directory, "peer-ca"))


def test_a_new_key_creates_no_second_ca(directory):
    for file in directory.glob("peer-ca.*"):
        file.unlink()
    assert_refused(directory, r"peer-ca\.crt, is missing; put it back", "--new-key=n1")


@pytest.mark.parametrize("is_encrypted", [False, True])
def test_a_new_key_overwrites_no_key_that_may_be_another_certificates(directory, is_encrypted):
    held = content(directory)["ca.key"]
    if is_encrypted:
        key = CertificateDirectory(directory).key("client.key")
        held = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, BestAvailableEncryption(b"secret"))
    (directory / "client.crt").write_bytes(content(directory)["client.crt"] + held)
    assert_refused(directory, "it would lose a private key", "--new-key=client")


def test_a_renewal_does_not_change_the_type_of_a_key(directory):
    plain, pss = bytes.fromhex("2a864886f70d0101010500"), bytes.fromhex("2a864886f70d01010a3000")
    old = sign(
        directory, "client-app", "CN=app", key=rsa.generate_private_key(65537, 2048), edit=(plain, pss)
    )
    said = failed_renewal(directory)
    assert "client-app.crt stays as it is, because the new certificate would not fit" in said
    assert read(directory, "client-app") == old


def test_a_renewal_does_not_overwrite_the_wrong_block(directory):
    trusted = content(directory)["ca.crt"].replace(b"CERTIFICATE", b"TRUSTED CERTIFICATE")
    (directory / "client.crt").write_bytes(trusted + content(directory)["client.crt"])
    assert_refused(directory, "it would not keep its chain", "--renew", "--member=n1")


def test_the_check_also_catches_mistakes_in_the_new_certificate(directory):
    files, ca = content(directory), read(directory, "ca")
    old = files["n1-server.crt"]
    assert why_worse(old, old, ca, None) == ""
    assert "would not verify" in why_worse(old, files["n1-peer.crt"], ca, None)
    assert "would not fit" in why_worse(old, files["client.crt"], ca, None)
    assert "would not fit" in why_worse(old, old, ca, new_key())
