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
