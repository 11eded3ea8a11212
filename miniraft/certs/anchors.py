"""Recognises the valid chains that OpenSSL would refuse, and finds the certificate that it has to trust.

A mistake here can only make a handshake fail: whether a chain is valid is decided in `chains.py`.
"""

from __future__ import annotations

import warnings
from contextlib import suppress
from datetime import UTC, datetime
from itertools import pairwise
from typing import TYPE_CHECKING

from cryptography import x509

from miniraft.certs.chains import CLIENT, SERVER, UNREADABLE, extension, find_chain

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from miniraft.certs.chains import Chain

_NETSCAPE_TYPE = x509.ObjectIdentifier("2.16.840.1.113730.1.1")
_NETSCAPE_BITS = {CLIENT: 0x80, SERVER: 0x40}


def find_anchor(presented: Sequence[bytes], trusted: Sequence[bytes], *, of_client: bool) -> bytes | None:
    """Returns the certificate that OpenSSL has to trust; None if the chain is invalid or needs no help.

    Certificates are in DER. `of_client`: the presented chain is a client's, not a server's.
    """
    usage = CLIENT if of_client else SERVER
    with suppress(*UNREADABLE), warnings.catch_warnings(action="ignore"):  # of serial number 0, for instance
        sent = [x509.load_der_x509_certificate(presented[0]), *_readable(presented[1:])]
        names = {certificate.issuer.public_bytes() for certificate in sent}
        # A system has more than a hundred CAs: parse only those that can matter.
        relevant = [certificate for certificate in trusted if any(name in certificate for name in names)]
        ca_certificates = _readable(relevant)
        chain = find_chain(sent, ca_certificates, usage, datetime.now(UTC))
        if chain and (anchor := _anchor(chain, [*sent, *ca_certificates], usage)):
            # Not `public_bytes`: the module with its argument is slow to import.
            return next(
                certificate for certificate in (*presented, *relevant) if anchor in _readable([certificate])
            )
    return None


def _readable(encoded: Iterable[bytes]) -> list[x509.Certificate]:
    certificates = []
    for der in encoded:
        with suppress(*UNREADABLE):
            certificates.append(x509.load_der_x509_certificate(der))
    return certificates


def _anchor(
    chain: Chain, known: Sequence[x509.Certificate], usage: x509.ObjectIdentifier
) -> x509.Certificate | None:
    """Returns the certificate that OpenSSL must trust directly to accept a chain that Go accepts.

    Returns None if OpenSSL needs no help. `known` are the presented and the trusted certificates.
    """
    leaf, *issuers = chain
    key_usage = extension(leaf, x509.KeyUsage)
    if (
        _has_other_purpose(leaf, usage)
        or (key_usage is not None and not key_usage.digital_signature)
        or (issuers and (_hides_issuer(leaf, issuers[0]) or extension(issuers[0], x509.NameConstraints)))
    ):
        return leaf
    if any(_hides_issuer(*pair) for pair in pairwise(issuers)) or any(
        _has_other_purpose(issuer, usage)
        or extension(issuer, x509.NameConstraints)  # OpenSSL applies them to the common name too
        or any(other.subject == issuer.subject and other != issuer for other in known)  # it tries only one
        for issuer in issuers
    ):
        return issuers[0]
    return None


def _has_other_purpose(certificate: x509.Certificate, usage: x509.ObjectIdentifier) -> bool:
    """Whether OpenSSL would reject a certificate as not meant for `usage`.

    OpenSSL obeys nsCertType, which Go ignores, and ignores anyExtendedKeyUsage, which Go obeys.
    """
    usages = extension(certificate, x509.ExtendedKeyUsage)
    types = [
        extension.value.public_bytes()[3:4]
        for extension in certificate.extensions
        if extension.oid == _NETSCAPE_TYPE
    ]
    return (usages is not None and usage not in usages) or any(
        not int.from_bytes(bits) & _NETSCAPE_BITS[usage] for bits in types
    )


def _hides_issuer(issued: x509.Certificate, issuer: x509.Certificate) -> bool:
    """Whether OpenSSL may fail to recognize `issuer` as the issuer of `issued`.

    OpenSSL finds an issuer by names and identifiers; for Go, the signature decides.
    """
    identifier = extension(issued, x509.AuthorityKeyIdentifier)
    actual = extension(issuer, x509.SubjectKeyIdentifier)
    if issued.subject == issued.issuer:
        return True  # it may be taken for self-signed
    return identifier is not None and (
        identifier.authority_cert_serial_number is not None  # which changes when the CA is renewed
        or (actual is not None and identifier.key_identifier != actual.digest)
    )
