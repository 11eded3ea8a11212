"""The members' endpoints: how they are written, how to connect to one, and which one is in use.

An endpoint is a URL with a port, such as `https://etcd-0:2379`, or `unix:///path` (`unixs` with TLS).
"""

from __future__ import annotations

import socket
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Sequence


def address(endpoint: str, *, tls: bool) -> str:
    """Returns an endpoint as a URL with a port. `tls` sets a missing scheme. Raises ValueError."""
    scheme, separator, rest = endpoint.strip().partition("://")
    if not separator:
        scheme, rest = "https" if tls else "http", scheme
    rest = rest.rstrip("/")
    if scheme not in ("http", "https", "unix", "unixs") or not rest:
        raise ValueError(f"endpoint {endpoint!r}: write host:port, http://, https:// or unix:///path")
    if scheme.startswith("http"):
        _, colon, port = rest.rpartition("]")[2].partition(":")
        if not colon:
            rest += ":2379"
        elif not port.isdecimal() or int(port) > 65535 or rest.startswith(":"):
            raise ValueError(f"endpoint {endpoint!r}: write host:port, the port a number up to 65535")
    return f"{scheme}://{rest}"


def uses_tls(endpoint: str) -> bool:
    """Whether connections to an endpoint use TLS."""
    return endpoint.startswith(("https:", "unixs:"))


def host_and_port(endpoint: str) -> tuple[str, int]:
    """Returns the host and port of an endpoint such as `http://[::1]:2379`."""
    host, _, port = endpoint.partition("://")[2].rpartition(":")
    return host.strip("[]"), int(port)


def connect(endpoint: str, timeout: float) -> socket.socket:
    """Returns a socket that is connected to a member, without TLS.

    Raises OSError. If a name has several addresses, a refused connection is reported before other errors: in
    a container without IPv6, localhost still has the address ::1, which is unreachable.
    """
    if endpoint.startswith("unix"):
        connection = socket.socket(socket.AF_UNIX)
        try:
            connection.settimeout(timeout)
            connection.connect(endpoint.partition("://")[2])
        except BaseException:
            connection.close()
            raise
        return connection
    host, port = host_and_port(endpoint)
    # A str would be encoded as an internationalized name, with a codec that is slow to import.
    name: Any = host.encode() if host.isascii() else host
    try:
        connection = socket.create_connection((name, port), timeout, all_errors=True)
    except ExceptionGroup as errors:
        refusals = errors.subgroup(ConnectionRefusedError)
        raise (refusals or errors).exceptions[-1] from None
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return connection


class Endpoints:
    """The members' addresses, and the one that requests go to until it fails."""

    def __init__(self, addresses: Sequence[str], first: int = 0) -> None:
        self.addresses = tuple(addresses)
        self._index = first

    def __len__(self) -> int:
        return len(self.addresses)

    @property
    def current(self) -> str:
        """The endpoint for the next request."""
        return self.addresses[self._index]

    def failed(self, endpoint: str) -> None:
        """Switches to the next endpoint, unless another call already has."""
        if endpoint == self.current:
            self._index = (self._index + 1) % len(self.addresses)
