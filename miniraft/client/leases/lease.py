"""Leases that are kept alive in the background, and report when they are lost."""

from __future__ import annotations

import os
from contextlib import suppress
from typing import TYPE_CHECKING, NamedTuple, SupportsInt

from miniraft.client import messages as pb
from miniraft.client.errors import ClosedError, LeaseExpiredError, UnavailableError, inherited, lease_expired
from miniraft.client.leases.renewer import Renewer
from miniraft.client.leases.states import IN_USE, RENEWED, LeaseStates, Occurrence, State
from miniraft.client.leases.ttl import whole_seconds
from miniraft.client.rpcs import LEASE_GRANT, LEASE_KEEP_ALIVE, LEASE_LEASES, LEASE_REVOKE, LEASE_TIME_TO_LIVE
from miniraft.client.runtime.sync_or_async import Handle, Mode, Part, sync_or_async
from miniraft.client.transport.interfaces import NoThreadError

if TYPE_CHECKING:
    from miniraft.client.connection import Connection

_RENEWALS_PER_TTL = 3


class LeasePeriod(NamedTuple):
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
        self.id: int = lease_id  # unless given, assigned by the server on opening
        self.ttl: int = whole_seconds(ttl)  # seconds; servers have a minimum, usually 2
        self._states = LeaseStates()
        self._renewed_period = LeasePeriod(0.0, 0.0)  # of the last renewal that was answered
        self._renewer: Renewer | None = None
        self._over = connection.flag()  # wakes what waits for the end; only `_state` tells whether it came
        self._process_id = os.getpid()
        self._cluster_id = 0
        self._is_stranger = (
            False  # whether the lease with this id is another cluster's, and not ours to revoke
        )

    def __int__(self) -> int:
        if not self._valid_period.ttl:  # the id would be 0: keys put with it would never expire
            raise ValueError(
                "the lease is not open: use `with client.lease(...) as lease`, or leases.grant()"
            )
        return self.id

    def __repr__(self) -> str:
        return f"<Lease {self.id:x}, {self.remaining:.1f} s left>"

    @property
    def remaining(self) -> float:
        """The seconds for which the lease is certain to last, even without a renewal; 0 if it is lost."""
        return 0.0 if self.lost else max(self._valid_period.ends_at - self._connection.runtime.now(), 0.0)

    @property
    def lost(self) -> bool:
        """Whether the lease may have ended, which deletes its keys. Once true, it stays true."""
        return self._state is not State.HELD

    @property
    def trouble(self) -> str:
        """Why the lease cannot be renewed at the moment, or why it is lost; empty if all is well."""
        return self._states.reason if self.lost else self._obstacle

    def check(self) -> None:
        """Raises LeaseExpiredError if the lease is lost."""
        if self.lost:
            raise lease_expired(f"lease {self.id:x} has ended: {self._states.reason}")

    @sync_or_async
    async def wait_lost(self, timeout: float | None = None) -> bool:
        """Waits until the lease is lost or closed, at most `timeout` seconds; returns whether it is."""
        self._note_wait(timeout)
        return await self._wait_lost(timeout)

    @sync_or_async
    async def close(self) -> None:
        """Revokes the lease, which deletes its keys. If no member answers, it expires within its TTL."""
        await self._close()

    @property
    def _valid_period(self) -> LeasePeriod:
        """The period in which the holder may rely on it. A lock's ends earlier if its key was not checked."""
        return self._renewed_period

    @property
    def _obstacle(self) -> str:
        return self._renewer.trouble if self._renewer else ""

    @property
    def _state(self) -> State:
        """The lease's current state, after checking for a fork, a closed client and an expired TTL."""
        if self._process_id != os.getpid():
            return self._states.report(Occurrence.FORK)
        if self._connection.closed.is_set():
            return self._states.report(Occurrence.RENEWAL_END, "the client was closed")
        state = self._states.state
        if state in RENEWED and self._connection.runtime.now() >= self._valid_period.ends_at:
            return self._states.report(Occurrence.PERIOD_END, self._obstacle)
        return state

    def _end(self, event: Occurrence, detail: str = "") -> None:
        """Records the event that ends the lease, and wakes everything that waits for its end.

        `detail` is added to the reason that errors give.
        """
        self._states.report(event, detail)
        self._over.set()
        if self._renewer and self._renewer.discard(self) and self._states.was_lost:
            self._renewer.log("warning", "%s is lost: %s", self._describe(), self._states.reason)

    async def _wait_lost(self, timeout: float | None) -> bool:
        connection = self._connection.limited(timeout)
        with suppress(ClosedError):
            while not self.lost:
                await self._over.wait(min(self.remaining, connection.left))
                if connection.left <= 0:
                    break
        return self.lost

    async def _open(self) -> None:
        if self._state is not State.NEW:
            raise ValueError("a lease can be opened only once: make a new one")
        try:
            await self._grant(self._connection.limited(self._connection.timeout))
            self._enter()
        except NoThreadError:  # so nothing could revoke it in the background
            self._states.report(Occurrence.REFUSAL)
            await self._close()
            raise
        except BaseException:
            self._states.report(Occurrence.REFUSAL)
            self._abandon()
            raise

    def _enter(self) -> None:
        """Marks the lease as held by the program. Raises EtcdError if it has already ended."""
        self._check_alive()
        self._states.report(Occurrence.ENTER)

    def _check_alive(self) -> None:
        state = self._state
        if state is State.INHERITED:
            raise inherited("the lease")
        self._connection.check_open()
        if state not in RENEWED:
            raise lease_expired(f"lease {self.id:x} has ended: {self._states.reason}")

    async def _grant(self, connection: Connection) -> None:
        """Gets the lease from the cluster, and starts to renew it."""
        now = connection.runtime.now
        self._process_id = os.getpid()
        self._states.report(Occurrence.OPEN)
        request = pb.LeaseGrantRequest(TTL=self.ttl, ID=self.id)
        while True:
            sent_at = now()
            granted = await connection.call(LEASE_GRANT, request)
            period = LeasePeriod(sent_at, granted.TTL)
            # Attempts at members that did not answer count against the period, and may have used it up.
            while period.ttl > 0 and now() >= period.renew_at:
                sent_at = now()
                renewed = await connection.call(LEASE_KEEP_ALIVE, pb.LeaseKeepAliveRequest(ID=granted.ID))
                period = LeasePeriod(sent_at, renewed.TTL)
                if now() < period.ends_at:
                    break
            if period.ttl > 0:
                break
        self.id = granted.ID
        self.ttl = granted.TTL
        self._cluster_id = granted.header.cluster_id
        self._renewed_period = period
        if self._state is State.RELEASED or self._states.report(Occurrence.GRANT) is State.RELEASED:
            self._connection.finish_later(self._revoke)  # it was closed before it had an id
        self._check_alive()
        self._renewer = Renewer.of(self._connection)
        self._renewer.keep_alive(self)

    def _renewed(self, sent_at: float, answer: pb.LeaseKeepAliveResponse) -> None:
        """Takes the answer to the renewal that was sent at `sent_at`."""
        if answer.TTL <= 0:
            self._end(Occurrence.REVOCATION)
        elif answer.header.cluster_id != self._cluster_id:
            self._is_stranger = True
            self._end(Occurrence.RENEWAL_END, "another cluster answers at these addresses")
        elif self._state in RENEWED:
            self._renewed_period = LeasePeriod(sent_at, answer.TTL)
        else:
            self._end(Occurrence.RENEWAL_END)

    def _describe(self) -> str:
        return f"lease {self.id:x}"

    def _release(self) -> bool:
        """Ends the renewals, without waiting for anything. Returns whether the lease has to be revoked."""
        if self._state not in IN_USE:
            return False
        self._end(Occurrence.RELEASE)
        return bool(self._valid_period.ttl) and not self._is_stranger

    async def _close(self) -> None:
        try:
            if self._release():
                await self._connection.finish(self._revoke)
        except BaseException:
            self._abandon()  # if it was interrupted before the release
            raise

    def _abandon(self) -> None:
        """Releases the lease, and revokes it in the background."""
        if self._release():
            self._connection.finish_later(self._revoke)

    async def _revoke(self, connection: Connection) -> bool:
        """Revokes the lease, trying for at most its TTL. Returns whether it is known to be gone."""
        try:
            await connection.limited(self.ttl).call(LEASE_REVOKE, pb.LeaseRevokeRequest(ID=self.id))
        except LeaseExpiredError:
            return True
        except UnavailableError:
            return False
        return True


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
        """Makes a lease that expires after `ttl` seconds unless it is renewed; returns its id.

        With a `lease_id` of 0, the server chooses it.
        """
        request = pb.LeaseGrantRequest(TTL=whole_seconds(ttl), ID=lease_id)
        return (await self._connection.call(LEASE_GRANT, request)).ID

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
        return tuple(lease.ID for lease in found.leases)
