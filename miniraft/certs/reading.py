"""Reads certificates, and turns every way in which that can fail into one kind of error.

`cryptography` parses most fields only when they are first used. Without the checks here, a damaged
certificate would load, and cause an error later, in code that no longer knows the name of its file.
"""

from __future__ import annotations

from contextlib import contextmanager
from typing import TYPE_CHECKING
from warnings import catch_warnings

from cryptography import x509

from miniraft.certs import CertificateError
from miniraft.certs.chains import UNREADABLE
from miniraft.certs.hosts import CertificateNames

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path


@contextmanager
def reading(file: str | Path) -> Iterator[None]:
    """Raises CertificateError, with the name of the file, if the block cannot read a certificate."""
    try:
        with catch_warnings(action="ignore"):  # of serial number 0, which older kubeadm gave its CAs
            yield
    except UNREADABLE as error:
        raise CertificateError(
            f"{file} contains a certificate that cannot be read, because it is damaged or of an unsupported "
            f"kind ({error})"
        ) from None


def check_fields(certificate: x509.Certificate) -> x509.Certificate:
    """Returns a certificate whose names and dates can be read. Raises one of `UNREADABLE`."""
    CertificateNames(certificate)
    _ = certificate.subject, certificate.not_valid_before_utc, certificate.not_valid_after_utc
    return certificate


def from_der(encoded: bytes) -> x509.Certificate:
    """Returns a certificate whose names and dates can be read. Raises ValueError."""
    try:
        return check_fields(x509.load_der_x509_certificate(encoded))
    except UNREADABLE as error:
        raise ValueError(f"a certificate is damaged or of an unsupported kind ({error})") from None
