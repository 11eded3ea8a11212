"""Checks that the certificate of a calling peer has an allowed name, and covers the address it calls from."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

from miniraft.certs.hosts import CertificateNames, dns_name_matches
from miniraft.common.advice import Advice, Fix
from miniraft.server.network.names import addresses_of, name_of
from miniraft.server.peers.handshake import PeerRefusal, RefusalKind

if TYPE_CHECKING:
    from collections.abc import Iterable

    from miniraft.http.exchange import RemoteAddress
    from miniraft.server.tls.context import TlsOptions


async def check_certificate(tls: TlsOptions, caller: RemoteAddress, hosts: Iterable[str] = ()) -> None:
    """Raises PeerRefusal if the caller's certificate lacks an allowed name, or does not cover its address.

    `hosts`: names that are known to belong to the caller's address, whatever DNS says now.
    """
    if caller.certificate is None:
        return  # no TLS, or no certificate was requested
    from cryptography import x509

    names = CertificateNames(x509.load_der_x509_certificate(caller.certificate))
    if wrong_name := tls.name_rules.name_refusal(names):
        raise PeerRefusal(RefusalKind.CERTIFICATE, wrong_name)
    if tls.checks_source and not (any(map(names.covers, hosts)) or await _covers_source(names, caller.host)):
        if unknown := await _unresolved(names):
            raise PeerRefusal(
                RefusalKind.CERTIFICATE,
                Advice(
                    f"peer IP {caller.host} is not covered by its certificate as long as {unknown} does not "
                    "resolve",
                    Fix(),
                    "wait for DNS, or issue it again from the same CA, with that IP too",
                ),
            )
        raise PeerRefusal(
            RefusalKind.CERTIFICATE,
            Advice(
                f"peer IP {caller.host} is not covered by its certificate, which names [{names}]",
                Fix(),
                f"check that the member at {caller.host} uses its own peer certificate. If so, issue it "
                f"again from the same CA, and add IP:{caller.host} or a DNS name that resolves to it",
            ),
        )


async def _unresolved(names: CertificateNames) -> str:
    """Returns the first DNS name of a certificate that does not resolve, or "".

    That happens for a moment while a container joins or leaves its network.
    """
    hosts = [name for name in names.dns_names if not name.startswith("*.")]
    found = await asyncio.gather(*map(addresses_of, hosts))
    return next((host for host, addresses in zip(hosts, found, strict=True) if not addresses), "")


async def _covers_source(names: CertificateNames, source: str) -> bool:
    if not (names.dns_names or names.ip_addresses) or names.covers(source):
        return True

    async def by_address(name: str) -> bool:
        return source in dict(await addresses_of(name))

    async def by_name() -> bool:
        host = await name_of(source)
        return any(dns_name_matches(name, host) for name in names.dns_names)

    # All at once, and the first match decides: each lookup may take seconds.
    checks = [asyncio.create_task(by_address(name)) for name in names.dns_names if not name.startswith("*.")]
    checks += [asyncio.create_task(by_name())] if names.dns_names else []
    try:
        for check in asyncio.as_completed(checks):
            if await check:
                return True
        return False
    finally:
        for unfinished in checks:
            unfinished.cancel()
