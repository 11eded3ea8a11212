"""Parses the URLs that members listen on and advertise; errors use etcd's wording."""

from __future__ import annotations

import re
from enum import Enum, auto
from typing import TYPE_CHECKING, NamedTuple
from urllib.parse import urlsplit

if TYPE_CHECKING:
    from collections.abc import Iterable

_SCHEMES = ("http", "https", "unix", "unixs")
# Go's `url.Parse` refuses these characters in a host. Python's parser accepts them, or silently drops them.
_INVALID_CHARACTER = r"[\x00-\x20\x7f\\^`{|}]|%(?!25)"
_HOST_AND_PORT = r"(?:\[(?P<ipv6>[0-9a-fA-F:.]+)(?:%25[\w.-]+)?\]|[^\[\]:@]*)(?::[0-9]*)?"
_IPV6_WITHOUT_BRACKETS = r"https?://([0-9a-fA-F]{0,4}:){2}"


class Url(NamedTuple):
    """A host and port, or the path of a Unix socket: `unix://n1:1` is the file n1:1, as in etcd."""

    text: str
    host: str  # the name a certificate must contain, for a Unix socket too
    port: int
    path: str
    is_secure: bool  # TLS


def parse_url(text: str) -> Url:
    """Parses a URL. Raises ValueError with the reason and the URL."""
    try:
        parts = urlsplit(text)
        port = parts.port if parts.scheme in ("http", "https") else 0
    except ValueError as error:
        if re.match(_IPV6_WITHOUT_BRACKETS, text):
            raise ValueError(f"an IPv6 address needs brackets, as in [fd00::1]: {text}") from None
        raise ValueError(f"{error}: {text}") from None
    if parts.scheme not in _SCHEMES:
        raise ValueError(f"URL scheme must be http, https, unix, or unixs: {text}")
    is_secure = parts.scheme in ("https", "unixs")
    if parts.scheme.startswith("unix"):
        path = parts.netloc + parts.path
        if not path:
            raise ValueError(f"the path of the socket is missing, as in unix:///run/miniraft.sock: {text}")
        return Url(text, parts.hostname or "localhost", 0, path, is_secure)
    if not parts.hostname or port is None:
        raise ValueError(f'URL address does not have the form "host:port": {text}')
    if parts.path or parts.query or parts.fragment:
        raise ValueError(f"URL must not contain a path: {text}")
    if parts.username is not None:
        raise ValueError(f"URL must not contain a user: {text}")
    return Url(text, decode_zone(parts.hostname), port, "", is_secure)


def decode_zone(host: str) -> str:
    """Returns fe80::1%eth0 for fe80::1%25eth0, as a URL spells that link-local address (RFC 6874)."""
    return re.sub(r"%25(?=.)", "%", host, count=1)


def check_peer_urls(urls: Iterable[str]) -> list[str]:
    """Returns a member's new peer URLs without the white space around them. Raises ValueError.

    It refuses every URL that etcd's Go client refuses. etcd 3.5 relies on that check: it commits an update
    with a malformed URL, and its members then panic at every start. `parse_url` is more lenient, because it
    also reads the URLs that a cluster has already stored.
    """
    from miniraft.common.redaction import each_without_login

    trimmed = [url.strip(" \t\r\n") for url in each_without_login(urls)]
    if not trimmed:
        raise ValueError("no valid URLs given")
    for url in trimmed:
        if invalid := re.search(_INVALID_CHARACTER, url):
            raise ValueError(f"invalid character {invalid[0]!r} in URL: {url!r}")
        parse_url(url)
        if not _is_host_and_port(urlsplit(url).netloc):
            raise ValueError(f'URL address does not have the form "host:port": {url}')
    return trimmed


def _is_host_and_port(address: str) -> bool:
    from ipaddress import IPv6Address

    match = re.fullmatch(_HOST_AND_PORT, address)
    if match and match["ipv6"]:
        try:
            IPv6Address(match["ipv6"])
        except ValueError:
            return False
    return match is not None


class Reach(Enum):
    """Where a URL leads, judged without a name lookup."""

    SOCKET = auto()  # a Unix socket
    LOOPBACK = auto()
    UNSPECIFIED = auto()  # 0.0.0.0 or ::, which a listener takes for every address, and a caller for its own
    NETWORK = auto()  # anything else, also what is no URL

    @property
    def stays_on_machine(self) -> bool:
        """Whether no other machine can reach a listener there."""
        return self in (Reach.SOCKET, Reach.LOOPBACK)


def reach_of(text: str) -> Reach:
    """Classifies a URL as a Unix socket, loopback, unspecified or network address, without DNS."""
    from ipaddress import ip_address

    try:
        url = parse_url(text)
        if url.path:
            return Reach.SOCKET
        address = ip_address("127.0.0.1" if url.host == "localhost" else url.host)
    except ValueError:
        return Reach.NETWORK
    if address.is_loopback:
        return Reach.LOOPBACK
    return Reach.UNSPECIFIED if address.is_unspecified else Reach.NETWORK


def parse_initial_cluster(
    text: str, source: str = "--initial-cluster", *, allows_unnamed: bool = False
) -> dict[str, tuple[str, ...]]:
    """Parses `name=url,name=url` into name -> sorted peer URLs; a name may occur several times.

    Raises ValueError for a part that is not NAME=URL, an invalid URL, or a URL that occurs twice. Its message
    names `source` as the origin of the text. With `allows_unnamed`, each `=URL` is listed under "".
    """
    from miniraft.common.redaction import without_logins

    parts = [part.strip() for part in without_logins(text).split(",") if part.strip()]
    if not parts:
        raise ValueError(f"{source} is empty; write {source}=NAME=http://HOST:2380[,NAME=URL...]")
    owners: dict[str, str] = {}
    for part in parts:
        name, _, url = part.partition("=")
        if not url or not (name or allows_unnamed):
            raise ValueError(f"{source} has {part!r}, which is not NAME=URL (NAME=http://HOST:2380)")
        try:
            url = parse_url(url.rstrip("/")).text
        except ValueError as error:
            raise ValueError(f"{source}: {error}") from None
        if url in owners:
            raise ValueError(f"{source} names {url} for {owners[url]} and {name}; give each its own URL")
        owners[url] = name
    return {
        name: tuple(sorted(url for url, owner in owners.items() if owner == name))
        for name in dict.fromkeys(owners.values())
    }
