"""Makes the new content of a certificate's file, and checks that it does what the old content did.

Another program may have written the file, so it may also hold a chain and a private key. Whatever the reason
for a replacement, the file stays as it is unless its new content passes the one check here. Nothing in this
module does I/O.

The new certificate must fit its key, verify against the same CA, and keep its chain. If the file also holds
its private key, --new-key replaces that copy too. Examples that fail the check are a renewal of a certificate
with an RSA-PSS key, and --new-key for a certificate from another CA, or for a file that holds an encrypted
key.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING
from warnings import catch_warnings

from cryptography import x509
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
    load_pem_private_key,
)

from miniraft.certs.chains import UNREADABLE, is_signed_by
from miniraft.certs.reading import check_fields
from miniraft.common import der

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.asymmetric import ec

_PEM_BLOCK = re.compile(rb"-----BEGIN ([A-Z0-9 ]+)-----.*?-----END \1-----", re.DOTALL)


def new_content(old: bytes, certificate: x509.Certificate, key: ec.EllipticCurvePrivateKey | None) -> bytes:
    """Replaces the first certificate of a file, and keeps its other PEM blocks, such as a chain.

    `key` is the new key, if there is one. It replaces a private key in the file.
    """
    found = list(_PEM_BLOCK.finditer(old))
    first = next((block for block in found if block[1].endswith(b"CERTIFICATE")), None)
    blocks = [] if first else [certificate.public_bytes(Encoding.PEM)]
    for block in found:
        if block is first:
            blocks.append(certificate.public_bytes(Encoding.PEM))
        elif key and block[1].endswith(b"PRIVATE KEY"):
            blocks.append(key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
        else:
            blocks.append(block[0] + b"\n")
    return b"".join(blocks)


def why_worse(old: bytes, new: bytes, ca: x509.Certificate, key: ec.EllipticCurvePrivateKey | None) -> str:
    """Returns what a file would lose by its new content, or "" if it fits its key, its CA and its chain.

    `ca` is the directory's CA, and `key` is the new key, if there is one.
    """
    before, after = _intact_certificate(old), x509.load_pem_x509_certificate(new)
    if not is_signed_by(after, ca):
        return "the new certificate would not verify against the CA"
    if before is not None and not is_signed_by(before, ca):
        return "another CA has signed it, so whoever trusts that CA would refuse the new certificate"
    if _chain(old) != _chain(new):
        return "it would not keep its chain"
    if key is None:
        fits = before is not None and _has_same_key(before, after)
        return "" if fits else "the new certificate would not fit its key"
    if after.public_key() != key.public_key():
        return "the new certificate would not fit the new key"
    held_keys = [block[0] for block in _PEM_BLOCK.finditer(old) if block[1].endswith(b"PRIVATE KEY")]
    if not all(before and _is_key_of(before, held) for held in held_keys):
        return "it would lose a private key that is encrypted, or that may be another certificate's"
    return ""


def _chain(content: bytes) -> list[bytes]:
    """Returns the certificates after the first. As in Go, only blocks with the plain label count."""
    return [block[0] for block in _PEM_BLOCK.finditer(content) if block[1] == b"CERTIFICATE"][1:]


def _intact_certificate(content: bytes) -> x509.Certificate | None:
    """Returns a file's first certificate, or None if it is damaged, so that nobody can rely on it."""
    try:
        with catch_warnings(action="ignore"):  # of serial number 0
            certificate = check_fields(x509.load_pem_x509_certificate(content))
            certificate.public_key()
    except UNREADABLE:
        return None
    names = [extension.oid for extension in der.extensions(certificate.tbs_certificate_bytes)]
    return certificate if len(set(names)) == len(names) else None


def _has_same_key(old: x509.Certificate, new: x509.Certificate) -> bool:
    """`cryptography` reads an RSA-PSS key as a plain RSA key, and writes it as one, which OpenSSL refuses."""
    return (old.public_key(), old.public_key_algorithm_oid) == (
        new.public_key(),
        new.public_key_algorithm_oid,
    )


def _is_key_of(certificate: x509.Certificate, private_key: bytes) -> bool:
    try:
        return load_pem_private_key(private_key, None).public_key() == certificate.public_key()
    except UNREADABLE:
        return False
