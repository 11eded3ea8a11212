"""Checks without credentials whether a member runs at an address, before --lost is accepted."""

from __future__ import annotations

import ssl
from typing import TYPE_CHECKING

from miniraft.client.inspection import certificate_at, read_page
from miniraft.client.transport.endpoints import address, uses_tls

if TYPE_CHECKING:
    from collections.abc import Sequence


def sign_of_life(client_urls: Sequence[str], peer_urls: Sequence[str], timeout_seconds: float) -> str:
    """Probes a member's URLs, and returns "a server answers at URL" for the first that answers, or "".

    Peer URLs are tried too, because without quorum etcd may answer only there.
    """
    for urls, path in ((client_urls, "/version"), (peer_urls, "/members")):
        for url in urls:
            if _answers(url, path, timeout_seconds):
                return f"a server answers at {url}"
    return ""


def _answers(url: str, path: str, timeout_seconds: float) -> bool:
    """Whether a server answers a TLS handshake or an HTTP request at a URL.

    An open port is not enough: a proxy accepts connections for a member that is gone.
    """
    try:
        url = address(url, tls=False)
        if uses_tls(url):
            # A completed handshake would make the member warn of a missing client certificate.
            certificate_at(url, timeout_seconds, None, None, only_looks=True)
        else:
            read_page(url, path, timeout_seconds, ssl.create_default_context)
    except ssl.SSLError as error:
        return "ALERT" in str(error)  # it requires a client certificate
    except (OSError, ValueError):
        return False
    return True
