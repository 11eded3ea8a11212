"""A client for etcd, blocking or asyncio: see docs/programming/client.md.

    from miniraft.client import Client, key, prefix, put

    with Client("10.0.0.1:2379,10.0.0.2:2379,10.0.0.3:2379") as client:
        client.put("stock/42", "7")
        client.transaction(if_=[key("stock/42").value == "7"], then=[put("stock/42", "6")])
        for event in client.watch(prefix("stock/")):
            print(event.key, event.text)

The top-level modules handle a request: `client.py` has the methods and `keyspace.py` their arguments.
`connection.py` chooses a member, sends the request and reconnects, by the rules in `retry.py`.

    leases/     leases, locks and elections
    watches/    watches and mirrors
    undo/       history and revert
    transport/  endpoints, sockets, TLS and proxies
    runtime/    one implementation for threads and asyncio

The package is typed for `mypy --strict`; import types from `miniraft.client`. `Lock`, `Mirror` and other
types with blocking methods come from a `Client`, and are short for `Lock[Sync]` and so on. An `AsyncClient`
returns `Lock[Async]`.

Older patch releases of etcd have these limits, which we have taken from etcd's source:

- Before 3.4.38, 3.5.24 and 3.6.6, etcd logs warnings that contain a watch's expired token, whenever the
  client checks an idle watch. Users who authenticate by certificate have no token.
- Before 3.4.22 and 3.5.6, a client that was given `token=` raises `PermissionDeniedError` for a new watch
  once that token has expired.
- Before 3.4.31 and 3.5.13, an idle watch hears of the cluster's progress only every ten minutes
  (`--experimental-watch-progress-notify-interval`), so a compaction can end it.
- Before 3.4.34 and 3.5.16, `history` can miss changes.

Through `etcd grpc-proxy`, errors keep their classes, and leases and locks work while authentication is off.
These limits were found with the proxy of etcd 3.5, and other versions may have them too:

- With authentication, leases and locks expire after their TTL, as those of `etcdctl` do. The proxy renews
  them without the user's token, which miniraft refuses, as does etcd since 3.4.42, 3.5.28 and 3.6.9. The
  refusal is not passed on, so the attribute `trouble` of the lease or lock says "no answer".
- The proxy drops a watch's progress requests, so `history` and `revert` need a member's address.
- The proxy does not reveal its member's revision. If that member falls behind, the client notices only that
  its linearizable read fails.
- While the proxy's member is down or hangs, a watch may stay open without an error, and the client then does
  not fail over. A watch whose token has expired may stay silent after the member is back.
- A proxy before 3.4.19 crashes in front of newer members, so upgrade it with them.

While a load balancer keeps sending requests to a member that hangs, each such attempt costs a watch 5
seconds, and a read a third of its timeout. A short-lived token can expire during every such wait, so that a
watch never resumes. If a proxy or a member resets the HTTP/2 stream of a write, the client raises
`OutcomeUnknownError`, unless the write is safe to repeat. A proxy that only forwards TCP resets no streams.

If authentication is enabled while a client with a password is running, the client logs in by itself, and acts
as that user from about three seconds later.

A forked child process never renews or releases what belongs to its parent. It can still use its parent's
`lock.held` as a condition. After a fork, the watches and mirrors of a `Client` continue in both processes,
and the child's mirror reloads its keys at its first lookup.
"""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from miniraft.client.administration import (
        Alarm,
        Auth,
        Cluster,
        KeyspaceHash,
        Maintenance,
        Member,
        Permission,
        Status,
    )
    from miniraft.client.client import AsyncClient, Client
    from miniraft.client.connection import Responses
    from miniraft.client.errors import (
        AlreadyExistsError,
        ClosedError,
        CompactedError,
        CorruptError,
        InvalidRequestError,
        LeaseExpiredError,
        NoSpaceError,
        NotFoundError,
        OtherHistoryError,
        OutcomeUnknownError,
        PermissionDeniedError,
        RefusedError,
        RequestTooLargeError,
        RestoredError,
        UnauthenticatedError,
        UnavailableError,
        UnsupportedError,
    )
    from miniraft.client.keyspace import (
        KEEP,
        Condition,
        DeleteResult,
        Field,
        Keep,
        Keys,
        KeyValue,
        Operation,
        PutResult,
        RangeResult,
        TransactionResult,
        delete,
        get,
        get_range,
        key,
        key_range,
        prefix,
        put,
        transaction,
    )
    from miniraft.client.leases.lease import Lease, Leases, LeaseStatus
    from miniraft.client.leases.lock import Election, Leadership, Lock, Observation
    from miniraft.client.listing import FolderEntry, FolderListing, Scan
    from miniraft.client.runtime.sync_or_async import Async, Sync
    from miniraft.client.undo.changes import Changes
    from miniraft.client.undo.revert import RevertPlan, RevertResult, Step
    from miniraft.client.watches.mirror import Mirror
    from miniraft.client.watches.watch import Event, Watch, WatchResponses
    from miniraft.errors import EtcdError

__all__ = [
    "KEEP",
    "Alarm",
    "AlreadyExistsError",
    "Async",
    "AsyncClient",
    "Auth",
    "Changes",
    "Client",
    "ClosedError",
    "Cluster",
    "CompactedError",
    "Condition",
    "CorruptError",
    "DeleteResult",
    "Election",
    "EtcdError",
    "Event",
    "Field",
    "FolderEntry",
    "FolderListing",
    "InvalidRequestError",
    "Keep",
    "KeyValue",
    "Keys",
    "KeyspaceHash",
    "Leadership",
    "Lease",
    "LeaseExpiredError",
    "LeaseStatus",
    "Leases",
    "Lock",
    "Maintenance",
    "Member",
    "Mirror",
    "NoSpaceError",
    "NotFoundError",
    "Observation",
    "Operation",
    "OtherHistoryError",
    "OutcomeUnknownError",
    "Permission",
    "PermissionDeniedError",
    "PutResult",
    "RangeResult",
    "RefusedError",
    "RequestTooLargeError",
    "Responses",
    "RestoredError",
    "RevertPlan",
    "RevertResult",
    "Scan",
    "Status",
    "Step",
    "Sync",
    "TransactionResult",
    "UnauthenticatedError",
    "UnavailableError",
    "UnsupportedError",
    "Watch",
    "WatchResponses",
    "delete",
    "get",
    "get_range",
    "key",
    "key_range",
    "prefix",
    "put",
    "transaction",
]

# Imported in this order until one has the name, so what most programs need comes first.
_MODULES = (
    *("errors", "keyspace", "runtime.sync_or_async", "client", "watches.watch", "watches.mirror"),
    *("leases.lease", "leases.lock", "listing", "administration", "undo.changes", "undo.revert"),
)

if not TYPE_CHECKING:

    def __getattr__(name: str) -> object:
        """Imports a name on first use, because a short program needs few of them."""
        if name in __all__:
            from importlib import import_module

            for module in _MODULES:
                found = getattr(import_module(f"miniraft.client.{module}"), name, None)
                if found is not None:
                    globals()[name] = found
                    return found
        raise AttributeError(f"module 'miniraft.client' has no attribute {name!r}")
