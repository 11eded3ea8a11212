"""HTTP proxies: which one the environment names for a member, and a tunnel through it (RFC 9110, 9.3.6).

If the client cannot reach a member directly, it tries an HTTP proxy. It takes the proxy from the first of
these variables that is set: `grpc_proxy`, `https_proxy`, `HTTPS_PROXY` and `http_proxy`. The value has the
form `http://[user:password@]host:port`. Later connections prefer the route that has worked. The client never
uses the proxy for loopback addresses, or for the domains, addresses and networks in `no_grpc_proxy`,
`no_proxy` or `NO_PROXY`.
"""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    import socket

# grpcio reads those in lower case, in this order. etcdctl reads HTTPS_PROXY and NO_PROXY in either case.
_PROXY_VARIABLES: Final = ("grpc_proxy", "https_proxy", "HTTPS_PROXY", "http_proxy")
_EXEMPTION_VARIABLES: Final = ("no_grpc_proxy", "no_proxy", "NO_PROXY")
_DEFAULT_PORT: Final = 443  # grpcio's
_MAX_HEAD_BYTES: Final = 16 * 1024


class Proxy(NamedTuple):
    """A proxy, and the variable that names it."""

    variable: str
    url: str

    def address(self) -> tuple[str, int]:
        """Returns its host and port. Raises OSError."""
        from urllib.parse import urlsplit

        try:
            parts = urlsplit(self.url)
            if parts.scheme == "http" and parts.hostname:
                return parts.hostname, parts.port or _DEFAULT_PORT
        except ValueError:
            pass
        raise OSError("write it as http://host:port or http://user:password@host:port")

    def tunnel(self, connection: socket.socket, host: str, port: int) -> None:
        """Asks the proxy at the other end of a connection to connect it to a member. Raises OSError."""
        from base64 import b64encode
        from urllib.parse import unquote_to_bytes, urlsplit

        name = host.encode() if host.isascii() else host.encode("idna")
        target = (b"[%b]:%d" if ":" in host else b"%b:%d") % (name, port)
        lines = [b"CONNECT %b HTTP/1.1" % target, b"Host: " + target]
        if credentials := urlsplit(self.url).netloc.rpartition("@")[0]:
            lines.append(b"Proxy-Authorization: Basic " + b64encode(unquote_to_bytes(credentials)))
        connection.sendall(b"\r\n".join([*lines, b"", b""]))
        head = b""
        while not head.endswith((b"\n\r\n", b"\n\n")):  # byte by byte, since the member's data may follow
            byte = connection.recv(1)
            if not byte or len(head) >= _MAX_HEAD_BYTES:
                raise OSError("it does not answer in HTTP")
            head += byte
        status = head.splitlines()[0].partition(b" ")[2].decode("ascii", "replace")
        if not status.startswith("2"):
            raise OSError(f"it answered {status[:100]!r}")


def proxy_for(host: str, port: int) -> Proxy | None:
    """Returns the proxy that may be used for a member. As in Go, there is none for this machine."""
    variable = next(filter(os.environ.get, _PROXY_VARIABLES), None)
    if variable is None:
        return None
    exemptions = next(filter(None, map(os.environ.get, _EXEMPTION_VARIABLES)), "")
    for entry in ("localhost", "127.0.0.0/8", "::1", *exemptions.lower().split(",")):
        if _covers(entry.strip(), host.lower().rstrip("."), port):
            return None
    url = os.environ[variable].strip()
    return Proxy(variable, url if "://" in url else f"http://{url}")


def _covers(entry: str, host: str, port: int) -> bool:
    """Whether an entry of NO_PROXY matches a host and port.

    An entry is `*`, a network, or an address or domain with or without a port.
    """
    from ipaddress import ip_address, ip_network

    if entry == "*":
        return True
    if entry.count(":") == 1 or "]:" in entry:
        entry = entry.removesuffix(f":{port}")
    try:
        return ip_address(host) in ip_network(entry.strip("[]"), strict=False)
    except ValueError:
        domain = entry.lstrip("*.")
        return bool(domain) and f".{host}".endswith(f".{domain}")
