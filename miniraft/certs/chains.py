"""Verifies a certificate chain by the rules of Go's crypto/x509, which etcd and etcdctl use.

OpenSSL refuses some chains that are valid by these rules; `contexts.py` says how the two work together.
`cryptography` parses the certificates and checks the signatures. Its own verifier is of no use here, because
it follows the rules for public web sites. Whatever this module does not understand, it refuses.

Go accepts four kinds of certificate that OpenSSL alone would reject: one with any value of keyUsage or
nsCertType, or with anyExtendedKeyUsage; one with the same subject as its CA; one whose CA has the same
subject as another trusted CA; and one whose CA was renewed with its old key.

What only OpenSSL accepts is accepted too, such as SHA-224 signatures, a trusted CA without basicConstraints,
and a chain that lacks a required policy. Name constraints are the exception, and follow Go: if a CA may not
issue certificates for b.a.test, its certificates for *.a.test and b.a.test. are refused too. Host names also
match as in Go, so *.store covers m_0.store and m0.store., and the common name does not count as a host name.

Unlike etcd, miniraft rejects a certificate in these cases:

- It or its CA has an RSA key of fewer than 2048 bits. Create a new key.
- It is of one of the four kinds that only Go accepts, and is sent together with a CA of such a kind. Issue it
  again, in a form that OpenSSL accepts.
- It is of such a kind, and its chain has required policies, constraints on names other than hosts, or an
  extension that is not strict DER. Issue it again in the same way.
- It has no DNS names, and is sent together with a CA whose name constraints exclude its common name. Use
  another common name.
- With TLS 1.2, it is a server's ECDSA certificate whose keyUsage lacks digitalSignature. Add that usage, or
  allow TLS 1.3.
"""

from __future__ import annotations

from itertools import islice
from typing import TYPE_CHECKING, TypeVar

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.x509.oid import ExtendedKeyUsageOID, ExtensionOID

from miniraft.certs.constraints import satisfies

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence
    from datetime import datetime

    Chain = tuple[x509.Certificate, ...]  # each certificate is followed by its issuer; the last is trusted

Extension = TypeVar("Extension", bound=x509.ExtensionType)

SERVER, CLIENT = ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH
# What `cryptography` raises for a certificate that it cannot read
UNREADABLE = (
    ValueError,
    TypeError,
    KeyError,  # in version 43, for a name of an unknown type
    UnsupportedAlgorithm,
    x509.InvalidVersion,
    x509.DuplicateExtension,
    x509.UnsupportedGeneralNameType,
)
_MAX_CANDIDATES = 32  # bounds the work that the other end can cause before it is authenticated

_MIN_RSA_BITS = 2048  # OpenSSL's limit; Go's is 1024
_CURVES = (ec.SECP224R1, ec.SECP256R1, ec.SECP384R1, ec.SECP521R1)
_HASHES = (hashes.SHA256, hashes.SHA384, hashes.SHA512)
_MAY_BE_CRITICAL = frozenset(
    {
        ExtensionOID.BASIC_CONSTRAINTS,
        ExtensionOID.CERTIFICATE_POLICIES,
        ExtensionOID.CRL_DISTRIBUTION_POINTS,
        ExtensionOID.EXTENDED_KEY_USAGE,
        ExtensionOID.KEY_USAGE,
        ExtensionOID.NAME_CONSTRAINTS,
        ExtensionOID.SUBJECT_ALTERNATIVE_NAME,
    }
)


def find_chain(
    presented: Sequence[x509.Certificate],
    trusted: Sequence[x509.Certificate],
    usage: x509.ObjectIdentifier,
    now: datetime,
) -> Chain | None:
    """Returns a valid chain from the first presented certificate to a trusted one, or None.

    `usage` is SERVER or CLIENT. The host name is not checked here.
    """
    candidates = _candidates((presented[0],), presented[1:], trusted)
    for chain in islice(candidates, _MAX_CANDIDATES):
        try:
            if chain[-1] in trusted and _is_valid(chain, usage, now):
                return chain
        except (InvalidSignature, *UNREADABLE):
            continue
    return None


def _candidates(
    chain: Chain, intermediates: Sequence[x509.Certificate], trusted: Sequence[x509.Certificate]
) -> Iterator[Chain]:
    """Yields `chain` and every extension of it by issuers whose subjects match, without verifying them.

    Incomplete chains are yielded too, so that they count towards the caller's limit on work.
    """
    yield chain
    if chain[-1] not in trusted:
        for issuer in (*trusted, *intermediates):
            if issuer.subject == chain[-1].issuer and issuer not in chain:
                yield from _candidates((*chain, issuer), intermediates, trusted)


def _is_valid(chain: Chain, usage: x509.ObjectIdentifier, now: datetime) -> bool:
    """Whether each certificate of a chain is valid for `usage` and was issued by the next one.

    Raises InvalidSignature, and the errors in UNREADABLE.
    """
    if not all(_is_usable(certificate, usage, now) for certificate in chain):
        return False
    for depth in reversed(range(1, len(chain))):  # from the top, so that only trusted keys are used
        issuer, issued = chain[depth], chain[depth - 1]
        if not _may_issue(issuer, chain[:depth], is_trusted=depth == len(chain) - 1):
            return False
        if not isinstance(issued.signature_hash_algorithm, (*_HASHES, type(None))):  # None: Ed25519
            return False
        issued.verify_directly_issued_by(issuer)
    return True


def _is_usable(certificate: x509.Certificate, usage: x509.ObjectIdentifier, now: datetime) -> bool:
    policies = extension(certificate, x509.PolicyConstraints)
    return (
        certificate.not_valid_before_utc <= now <= certificate.not_valid_after_utc
        and allows(certificate, usage)
        and all(
            extension.oid in _MAY_BE_CRITICAL for extension in certificate.extensions if extension.critical
        )
        and (policies is None or policies.require_explicit_policy is None)
        and _has_strong_key(certificate)
    )


def is_signed_by(certificate: x509.Certificate, ca: x509.Certificate) -> bool:
    """Whether the CA has issued the certificate."""
    try:
        certificate.verify_directly_issued_by(ca)
    except (InvalidSignature, *UNREADABLE):
        return False
    return True


def allows(certificate: x509.Certificate, usage: x509.ObjectIdentifier) -> bool:
    """Whether the extended key usage allows SERVER or CLIENT."""
    usages = extension(certificate, x509.ExtendedKeyUsage)
    return usages is None or usage in usages or ExtendedKeyUsageOID.ANY_EXTENDED_KEY_USAGE in usages


def _has_strong_key(certificate: x509.Certificate) -> bool:
    key = certificate.public_key()
    if isinstance(key, rsa.RSAPublicKey):
        return key.key_size >= _MIN_RSA_BITS
    if isinstance(key, ec.EllipticCurvePublicKey):
        return isinstance(key.curve, _CURVES)
    return isinstance(key, ed25519.Ed25519PublicKey)


def _may_issue(issuer: x509.Certificate, below: Chain, *, is_trusted: bool) -> bool:
    basic = extension(issuer, x509.BasicConstraints)
    if basic is None:
        return is_trusted and issuer.version is x509.Version.v1  # which has no extensions
    if not basic.ca or (basic.path_length is not None and len(below) - 1 > basic.path_length):
        return False
    key_usage = extension(issuer, x509.KeyUsage)
    if key_usage is not None and not key_usage.key_cert_sign:
        return False
    constraints = extension(issuer, x509.NameConstraints)
    names = [
        name for certificate in below for name in extension(certificate, x509.SubjectAlternativeName) or ()
    ]
    return constraints is None or satisfies(names, constraints)


def extension(certificate: x509.Certificate, kind: type[Extension]) -> Extension | None:
    """Returns the value of an extension, or None if the certificate lacks it."""
    try:
        return certificate.extensions.get_extension_for_class(kind).value
    except x509.ExtensionNotFound:
        return None
