"""Changes a client's endpoints: as the program says, or from the cluster's member list."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

from miniraft.client import messages as pb
from miniraft.client.connection import log
from miniraft.client.rpcs import MEMBER_LIST, WATCH
from miniraft.client.runtime.workers import Worker
from miniraft.client.transport.endpoints import Endpoints, address, uses_tls
from miniraft.client.transport.interfaces import RpcFailure
from miniraft.client.watches.liveness import probe
from miniraft.errors import EtcdError

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from miniraft.client.connection import Connection

_MAX_PROBE_SECONDS = 10.0


def set_endpoints(connection: Connection, addresses: Sequence[str]) -> None:
    """Replaces the endpoints, and closes the idle connections to those that are removed."""
    earlier = connection.endpoints.addresses
    connection.endpoints.replace(addresses, int(connection.runtime.random() * len(addresses)))
    for endpoint in earlier:
        if endpoint not in addresses:
            connection.reconnect(endpoint)


async def sync_endpoints(connection: Connection) -> None:
    """Adds the members that answer, and removes what is no member and does not answer. Raises EtcdError.

    Members often advertise URLs that a client cannot use, such as names inside Kubernetes.
    """
    connection = connection.limited(connection.timeout)
    known = connection.endpoints.addresses
    listed = await connection.call(MEMBER_LIST, pb.MemberListRequest(linearizable=True))
    if not listed.header.cluster_id:  # etcd's gRPC proxy, which lists only itself
        return
    working = connection.endpoints.current
    advertised = list(_client_urls(listed, needs_tls=all(map(uses_tls, known))))
    candidates = list(dict.fromkeys([*known, *advertised]))
    doubtful = [url for url in candidates if url != working and not (url in known and url in advertised)]
    share_seconds = min(connection.left / max(len(doubtful), 1), _MAX_PROBE_SECONDS)
    for url in doubtful:
        cluster_id = await _cluster_id_at(connection.limited(share_seconds), url)
        is_known_proxy = cluster_id == 0 and url in known
        if cluster_id != listed.header.cluster_id and not is_known_proxy:
            candidates.remove(url)
    # The program's own `set_endpoints` in the meantime takes precedence.
    if set(candidates) != set(known) and connection.endpoints.addresses is known:
        set_endpoints(connection, candidates)
        log("info", "the endpoints are now %s", ",".join(candidates))


def _client_urls(listed: pb.MemberListResponse, *, needs_tls: bool) -> Iterator[str]:
    for member in listed.members:
        for url in () if member.isLearner else member.clientURLs:
            with suppress(ValueError):
                endpoint = address(url, tls=needs_tls)
                if uses_tls(endpoint) or not needs_tls:
                    yield endpoint


async def _cluster_id_at(connection: Connection, endpoint: str) -> int | None:
    """Returns the id of the cluster that answers at an endpoint, or None.

    A watch's probe is answered without a login. A new member may not know our token, and another cluster
    must not get the password.
    """
    there = connection._replace(endpoints=Endpoints([endpoint]), login=None, wait_for_ready=False)
    retry = there.retry(connection.left, repeatable=True)
    with suppress(EtcdError, TimeoutError):
        while True:
            try:
                return await _probe(connection, endpoint)
            except RpcFailure as failure:
                _, delay = retry.failed(failure, endpoint, connection.runtime.now())
                await connection.sleep(delay)
    connection.check_open()
    return None


async def _probe(connection: Connection, endpoint: str) -> int | None:
    stream = connection.transport.open(endpoint, WATCH.path, ())
    try:
        await stream.send(probe(b""))
        answer = await stream.receive(connection.left)
        return None if answer is None else pb.WatchResponse.FromString(answer).header.cluster_id
    finally:
        stream.cancel()


class SyncedEndpoints(Endpoints):
    """Endpoints that are synced at an interval, from the first request of each process and event loop on."""

    def __init__(self, connection: Connection, interval_seconds: float) -> None:
        super().__init__(connection.endpoints.addresses)
        self.prefer(connection.endpoints.current)
        self.connection = connection._replace(endpoints=self)
        self.interval_seconds = interval_seconds

    @property
    def current(self) -> str:
        syncer = _Syncer.of(self.connection)
        if not syncer.items and not self.connection.closed.is_set():
            try:
                syncer.add(self)
            except RuntimeError:  # there is no thread, or no event loop yet: the next request tries again
                syncer.discard(self)
        return super().current


class _Syncer(Worker[SyncedEndpoints]):
    name = "endpoint sync"

    async def _serve(self) -> None:
        (endpoints,) = self.items
        while True:
            try:
                await sync_endpoints(self._connection)
            except EtcdError as error:
                self._connection.check_open()
                log("warning", "the endpoints could not be synced: %s", str(error))
            await self._connection.sleep(endpoints.interval_seconds)
