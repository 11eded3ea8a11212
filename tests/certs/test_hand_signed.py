"""A renewal changes only the dates and the serial number, also of a certificate that somebody else signed."""

import subprocess
from datetime import UTC, datetime, timedelta

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.serialization import Encoding
from cryptography.x509.oid import ExtensionOID

from miniraft.certs import CertificateError
from miniraft.certs.directory import CertificateDirectory
from miniraft.certs.hosts import LOCAL_HOSTS, CertificateNames
from miniraft.certs.issue import new_key
from tests.certs.files import (  # noqa: F401 (a fixture)
    MAIL,
    NAMES,
    URI,
    certs,
    content,
    expires_soon,
    failed_renewal,
    read,
    sign,
    without_syncs,
)
from tests.support.patience import PATIENCE_SECONDS
from tests.support.requirements import require_program

PRIVATE = x509.UnrecognizedExtension(x509.ObjectIdentifier("1.3.6.1.4.1.99999.1"), b"\x05\x00")
USAGE = x509.ExtendedKeyUsage([x509.ExtendedKeyUsageOID.CLIENT_AUTH])
NAMES_TWICE = b"\x06\x03\x55\x1d\x25", b"\x06\x03\x55\x1d\x11"  # the usage becomes a second list of names


@pytest.fixture
def directory(tmp_path):
    certs(tmp_path, "--member=n1")
    return tmp_path


def fields(certificate):
    return certificate.subject, certificate.issuer, certificate.public_key(), list(certificate.extensions)


@pytest.mark.medium
@pytest.mark.parametrize(
    ("file", "words"),
    [
        ("client-app", []),
        ("client-app", ["--client=app"]),
        ("client", []),
        ("client", ["--member=n1"]),
        ("n1-server", []),
        ("n1-peer", ["--member=n1"]),
    ],
)
@pytest.mark.parametrize("subject", ["O=db", "OU=ops,CN=other,O=db"])
def test_a_certificate_is_copied_when_it_is_due_and_not_before(directory, file, words, subject):
    sign(directory, file, subject, NAMES, PRIVATE, days=31)
    before = content(directory)
    assert certs(directory, "--renew", *words) == ""
    assert content(directory).items() >= before.items()

    old = sign(directory, file, subject, NAMES, PRIVATE)
    assert certs(directory, "--renew", *words) == ""
    new = read(directory, file)
    assert fields(new) == fields(old)
    assert new.serial_number != old.serial_number
    assert not expires_soon(content(directory)[f"{file}.crt"])
    new.verify_directly_issued_by(read(directory, "peer-ca" if file == "n1-peer" else "ca"))


@pytest.mark.parametrize(
    "words", ["--renew", "--renew --member=n1", "--renew --member=n1=10.0.0.9", "--new-key=n1"]
)
@pytest.mark.parametrize("file", ["n1-server", "n1-peer"])
def test_a_member_keeps_its_common_name(directory, file, words):
    """--peer-cert-allowed-cn depends on it."""
    old = sign(directory, file, "CN=etcd-peer")
    certs(directory, *words.split())
    assert read(directory, file) != old
    assert read(directory, file).subject.rfc4514_string() == "CN=etcd-peer"


def test_a_member_keeps_its_common_name_if_the_other_fields_cannot_be_copied(directory):
    sign(directory, "n1-peer", "CN=etcd-peer", NAMES, USAGE, edit=NAMES_TWICE)
    assert "the new certificate names only CN=etcd-peer" in certs(directory, "--new-key=n1")
    assert read(directory, "n1-peer").subject.rfc4514_string() == "CN=etcd-peer"


def test_a_requested_client_whose_certificate_is_another_users_is_named(directory):
    old = sign(directory, "client-bob", "CN=root", days=300)
    assert "is for the user root, not bob" in certs(directory, "--member=n1", "--client=bob")
    assert read(directory, "client-bob") == old


def test_a_copy_names_the_ca_as_it_is_now(directory):
    """The CA was issued again for its old key, so it has another serial number than the certificate names."""
    ca = read(directory, "ca")
    key_identifier = ca.extensions.get_extension_for_class(x509.SubjectKeyIdentifier).value.digest
    issuer = [x509.DirectoryName(ca.issuer)]
    sign(directory, "client-app", "CN=app", x509.AuthorityKeyIdentifier(b"earlier", issuer, 1))
    certs(directory, "--renew")
    named = read(directory, "client-app").extensions.get_extension_for_class(x509.AuthorityKeyIdentifier)
    assert named.value == x509.AuthorityKeyIdentifier(key_identifier, issuer, ca.serial_number)


def test_given_hosts_replace_only_the_hosts(directory):
    old = sign(directory, "n1-server", "CN=n1,O=db", NAMES, PRIVATE, days=300)
    assert "n1-server.crt is no longer valid for app.example" in certs(
        directory, "--renew", "--member=n1=10.0.0.9"
    )
    new = read(directory, "n1-server")
    assert set(CertificateNames(new).hosts) == {"n1", "10.0.0.9", *LOCAL_HOSTS}
    names, *others = new.extensions
    assert names.critical
    assert list(names.value)[-2:] == [URI, MAIL]
    assert (new.subject, others) == (old.subject, list(old.extensions)[1:])


def test_a_given_common_name_replaces_only_the_common_name(directory):
    old = sign(directory, "client", "CN=app,O=db", NAMES, days=300)
    certs(directory, "--renew", "--client-cn=ada")
    new = read(directory, "client")
    assert new.subject.rfc4514_string() == "CN=ada,O=db"
    assert fields(new)[1:] == fields(old)[1:]


def test_a_new_key_changes_only_the_key_and_its_identifier(directory):
    old = sign(directory, "client-app", "O=db", NAMES, PRIVATE)
    assert certs(directory, "--new-key=client-app") == ""
    new = read(directory, "client-app")
    assert new.public_key() == CertificateDirectory(directory).key("client-app.key").public_key()
    assert new.public_key() != old.public_key()
    *others, identifier = new.extensions
    assert identifier.value == x509.SubjectKeyIdentifier.from_public_key(new.public_key())
    assert (new.subject, others) == (old.subject, list(old.extensions)[:-1])


def test_a_new_key_copies_nothing_that_the_ca_has_not_signed(directory):
    (directory / "client-app.crt").write_bytes((directory / "peer-ca.crt").read_bytes())
    before = content(directory)
    with pytest.raises(CertificateError, match=r"client-app\.crt stays as it is"):
        certs(directory, "--new-key=client-app")
    assert content(directory) == before


def test_an_extension_that_only_go_can_read_is_copied(directory):
    explicit_false = b"\x30\x03\x01\x01\x00"
    sign(
        directory,
        "client-app",
        "CN=app",
        x509.UnrecognizedExtension(ExtensionOID.BASIC_CONSTRAINTS, explicit_false),
    )
    assert certs(directory, "--renew") == ""
    assert not expires_soon(content(directory)["client-app.crt"])
    assert explicit_false in read(directory, "client-app").tbs_certificate_bytes


def test_a_certificate_that_cannot_be_copied_stays_and_is_named(directory):
    sign(directory, "client-app", "CN=app", NAMES, USAGE, edit=NAMES_TWICE)
    sign(directory, "n1-server", "CN=n1")
    before = content(directory)
    with pytest.raises(CertificateError, match=r"client-app\.crt cannot be copied exactly"):
        certs(directory, "--renew", "--client=app")
    assert content(directory) == before
    assert "client-app.crt cannot be copied exactly" in failed_renewal(directory)
    assert {name for name, pem in content(directory).items() if pem != before[name]} == {"n1-server.crt"}


def test_a_chain_in_the_same_file_is_kept(directory):
    old = sign(directory, "client-app", "CN=app")
    (directory / "client-app.crt").write_bytes(old.public_bytes(Encoding.PEM) + content(directory)["ca.crt"])
    certs(directory, "--renew")
    new, *chain = x509.load_pem_x509_certificates(content(directory)["client-app.crt"])
    assert new != old
    assert (fields(new), chain) == (fields(old), [read(directory, "ca")])


def test_a_key_in_the_same_file_stays_private_if_its_group_cannot_be_kept(directory, monkeypatch):
    def refuse(*_):
        raise PermissionError

    sign(directory, "client-app", "CN=app")
    key, combined = content(directory)["client-app.key"], directory / "client-app.crt"
    combined.write_bytes(key + combined.read_bytes())
    combined.chmod(0o640)
    monkeypatch.setattr("os.fchown", refuse)
    certs(directory, "--renew")
    assert key in combined.read_bytes()
    assert not expires_soon(combined.read_bytes())
    assert combined.stat().st_mode & 0o777 == 0o600


@pytest.mark.parametrize("identifier", [None, b"chosen by hand"])
def test_a_ca_needs_no_key_identifier(tmp_path, identifier):
    key, name, now = new_key(), x509.Name.from_rfc4514_string("CN=own"), datetime.now(UTC)
    builder = x509.CertificateBuilder(name, name, key.public_key(), 1, now, now + timedelta(days=999))
    if identifier:
        builder = builder.add_extension(x509.SubjectKeyIdentifier(identifier), critical=False)
    CertificateDirectory(tmp_path).write_key("ca.key", key)
    CertificateDirectory(tmp_path).write_certificate("ca.crt", builder.sign(key, hashes.SHA256()))
    assert certs(tmp_path, "--member=n1") == ""
    issued = read(tmp_path, "n1-server")
    issued.verify_directly_issued_by(read(tmp_path, "ca"))
    named = [
        e.value.key_identifier for e in issued.extensions if e.oid == ExtensionOID.AUTHORITY_KEY_IDENTIFIER
    ]
    assert named == ([identifier] if identifier else [])


# Certificates from openssl -------------------------------------------------------------------
_MANY_EXTENSIONS = """
basicConstraints = critical,CA:FALSE
keyUsage = critical,digitalSignature,keyEncipherment
extendedKeyUsage = clientAuth,serverAuth,1.3.6.1.4.1.99999.2
subjectAltName = URI:spiffe://example/app,DNS:a.example,email:a@example.test,IP:10.0.0.7,\
otherName:1.3.6.1.4.1.311.20.2.3;UTF8:app@example
authorityKeyIdentifier = keyid,issuer:always
crlDistributionPoints = URI:http://ca.example/ca.crl
certificatePolicies = 1.3.6.1.4.1.99999.3
nsCertType = client,server
nsComment = signed by hand
2.999.1 = ASN1:UTF8String:private
"""


def openssl(directory, *words):
    return subprocess.run(
        ["openssl", *words], cwd=directory, capture_output=True, check=True, timeout=PATIENCE_SECONDS
    ).stdout.decode()


def all_but_dates_and_serial(directory, file):
    """Returns every field as openssl prints it. The subject is printed with its types and bytes."""
    without = "-certopt", "no_serial,no_validity,no_sigdump,ext_dump"
    text = openssl(directory, "x509", "-in", f"{file}.crt", "-noout", "-text", *without)
    subject = "-subject", "-nameopt", "show_type,dump_all,dump_der,sep_multiline"
    return text + openssl(directory, "x509", "-in", f"{file}.crt", "-noout", *subject)


@pytest.mark.programs
@pytest.mark.parametrize(
    ("file", "subject", "key", "digest"),
    [
        ("client-app", "/O=db", "ec -pkeyopt ec_paramgen_curve:P-256", "-sha256"),
        ("client", "/C=DE/O=Bücher/O=b/CN=app/emailAddress=a@example.test", "rsa:2048", "-sha384"),
        ("n1-server", "/CN=one/CN=two/OU=ops+O=db", "ec -pkeyopt ec_paramgen_curve:P-384", "-sha512"),
        ("n1-peer", "/DC=example/CN=etcd-peer", "ed25519", "-sha256"),
    ],
)
def test_openssl_sees_only_new_dates_and_a_new_serial_number(directory, file, subject, key, digest):
    require_program("openssl")
    ca = "peer-ca" if file == "n1-peer" else "ca"
    (directory / "extensions").write_text(_MANY_EXTENSIONS)
    request = f"req -utf8 -multivalue-rdn -newkey {key} -nodes -keyout {file}.key -out request -subj"
    openssl(directory, *request.split(), subject)
    signing = f"x509 -req -in request -CA {ca}.crt -CAkey {ca}.key -days 5 -extfile extensions {digest}"
    openssl(directory, *signing.split(), "-out", f"{file}.crt")
    before = all_but_dates_and_serial(directory, file)
    assert "spiffe://example/app" in before

    assert certs(directory, "--renew", "--days=365") == ""
    assert not expires_soon(content(directory)[f"{file}.crt"])
    assert all_but_dates_and_serial(directory, file) == before
    openssl(directory, "verify", "-CAfile", f"{ca}.crt", f"{file}.crt")
