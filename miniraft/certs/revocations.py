"""Finds the revocation lists in a directory of certificates.

A list names a certificate by its serial number. A renewal changes that number, so it would let the holder of
a revoked certificate back in.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from cryptography import x509

from miniraft.certs import CertificateError
from miniraft.certs.chains import UNREADABLE

if TYPE_CHECKING:
    from pathlib import Path

    from miniraft.certs.directory import CertificateDirectory

_PEM_HEADER = b"-----BEGIN X509 CRL-----"
_USUAL_ENDINGS = (".crl", "crl.pem", "crl.der")
_MAX_LIST_BYTES = 16 << 20  # the directory may also hold large files of other kinds


def list_that_revokes(directory: CertificateDirectory, certificate: x509.Certificate) -> Path | None:
    """Returns a file in the directory that revokes the certificate, if there is one.

    Two CAs may use the same serial numbers, so only the lists of the certificate's own CA count. Raises
    CertificateError if a list cannot be read.
    """
    for name in directory.file_names():
        for revocations in _lists_in(directory.path / name):
            is_listed = any(entry.serial_number == certificate.serial_number for entry in revocations)
            if is_listed and revocations.issuer == certificate.issuer:
                return directory.path / name
    return None


def _lists_in(path: Path) -> list[x509.CertificateRevocationList]:
    """Returns the lists in a file of any name, in PEM or DER format. Raises CertificateError."""
    content = b""
    try:
        if path.exists() and not path.is_file():
            return []
        with path.open("rb") as file:
            content = file.read(_MAX_LIST_BYTES)
        blocks = content.split(_PEM_HEADER)[1:]
        return [x509.load_pem_x509_crl(_PEM_HEADER + block) for block in blocks] or [
            x509.load_der_x509_crl(content)
        ]
    except (OSError, *UNREADABLE) as error:
        if _PEM_HEADER not in content and not path.name.endswith(_USUAL_ENDINGS):
            return []  # a file of another kind
        reason = error.strerror if isinstance(error, OSError) else "it is damaged"
        raise CertificateError(
            f"cannot read the revocation list {path}: {reason}. Nothing was renewed, because a renewal "
            "could let a revoked holder back in; correct the list, or move it away if it is not in use"
        ) from None
