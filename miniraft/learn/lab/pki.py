"""Writes a node's certificates and kubeconfigs, under the names that kubeadm uses in /etc/kubernetes.

The CAs and the key for service accounts are kept. Everything else is issued anew each time, so that
nothing expires and the addresses are the current ones.
"""

from __future__ import annotations

import base64
from typing import TYPE_CHECKING

import yaml
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, PublicFormat
from cryptography.x509.oid import ExtendedKeyUsageOID

from miniraft.certs.directory import CERTIFICATE_MODE, KEY_MODE, CertificateDirectory
from miniraft.certs.issue import CLIENT_USAGES, Issuer, make_ca, make_leaf, new_key
from miniraft.local.layout import HOST

if TYPE_CHECKING:
    from pathlib import Path

ADMIN = "kubernetes-admin"
SERVICE_RANGE = "10.96.0.0/12"
_DAYS = 365
_CA_DAYS = 3650
_CA_NAMES = {"ca": "kubernetes", "front-proxy-ca": "front-proxy-ca"}  # file: common name
_SHARED_FILES = ("ca.key", "ca.crt", "front-proxy-ca.key", "front-proxy-ca.crt", "sa.key")
_API_SERVER_HOSTS = (
    *(HOST, "localhost", "10.96.0.1", "kubernetes", "kubernetes.default"),
    *("kubernetes.default.svc", "kubernetes.default.svc.cluster.local"),
)
# file, common name, group, hosts, CA
_LEAVES = (
    ("apiserver", "kube-apiserver", "", _API_SERVER_HOSTS, "ca"),
    ("apiserver-kubelet-client", "kube-apiserver-kubelet-client", "system:masters", (), "ca"),
    ("front-proxy-client", "front-proxy-client", "", (), "front-proxy-ca"),
)


def write_certificates(path: Path, first: Path | None = None, host_name: str = "") -> None:
    """Writes a node's certificates and keys into `path`, its pki directory. Raises CertificateError.

    `first` is the first node's pki directory, whose CAs all nodes share; None creates them. The API server's
    certificate is valid for `host_name` too.
    """
    directory = CertificateDirectory(path)
    with directory.locked():
        if first is None:
            _create_shared_files(directory)
        else:
            for name in _SHARED_FILES:
                mode = KEY_MODE if name.endswith(".key") else CERTIFICATE_MODE
                directory.write(name, (first / name).read_bytes(), mode, replace=True)
        public = directory.key("sa.key").public_key()
        content = public.public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)
        directory.write("sa.pub", content, CERTIFICATE_MODE, replace=True)
        for file, name, group, hosts, ca in _LEAVES:
            key = new_key()
            usages = (ExtendedKeyUsageOID.SERVER_AUTH,) if hosts else CLIENT_USAGES
            names = (*hosts, host_name) if hosts and host_name else hosts
            leaf = make_leaf(name, names, usages, key, _issuer(directory, ca), _DAYS, organization=group)
            directory.write_key(f"{file}.key", key, replace=True)
            directory.write_certificate(f"{file}.crt", leaf, replace=True)


def write_kubeconfig(file: Path, pki: Path, server: str, user: str, group: str = "") -> None:
    """Writes a kubeconfig that contains a new certificate for the user. Raises CertificateError.

    The CA in the directory `pki` signs it. `server` is the API server's URL.
    """
    issuer, key = _issuer(CertificateDirectory(pki), "ca"), new_key()
    certificate = make_leaf(user, (), CLIENT_USAGES, key, issuer, _DAYS, organization=group)
    ca = _text(issuer.certificate.public_bytes(Encoding.PEM))
    credentials = {
        "client-certificate-data": _text(certificate.public_bytes(Encoding.PEM)),
        "client-key-data": _text(key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())),
    }
    context = f"{user}@miniraft"
    document = {
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": "miniraft", "cluster": {"server": server, "certificate-authority-data": ca}}],
        "users": [{"name": user, "user": credentials}],
        "contexts": [{"name": context, "context": {"cluster": "miniraft", "user": user}}],
        "current-context": context,
    }
    CertificateDirectory(file.parent).write(
        file.name, yaml.safe_dump(document).encode(), KEY_MODE, replace=True
    )


def write_client(path: Path, pki: Path, user: str) -> None:
    """Writes USER.crt and USER.key for one more administrator into a directory. Raises CertificateError."""
    directory = CertificateDirectory(path)
    issuer = _issuer(CertificateDirectory(pki), "ca")
    key = new_key()
    certificate = make_leaf(user, (), CLIENT_USAGES, key, issuer, _DAYS, organization="system:masters")
    directory.write_key(f"{user}.key", key, replace=True)
    directory.write_certificate(f"{user}.crt", certificate, replace=True)


def _create_shared_files(directory: CertificateDirectory) -> None:
    for name in (*_CA_NAMES, "sa"):
        if not directory.exists(f"{name}.key"):
            (directory.path / f"{name}.crt").unlink(missing_ok=True)  # it belongs to the lost key
            directory.write_key(f"{name}.key", new_key())
    for name, common_name in _CA_NAMES.items():
        if not directory.exists(f"{name}.crt"):
            ca = make_ca(common_name, directory.key(f"{name}.key"), _CA_DAYS)
            directory.write_certificate(f"{name}.crt", ca)


def _issuer(directory: CertificateDirectory, name: str) -> Issuer:
    return Issuer(directory.certificate(f"{name}.crt"), directory.key(f"{name}.key"))


def _text(content: bytes) -> str:
    return base64.b64encode(content).decode()
