"""Creates keys and certificates in memory: ECDSA on P-256, X.509 version 3.

A server certificate also allows client authentication, so that the same files work with etcd, whose JSON
gateway uses it to connect to its own gRPC port. A peer is both a server and a client. A client certificate
allows only client authentication.
"""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, NamedTuple

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from miniraft.certs.hosts import general_name
from miniraft.common import der

if TYPE_CHECKING:
    from collections.abc import Sequence

    from cryptography.hazmat.primitives.asymmetric.types import CertificatePublicKeyTypes

CLOCK_SKEW = timedelta(hours=1)  # other machines' clocks may be behind
_CA_KEY_TAG, _CA_SERIAL_TAG = 0x80, 0x82  # fields of an authority key identifier (RFC 5280, 4.2.1.1)


MEMBER_USAGES = (ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH)
CLIENT_USAGES = (ExtendedKeyUsageOID.CLIENT_AUTH,)


class Issuer(NamedTuple):
    """A certificate authority and its private key."""

    certificate: x509.Certificate
    key: ec.EllipticCurvePrivateKey


def new_key() -> ec.EllipticCurvePrivateKey:
    """Generates a private key."""
    return ec.generate_private_key(ec.SECP256R1())


def make_ca(
    common_name: str, key: ec.EllipticCurvePrivateKey, days: int, *, since: datetime | None = None
) -> x509.Certificate:
    """Returns a self-signed CA that can sign only leaf certificates. `since`: by default, now."""
    name = _name(common_name)
    identifier = x509.SubjectKeyIdentifier.from_public_key(key.public_key())
    return (
        _builder(name, name, key.public_key(), days, since=since)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(_key_usage(signs_certificates=True), critical=True)
        .add_extension(identifier, critical=False)
        .sign(key, hashes.SHA256())
    )


def make_leaf(
    common_name: str,
    hosts: Sequence[str],
    usages: Sequence[x509.ObjectIdentifier],
    key: ec.EllipticCurvePrivateKey,
    issuer: Issuer | None,
    days: int,
    *,
    organization: str = "",
    since: datetime | None = None,
) -> x509.Certificate:
    """Returns a certificate for a member or a client that expires no later than its issuer.

    Without an issuer it is self-signed. Its subject is then an organization, as in etcd, because a common
    name would be treated as a user name. Kubernetes takes `organization` as the user's group.
    """
    name = _name(common_name) if common_name else x509.Name([])
    if organization:
        name = x509.Name([x509.NameAttribute(NameOID.ORGANIZATION_NAME, organization), *name])
    if issuer is None:
        name = x509.Name([x509.NameAttribute(NameOID.ORGANIZATION_NAME, common_name)])
        builder = _builder(name, name, key.public_key(), days, since=since)
    else:
        ca = issuer.certificate
        builder = _builder(name, ca.subject, key.public_key(), days, ca.not_valid_after_utc, since=since)
        if (identifier := _key_identifier(ca)) is not None:
            builder = builder.add_extension(
                x509.AuthorityKeyIdentifier(identifier, None, None), critical=False
            )
    builder = (
        builder.add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(_key_usage(signs_certificates=False), critical=True)
        .add_extension(x509.ExtendedKeyUsage(usages), critical=False)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
    )
    if hosts:
        names = x509.SubjectAlternativeName([general_name(host) for host in hosts])
        builder = builder.add_extension(names, critical=False)
    return builder.sign(issuer.key if issuer else key, hashes.SHA256())


def copy_leaf(
    old: x509.Certificate,
    issuer: Issuer,
    days: int | None,
    *,
    key: ec.EllipticCurvePrivateKey | None = None,
    common_name: str = "",
    hosts: Sequence[str] = (),
) -> x509.Certificate:
    """Returns a copy of a certificate of this issuer, with new dates and a new serial number.

    `days`, `key`, `common_name` and `hosts` replace those of `old` if they are given. All else is copied
    without being interpreted, because somebody may have signed `old` by hand, for a purpose that we do not
    know. Raises ValueError if it cannot be copied, for example because it repeats an extension.
    """
    extensions = [
        _for_ca(extension, issuer.certificate) if extension.oid == der.CA_IDENTIFIER_OID else extension
        for extension in der.extensions(old.tbs_certificate_bytes)
    ]
    if hosts:
        extensions = _with_hosts(extensions, hosts)
    if key:
        identifier = x509.SubjectKeyIdentifier.from_public_key(key.public_key()).public_bytes()
        extensions = [
            extension._replace(value=identifier) if extension.oid == der.KEY_IDENTIFIER_OID else extension
            for extension in extensions
        ]
    subject = _with_common_name(old.subject, common_name) if common_name else old.subject
    public_key = key.public_key() if key else old.public_key()
    if days is None:
        # The CA's end does not shorten it, or each later renewal would pass on the shortened life.
        life = old.not_valid_after_utc - old.not_valid_before_utc
        since = datetime.now(UTC).replace(microsecond=0) - min(CLOCK_SKEW, life / 10)
        builder = _builder(subject, old.issuer, public_key, life.days + 1, since + life, since=since)
    else:
        builder = _builder(subject, old.issuer, public_key, days, issuer.certificate.not_valid_after_utc)
    for oid, is_critical, value in extensions:
        builder = builder.add_extension(
            x509.UnrecognizedExtension(x509.ObjectIdentifier(oid), value), is_critical
        )
    if isinstance(old.signature_hash_algorithm, hashes.SHA384 | hashes.SHA512):
        return builder.sign(issuer.key, old.signature_hash_algorithm)
    return builder.sign(issuer.key, hashes.SHA256())


def _key_identifier(ca: x509.Certificate) -> bytes | None:
    """Returns a CA's key identifier. A CA that another program has created may have none."""
    encoded = der.extension_value(ca.tbs_certificate_bytes, der.KEY_IDENTIFIER_OID)
    return next((content for _, content in der.elements(encoded)), None)


def _for_ca(identifier: der.Extension, ca: x509.Certificate) -> der.Extension:
    """Updates the fields of an authority key identifier, which stay the same unless the CA has changed.

    A CA that was issued again for its old key has a new serial number, and may have another key identifier.
    OpenSSL would not find that CA for a certificate that names the old ones.
    """
    serial = ca.serial_number
    current = {_CA_SERIAL_TAG: serial.to_bytes(serial.bit_length() // 8 + 1, signed=True)}
    if (key_identifier := _key_identifier(ca)) is not None:
        current[_CA_KEY_TAG] = key_identifier
    fields = [der.encode(tag, current.get(tag, value)) for tag, value in der.members(identifier.value)]
    return identifier._replace(value=der.encode(der.SEQUENCE_TAG, b"".join(fields)))


def _with_hosts(extensions: list[der.Extension], hosts: Sequence[str]) -> list[der.Extension]:
    """Replaces the DNS names and IP addresses, and keeps other alternative names, such as URIs."""
    names = x509.SubjectAlternativeName([general_name(host) for host in hosts]).public_bytes()
    for position, old in enumerate(extensions):
        if old.oid == der.ALTERNATIVE_NAMES_OID:
            others = [name for name in der.members(old.value) if name[0] not in (der.DNS_TAG, der.IP_TAG)]
            content = b"".join(der.encode(*name) for name in (*der.members(names), *others))
            new = old._replace(value=der.encode(der.SEQUENCE_TAG, content))
            return [*extensions[:position], new, *extensions[position + 1 :]]
    return [*extensions, der.Extension(der.ALTERNATIVE_NAMES_OID, is_critical=False, value=names)]


def _with_common_name(subject: x509.Name, common_name: str) -> x509.Name:
    """Replaces the common name, and keeps the rest of the subject, such as the organization."""
    parts = [[field for field in part if field.oid != NameOID.COMMON_NAME] for part in subject.rdns]
    kept = [x509.RelativeDistinguishedName(part) for part in parts if part]
    return x509.Name([*kept, *_name(common_name).rdns])


def _builder(
    subject: x509.Name,
    issuer: x509.Name,
    key: CertificatePublicKeyTypes,
    days: int,
    latest: datetime | None = None,
    *,
    since: datetime | None = None,
) -> x509.CertificateBuilder:
    now = datetime.now(UTC).replace(microsecond=0)
    end = now + timedelta(days=days)
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(key)
        .serial_number(x509.random_serial_number())
        .not_valid_before(since or now - CLOCK_SKEW)
        .not_valid_after(min(end, latest) if latest else end)
    )


def _name(common_name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, common_name)])


def _key_usage(*, signs_certificates: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=not signs_certificates,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=signs_certificates,
        crl_sign=signs_certificates,
        encipher_only=False,
        decipher_only=False,
    )
