"""How simulated clients prove who they are: with a token, or with a certificate, which outlives restarts."""

from __future__ import annotations

from datetime import UTC, datetime
from functools import cache
from typing import TYPE_CHECKING, Any

from miniraft.api.direct import DirectStreamCall, DirectUnaryCall
from miniraft.member.auth.credentials import CredentialSettings

if TYPE_CHECKING:
    from miniraft.sim.options import Options

_BCRYPT_COST = 4  # the minimum


def credential_settings(options: Options) -> CredentialSettings:
    """Returns the members' authentication settings for a run.

    The passwords of the simulator's own users are not hashed, because that is too slow.
    """
    settings = CredentialSettings(bcrypt_cost=_BCRYPT_COST, accepts_certificates=bool(options.certified))
    if options.users:
        return settings._replace(hash_password=lambda password, _cost: password, is_password=bytes.__eq__)
    return settings


class _Certified:
    """A mixin that gives a call a verified client certificate for the user `certified`, if that is set."""

    def __init__(self, *arguments: Any, certified: str, **options: Any) -> None:
        self._certified = certified
        super().__init__(*arguments, **options)

    def client_certificate(self) -> bytes | None:
        """Returns a DER certificate for the user `certified`, or None if the call has no such user."""
        return _certificate(self._certified) if self._certified else None


class SimUnaryCall(_Certified, DirectUnaryCall):
    """A unary call of a simulated client."""


class SimStreamCall(_Certified, DirectStreamCall):
    """A stream of a simulated client."""


@cache
def _certificate(user: str) -> bytes:
    from cryptography import x509  # slow to import, and most runs do without
    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
    from cryptography.hazmat.primitives.serialization import Encoding

    key = Ed25519PrivateKey.from_private_bytes(bytes(32))
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, user)])
    date = datetime(2020, 1, 1, tzinfo=UTC)
    builder = x509.CertificateBuilder(name, name, key.public_key(), 1, date, date)
    return builder.sign(key, None).public_bytes(Encoding.DER)
