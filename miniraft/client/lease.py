"""Leases that are kept alive in the background, and report when they are lost."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple, SupportsInt

from miniraft.client import messages as pb
from miniraft.client.errors import LeaseExpiredError, UnavailableError, lease_expired
from miniraft.client.rpcs import LEASE_GRANT, LEASE_KEEP_ALIVE, LEASE_LEASES, LEASE_REVOKE, LEASE_TIME_TO_LIVE
from miniraft.client.sync_or_async import Handle, Mode, Part, sync_or_async
from miniraft.errors import EtcdError

if TYPE_CHECKING:
    from miniraft.client.connection import Connection

_RENEWALS_PER_TTL = 3


class LeaseTerm(NamedTuple):
    """The time for which a lease is certain to be alive, in seconds on the client's clock.

    The client counts the TTL from when it sent the request, the server from when it received it. So a lease
    never ends on the server before it ends here, however slow the network is.
    """

    sent_at: float
    ttl: float

    @property
    def renew_at(self) -> float:
        """When to renew the lease, with two thirds of the TTL left to find a member that answers."""
        return self.sent_at + self.ttl / _RENEWALS_PER_TTL

    @property
    def ends_at(self) -> float:
        """From this time on, the lease may have expired."""
        return self.sent_at + self.ttl


class Lease(Handle[Mode]):
    """A lease that is kept alive in the background while it is open, and revoked when it is closed.

        with client.lease(10) as lease:
            client.put("services/web/1", "10.0.0.1:80", lease=lease)
            lease.wait_lost()

    Keys put with it are deleted when it ends. If no member could renew it in time, it is lost permanently:
    open a new lease and put the keys again.
    """

    def __init__(self, connection: Connection, ttl: int, lease_id: int = 0) -> None:
        super().__init__(connection)
        self.id = lease_id  # unless given, assigned by the server on opening
        self.ttl = ttl  # seconds; servers have a minimum, usually 2
        self._term = LeaseTerm(0.0, 0.0)
        self._closing = connection.runtime.event()
        self._lost = connection.runtime.event()
        self._reason = "it was not opened"

    def __int__(self) -> int:
        if not self._term.ttl:  # the id would be 0: keys put with it would never expire
            raise ValueError(
                "the lease is not open: use `with client.lease(...) as lease`, or leases.grant()"
            )
        return self.id

    def __repr__(self) -> str:
        return f"<Lease {self.id:x}, {self.remaining:.1f} s left>"

    @property
    def remaining(self) -> float:
        """The seconds for which it is certain to live without another renewal; 0 if it is lost."""
        if self._lost.is_set():
            return 0.0
        return max(self._term.ends_at - self._connection.runtime.now(), 0.0)

    @property
    def lost(self) -> bool:
        """Whether the lease may have ended, which deletes its keys."""
        return self.remaining == 0.0

    def check(self) -> None:
        """Raises LeaseExpiredError if the lease is lost."""
        if self.lost:
            raise lease_expired(f"lease {self.id:x} has ended: {self._reason}")

    @sync_or_async
    async def wait_lost(self, timeout: float | None = None) -> bool:
        """Waits until the lease is lost or closed, at most `timeout` seconds; returns whether it is."""
        return self.lost or await self._lost.wait(timeout)

    @sync_or_async
    async def close(self) -> None:
        """Revokes the lease, which deletes its keys. If no member answers, it expires within its TTL."""
        await self._close()

    async def _open(self) -> None:
        runtime = self._connection.runtime
        if self._term.ttl:
            raise ValueError("a lease can be opened only once: make a new one")
        sent_at = runtime.now()
        request = pb.LeaseGrantRequest(TTL=self.ttl, ID=self.id)
        answer = await self._connection.call(LEASE_GRANT, request, repeatable=not self.id)
        self.id, self.ttl = answer.ID, answer.TTL
        self._term, self._reason = LeaseTerm(sent_at, answer.TTL), "it was not renewed in time"
        runtime.start(self._keep_alive(), f"lease {self.id:x}")

    async def _close(self) -> None:
        if self._closing.is_set() or not self._term.ttl:
            return
        self._closing.set()
        self._end("it was closed")
        connection = self._connection._replace(timeout=min(self._connection.timeout, self.ttl))
        try:
            await connection.call(LEASE_REVOKE, pb.LeaseRevokeRequest(ID=self.id))
        except (LeaseExpiredError, UnavailableError):
            return

    async def _keep_alive(self) -> None:
        """Renews the lease until it is closed or lost."""
        now = self._connection.runtime.now
        try:
            while not await self._closing.wait(max(self._term.renew_at - now(), 0.0)):
                sent_at = now()
                connection = self._connection._replace(
                    timeout=self._term.ends_at - sent_at, in_background=True
                )
                answer = await connection.call(LEASE_KEEP_ALIVE, pb.LeaseKeepAliveRequest(ID=self.id))
                if answer.TTL <= 0:
                    return self._end("it expired or was revoked")
                self._term = LeaseTerm(sent_at, answer.TTL)
        except EtcdError as error:
            self._end(f"it could not be renewed: {error}")
        finally:
            self._end(self._reason)

    def _end(self, reason: str) -> None:
        if not self._lost.is_set():
            self._reason = reason
            self._lost.set()


class LeaseStatus(NamedTuple):
    """The state of a lease in the cluster."""

    id: int
    ttl: int  # seconds left; -1 if there is no such lease
    granted_ttl: int
    keys: tuple[bytes, ...]  # attached to it, if requested


class Leases(Part[Mode]):
    """Leases by id: for those that are not kept alive in the background, or that other clients opened."""

    @sync_or_async
    async def grant(self, ttl: int, lease_id: int = 0) -> int:
        """Makes a lease that expires after `ttl` seconds unless it is renewed; returns its id."""
        request = pb.LeaseGrantRequest(TTL=ttl, ID=lease_id)
        return (await self._connection.call(LEASE_GRANT, request, repeatable=not lease_id)).ID

    @sync_or_async
    async def renew(self, lease: SupportsInt) -> int:
        """Renews a lease once; returns its TTL. Raises LeaseExpiredError."""
        request = pb.LeaseKeepAliveRequest(ID=int(lease))
        ttl = (await self._connection.call(LEASE_KEEP_ALIVE, request)).TTL
        if ttl <= 0:
            raise lease_expired(f"lease {int(lease):x} has expired or was revoked")
        return ttl

    @sync_or_async
    async def revoke(self, lease: SupportsInt) -> None:
        """Ends a lease and deletes its keys. Raises LeaseExpiredError if it has already ended."""
        await self._connection.call(LEASE_REVOKE, pb.LeaseRevokeRequest(ID=int(lease)))

    @sync_or_async
    async def status(self, lease: SupportsInt, *, keys: bool = False) -> LeaseStatus:
        """Returns the remaining time of a lease and, with `keys`, the keys attached to it."""
        request = pb.LeaseTimeToLiveRequest(ID=int(lease), keys=keys)
        found = await self._connection.call(LEASE_TIME_TO_LIVE, request)
        return LeaseStatus(found.ID, found.TTL, found.grantedTTL, tuple(found.keys))

    @sync_or_async
    async def list(self) -> tuple[int, ...]:
        """Returns the ids of all leases."""
        found = await self._connection.call(LEASE_LEASES, pb.LeaseLeasesRequest())
        return tuple(one.ID for one in found.leases)
