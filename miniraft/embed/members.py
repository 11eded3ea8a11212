"""Validates the argument `members`, and decides which list applies while the instances differ. No I/O.

A list is agreed once more than half of the voters run with it. So only one list is agreed at a time, and a
single instance that comes back with an earlier one changes nothing. The voters with the list are in it
themselves, so a majority stays when the others are removed.
"""

from __future__ import annotations

import contextlib
import ipaddress
import re
from collections import Counter
from typing import TYPE_CHECKING

from miniraft.client.transport.endpoints import host_and_port
from miniraft.raft.quorum import majority

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

MAX_MEMBERS = 9
_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,62}")
_ADDRESS = re.compile(r"(?:\[(?P<ipv6>[0-9a-f:.]+)\]|(?P<host>[a-z0-9._-]{1,253})):(?P<port>[0-9]{1,5})")
EXAMPLE = '{"a": "10.0.0.1:2380", "b": "10.0.0.2:2380", "c": "10.0.0.3:2380"}'


def peer_urls(name: str, members: Mapping[str, str]) -> dict[str, str]:
    """Validates `members`, and returns their normalised peer URLs, sorted by name. Raises ValueError."""
    if not 0 < len(members) <= MAX_MEMBERS:
        raise ValueError(f"members has {len(members)} entries: give 1 to {MAX_MEMBERS}, such as {EXAMPLE}")
    for member_name in members:
        if not _NAME.fullmatch(member_name):
            raise ValueError(
                f"members: {member_name!r} is not a name; use up to 63 letters, digits and . _ -"
            )
    if name not in members:
        raise ValueError(
            f"the name {name!r} is not in members: give this instance one of {', '.join(sorted(members))}, "
            "or add it to members on all instances"
        )
    urls = {member_name: _url(member_name, members[member_name]) for member_name in sorted(members)}
    url, count = Counter(urls.values()).most_common(1)[0]
    if count > 1:
        sharing = " and ".join(member_name for member_name in urls if urls[member_name] == url)
        raise ValueError(f"members: {sharing} have the same address; give each its own host or port")
    return urls


def _url(name: str, address: str) -> str:
    where = f"members: {address!r}, the address of {name},"
    match = _ADDRESS.fullmatch(str(address).strip().lower())
    if match is None or not 0 < int(match["port"]) <= 65535:
        raise ValueError(f"{where} is not host:port; write it like 10.0.0.1:2380, app-1:2380 or [::1]:2380")
    host, port = match["ipv6"] or match["host"], int(match["port"])
    try:
        ip_address = ipaddress.ip_address(host)
    except ValueError:
        if match["ipv6"]:
            raise ValueError(f"{where} is no IPv6 address; write it like [::1]:2380") from None
        return f"https://{host}:{port}"
    if ip_address.is_unspecified:
        raise ValueError(f"{where} names no host; write the address at which the others reach {name}")
    return f"https://[{ip_address}]:{port}" if ip_address.version == 6 else f"https://{ip_address}:{port}"


def checked_listen(address: str) -> str:
    """Validates the argument `listen`, and returns it normalised as `IP:port`. Raises ValueError."""
    text = address.lower().removeprefix("https://").removeprefix("http://")
    if (match := _ADDRESS.fullmatch(text)) and 0 < (port := int(match["port"])) <= 65535:
        with contextlib.suppress(ValueError):
            host = ipaddress.ip_address(match["ipv6"] or match["host"].replace("localhost", "127.0.0.1"))
            return f"[{host}]:{port}" if host.version == 6 else f"{host}:{port}"
    raise ValueError(
        f"listen: {address!r} is not an IP address and a port; write it like 0.0.0.0:2380 for all addresses "
        "of this machine, or like 172.17.0.2:2380 or [::1]:2380"
    )


def listening_address(url: str, listen: str) -> tuple[str, int]:
    """Returns the host and port to listen on: those in `listen` if it is given, else in the peer URL.

    A host name other than localhost becomes 0.0.0.0.
    """
    if listen:
        return host_and_port(f"https://{listen}")
    host, port = host_and_port(url)
    try:
        ipaddress.ip_address(host)
    except ValueError:
        if host != "localhost":  # a name may resolve to another address for the others, or stand for a NAT
            return "0.0.0.0", port  # noqa: S104
    return host, port


def agreed_list(lists: Iterable[str], voter_count: int) -> str:
    """Returns the member list that a majority of voters runs with, or "". `lists` has one for each voter."""
    counts = Counter(filter(None, lists))
    return next((text for text, count in counts.items() if count >= majority(voter_count)), "")
