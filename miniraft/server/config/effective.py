"""Computes the effective configuration: fills in derived defaults, and replaces unusable values.

As in etcd, some invalid values fall back to a default or a limit instead of preventing the start. Each such
replacement is logged as a warning.
"""

from __future__ import annotations

import contextlib
import socket
import struct
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any
from urllib.parse import urlsplit

from miniraft.server.config.settings import DEFAULT_PEER_URLS, FLAGS

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator

    from miniraft.server.config.checks import Warnings
    from miniraft.server.config.settings import ServerConfig

LOWEST_BCRYPT_COST, HIGHEST_BCRYPT_COST = 4, 31
MAX_CERTIFICATE_YEARS = 1000
MAX_REQUEST_BYTES = 250 * 1024 * 1024  # a request must fit into a record of the log and a message to a peer
_DEFAULT_CLUSTER = f"default={DEFAULT_PEER_URLS[0]}"
_BROKEN_SUITES = frozenset({
    "TLS_RSA_WITH_RC4_128_SHA", "TLS_ECDHE_ECDSA_WITH_RC4_128_SHA", "TLS_ECDHE_RSA_WITH_RC4_128_SHA",
    "TLS_RSA_WITH_3DES_EDE_CBC_SHA", "TLS_ECDHE_RSA_WITH_3DES_EDE_CBC_SHA",
})  # fmt: skip
_ROUTES = Path("/proc/net/route")
_SIOCGIFADDR = 0x8915


def effective(config: ServerConfig, given: Collection[str], warnings: Warnings) -> ServerConfig:
    """Returns the configuration that takes effect. `given`: the names of the flags that were set."""
    for name, value, reason in list(_replacements(config)):
        config = _with(config, name, value)
        used = ",".join(value) if isinstance(value, tuple) else value
        warnings.add("the value of a flag is replaced", flag=f"--{name}", used=used, reason=reason)
    uses_discovery = config.discovery_srv or config.discovery_endpoints
    if config.initial_cluster == _DEFAULT_CLUSTER and (config.name != "default" or uses_discovery):
        config = replace(config, initial_cluster="")  # etcd cannot tell it from the flag's default
    if "initial-advertise-peer-urls" not in given:
        config = replace(config, initial_advertise_peer_urls=_own_peer_urls(config))
    if "advertise-client-urls" not in given and (urls := _at_default_host(config.listen_client_urls)):
        config = replace(config, advertise_client_urls=urls)
    return config


def _with(config: ServerConfig, name: str, value: Any) -> ServerConfig:
    return replace(config, **{FLAGS[name].field: value})


def _replacements(config: ServerConfig) -> Iterator[tuple[str, Any, str]]:
    """Yields a flag, the value used in place of the given one, and why."""
    if not LOWEST_BCRYPT_COST <= config.bcrypt_cost <= HIGHEST_BCRYPT_COST:
        reason = f"the cost must be {LOWEST_BCRYPT_COST} to {HIGHEST_BCRYPT_COST}"
        yield "bcrypt-cost", FLAGS["bcrypt-cost"].default, reason
    if config.metrics not in ("basic", "extensive"):
        yield "metrics", "basic", "the choices are basic and extensive"
    if config.logger == "capnslog":
        yield "logger", "zap", "zap is the only logger"
    if config.max_request_bytes > MAX_REQUEST_BYTES:
        yield "max-request-bytes", MAX_REQUEST_BYTES, "a log entry cannot be larger"
    if config.self_signed_cert_validity_years > MAX_CERTIFICATE_YEARS:
        yield "self-signed-cert-validity", MAX_CERTIFICATE_YEARS, "this is the longest validity"
    if config.watch_progress_notify_interval_seconds < 0:
        yield (
            "watch-progress-notify-interval",
            FLAGS["watch-progress-notify-interval"].default,
            "it is negative",
        )
    secure = tuple(suite for suite in config.cipher_suites if suite not in _BROKEN_SUITES)
    if secure and secure != config.cipher_suites:
        yield "cipher-suites", secure, "RC4 and 3DES are not offered"
    if not config.auto_compaction_mode and config.auto_compaction_retention != "0":
        yield "auto-compaction-retention", "0", "--auto-compaction-mode is empty: write periodic or revision"


def _own_peer_urls(config: ServerConfig) -> tuple[str, ...]:
    """Returns the peer URLs to advertise if --initial-advertise-peer-urls is not set."""
    written: tuple[str, ...] = ()
    with contextlib.suppress(ValueError):  # reported by the checks
        written = config.initial_members.get(config.name, ()) if config.initial_cluster else ()
    if written and config.initial_cluster_state == "existing":
        return written
    if written in (DEFAULT_PEER_URLS, ("http://127.0.0.1:2380",)):
        return DEFAULT_PEER_URLS
    return _at_default_host(config.listen_peer_urls) or DEFAULT_PEER_URLS


def _at_default_host(listened: tuple[str, ...]) -> tuple[str, ...]:
    """Returns the URL that etcd advertises for a listener on 0.0.0.0, if there is one."""
    first = urlsplit(listened[0])
    if first.hostname != "0.0.0.0" or not (host := default_host()):  # noqa: S104 (only compared)
        return ()
    return (f"{first.scheme}://{host}:{first.port}",)


def default_host() -> str:
    """Returns the IPv4 address of the interface with the default route; as in etcd, only on Linux."""
    with contextlib.suppress(OSError):
        for line in _ROUTES.read_text().splitlines()[1:]:
            interface, destination, *_, mask, _, _, _ = line.split()
            if destination == mask == "00000000":
                import fcntl

                with socket.socket() as any_socket:
                    answer = fcntl.ioctl(any_socket, _SIOCGIFADDR, struct.pack("40s", interface.encode()))
                return socket.inet_ntoa(answer[20:24])  # in the sockaddr_in after the interface's name
    return ""
