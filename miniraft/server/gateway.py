"""`miniraft gateway`: a TCP proxy in front of a cluster, for clients that need a single address.

Each connection is forwarded to an available endpoint, byte by byte. TLS is not terminated: clients see the
members' certificates.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import signal
import sys
import time
from random import Random
from typing import TYPE_CHECKING, NamedTuple
from urllib.parse import urlsplit

import click

from miniraft.common.gotext import parse_duration
from miniraft.common.redaction import without_logins
from miniraft.common.urls import decode_zone
from miniraft.server.discovery import DiscoveryError
from miniraft.server.discovery.srv import Target, look_up
from miniraft.server.network import names
from miniraft.server.network.descriptors import raise_descriptor_limit
from miniraft.server.network.sockets import is_wildcard
from miniraft.server.process import notify_systemd
from miniraft.server.reporting import log
from miniraft.server.tls.context import TlsError, TlsOptions, client_context

if TYPE_CHECKING:
    import ssl
    from collections.abc import Iterable, Sequence

_CONTEXT = {"help_option_names": ["-h", "--help"]}
_MAX_ENDPOINTS = 1000
_CONNECT_SECONDS = 5.0
_CHECK_SECONDS = 5.0
_PIECE_BYTES = 64 * 1024
_RARELY = 0.01  # the probability of choosing an endpoint without weight while others have one


# The proxy ------------------------------------------------------------------------------------
class Gateway:
    """Forwards the connections of one listening address to endpoints."""

    def __init__(self, balancer: Balancer, retry_seconds: float) -> None:
        """Uses the endpoints of `balancer`. An unavailable one is tried again after `retry_seconds`."""
        self._balancer = balancer
        self._retry_seconds = retry_seconds

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Forwards a client's connection to an available endpoint until either side closes it."""
        tried: list[Endpoint] = []
        try:
            while (endpoint := self._balancer.next(tried, time.monotonic())) is not None:
                tried.append(endpoint)
                opened = await self._connect(endpoint)
                if opened is not None:
                    await asyncio.gather(_forward(reader, opened[1]), _forward(opened[0], writer))
                    return
        finally:
            writer.close()

    async def _connect(self, endpoint: Endpoint) -> tuple[asyncio.StreamReader, asyncio.StreamWriter] | None:
        """Connects to an endpoint and records whether it is available; returns None on a failure."""
        target = endpoint.target
        try:
            addresses = await names.look_up(target.host)
            async with asyncio.timeout(_CONNECT_SECONDS):
                opened = await asyncio.open_connection(sock=await names.open_socket(addresses, target.port))
        except OSError as error:
            if error.errno in (errno.EMFILE, errno.ENFILE):
                log.event(
                    "error",
                    "cannot connect to an endpoint",
                    cause="endpoint-unreachable",
                    error=error.strerror,
                )
                return None  # this process is out of file descriptors; the endpoint may be fine
            log.event(
                "warn",
                "deactivated endpoint",
                cause="endpoint-unreachable",
                address=target.address,
                interval=f"{self._retry_seconds:g}s",
                error=str(error) or f"no answer within {_CONNECT_SECONDS:g} s",
            )
            endpoint.inactive_until_seconds = time.monotonic() + self._retry_seconds
            return None
        if endpoint.inactive_until_seconds:
            log.event("info", "activated", address=target.address)
        endpoint.inactive_until_seconds = 0.0
        return opened


async def _forward(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Copies bytes from one connection to the other with backpressure, then closes the other."""
    with contextlib.suppress(OSError):
        while piece := await reader.read(_PIECE_BYTES):
            writer.write(piece)
            await writer.drain()
    writer.close()


# Choosing an endpoint -------------------------------------------------------------------------
class Endpoint:
    """An endpoint and its availability."""

    def __init__(self, target: Target) -> None:
        self.target = target
        self.inactive_until_seconds = 0.0  # when to try it again; 0 if it was available the last time


class Balancer:
    """Chooses endpoints as RFC 2782 specifies: lowest priority first, then by weight or round robin."""

    def __init__(self, targets: Sequence[Target], random: Random) -> None:
        self.endpoints = [Endpoint(target) for target in targets]
        self._random = random
        self._turn = 0

    def next(self, tried: Iterable[Endpoint], now_seconds: float) -> Endpoint | None:
        """Returns the next endpoint to try, or None; inactive ones are only chosen if all others failed."""
        left = [endpoint for endpoint in self.endpoints if endpoint not in tried]
        left = [endpoint for endpoint in left if endpoint.inactive_until_seconds <= now_seconds] or left
        if not left:
            return None
        lowest = min(endpoint.target.priority for endpoint in left)
        best = [endpoint for endpoint in left if endpoint.target.priority == lowest]
        weighted = [endpoint for endpoint in best if endpoint.target.weight]
        unweighted = [endpoint for endpoint in best if not endpoint.target.weight]
        if weighted and not (unweighted and self._random.random() < _RARELY):
            return self._random.choices(weighted, [endpoint.target.weight for endpoint in weighted])[0]
        self._turn += 1
        return unweighted[self._turn % len(unweighted)]


class Discovery(NamedTuple):
    """The flags for finding endpoints in the DNS."""

    domain: str = ""
    service_name: str = ""
    insecure: bool = False
    trusted_ca_file: str = ""


def parse_endpoint(text: str) -> Target:
    """Parses `host:port`, or a URL that contains it. Raises DiscoveryError."""
    parts = urlsplit(text if "//" in text else f"//{text}")
    try:
        port = parts.port
    except ValueError:
        port = None
    if not parts.hostname or not port:
        raise DiscoveryError(f'error parsing endpoint "{text}": write host:port, as in 10.0.0.1:2379')
    return Target(parts.scheme, decode_zone(parts.hostname), port, 0, 0)


async def discover(discovery: Discovery) -> list[Target]:
    """Returns the endpoints found in the DNS, or none without a domain. Raises DiscoveryError.

    Unless insecure endpoints are allowed, omits those without a valid certificate for the domain.
    """
    if not discovery.domain:
        return []
    targets = await look_up("etcd-client", discovery.service_name, discovery.domain)
    shown = [target.url for target in targets]
    log.event("info", "discovered cluster from SRV", srv_server=discovery.domain, endpoints=shown)
    if discovery.insecure:
        return targets
    try:
        context = client_context(TlsOptions(trusted_ca_file=discovery.trusted_ca_file))
    except TlsError as error:
        raise DiscoveryError(str(error)) from None
    problems = await asyncio.gather(*(_problem(target, context, discovery.domain) for target in targets))
    for target, problem in zip(targets, problems, strict=True):
        if problem:
            log.event(
                "warn",
                "failed to validate discovered endpoint",
                cause="endpoint-unreachable",
                endpoint=target.url,
                error=problem,
            )
    return [target for target, problem in zip(targets, problems, strict=True) if not problem]


async def _problem(target: Target, context: ssl.SSLContext, domain: str) -> str:
    """Returns why an endpoint is not secure, or an empty string."""
    if target.scheme != "https":
        return f'"{target.url}" is insecure'
    try:
        addresses = await names.look_up(target.host)
        async with asyncio.timeout(_CHECK_SECONDS):
            connection = await names.open_socket(addresses, target.port)
            _, writer = await asyncio.open_connection(sock=connection, ssl=context, server_hostname=domain)
    except OSError as error:
        return str(error) or f"no answer within {_CHECK_SECONDS:g} s"
    writer.transport.abort()
    return ""


# The command line, with etcd's flags ----------------------------------------------------------
def _seconds(_context: click.Context, _parameter: click.Parameter, value: str) -> float:
    """Parses a Go duration; 0 means 5 minutes, as in etcd."""
    try:
        seconds = parse_duration(value)
    except ValueError as error:
        raise click.BadParameter(str(error)) from None
    if seconds < 0:
        raise click.BadParameter(f"{value} is negative")
    return seconds or 300.0


@click.group(invoke_without_command=True, context_settings=_CONTEXT)
@click.pass_context
def command(context: click.Context) -> None:
    """Forward connections to the members of a cluster."""
    if context.invoked_subcommand is None:
        click.echo(context.get_help())


@command.command(context_settings=_CONTEXT)
@click.option(
    "--endpoints", default="127.0.0.1:2379", show_default=True, help="Endpoints, as host:port,host:port."
)
@click.option("--listen-addr", default="127.0.0.1:23790", show_default=True, help="Where clients connect.")
@click.option(
    "--retry-delay",
    metavar="DURATION",
    callback=_seconds,
    default="1m0s",
    show_default=True,
    help="Pause before an unavailable endpoint is tried again.",
)
@click.option("--discovery-srv", default="", help="DNS domain whose SRV records name the endpoints.")
@click.option("--discovery-srv-name", default="", help="Suffix of the SRV service.")
@click.option("--insecure-discovery", is_flag=True, help="Accept discovered endpoints without TLS.")
@click.option("--trusted-ca-file", default="", help="CA of the discovered endpoints' certificates.")
def start(
    endpoints: str,
    listen_addr: str,
    retry_delay: float,
    discovery_srv: str,
    discovery_srv_name: str,
    insecure_discovery: bool,
    trusted_ca_file: str,
) -> int:
    """Start the gateway.

    TLS is not terminated: clients see the members' certificates, which must cover the gateway's
    address.
    """
    import uvloop

    log.configure("auto", "info", ("stderr",))
    listed = tuple(part.strip() for part in without_logins(endpoints).split(",") if part.strip())
    discovery = Discovery(discovery_srv, discovery_srv_name, insecure_discovery, trusted_ca_file)
    raise_descriptor_limit()
    uvloop.run(_run(listed[:_MAX_ENDPOINTS], listen_addr, retry_delay, discovery))
    return 0


async def _run(
    endpoints: Sequence[str], listen_addr: str, retry_seconds: float, discovery: Discovery
) -> None:
    """Runs the proxy until the process is asked to stop. Raises DiscoveryError, OSError."""
    stop_requested = asyncio.Event()
    for number in (signal.SIGTERM, signal.SIGINT):
        asyncio.get_running_loop().add_signal_handler(number, stop_requested.set)
    host, port = _listen_address(listen_addr)
    targets = await discover(discovery) or [parse_endpoint(text) for text in endpoints]
    if not targets:
        raise DiscoveryError("no endpoints found: write --endpoints=10.0.0.1:2379,10.0.0.2:2379")
    own = set(await names.addresses_of(host or "localhost", port))
    for target in targets:
        found = await names.addresses_of(target.host, target.port)
        if not found:
            raise DiscoveryError(f"failed to resolve endpoint host: {target.host}: correct --endpoints")
        if own.intersection(found):
            raise DiscoveryError(
                f"SRV or endpoint ({target.address}) should not resolve to the gateway listen addr "
                f"({listen_addr}): the gateway would connect to itself; correct one of them"
            )
    gateway = Gateway(Balancer(targets, Random()), retry_seconds)
    every_address = not host or is_wildcard(host)  # IPv4 and IPv6
    async with await asyncio.start_server(gateway.serve, None if every_address else host, port):
        log.event("info", "ready to proxy client requests", endpoints=[target.address for target in targets])
        notify_systemd("READY=1")
        await stop_requested.wait()


def _listen_address(text: str) -> tuple[str, int]:
    try:
        parts = urlsplit(f"//{text}")
        if parts.port is not None and parts.netloc == text:
            return parts.hostname or "", parts.port
    except ValueError:
        pass
    raise DiscoveryError(f"failed to validate listen address: {text}: write --listen-addr=127.0.0.1:23790")


def main(words: Sequence[str]) -> int:
    """Runs the command and returns its exit code: 0, or 1 with a reason on stderr."""
    try:
        command(list(words), prog_name="miniraft gateway", standalone_mode=False)
    except (DiscoveryError, OSError) as error:
        sys.stderr.write(f"miniraft gateway: {error}\n")
        return 1
    except click.ClickException as error:
        error.show()
        return 1  # as etcd's
    return 0
