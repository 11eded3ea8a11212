"""The certificates on the nodes of a drill, under kubeadm's names."""

from __future__ import annotations

import contextlib
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.serialization import load_pem_private_key

from miniraft.certs.chains import CLIENT, SERVER, allows
from miniraft.certs.directory import CertificateDirectory
from miniraft.certs.hosts import LOCAL_HOSTS, CertificateNames
from miniraft.certs.issue import CLIENT_USAGES, MEMBER_USAGES, Issuer, make_ca, make_leaf, new_key
from miniraft.learn.lab.pki import write_certificates
from miniraft.local.layout import HOST

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path

    from miniraft.learn.lab.drills.site import EtcdNode, Site

_DAYS = 365


def write_pki(site: Site) -> None:
    """Writes the certificates of all nodes, and a client certificate for `miniraft drill check`.

    Raises CertificateError.
    """
    new_etcd_ca(site.nodes, site.private / "pki")
    first = site.nodes[0]
    for node in site.nodes[: site.node_count - site.etcd_host_count]:
        # Without Kubernetes, they are there to be mistaken for etcd's.
        write_certificates(node.pki.parent, None if node == first else first.pki.parent, node.name)


def new_etcd_ca(nodes: Sequence[EtcdNode], for_check: Path | None = None) -> None:
    """Gives nodes a new etcd CA, and certificates issued by it. Raises CertificateError.

    `for_check` is a directory that gets the CA's certificate and a client certificate for the drill's checks.
    """
    key = new_key()
    issuer = Issuer(make_ca("etcd-ca", key, 10 * _DAYS), key)
    if for_check:
        own = CertificateDirectory(for_check)
        with own.locked():
            own.write_certificate("ca.crt", issuer.certificate)
            _issue(own, "client", "drill", (), issuer)
    for node in nodes:
        directory = CertificateDirectory(node.pki)
        with directory.locked():
            directory.write_certificate("ca.crt", issuer.certificate, replace=True)
            directory.write_key("ca.key", key, replace=True)
        write_etcd_certificates(node)


def write_etcd_certificates(node: EtcdNode) -> None:
    """Issues a node's certificates from the etcd CA on that node. Raises CertificateError."""
    directory = CertificateDirectory(node.pki)
    issuer = Issuer(directory.certificate("ca.crt"), directory.key("ca.key"))
    _issue(
        CertificateDirectory(node.pki.parent),
        "apiserver-etcd-client",
        "kube-apiserver-etcd-client",
        (),
        issuer,
    )
    _issue(directory, "healthcheck-client", "kube-etcd-healthcheck-client", (), issuer)
    for file in ("server", "peer"):
        _issue(directory, file, node.name, (node.name, *LOCAL_HOSTS), issuer)


def write_api_credentials(site: Site) -> None:
    """Issues the drill's own client and kubelet certificates from cp1's CA. Raises CertificateError."""
    source, own = CertificateDirectory(site.kubernetes.pki), CertificateDirectory(site.api_credentials)
    issuer = Issuer(source.certificate("ca.crt"), source.key("ca.key"))
    with own.locked():
        _issue(own, "client", "drill", (), issuer, "system:masters")
        _issue(own, "kubelet", "kubelet", LOCAL_HOSTS, issuer)
        own.write_certificate("ca.crt", issuer.certificate, replace=True)


def _issue(
    directory: CertificateDirectory,
    file: str,
    name: str,
    hosts: Sequence[str],
    issuer: Issuer,
    group: str = "",
) -> None:
    key = new_key()
    usages = MEMBER_USAGES if hosts else CLIENT_USAGES
    leaf = make_leaf(name, hosts, usages, key, issuer, _DAYS, organization=group)
    directory.write_key(f"{file}.key", key, replace=True)
    directory.write_certificate(f"{file}.crt", leaf, replace=True)


def expire(node: EtcdNode, path: Path) -> None:
    """Replaces a certificate of etcd's CA with the same one, but valid only until yesterday."""
    _sign_again(path, node.pki / "ca.crt", datetime.now(UTC) - timedelta(days=1 + _DAYS))


def renew(path: Path, ca: Path) -> None:
    """Replaces a certificate with the same one, but valid for a year from now. Raises CertificateError."""
    _sign_again(path, ca, datetime.now(UTC) - timedelta(minutes=5))


def _sign_again(path: Path, ca: Path, start: datetime) -> None:
    directory = CertificateDirectory(path.parent)
    file = path.name
    signers = CertificateDirectory(ca.parent)
    old, issuer = directory.certificate(file), signers.certificate(ca.name)
    # The old signer's key id would be wrong if that was another CA.
    extensions = [
        extension
        for extension in old.extensions
        if not isinstance(extension.value, x509.AuthorityKeyIdentifier)
    ]
    builder = x509.CertificateBuilder(
        issuer.subject, old.subject, old.public_key(), x509.random_serial_number(), extensions=extensions
    )
    key = signers.key(ca.with_suffix(".key").name)
    builder = builder.add_extension(
        x509.AuthorityKeyIdentifier.from_issuer_public_key(key.public_key()), False
    )
    builder = builder.not_valid_before(start).not_valid_after(start + timedelta(days=_DAYS))
    directory.write_certificate(file, builder.sign(key, hashes.SHA256()), replace=True)


def read_certificates(file: Path) -> list[x509.Certificate]:
    """Returns the certificates in a file. Raises ValueError, whose text can follow the file's name."""
    try:
        return x509.load_pem_x509_certificates(file.read_bytes())
    except OSError as error:
        raise ValueError(f"cannot be read: {error.strerror}") from None
    except ValueError:
        raise ValueError("holds no certificate") from None


def is_signed_by(certificate: x509.Certificate, ca_certificates: Path) -> bool:
    """Returns whether one of the CAs in a file has signed a certificate."""
    with contextlib.suppress(ValueError):
        for ca in read_certificates(ca_certificates):
            with contextlib.suppress(InvalidSignature, ValueError, TypeError):
                certificate.verify_directly_issued_by(ca)
                return True
    return False


def client_certificate_problem(file: Path, key_file: Path, trusted: Path) -> str:
    """Returns why a member that trusts the CAs in `trusted` would reject this client certificate, or ""."""
    try:
        certificate = read_certificates(file)[0]
    except ValueError as error:
        return str(error)
    try:
        is_pair = load_pem_private_key(key_file.read_bytes(), None).public_key() == certificate.public_key()
    except (OSError, ValueError, TypeError, UnsupportedAlgorithm):
        is_pair = False
    if not is_pair:
        return f"does not belong to a key in {key_file.name}"
    if certificate.not_valid_after_utc < datetime.now(UTC):
        return f"expired on {certificate.not_valid_after_utc:%Y-%m-%d}"
    if not is_signed_by(certificate, trusted):
        return f"was signed by {certificate.issuer.rfc4514_string()}, a CA that this etcd does not trust"
    return "" if allows(certificate, CLIENT) else "lacks the extended key usage clientAuth"


def server_certificate_problem(site: Site, node: EtcdNode, file: Path, min_days: int = 0) -> str:
    """Returns why the drill's clients would reject a member with this certificate, or "".

    It must also stay valid for `min_days`.
    """
    try:
        certificate = read_certificates(file)[0]
    except ValueError as error:
        return str(error)
    end = certificate.not_valid_after_utc
    if end < datetime.now(UTC):
        return f"expired on {end:%Y-%m-%d}"
    if not is_signed_by(certificate, site.etcd_credentials(node) / "ca.crt"):
        return (
            f"was signed by {certificate.issuer.rfc4514_string()}, not by the CA that etcd's clients "
            "trust, which is the original ca.crt in pki/etcd"
        )
    if not CertificateNames(certificate).covers(HOST):
        return f"lacks the subject alternative name IP:{HOST}, at which clients reach the member"
    if not allows(certificate, SERVER):
        return "lacks the extended key usage serverAuth"
    if end < datetime.now(UTC) + timedelta(days=min_days):
        return f"is valid only until {end:%Y-%m-%d}, which is less than {min_days} days from now"
    return ""
