"""What a peer URL serves over plain HTTP, as in etcd: `/members` and `/version`.

Patroni's discovery by SRV records and scripts that join a cluster ask there. The pages tell no more than
Describe does, and to the same callers.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Any

import orjson

from miniraft.common.version import STORAGE_VERSION
from miniraft.server.peers.caller_certificate import check_certificate
from miniraft.server.peers.handshake import PeerRefusal

if TYPE_CHECKING:
    from collections.abc import Callable

    from miniraft.http.exchange import Exchange
    from miniraft.pb import peer_pb2
    from miniraft.server.tls.context import TlsOptions

_TEXT, _JSON = (b"content-type", b"text/plain"), (b"content-type", b"application/json")
_NO_PAGE = b"This port is for the other members of the cluster: clients use --advertise-client-urls.\n"


def open_page(exchange: Exchange, describe: Callable[[], peer_pb2.DescribeReply], tls: TlsOptions) -> None:
    """Serves /members or /version on the peer port; other paths get 404.

    `describe` returns this member's description, from which both are made.
    """
    if exchange.head.path not in ("/members", "/version"):
        exchange.respond(404, (_TEXT,), _NO_PAGE)
    elif exchange.head.method != b"GET":
        exchange.respond(405, (_TEXT, (b"allow", b"GET")), b"Method Not Allowed\n")
    else:
        exchange.receiver = _Request(asyncio.create_task(_answer(exchange, describe, tls)))


class _Request:
    """Ignores the body of a request, so that flow control stops a caller who sends one."""

    def __init__(self, task: asyncio.Task[None]) -> None:
        self._task = task

    def body_received(self, data: bytes, *, ended: bool) -> None:
        """Ignores the body, without letting the caller send more."""

    def capacity_available(self) -> None:
        """Does nothing: the response is written all at once."""

    def client_gone(self) -> None:
        self._task.cancel()


async def _answer(
    exchange: Exchange, describe: Callable[[], peer_pb2.DescribeReply], tls: TlsOptions
) -> None:
    try:
        await check_certificate(tls, exchange.caller)
    except PeerRefusal as refusal:
        exchange.respond(403, (_TEXT,), f"{refusal.message}\n".encode())
        return
    own = describe()
    if exchange.head.path == "/version":
        versions = {
            "etcdserver": own.server_version,
            "etcdcluster": own.cluster_version or "not_decided",
            "storage": STORAGE_VERSION,
        }
        exchange.respond(200, (_JSON,), orjson.dumps(versions))
    elif own.members:
        headers = (_JSON, (b"x-etcd-cluster-id", b"%x" % own.cluster_id))
        exchange.respond(200, headers, orjson.dumps(_members(own)) + b"\n")
    else:
        exchange.respond(503, (_TEXT,), b"This member is still finding its cluster; try again.\n")


def _members(own: peer_pb2.DescribeReply) -> list[dict[str, Any]]:
    """Returns the members in etcd's form: by id, and without empty fields."""
    listed = (
        {
            "id": member.id,
            "peerURLs": list(member.peer_urls),
            "isLearner": member.is_learner,
            "name": member.name,
            "clientURLs": list(member.client_urls),
        }
        for member in sorted(own.members, key=lambda member: member.id)
    )
    return [{name: value for name, value in fields.items() if value} for fields in listed]
