"""The secret that the instances share: the private key of their CA, in hexadecimal.

Each instance issues its own certificate with it. The secret itself stays in the program's memory.

A certificate is valid from 1970 until a century from now, to tolerate clock skew.
"""

from __future__ import annotations

import hashlib
import re
from datetime import UTC, datetime
from typing import TYPE_CHECKING, NamedTuple

from miniraft.embed.directory import TOOLS_SOCKET_NAME

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.asymmetric import ec

_PREFIX = "miniraft-"
_SECRET = re.compile(_PREFIX + "[0-9a-f]{64}")
_CA = "miniraft embedded authority"
_DAYS = 36500  # an expiry would protect nothing: the instance can issue another at any time
_SINCE = datetime(1970, 1, 1, tzinfo=UTC)  # so that no clock, here or at the others, can be wrong for it
_NOT_A_SECRET = (
    f"the secret is not one of miniraft, which is {_PREFIX} and 64 hexadecimal digits: copy it whole, or "
    "make one with `miniraft embed secret` and give it to all instances"
)


class Certificates(NamedTuple):
    """A member's TLS files, in PEM format."""

    ca: str
    certificate: str
    key: str


def new_secret() -> str:
    """Returns a new secret for a cluster. Make it once, and keep it like a password."""
    from miniraft.certs.issue import new_key

    return f"{_PREFIX}{new_key().private_numbers().private_value:064x}"


def fingerprint(secret: str) -> str:
    """Returns a hash that tells secrets apart without revealing them.

    Raises ValueError if it is malformed.
    """
    if not _SECRET.fullmatch(secret):
        raise ValueError(_NOT_A_SECRET)
    return hashlib.sha256(secret.encode()).hexdigest()[:32]


def issue(secret: str, name: str, host: str) -> Certificates:
    """Returns a new key and certificate for a member, signed by the secret's CA. Raises ValueError."""
    from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

    from miniraft.certs import CertificateError
    from miniraft.certs.issue import MEMBER_USAGES, Issuer, make_ca, make_leaf, new_key

    ca_key, key = _ca_key(secret), new_key()
    ca = make_ca(_CA, ca_key, _DAYS, since=_SINCE)
    issuer = Issuer(ca, ca_key)
    hosts = list(dict.fromkeys([host, "localhost", TOOLS_SOCKET_NAME]))  # what tools expect at a socket
    try:
        certificate = make_leaf(name, hosts, MEMBER_USAGES, key, issuer, _DAYS, since=_SINCE)
    except CertificateError:
        raise ValueError(f"members: {host!r} is neither an IP address nor a host name; correct it") from None
    return Certificates(
        ca.public_bytes(Encoding.PEM).decode(),
        certificate.public_bytes(Encoding.PEM).decode(),
        key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()).decode(),
    )


def _ca_key(secret: str) -> ec.EllipticCurvePrivateKey:
    from cryptography.hazmat.primitives.asymmetric import ec

    try:
        return ec.derive_private_key(int(secret.removeprefix(_PREFIX), 16), ec.SECP256R1())
    except ValueError:
        raise ValueError(_NOT_A_SECRET) from None
