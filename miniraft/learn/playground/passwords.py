"""Replaces bcrypt, which does not exist in browsers. The tab's passwords exist only as long as the tab."""

from __future__ import annotations

from hashlib import sha256
from hmac import compare_digest
from secrets import token_hex

_SALT_BYTES = 20


def gensalt(_rounds: int = 12, prefix: bytes = b"2b") -> bytes:
    """See bcrypt."""
    return b"$%b$%b" % (prefix, token_hex(8).encode())


def hashpw(password: bytes, salt: bytes) -> bytes:
    """See bcrypt."""
    salt = salt[:_SALT_BYTES]
    return salt + sha256(salt + password).hexdigest().encode()


def checkpw(password: bytes, hashed_password: bytes) -> bool:
    """See bcrypt."""
    return compare_digest(hashpw(password, hashed_password), hashed_password)
