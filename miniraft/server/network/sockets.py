"""Creates listening sockets for URLs, with error messages that say what to change."""

from __future__ import annotations

import socket
import stat
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

from miniraft.common.advice import Advice, Setting
from miniraft.server.process import explain_bind_error

if TYPE_CHECKING:
    from collections.abc import Iterable

    from miniraft.common.urls import Url

_BACKLOG = 65535  # as in etcd, the kernel's limit decides (net.core.somaxconn)
# As in etcd, whatever --grpc-keepalive-interval says. The probes keep a quiet watch in the tables of NAT
# gateways and load balancers, and find a client that has vanished after 30 + 9 * 15 seconds.
_KEEPALIVE_OPTIONS = {
    "TCP_KEEPIDLE": 30,
    "TCP_KEEPALIVE": 30,  # its name on macOS
    "TCP_KEEPINTVL": 15,
    "TCP_KEEPCNT": 9,
}
_ANY_IPV4, _ANY_IPV6 = "0.0.0.0", "::"  # noqa: S104 (only where a URL asks for it)


class ListenError(Exception):
    """A listener cannot be opened. The message says why, and what to do."""


@dataclass(frozen=True, slots=True)
class SocketOptions:
    """The socket options that flags can change."""

    reuse_port: bool = False


def listen(address: Url, options: SocketOptions, flag: str, beside: Iterable[Url] = ()) -> socket.socket:
    """Returns a listening, non-blocking socket. Raises ListenError, which names `flag`.

    As in etcd, 0.0.0.0 and [::] both mean every address, IPv4 and IPv6. The exception is 0.0.0.0 `beside`
    an IPv6 URL with the same port.
    """
    if address.path:
        return _listen_unix(address, flag)
    host = address.host
    if is_wildcard(host):
        is_shared = host == _ANY_IPV4 and any(":" in url.host and url.port == address.port for url in beside)
        host = _ANY_IPV6 if socket.has_dualstack_ipv6() and not is_shared else _ANY_IPV4
    return _listen_tcp(address._replace(host=host), options, flag)


def is_wildcard(host: str) -> bool:
    """Whether listening on this host means every address."""
    return host in (_ANY_IPV4, _ANY_IPV6)


def share_a_socket(one: Url, other: Url) -> bool:
    """Whether two URLs name the same address, one with TLS and one without."""
    is_same = (one.host, one.port, one.path) == (other.host, other.port, other.path)
    return is_same and one.is_secure != other.is_secure and bool(one.port or one.path)


def bound_url(address: Url, listener: socket.socket) -> str:
    """Returns the URL that clients use, with the actual port if port 0 was requested."""
    if address.path:
        return address.text
    host, port = listener.getsockname()[:2]
    host = _ANY_IPV4 if address.host == _ANY_IPV4 else host
    scheme = "https" if address.is_secure else "http"
    return f"{scheme}://[{host}]:{port}" if ":" in host else f"{scheme}://{host}:{port}"


def _listen_tcp(address: Url, options: SocketOptions, flag: str) -> socket.socket:
    family, target = _resolve(address, flag)
    try:
        listener = socket.socket(family, socket.SOCK_STREAM)
    except OSError as error:  # IPv6 is turned off
        raise ListenError(explain_bind_error(address.text, flag, error)) from None
    try:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if options.reuse_port:
            listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        if family == socket.AF_INET6:
            listener.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
        # Connections inherit this from their listener.
        listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        listener.bind(target)
        listener.listen(_BACKLOG)
        listener.setblocking(False)
    except OSError as error:
        listener.close()
        raise ListenError(explain_bind_error(address.text, flag, error)) from None
    return listener


def _resolve(address: Url, flag: str) -> tuple[socket.AddressFamily, tuple[object, ...]]:
    """Returns the first address of the host, IPv4 before IPv6."""
    try:
        found = socket.getaddrinfo(
            address.host, address.port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE
        )
    except socket.gaierror as error:
        raise ListenError(
            f"cannot listen on {address.text}: host {address.host} is unknown ({error.strerror})"
            + Advice(Setting(flag, "; give an address of this machine with {}, or 0.0.0.0 for all of them"))
        ) from None
    found.sort(key=lambda entry: entry[0] != socket.AF_INET)
    family, _, _, _, target = found[0]
    return family, target


def accept(listener: socket.socket) -> tuple[socket.socket, object]:
    """Accepts a connection, with TCP keep-alive. Raises OSError.

    The options are set on each connection, because on macOS it does not inherit the listener's idle time.
    """
    accepted, caller = listener.accept()
    with suppress(OSError):  # a Unix socket, or the client has disconnected already
        accepted.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        for name, value in _KEEPALIVE_OPTIONS.items():
            if hasattr(socket, name):
                accepted.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)
    return accepted, caller


def _listen_unix(address: Url, flag: str) -> socket.socket:
    path = Path(address.path)
    _remove_leftover(path, address, flag)
    listener = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        listener.bind(str(path))
        listener.listen(_BACKLOG)
        listener.setblocking(False)
    except OSError as error:
        listener.close()
        reason = error.strerror or str(error)
        raise ListenError(
            Advice(f"cannot listen on {address.text}: {reason}", Setting(flag, "; correct {}"))
        ) from None
    return listener


def _remove_leftover(path: Path, address: Url, flag: str) -> None:
    """Removes a stale socket file. Raises ListenError if the file is in use or not a socket."""
    or_another = Advice(Setting(flag, ", or choose another path with {}"))
    try:
        mode = path.lstat().st_mode
    except OSError:
        return  # there is no file, or bind will report the error
    if not stat.S_ISSOCK(mode):
        raise ListenError(
            f"cannot listen on {address.text}: {path} exists and is not a socket; remove it" + or_another
        )
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:
        probe.settimeout(1.0)
        try:
            probe.connect(str(path))
        except ConnectionRefusedError:
            path.unlink(missing_ok=True)
            return
        except OSError:
            return  # bind will report the error
    raise ListenError(
        f"cannot listen on {address.text}: another program is listening there; stop it" + or_another
    )
