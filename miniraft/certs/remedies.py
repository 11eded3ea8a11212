"""Why OpenSSL refuses a certificate, and how to replace it."""

from __future__ import annotations

from typing import NamedTuple

# OpenSSL's codes for a failed verification
UNKNOWN_CA = frozenset({2, 7, 18, 19, 20, 21, 27})  # 7: a CA has its name, but another key
NOT_YET_VALID, EXPIRED = OUT_OF_DATE = 9, 10
HOST_MISMATCH, ADDRESS_MISMATCH = NAME_MISMATCH = 62, 64
WRONG_PURPOSE = 26
EXCLUDED_NAME = 48

# Advice links to these instead of printing `miniraft certs`, which makes a new CA wherever it finds none.
CREATE_RECIPE = "docs/operating/certificates.md#create-certificates"
RENEW_RECIPE = "docs/operating/certificates.md#renew-certificates"
EXTEND_RECIPE = "docs/operating/certificates.md#extend-a-ca"
ROTATE_RECIPE = "docs/operating/certificates.md#rotate-the-authority"


class Weakness(NamedTuple):
    """What is wrong with a certificate, and what to do."""

    cause: str
    remedy: str


_SIGN = "openssl x509 -req -CA CA.crt -CAkey CA.key -copy_extensions copy -days 365 -out new.crt"
_REQUEST = "openssl x509 -x509toreq -in OLD.crt -copy_extensions copy -key"

_SHORT_KEY = Weakness(
    "its RSA key has fewer than 2048 bits",
    f"issue it again with a new key: openssl genrsa -out new.key 2048 && {_REQUEST} new.key | {_SIGN}",
)
_SHORT_CA_KEY = Weakness(
    "the RSA key of its CA has fewer than 2048 bits",
    f"replace that CA once for the whole cluster, with all its certificates: see {ROTATE_RECIPE}",
)
_WEAK_HASH = Weakness(
    "it or an intermediate certificate is signed with SHA-1 or MD5",
    f"sign it again: {_REQUEST} OLD.key | {_SIGN}",
)
_PURPOSE = Weakness(
    "its key usage, or that of its CA, does not allow this use",
    "issue it again for servers and clients: printf 'keyUsage=digitalSignature\\n"
    "extendedKeyUsage=serverAuth,clientAuth\\nnsCertType=server,client' > usage.ext && "
    f"{_REQUEST} OLD.key | {_SIGN} -extfile usage.ext",
)
_NOT_PERMITTED = Weakness(
    "one of its names is outside its CA's name constraints; without DNS names, the common name counts",
    f"issue it again with permitted names: {_REQUEST} OLD.key | {_SIGN} -subj /CN=NAME",
)
_EXCLUDED = Weakness(
    "one of its names is or covers a name that its CA's name constraints exclude",
    "issue it again without that name",
)
# By the reason of an error in loading our certificate, and by the code of one in verifying the other end's
_WEAKNESSES: dict[str | int | None, Weakness] = {
    "EE_KEY_TOO_SMALL": _SHORT_KEY,
    "CA_KEY_TOO_SMALL": _SHORT_CA_KEY,
    "CA_MD_TOO_WEAK": _WEAK_HASH,
    WRONG_PURPOSE: _PURPOSE,
    47: _NOT_PERMITTED,
    EXCLUDED_NAME: _EXCLUDED,
    66: _SHORT_KEY,
    67: _SHORT_CA_KEY,
    68: _WEAK_HASH,
}


def weakness(error: Exception) -> Weakness | None:
    """Returns the certificate weakness that an ssl error reports, or None for any other error."""
    return _WEAKNESSES.get(getattr(error, "verify_code", None) or getattr(error, "reason", None))
