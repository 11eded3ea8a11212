"""Finds open connections whose certificates were revoked after their handshakes.

gRPC clients and peers stay connected for months, so a check of new connections alone would lock nobody out.
An expired certificate is no reason to close a connection: a late renewal would then be an outage.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from miniraft.server.tls.handshake import HandshakeRefused, revocation_of, revoked_serial_numbers

if TYPE_CHECKING:
    import asyncio


def revoked_now(crl_file: str) -> frozenset[int]:
    """Returns the serial numbers in the list, or none if it is unreadable.

    A file that is being replaced must not close every connection. New ones are refused meanwhile.
    """
    try:
        return revoked_serial_numbers(crl_file)
    except HandshakeRefused:
        return frozenset()


def close_if_revoked(transport: asyncio.Transport, revoked: frozenset[int]) -> HandshakeRefused | None:
    """Closes a connection if the other end has presented a revoked certificate; returns the reason then."""
    tls = transport.get_extra_info("ssl_object")
    refusal = revocation_of(getattr(tls, "serial_numbers", ()), revoked)  # without TLS, there are none
    if refusal is not None:
        transport.abort()
    return refusal
