"""Runs `miniraft certs`, and reads, signs and damages the files of its directory."""

import ssl
from datetime import UTC, datetime, timedelta

import pytest
from click.testing import CliRunner
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.serialization import Encoding

from miniraft.certs import CertificateError
from miniraft.certs.__main__ import command
from miniraft.certs.directory import CertificateDirectory
from miniraft.certs.issue import new_key

URI = x509.UniformResourceIdentifier("spiffe://example/app")
MAIL = x509.RFC822Name("ops@example.test")
NAMES = x509.SubjectAlternativeName([URI, x509.DNSName("app.example"), MAIL])
# Bytes of a certificate and what replaces them. `cryptography` fails in a different way for each.
DAMAGE = {
    "version": ("a003020102", "a003020106"),
    "name of an unknown type": ("06035504030c", "06035504030d"),
    "name that is a bit string": ("06035504030c", "060355040303"),
    "point of the key": ("03420004", "03420005"),
    "algorithm of the key": ("2a8648ce3d0201", "2a8648ce3d0209"),
    "repeated extension": ("0603551d0f", "0603551d13"),
}


def read(directory, file):
    return CertificateDirectory(directory).certificate(f"{file}.crt")


def sign(directory, file, subject, *extensions, days=5, edit=None, key=None):
    """Signs a certificate as another program would. `edit` replaces some bytes by as many others."""
    files, key, now = CertificateDirectory(directory), key or new_key(), datetime.now(UTC)
    ca = "peer-ca" if file.endswith("-peer") else "ca"
    builder = x509.CertificateBuilder(
        read(directory, ca).subject,
        x509.Name.from_rfc4514_string(subject),
        key.public_key(),
        x509.random_serial_number(),
        now + timedelta(days=days - 365),
        now + timedelta(days=days),
    )
    for extension in (*extensions, x509.SubjectKeyIdentifier.from_public_key(key.public_key())):
        builder = builder.add_extension(extension, critical=extension is NAMES)
    ca_key = files.key(f"{ca}.key")
    signed = builder.sign(ca_key, hashes.SHA256())
    if edit:
        assert signed.tbs_certificate_bytes.count(edit[0]) == 1
        edited = signed.tbs_certificate_bytes.replace(*edit)
        signature = b""
        while len(signature) != len(signed.signature):  # so that all lengths stay right
            signature = ca_key.sign(edited, signed.signature_algorithm_parameters)
        encoded = signed.public_bytes(Encoding.DER).replace(signed.tbs_certificate_bytes, edited)
        signed = x509.load_der_x509_certificate(encoded.replace(signed.signature, signature))
    files.write_key(f"{file}.key", key, replace=True)
    files.write_certificate(f"{file}.crt", signed, replace=True)
    return signed


@pytest.fixture(autouse=True)
def without_syncs(monkeypatch):
    monkeypatch.setattr("miniraft.common.system.sync", lambda _: None)
    monkeypatch.setattr("miniraft.common.system.sync_name", lambda _: None)


def certs(directory, *words):
    """Returns the warnings. Raises CertificateError."""
    result = CliRunner().invoke(command, [f"--out={directory}", "--quiet", *words], catch_exceptions=False)
    assert result.exit_code == 0, result.output
    return result.output


def failed_renewal(directory):
    """Returns the warnings and the error of a renewal that has to exit with 1."""
    result = CliRunner().invoke(command, [f"--out={directory}", "--quiet", "--renew"])
    assert isinstance(result.exception, CertificateError), result.output
    return f"{result.output}{result.exception}"


def content(directory):
    return {path.name: path.read_bytes() for path in directory.glob("*")}


def expires_soon(pem):
    return x509.load_pem_x509_certificate(pem).not_valid_after_utc < datetime.now(UTC) + timedelta(days=30)


def damage(file, kind, occurrences=1):
    old, new = map(bytes.fromhex, DAMAGE[kind])
    intact = ssl.PEM_cert_to_DER_cert(file.read_text())
    assert old in intact
    file.write_text(ssl.DER_cert_to_PEM_cert(intact.replace(old, new, occurrences)))
    return file
