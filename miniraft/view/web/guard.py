"""Protects the web UI's server from other web sites, and from the other users of the machine.

Any user can connect to 127.0.0.1, and browsers let any site send requests there. So:

- `Host` must be this server's address. This stops DNS rebinding, where another name resolves to 127.0.0.1.
  A server that listens beyond loopback may be behind a forwarded port, so it takes any port and any IP
  address there, but no name other than `localhost`.
- `Origin`, which browsers send with every POST and WebSocket, must be this page.
- A GET must have the secret of the link (`link.py`), unless it asks for a script, a style, the icon or a
  `proof`. An open page asks for that before it reconnects, since another user may have taken the port.
- A POST must have the token that only this page receives, over its WebSocket, which is such a GET. The token
  is new at each start, so that a page of an earlier start changes nothing.
"""

from __future__ import annotations

import base64
import hashlib
import hmac
import ipaddress
import re
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Mapping

TOKEN_HEADER = "X-Miniraft-Token"  # noqa: S105 (a header's name)

_HOST = re.compile(r"(localhost|[0-9.]+|\[[0-9a-f:.]+\])(:[0-9]{1,5})?")


class Refusal(NamedTuple):
    """The HTTP status and text of a refused request."""

    status: int
    text: str


def own_names(port: int) -> frozenset[str]:
    """Returns the valid values of `Host` for a server on 127.0.0.1."""
    names = {f"127.0.0.1:{port}", f"localhost:{port}"}
    return frozenset(names | {"127.0.0.1", "localhost"} if port == 80 else names)


def valid_names(host: str, port: int, *, is_anywhere: bool) -> frozenset[str]:
    """Returns the `Host` values to accept for a request that has the header value `host`.

    These are the loopback names, or with `is_anywhere` `host` itself if it is an IP address or localhost.
    """
    found = _HOST.fullmatch(host.lower()) if is_anywhere else None
    if found is None:
        return own_names(port)
    try:
        if found[1] != "localhost":
            ipaddress.ip_address(found[1].strip("[]"))
    except ValueError:
        return own_names(port)
    return frozenset({found[0]})


def refusal(
    method: str, headers: Mapping[str, str], port: int, token: str, *, is_anywhere: bool = False
) -> Refusal | None:
    """Returns why a request is refused, or None if it is allowed. Header names are case-insensitive.

    `token` is what a POST must carry. `is_anywhere`: the server listens beyond loopback.
    """
    host = headers.get("Host", "")
    names = valid_names(host, port, is_anywhere=is_anywhere)
    advice = "open it by its IP address" if is_anywhere else f"open http://127.0.0.1:{port}/"
    if host.lower() not in names:
        return Refusal(421, f"this server is not {host!r}; {advice}")
    origin = headers.get("Origin")
    if origin is not None and origin.lower() not in {f"http://{name}" for name in names}:
        return Refusal(403, f"requests from the site {origin!r} are refused; {advice}")
    if method not in ("GET", "HEAD", "POST"):
        return Refusal(405, f"the method {method} is not supported; use GET or POST")
    if method != "POST":
        return None
    if not is_same_secret(headers.get(TOKEN_HEADER, ""), token):
        return Refusal(403, f"the header {TOKEN_HEADER} is missing or from an earlier start; reload the page")
    if headers.get("Content-Type", "").partition(";")[0].strip().lower() != "application/json":
        return Refusal(415, "the body must be JSON; send Content-Type: application/json")
    return None


def is_same_secret(given: str, secret: str) -> bool:
    """Compares a visitor's text with a secret, in a time that does not tell how much of it is right."""
    return hmac.compare_digest(given.encode("utf-8", "replace"), secret.encode())


def proof(secret: str, host: str, challenge: str) -> str:
    """Shows a page that this server knows the secret, without giving it away. `page/proof.js` checks it.

    It holds only for the request's `Host`. Otherwise a program that has taken port 2378 could pass the page's
    challenge on to this server, which has moved to another port.
    """
    message = f"{host.lower()} {challenge}".encode("utf-8", "replace")
    return hmac.new(secret.encode(), message, hashlib.sha256).hexdigest()


def protecting_headers(port: int, page: bytes, names: frozenset[str] = frozenset()) -> dict[str, str]:
    """Returns the security headers of every response: only this server's scripts and styles, and no frames.

    `page` is the HTML file, whose single inline script is allowed. `names` are the hosts to which it may open
    a WebSocket; by default, the loopback names.
    """
    script = page.partition(b"<script>")[2].partition(b"</script>")[0]
    digest = base64.b64encode(hashlib.sha256(script).digest()).decode()
    # Safari before 15.4 does not include WebSockets in 'self'.
    sockets = " ".join(f"ws://{name}" for name in sorted(names or own_names(port)) if "[" not in name)
    policy = (
        f"default-src 'none'; script-src 'self' 'sha256-{digest}'; style-src 'self'; img-src 'self'; "
        f"connect-src 'self' {sockets}; base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
    )
    return {
        "Content-Security-Policy": policy,
        "Cross-Origin-Resource-Policy": "same-origin",
        "Referrer-Policy": "no-referrer",
        "X-Content-Type-Options": "nosniff",
        "X-Frame-Options": "DENY",
        "Cache-Control": "no-store",
    }
