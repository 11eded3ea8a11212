"""etcd's certificates on the nodes of a drill, under kubeadm's names."""

from __future__ import annotations

import shutil
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING

from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes

from miniraft.certs.chains import SERVER, allows
from miniraft.certs.folder import Folder
from miniraft.certs.hosts import LOCAL_HOSTS, CertificateNames
from miniraft.certs.issue import CLIENT_USAGES, MEMBER_USAGES, Issuer, make_authority, make_leaf, new_key
from miniraft.lab.pki import write_certificates
from miniraft.local.layout import HOST

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path

    from miniraft.lab.drills.site import EtcdNode, Site

_DAYS = 365


def write_pki(site: Site) -> None:
    """Writes the certificates of all nodes, and a client's for the check. Raises CertificateError."""
    key = new_key()
    issuer = Issuer(make_authority("etcd-ca", key, 10 * _DAYS), key)
    own = Folder(site.private / "pki")
    with own.locked():
        own.write_certificate("ca.crt", issuer.certificate)
        _issue(own, "client", "drill", (), issuer)
    first = site.nodes[0]
    for node in site.nodes:
        # Kubernetes' own are there to be mistaken for etcd's.
        write_certificates(node.pki.parent, None if node == first else first.pki.parent)
        _issue(Folder(node.pki.parent), "apiserver-etcd-client", "kube-apiserver-etcd-client", (), issuer)
        folder = Folder(node.pki)
        with folder.locked():
            shutil.copy(own.path / "ca.crt", node.pki)
            folder.write_key("ca.key", key)
            _issue(folder, "healthcheck-client", "kube-etcd-healthcheck-client", (), issuer)
            for file in ("server", "peer"):
                _issue(folder, file, node.name, (node.name, *LOCAL_HOSTS), issuer)


def _issue(folder: Folder, file: str, name: str, hosts: Sequence[str], issuer: Issuer) -> None:
    key = new_key()
    usages = MEMBER_USAGES if hosts else CLIENT_USAGES
    folder.write_key(f"{file}.key", key)
    folder.write_certificate(f"{file}.crt", make_leaf(name, hosts, usages, key, issuer, _DAYS))


def expire(node: EtcdNode, file: str) -> None:
    """Replaces a certificate with the same one, but issued a year ago and valid until yesterday."""
    folder = Folder(node.pki)
    old = folder.certificate(file)
    end = datetime.now(UTC) - timedelta(days=1)
    builder = x509.CertificateBuilder(
        old.issuer, old.subject, old.public_key(), old.serial_number, extensions=list(old.extensions)
    )
    builder = builder.not_valid_before(end - timedelta(days=_DAYS)).not_valid_after(end)
    folder.write_certificate(file, builder.sign(folder.key("ca.key"), hashes.SHA256()), replace=True)


def server_certificate_problem(site: Site, file: Path, min_days: int = 0) -> str:
    """Returns why the drill's clients would reject a server with this certificate, or ""."""
    try:
        certificate = x509.load_pem_x509_certificate(file.read_bytes())
    except OSError as error:
        return f"cannot be read: {error.strerror}"
    except ValueError:
        return "holds no certificate"
    end = certificate.not_valid_after_utc
    if end < datetime.now(UTC):
        return f"expired on {end:%Y-%m-%d}"
    try:
        certificate.verify_directly_issued_by(Folder(site.private / "pki").certificate("ca.crt"))
    except (InvalidSignature, ValueError, TypeError):
        return (
            f"was signed by {certificate.issuer.rfc4514_string()}, not by the authority that etcd's clients "
            "trust, which is the original ca.crt in pki/etcd"
        )
    if not CertificateNames(certificate).covers(HOST):
        return f"lacks the subject alternative name IP:{HOST}, at which clients reach the member"
    if not allows(certificate, SERVER):
        return "lacks the extended key usage serverAuth"
    if end < datetime.now(UTC) + timedelta(days=min_days):
        return f"is valid only until {end:%Y-%m-%d}, which is less than {min_days} days from now"
    return ""
