"""Creates the certificates for a cluster: two certificate authorities (CAs), members and clients.

    miniraft certs --out certs/out --member n1=10.0.0.1,n1.example --member n2=10.0.0.2

The output directory contains:

    ca.crt peer-ca.crt            the CAs for client traffic and for peer traffic
    ca.key peer-ca.key            their keys; needed only to sign more certificates
    NAME-server.crt/.key          a member, for connections from clients
    NAME-peer.crt/.key            a member, for connections to and from peers
    client.crt/.key               a client, here the user root; additional clients are client-NAME.crt

There are two CAs because, with only one, every client certificate would also give access to the peer
port, and so allow clients to send Raft messages.

To give a CA new dates, see docs/operating/certificates.md#extend-a-ca.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from pathlib import Path


class CertificateError(Exception):
    """A failure whose message says how to fix it. The file that it names was not changed."""


def member_flags(directory: Path, name: str) -> dict[str, Path | None]:
    """Returns the TLS flags of a member. None means that the flag takes no value."""
    return {
        "cert-file": directory / f"{name}-server.crt",
        "key-file": directory / f"{name}-server.key",
        "trusted-ca-file": directory / "ca.crt",
        "client-cert-auth": None,
        "peer-cert-file": directory / f"{name}-peer.crt",
        "peer-key-file": directory / f"{name}-peer.key",
        "peer-trusted-ca-file": directory / "peer-ca.crt",
        "peer-client-cert-auth": None,
    }


class ClientFiles(NamedTuple):
    """A client's TLS files, named like the options of `miniraft.client` and etcdctl."""

    cacert: Path
    cert: Path
    key: Path


def client_certificate(directory: Path, client: str = "client", ca: str = "ca") -> ClientFiles:
    """Returns the paths of a client's TLS files. `client` and `ca` are file names without the extension."""
    return ClientFiles(directory / f"{ca}.crt", directory / f"{client}.crt", directory / f"{client}.key")


def client_environment(directory: Path, client: str = "client") -> dict[str, str]:
    """Returns the environment variables that make etcdctl use a client's certificate."""
    files = client_certificate(directory, client)._asdict()
    return {f"ETCDCTL_{name.upper()}": str(file) for name, file in files.items()}
