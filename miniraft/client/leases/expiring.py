"""A put with a time to live. etcd has none, so the key gets a lease of its own that nobody renews."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

from miniraft.client import messages as pb
from miniraft.client.leases.ttl import whole_seconds
from miniraft.client.rpcs import LEASE_GRANT, LEASE_REVOKE, PUT
from miniraft.errors import Code, EtcdError

if TYPE_CHECKING:
    from miniraft.client.client import Client
    from miniraft.client.connection import Connection

# These prove that an attempt was not applied. RESOURCE_EXHAUSTED does not: a put that crosses the quota is
# kept, and so is one whose response is too large.
_REFUSALS = (Code.INVALID_ARGUMENT, Code.PERMISSION_DENIED)


async def put_with_ttl(connection: Connection, request: pb.PutRequest, ttl: int) -> pb.PutResponse:
    """Grants a lease and puts the key with it, both within the connection's timeout. Raises EtcdError."""
    if request.lease or request.ignore_lease:
        raise ValueError("a key has one lease: give either ttl or lease")
    ttl = whole_seconds(ttl)
    if ttl < 1:
        raise ValueError(f"ttl must be a whole number of seconds, at least 1, not {ttl!r}")
    connection = connection.limited(connection.timeout)
    request.lease = (await connection.call(LEASE_GRANT, pb.LeaseGrantRequest(TTL=ttl))).ID
    try:
        return await connection.call(PUT, request)
    except EtcdError as error:
        # If any attempt was applied, revoking would delete the key. An unused lease expires by itself.
        if error.code in _REFUSALS and not connection.idempotent:
            with suppress(EtcdError):
                await connection.call(LEASE_REVOKE, pb.LeaseRevokeRequest(ID=request.lease))
        raise


def send_with_ttl(client: Client, request: pb.PutRequest, ttl: int) -> pb.PutResponse:
    """Puts a key with a TTL, blocking, and returns the whole protobuf response, unlike `Client.put`."""
    connection = client._connection
    response: pb.PutResponse = connection.runtime.run(put_with_ttl(connection, request, ttl))
    return response
