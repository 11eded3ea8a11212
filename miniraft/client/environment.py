"""The settings of a client, from etcdctl's environment variables."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Any, NamedTuple, TypeVar

from miniraft.client.transport.endpoints import address, split_endpoints, uses_tls
from miniraft.common.gotext import parse_bool, parse_duration

if TYPE_CHECKING:
    from collections.abc import Callable

Value = TypeVar("Value")


class ClientSettings(NamedTuple):
    """The arguments of a client, and how it checks the certificates of servers."""

    arguments: dict[str, Any]
    verifies_servers: bool
    server_name: str  # the name that certificates must have, if not that of the endpoint


def read_settings(given: dict[str, Any]) -> ClientSettings:
    """Returns a client's settings from the ETCDCTL_* variables, overridden by the `given` arguments.

    Raises ValueError and DiscoveryError.
    """
    arguments: dict[str, Any] = {}
    if given.get("ssl_context") is None:
        arguments |= {name: _text(name.upper()) or None for name in ("cacert", "cert", "key")}
    if not given.keys() & {"user", "token"}:
        arguments |= _login(given.get("password") or _text("PASSWORD"))
    if "timeout" not in given and _text("COMMAND_TIMEOUT"):
        arguments["timeout"] = _parsed("COMMAND_TIMEOUT", _parse_timeout, 0.0)
    arguments |= given
    verifies, server_name = not _parsed("INSECURE_SKIP_TLS_VERIFY", parse_bool, False), ""
    if "endpoints" not in given:
        if domain := _text("DISCOVERY_SRV"):
            is_secure = not _parsed("INSECURE_DISCOVERY", parse_bool, True)
            server_name = domain.rstrip(".") if is_secure else ""
            arguments["endpoints"] = _discover(domain, only_tls=is_secure)
        else:
            has_files = any(map(arguments.get, ("cacert", "cert", "key", "ssl_context")))
            tls = has_files or not verifies or not _parsed("INSECURE_TRANSPORT", parse_bool, True)
            default = [address("127.0.0.1", tls=tls)]
            arguments["endpoints"] = _parsed("ENDPOINTS", lambda text: _parse_endpoints(text, tls), default)
    return ClientSettings(arguments, verifies, server_name)


def _text(name: str) -> str:
    return os.environ.get(f"ETCDCTL_{name}", "")


def _parsed(name: str, parse: Callable[[str], Value], default: Value) -> Value:
    try:
        return parse(_text(name)) if _text(name) else default
    except ValueError as error:
        raise ValueError(f"ETCDCTL_{name}: {error}") from None


def _login(password: str) -> dict[str, str]:
    if token := _text("AUTH_JWT_TOKEN"):
        return {"token": token}
    user = _text("USER")
    if user and not password:
        user, colon, password = user.partition(":")
        if not colon:  # etcdctl would prompt for it
            raise ValueError("ETCDCTL_USER has no password: write name:password, or set ETCDCTL_PASSWORD")
    return {"user": user, "password": password} if password else {}


def _parse_timeout(text: str) -> float:
    seconds = parse_duration(text)
    if seconds <= 0:
        raise ValueError(f"{text} leaves no time for a request; write a duration such as 5s")
    return seconds


def _parse_endpoints(text: str, tls: bool) -> list[str]:
    """Parses a list of endpoints. As in etcdctl, the scheme of the first applies to those without one."""
    names = [name.strip() for name in split_endpoints(text) if name.strip()]
    if names and names[0].lower().startswith(("http://", "https://", "unixs:")):
        tls = uses_tls(names[0].lower())
    return [address(name, tls=tls) for name in names]


def _discover(domain: str, *, only_tls: bool) -> list[str]:
    import asyncio
    from concurrent.futures import ThreadPoolExecutor

    from miniraft.client.transport.srv import DiscoveryError, look_up

    with ThreadPoolExecutor(1) as thread:  # this thread may be running an event loop
        lookup = thread.submit(asyncio.run, look_up("etcd-client", _text("DISCOVERY_SRV_NAME"), domain))
    urls = [target.url for target in lookup.result() if target.scheme == "https" or not only_tls]
    if not urls:
        raise DiscoveryError(
            f"the SRV records of {domain} have only endpoints without TLS: add records for"
            " _etcd-client-ssl, or unset ETCDCTL_INSECURE_DISCOVERY"
        )
    return urls
