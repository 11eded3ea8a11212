"""Divides the process's file descriptors, so that no kind of connection can take those of another.

    the member's own    its files, connections to its peers, the processes that write backups
    strangers           connections to the peer port that have not identified themselves
    spare               short-lived client connections, while all regular slots are taken
    regular             client connections

A spare connection is served like any other, so that an operator can still ask for the status, compact or take
a backup. But it cannot stay: long-lived calls such as watches are refused, and it is closed when newer
connections wait for a slot. It is closed gracefully at first, and by force after 30 seconds, unless it is
taking a backup.
"""

from __future__ import annotations

import asyncio
import resource
import time
from typing import TYPE_CHECKING, NamedTuple

from miniraft.server.reporting import log

if TYPE_CHECKING:
    from collections.abc import Callable

    from miniraft.http.exchange import RemoteAddress
    from miniraft.server.network.listener import AcceptedConnection

HANDSHAKE_DESCRIPTORS = 2  # of a connection until its TLS handshake is complete
_OWN_DESCRIPTORS = 128
_MAX_STRANGERS = _MAX_SPARE = 64

# While connections wait for a spare slot, the older ones are closed: gracefully, and later in any case.
_VISIT_SECONDS = 0.5
_MAX_VISIT_SECONDS = 30.0
_BACKUP_PATHS = ("/etcdserverpb.Maintenance/Snapshot", "/maintenance/snapshot")  # may take longer
_QUIET_SECONDS = 60.0  # between two warnings

# The most that Linux allows by default, then what macOS may allow although its hard limit is "unlimited"
_LIMITS_TO_TRY = (1 << 20, 61_440, 24_576, 10_240)


def descriptor_limit() -> int:
    """Returns the current soft limit, which `prlimit` can change while the process runs."""
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return _LIMITS_TO_TRY[0] if soft == resource.RLIM_INFINITY else soft


def raise_descriptor_limit() -> None:
    """Raises the soft limit to the hard one, as Go programs do. It is often only 1,024."""
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    for limit in (hard, *_LIMITS_TO_TRY):
        if limit > descriptor_limit():
            try:
                resource.setrlimit(resource.RLIMIT_NOFILE, (limit, hard))
            except (OSError, ValueError):
                continue
            return


class Shares(NamedTuple):
    """How a limit is divided: see the module's docstring."""

    strangers: int  # connections; as many again may be in their handshake
    spare: int
    regular: int

    @classmethod
    def of(cls, limit: int) -> Shares:
        """Divides a limit on file descriptors between unidentified peers, spare and regular clients."""
        strangers, spare = min(_MAX_STRANGERS, max(1, limit // 16)), min(_MAX_SPARE, max(1, limit // 16))
        own = min(_OWN_DESCRIPTORS, limit // 2)
        return cls(strangers, spare, limit - own - spare - strangers * (1 + HANDSHAKE_DESCRIPTORS))


class Slot:
    """The descriptors of one client connection, from its acceptance until it is closed."""

    arrival: asyncio.Task[None]  # sets the connection up
    connection: AcceptedConnection | None = None

    def __init__(self, descriptors: int) -> None:
        self.descriptors = descriptors
        self.since_seconds = time.monotonic()

    def give_way(self) -> None:
        """Closes a spare connection that has been open for a while, to free its slot for a newer one.

        The first attempt is graceful. Later it is aborted, unless it is sending a backup.
        """
        seconds, connection = time.monotonic() - self.since_seconds, self.connection
        if seconds < _VISIT_SECONDS:
            return
        if connection is None:
            self.arrival.cancel()
        elif not connection.is_draining:
            connection.drain()
        elif seconds >= _MAX_VISIT_SECONDS and not connection.latest_path.endswith(_BACKUP_PATHS):
            connection.transport.abort()


class ClientSlots:
    """The regular and spare slots of a member's listeners for clients and monitoring."""

    def __init__(self, limit: Callable[[], int] = descriptor_limit) -> None:
        self._limit = limit
        self._regular_descriptors = 0  # in use
        self._spare: dict[Slot, None] = {}  # oldest first
        self._quiet_until_seconds = 0.0

    def admit_connection(self) -> bool:
        """Returns whether a connection may be accepted now. If not, begins to close older spare ones."""
        shares = Shares.of(self._limit())
        self._promote(shares)
        if sum(slot.descriptors for slot in self._spare) < shares.spare:
            return True
        for slot in list(self._spare):
            slot.give_way()
        return False

    def take(self, descriptors: int) -> Slot:
        """Allocates a slot of so many file descriptors to a new connection; warns if it is a spare one."""
        slot, limit = Slot(descriptors), self._limit()
        self._spare[slot] = None
        self._promote(shares := Shares.of(limit))
        if self._spare and slot.since_seconds >= self._quiet_until_seconds:
            self._quiet_until_seconds = slot.since_seconds + _QUIET_SECONDS
            log.event(
                "warn",
                "too many client connections: new ones cannot watch, renew leases or wait for locks; "
                "close some, or raise the limit on open files "
                "(systemd: LimitNOFILE, Docker: --ulimit nofile, at once: prlimit --nofile)",
                cause="open-files",
                max_connections=shares.regular,
                open_files_limit=limit,
            )
        return slot

    def shrink(self, slot: Slot, descriptors: int) -> None:
        """Reduces a slot to `descriptors` file descriptors; 0 frees the slot. Idempotent."""
        freed = max(0, slot.descriptors - descriptors)
        slot.descriptors -= freed
        if slot not in self._spare:
            self._regular_descriptors -= freed
        elif not slot.descriptors:
            del self._spare[slot]

    def may_stay(self, caller: RemoteAddress) -> bool:
        """Returns whether a connection may begin a long-lived call. A spare one may not, and is closed."""
        if self._spare:
            self._promote(Shares.of(self._limit()))
        for slot in self._spare:
            if slot.connection is not None and slot.connection.remote is caller:
                asyncio.get_running_loop().call_soon(slot.connection.drain)  # after the refusal
                return False
        return True

    def _promote(self, shares: Shares) -> None:
        for slot in list(self._spare):
            if self._regular_descriptors >= shares.regular:
                return
            del self._spare[slot]
            self._regular_descriptors += slot.descriptors
