"""A client for etcd, blocking or asyncio: see docs/client.md.

    from miniraft.client import Client, key, prefix, put

    with Client("10.0.0.1:2379,10.0.0.2:2379,10.0.0.3:2379") as client:
        client.put("stock/42", "7")
        client.transaction(if_=[key("stock/42").value == "7"], then=[put("stock/42", "6")])
        for event in client.watch(prefix("stock/")):
            print(event.key, event.text)

The files at the top are the way of a request: `client.py` has the methods and `keyspace.py` their arguments.
`connection.py` chooses a member, sends the request and reconnects, by the rules in `retry.py`.

    leases/     leases, locks and elections
    watches/    watches and mirrors
    undo/       history and revert
    transport/  endpoints, sockets, TLS and proxies
    runtime/    one implementation for threads and asyncio
"""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from miniraft.client.client import AsyncClient, Client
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
        DeleteResult,
        Keys,
        KeyValue,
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
    from miniraft.client.runtime.sync_or_async import Async, Sync
    from miniraft.client.watches.watch import Event
    from miniraft.errors import EtcdError

__all__ = [
    "KEEP",
    "AlreadyExistsError",
    "Async",
    "AsyncClient",
    "Client",
    "ClosedError",
    "CompactedError",
    "CorruptError",
    "DeleteResult",
    "EtcdError",
    "Event",
    "InvalidRequestError",
    "KeyValue",
    "Keys",
    "LeaseExpiredError",
    "NoSpaceError",
    "NotFoundError",
    "OtherHistoryError",
    "OutcomeUnknownError",
    "PermissionDeniedError",
    "PutResult",
    "RangeResult",
    "RefusedError",
    "RequestTooLargeError",
    "RestoredError",
    "Sync",
    "TransactionResult",
    "UnauthenticatedError",
    "UnavailableError",
    "UnsupportedError",
    "delete",
    "get",
    "get_range",
    "key",
    "key_range",
    "prefix",
    "put",
    "transaction",
]

if not TYPE_CHECKING:

    def __getattr__(name: str) -> object:
        """Imports a name on first use, because a short program needs few of them."""
        if name in __all__:
            from importlib import import_module

            for module in ("errors", "keyspace", "runtime.sync_or_async", "client", "watches.watch"):
                found = getattr(import_module(f"miniraft.client.{module}"), name, None)
                if found is not None:
                    globals()[name] = found
                    return found
        raise AttributeError(f"module 'miniraft.client' has no attribute {name!r}")
