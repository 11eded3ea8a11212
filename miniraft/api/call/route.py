"""What all calls with the same connection and request headers have in common."""

from __future__ import annotations

from typing import TYPE_CHECKING

from miniraft.http.exchange import RemoteAddress

if TYPE_CHECKING:
    from collections.abc import Mapping

    from miniraft.api.context import Context, Endpoint


class Route:
    """A request's endpoint, metadata and scheduler client. Computed once, and cached with its headers."""

    __slots__ = (
        "client",
        "context",
        "endpoint",
        "metadata",
        "needs_leader",
        "scheduler",
        "version_counts",
        "writes",
    )

    def __init__(
        self,
        context: Context,
        endpoint: Endpoint,
        metadata: Mapping[bytes, bytes],
        caller: RemoteAddress | None = None,
    ) -> None:
        """Reads the metadata, whose names are in lower case, and looks up the connection's scheduler client.

        Without a `caller`, the request counts as coming from a new connection.
        """
        self.context = context
        self.endpoint = endpoint
        self.metadata = metadata
        self.needs_leader = metadata.get(b"hasleader") == b"true"
        # Counters of (unary, stream) calls by clients of this version; None: the version is not valid text
        self.version_counts = context.count_version(metadata.get(b"client-api-version"))
        caller = caller or RemoteAddress("", 0, is_secure=False)
        self.scheduler = scheduler = context.scheduler
        self.client = scheduler.client(caller)
        self.writes = scheduler.writes
        if endpoint.operation.is_urgent:
            self.client = scheduler.client(caller, is_urgent=True)
            self.writes = scheduler.urgent_writes
