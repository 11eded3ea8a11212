"""The members of a new cluster find each other through another etcd, the discovery service.

/_etcd/registry/<token>/_config/size          the number of members, set by the operator
/_etcd/registry/<token>/members/<id in hex>   `name=url,name=url`, set by each member

The first `size` members to register form the cluster, in the order in which their keys were created. Later
ones are rejected.
"""

from __future__ import annotations

import asyncio
from asyncio.tasks import sleep
from functools import partial
from typing import TYPE_CHECKING

from miniraft.client import Client, EtcdError, prefix
from miniraft.client.rpcs import RANGE, WATCH
from miniraft.client.transport.certificates import TlsFiles, make_context
from miniraft.client.transport.endpoints import address
from miniraft.client.transport.sockets import SocketGrpc
from miniraft.common.procedures import PROMOTE
from miniraft.common.urls import parse_initial_cluster
from miniraft.errors import Code
from miniraft.http.http2 import Http2Settings
from miniraft.member.identity.ids import bootstrap_member_id, format_id
from miniraft.pb.rpc_pb2 import RangeRequest, RangeResponse, WatchCreateRequest, WatchRequest
from miniraft.server.discovery import DiscoveryError
from miniraft.server.reporting import log

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from miniraft.pb.kv_pb2 import KeyValue
    from miniraft.server.config.settings import ServerConfig

MAX_SIZE = 1000
_PREFIX = "/_etcd/registry"
_INITIAL_BACKOFF_SECONDS = 0.5
_MAX_BACKOFF_SECONDS = 30.0
_MIN_KEEPALIVE_SECONDS = 10.0  # as in etcd's client: servers close connections with more frequent pings
# Errors that a retry would not fix.
_FINAL = frozenset({Code.INVALID_ARGUMENT, Code.PERMISSION_DENIED, Code.UNAUTHENTICATED, Code.UNIMPLEMENTED})


# Joining --------------------------------------------------------------------------------------
async def join_cluster(config: ServerConfig) -> str:
    """Registers this member and waits for the others; returns the members in the format of --initial-cluster.

    Retries without limit while the service is unavailable, with one endpoint after another. Raises
    DiscoveryError for permanent errors.
    """
    own_urls, token = sorted(config.initial_advertise_peer_urls), config.discovery_token
    own_entry = ",".join(f"{config.name}={url}" for url in own_urls)
    own_key = member_key(token, bootstrap_member_id(own_urls, token))
    backoff_seconds = _INITIAL_BACKOFF_SECONDS
    client = ServiceClient(config)
    try:
        while True:
            try:
                return await register(client, token, own_key, own_entry)
            except EtcdError as error:
                if error.code in _FINAL:
                    raise DiscoveryError(f"discovery: the service returned an error: {error}") from error
                log.event(
                    "warn",
                    "retry connecting to discovery service",
                    cause="discovery-unreachable",
                    reason=str(error),
                    backoff=f"{backoff_seconds:g}s",
                )
            await sleep(backoff_seconds)
            backoff_seconds = min(2 * backoff_seconds, _MAX_BACKOFF_SECONDS)
    finally:
        client.close()


async def register(client: ServiceClient, token: str, own_key: str, own_entry: str) -> str:
    """Registers this member and waits for the others; returns them in the format of --initial-cluster.

    `own_entry` is its `name=url` list, stored under `own_key`. Makes one attempt, and is idempotent. Raises
    DiscoveryError, EtcdError.
    """
    await _read(client, token, own_key)
    await client.put(own_key, own_entry)
    log.event("info", "register member itself successfully", memberKey=own_key, memberInfo=own_entry)
    while True:
        size, members, revision = await _read(client, token, own_key)  # others may have registered first
        if len(members) == size:
            log.event("info", "found all needed peers from discovery service", clusterSize=size)
            return initial_cluster(members)
        log.event(
            "info", "waiting for peers from discovery service", clusterSize=size, found_peers=len(members)
        )
        await client.wait_for_change(members_prefix(token), revision + 1)


async def _read(client: ServiceClient, token: str, own_key: str) -> tuple[int, list[KeyValue], int]:
    """Returns the cluster size, the members registered so far, and the revision at which they were read."""
    found = await client.get(size_key(token))
    size = read_size(token, found.kvs[0].value if found.kvs else None)
    registered = await client.get(members_prefix(token), is_prefix=True)
    members = members_among(registered.kvs, size)
    check_place(members, size, own_key)
    return size, members, registered.header.revision


# Keys and values ------------------------------------------------------------------------------
def size_key(token: str) -> str:
    """Returns the key that holds the cluster's size."""
    return f"{_PREFIX}/{token}/_config/size"


def members_prefix(token: str) -> str:
    """Returns the common prefix of all members' keys."""
    return f"{_PREFIX}/{token}/members/"


def member_key(token: str, member_id: int) -> str:
    """Returns the key under which a member registers at the discovery service."""
    return members_prefix(token) + format_id(member_id)


def read_size(token: str, value: bytes | None) -> int:
    """Parses the value of the size key; None if that is missing. Raises DiscoveryError in etcd's words."""
    put = f"set it with: etcdctl put {size_key(token)} 3"
    if value is None:
        raise DiscoveryError(f"discovery: size key not found: {put}")
    try:
        size = int(value)
    except ValueError:
        size = 0
    if not 0 < size <= MAX_SIZE:
        shown = value[:40].decode(errors="replace")
        raise DiscoveryError(f"discovery: size key is bad: its value is {shown!r}; {put}")
    return size


def members_among(registered: Iterable[KeyValue], size: int) -> list[KeyValue]:
    """Returns the first `size` valid registrations, in the order in which they were made."""
    members = []
    for pair in sorted(registered, key=lambda pair: pair.create_revision):
        if b"=" in pair.value:
            members.append(pair)
        else:
            key = pair.key.decode(errors="replace")
            log.event(
                "warn", "invalid peer info returned from discovery service", cause="discovery", memberKey=key
            )
    return members[:size]


def check_place(members: Sequence[KeyValue], size: int, own_key: str) -> None:
    """Raises DiscoveryError if the cluster is complete without this member."""
    if len(members) == size and all(member.key != own_key.encode() for member in members):
        raise DiscoveryError(
            "discovery: cluster is full: all its members have already registered. Use another "
            "--discovery-token with a larger size, or join the running cluster with "
            f"'etcdctl-py member add --learner' and --initial-cluster-state=existing; {PROMOTE}"
        )


def initial_cluster(members: Iterable[KeyValue]) -> str:
    """Returns the members in the format of --initial-cluster. Raises DiscoveryError."""
    text = ",".join(member.value.decode(errors="replace").strip() for member in members)
    try:
        parse_initial_cluster(text, "the discovery service")
    except ValueError as error:
        raise DiscoveryError(
            f"discovery: invalid peer URL: {error}; delete the keys of the wrong members, or use another "
            "--discovery-token"
        ) from error
    return text


# The client -----------------------------------------------------------------------------------
class ServiceClient:
    """A client of the discovery service, which runs in threads. Its calls raise EtcdError."""

    def __init__(self, config: ServerConfig) -> None:
        """Creates an etcd client from the --discovery-* flags. Raises DiscoveryError if they are invalid."""
        files = (config.discovery_cacert, config.discovery_cert, config.discovery_key)
        load = partial(make_context, verify=not config.discovery_insecure_skip_tls_verify)
        wants_tls = any(files) or not config.discovery_insecure_transport
        try:
            endpoints = [address(endpoint, tls=wants_tls) for endpoint in config.discovery_endpoints]
            tls = TlsFiles(files, load)
        except (OSError, ValueError) as error:
            flags = "--discovery-endpoints, --discovery-cacert, --discovery-cert or --discovery-key"
            raise DiscoveryError(f"{error}: correct {flags}") from None
        http2 = Http2Settings(
            ping_interval_ms=int(max(config.discovery_keepalive_time_seconds, _MIN_KEEPALIVE_SECONDS) * 1000),
            ping_timeout_ms=int(config.discovery_keepalive_timeout_seconds * 1000),
        )
        user, _, password = config.discovery_user.partition(":")
        self._client = Client(
            endpoints,
            user=user,
            password=config.discovery_password or password,
            transport=SocketGrpc(tls, config.discovery_dial_timeout_seconds, settings=http2),
        ).within(config.discovery_request_timeout_seconds, wait_for_ready=False)

    async def get(self, key: str, *, is_prefix: bool = False) -> RangeResponse:
        """Reads a key, or all keys with that prefix."""
        request = RangeRequest(key=key.encode(), range_end=prefix(key).end if is_prefix else b"")
        return await asyncio.to_thread(self._client.call, RANGE, request)

    async def put(self, key: str, value: str) -> None:
        """Sets the member's own key. A late attempt changes neither its value nor its creation order."""
        await asyncio.to_thread(self._client.idempotent().put, key, value)

    async def wait_for_change(self, start: str, start_revision: int) -> None:
        """Returns when a key with the prefix `start` has changed at `start_revision` or later.

        Raises EtcdError if the connection is lost, because the service may return without its data.
        """
        keys = prefix(start)
        watch = WatchCreateRequest(key=keys.start, range_end=keys.end, start_revision=start_revision)

        def wait() -> None:
            with self._client.stream(WATCH, WatchRequest(create_request=watch)) as responses:
                any(response.events or response.canceled for response in responses)

        await asyncio.to_thread(wait)

    def close(self) -> None:
        """Closes the connections, which ends calls that are waiting in threads."""
        self._client.close()
