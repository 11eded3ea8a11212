"""Replaces bcrypt, which does not exist in browsers. The tab's passwords exist only as long as the tab."""

from __future__ import annotations

from hashlib import sha256
from hmac import compare_digest
from secrets import token_hex

_SALT_BYTES = 20


def gensalt(_rounds: int = 12, prefix: bytes = b"2b") -> bytes:
    """Returns a random salt, like `bcrypt.gensalt`. The number of rounds is ignored."""
    return b"$%b$%b" % (prefix, token_hex(8).encode())


def hashpw(password: bytes, salt: bytes) -> bytes:
    """Returns the salt followed by the salted password's SHA-256, in place of `bcrypt.hashpw`."""
    salt = salt[:_SALT_BYTES]
    return salt + sha256(salt + password).hexdigest().encode()


def checkpw(password: bytes, hashed_password: bytes) -> bool:
    """Returns whether a password matches a result of `hashpw`."""
    return compare_digest(hashpw(password, hashed_password), hashed_password)
