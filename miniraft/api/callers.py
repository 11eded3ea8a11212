"""Reads who made a call from its metadata and its certificate."""

from __future__ import annotations

from functools import lru_cache
from typing import TYPE_CHECKING

from miniraft.common import der

if TYPE_CHECKING:
    from collections.abc import Mapping

    from miniraft.api.call import Call


def user_of(call: Call) -> str:
    """Returns the name of a call's user for logs and statistics, or "".

    Unlike `Call.caller`, it neither waits for an unknown token nor extends the life of a known one.
    """
    service = call.service
    if not service.authorization.enabled:
        return ""
    token = token_of(call.route.metadata)
    if token is not None:
        return service.credentials.user_of(token)
    certificate = call.client_certificate() if service.credentials.accepts_certificates else None
    return "" if certificate is None else common_name(certificate)


def token_of(metadata: Mapping[bytes, bytes]) -> bytes | None:
    """Returns the authentication token in the metadata, which may be empty, or None."""
    token = metadata.get(b"token")
    if token is not None:
        return token
    token = metadata.get(b"authorization")
    return None if token is None else token.removeprefix(b"Bearer ")


@lru_cache(maxsize=1024)
def common_name(certificate: bytes) -> str:
    """Returns the common name in a certificate (DER) that a handshake has accepted, or ""."""
    return der.common_name(certificate)
