"""Opens the ports of a member, before it knows its cluster.

The peer API answers Describe from then on, so that members that start together can find each other. The
client ports are only bound: their clients wait until the member serves.
"""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, NamedTuple
from urllib.parse import urlsplit

from miniraft.server.config import assembly
from miniraft.server.network.descriptors import Shares, descriptor_limit
from miniraft.server.network.listener import Listener, ListenerOptions
from miniraft.server.peers.dialing import PEER_HTTP2
from miniraft.server.peers.server import PeerServer
from miniraft.server.reporting import log
from miniraft.server.start.client_listeners import ClientListeners
from miniraft.server.start.early_warnings import warn_of_reloaded_certificates

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence
    from contextlib import AsyncExitStack
    from pathlib import Path

    from miniraft.pb import peer_pb2
    from miniraft.server.config.settings import ServerConfig
    from miniraft.server.tls.context import TlsOptions


class Ports(NamedTuple):
    """What a member listens on."""

    config: ServerConfig  # the flags, with the files of self-signed certificates and without port 0
    peer_tls: TlsOptions
    clients: ClientListeners
    peer_server: PeerServer
    peer_urls: tuple[str, ...]  # on which it listens


async def open_ports(
    flags: ServerConfig,
    data_directory: Path,
    resources: AsyncExitStack,
    describe: Callable[[], peer_pb2.DescribeReply],
    on_early_call: Callable[[str, Sequence[str]], None] | None,
) -> Ports:
    """Binds the client ports and starts the peer API. Raises ListenError, OSError.

    `resources` closes them later. `describe` returns this member's answer to Describe. `on_early_call` gets
    the name and peer URLs of a peer that calls before this member runs.
    """
    config = _with_certificates(flags, data_directory)
    tls = assembly.peer_tls(config)
    clients = ClientListeners(config)
    clients.bind()
    resources.push_async_callback(clients.stop)
    peer_server = PeerServer(describe, tls, assembly.partition_key(config), on_early_call)
    listener = _peer_listener(peer_server, config, tls)
    await listener.start()
    resources.push_async_callback(listener.stop, grace_seconds=1.0)
    for url in listener.urls:
        log.event("info", "serving peer traffic", address=url)
    peer_urls = tuple(listener.urls)
    return Ports(_with_real_ports(config, peer_urls, clients.urls), tls, clients, peer_server, peer_urls)


def is_any_port(url: str) -> bool:
    """Whether a URL leaves the choice of its port to the system."""
    return urlsplit(url).port == 0


def _with_certificates(flags: ServerConfig, data_directory: Path) -> ServerConfig:
    if not (flags.auto_tls or flags.peer_auto_tls):
        return flags
    from miniraft.server.start.self_signed import with_self_signed  # slow to import and rarely needed

    return with_self_signed(flags, data_directory)


def _peer_listener(server: PeerServer, config: ServerConfig, tls: TlsOptions) -> Listener:
    # PeerServer checks the names instead, so that the caller receives the reason for a refusal.
    for_any_name = replace(tls, allowed_hostnames=(), allowed_common_names=())
    options = ListenerOptions(
        PEER_HTTP2,
        flag="--listen-peer-urls",
        kind="peer",
        warn_of_certificates=partial(warn_of_reloaded_certificates, config, "peer-"),
        max_unidentified_connections=Shares.of(descriptor_limit()).strangers,
    )
    return Listener(server, config.listen_peer_urls, for_any_name, options)


def _with_real_ports(
    config: ServerConfig, peer_urls: Iterable[str], client_urls: Iterable[str]
) -> ServerConfig:
    if any(map(is_any_port, config.initial_advertise_peer_urls)):
        config = replace(config, initial_advertise_peer_urls=tuple(peer_urls))
    if any(map(is_any_port, config.advertise_client_urls)):
        config = replace(config, advertise_client_urls=tuple(client_urls))
    return config
