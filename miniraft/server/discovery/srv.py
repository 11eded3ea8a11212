"""Finds the members of a new cluster in the SRV records of a domain. See `miniraft.client.transport.srv`."""

from __future__ import annotations

import itertools
from typing import TYPE_CHECKING
from urllib.parse import urlsplit

from miniraft.client.transport.srv import Target, look_up, make_resolver, service_name
from miniraft.common.urls import parse_url
from miniraft.server.discovery import DiscoveryError
from miniraft.server.network.names import addresses_of

if TYPE_CHECKING:
    from collections.abc import Sequence

__all__ = ["Target", "find_members", "look_up", "make_resolver", "service_name"]


async def find_members(
    domain: str, suffix: str, own_name: str, advertised_urls: Sequence[str]
) -> dict[str, tuple[str, ...]]:
    """Returns name -> peer URLs of the members in the DNS.

    The record that resolves to an advertised URL of this member gets this member's name. The names of the
    others are unknown, so numbers are used. Raises DiscoveryError; the message starts with etcd's wording.
    `suffix` is --discovery-srv-name.
    """
    targets = await look_up("etcd-server", suffix, domain)
    urls = map(parse_url, advertised_urls)
    own = {address: url.text for url in urls for address in await addresses_of(url.host, url.port)}
    members: dict[str, list[str]] = {}
    numbers = (str(number) for number in itertools.count() if str(number) != own_name)
    for target in targets:
        addresses = await addresses_of(target.host, target.port)
        advertised = next((own[address] for address in addresses if address in own), None)
        if advertised is not None and urlsplit(advertised).scheme != target.scheme:
            service = service_name("etcd-server", suffix, target.scheme)
            raise DiscoveryError(
                f"bootstrap at {target.url} from DNS for {service} has scheme mismatch with expected peer "
                f"{advertised}: correct the record, or --initial-advertise-peer-urls"
            )
        if advertised is not None:
            members.setdefault(own_name, []).append(target.url)
        else:
            members[next(numbers)] = [target.url]
    if own_name not in members:
        listed = ", ".join(target.url for target in targets)
        raise DiscoveryError(
            f'cannot find local etcd member "{own_name}" in SRV records: none of {listed} resolves to '
            f"--initial-advertise-peer-urls={','.join(advertised_urls)}"
        )
    return {name: tuple(sorted(set(urls))) for name, urls in members.items()}
