"""Checks without credentials whether a member runs at an address, before --lost is accepted."""

from __future__ import annotations

import ssl
from typing import TYPE_CHECKING

from miniraft.client.inspection import certificate_at, read_page
from miniraft.client.transport.endpoints import address, connect, uses_tls
from miniraft.common.absence import Evidence, Presence, evidence_in_error, presence_from, unresponsive
from miniraft.common.loss import Probed
from miniraft.common.system import REFUSAL_SECONDS

if TYPE_CHECKING:
    from collections.abc import Sequence


def look_for_member(client_urls: Sequence[str], peer_urls: Sequence[str], timeout_seconds: float) -> Probed:
    """Probes a member's URLs, and returns the strongest sign that it runs. See `common/absence.py`.

    As for a forced start, the peer URLs must show that it is absent. A client URL can only add a sign of
    life, because it may be meant for another network.
    """
    timeout_seconds = max(timeout_seconds, REFUSAL_SECONDS)
    at_clients = [_probe(url, "/version", timeout_seconds) for url in client_urls]
    at_peers = [_probe(url, "/members", timeout_seconds) for url in peer_urls]
    signs = [found for found in at_clients if found.presence >= Presence.UNRESPONSIVE]
    return max([*signs, *at_peers], key=lambda found: found.presence, default=Probed())


def _probe(url: str, path: str, timeout_seconds: float) -> Probed:
    try:
        url = address(url, tls=False)
    except ValueError:
        return Probed()  # no member can listen there
    try:
        _ask(url, path, timeout_seconds)
    except (OSError, ValueError) as error:
        # If a proxy from the environment has failed too, the cause is the error of the direct attempt.
        evidence = evidence_in_error(url, error.__cause__ or error)
        is_open = evidence is Evidence.NO_ANSWER and _accepts_connections(url, timeout_seconds)
        seen = unresponsive(url) if is_open else f"asking {url} fails with '{error}'"
        return Probed(presence_from(evidence, is_port_open=is_open), seen, evidence is Evidence.LOOKUP_FAILED)
    return Probed(Presence.RUNNING, f"a server answers at {url}")


def _ask(url: str, path: str, timeout_seconds: float) -> None:
    """Raises OSError or ValueError unless a server answers a TLS handshake or an HTTP request at a URL."""
    if not uses_tls(url):
        read_page(url, path, timeout_seconds, ssl.create_default_context)
        return
    try:
        # A completed handshake would make the member warn of a missing client certificate.
        certificate_at(url, timeout_seconds, None, None, only_looks=True)
    except ssl.SSLError as error:
        if "ALERT" not in str(error):  # an alert is an answer: it requires a client certificate
            raise


def _accepts_connections(url: str, timeout_seconds: float) -> bool:
    try:
        connect(url, timeout_seconds).close()
    except OSError:
        return False
    return True
