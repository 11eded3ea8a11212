"""A place in the queue of a lock or an election: a lease with one key."""

from __future__ import annotations

import math
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from miniraft.client.errors import CompactedError, UnavailableError
from miniraft.client.keyspace import (
    Condition,
    get,
    get_range,
    key,
    prefix,
    put,
    transaction,
)
from miniraft.client.leases.key_checker import KeyChecker
from miniraft.client.leases.lease import Lease, LeasePeriod
from miniraft.client.leases.queue_keys import PAGE_GROWTH, QueueKeys
from miniraft.client.leases.states import RENEWED, Occurrence
from miniraft.client.watches.watch import Watch
from miniraft.errors import EtcdError

if TYPE_CHECKING:
    from miniraft.client.connection import Connection


class Ticket(Lease[Any]):
    """A lease with its key in a queue. It is lost when either of them is.

    It lasts for a TTL after the last renewal or the last proof that the key exists, whichever is older. So a
    deletion is reported within the TTL whatever fails. While it is held, a watch reports it at once.
    """

    def __init__(self, connection: Connection, queue: QueueKeys, ttl: int) -> None:
        super().__init__(connection, ttl)
        self.key = b""
        self.created = 0  # the revision at which the key was put
        self.was_first = False
        self.has_waited = False
        self.proof = LeasePeriod(math.inf, ttl)  # from when the key was last known to exist
        self.proof_revision = 0  # the key existed at this revision
        self._checker: KeyChecker | None = None
        self.foreign_key = b""  # the key that it waits for, if that is not one of this lock's own
        self._queue = queue
        self._name = queue.name
        self._watch: Watch[Any] | None = None

    @property
    def exists(self) -> Condition:
        """The condition that the key is still the one that this ticket has put."""
        return key(self.key).create_revision == self.created

    async def enqueue(self, connection: Connection, value: bytes) -> None:
        """Gets the lease and puts its key into the queue. A retry after a lost response puts it only once."""
        await self._grant(connection)
        self.key = self._name + b"/%x" % (self.id % 2**64)
        put_once = transaction(
            if_=[key(self.key).missing], then=[put(self.key, value, lease=self)], else_=[get(self.key)]
        )
        answer = await connection.perform(put_once, repeatable=True)
        self.created = answer.revision if answer else answer.results[0].create_revision
        # Nothing is held before `wait_until_first` has read the key, which is later than this.
        self.proof = LeasePeriod(connection.runtime.now(), self.ttl)

    def seen(self, asked_at: float, revision: int) -> None:
        """Records that the key existed at `revision`, according to a request that was sent at `asked_at`."""
        if self._state in RENEWED:
            self.proof = LeasePeriod(max(asked_at, self.proof.sent_at), self.ttl)
            self.proof_revision = revision
        else:
            self._end(Occurrence.RENEWAL_END)

    async def wait_until_first(self, connection: Connection, deadline: float) -> bool:
        """Waits until this key is the oldest in the queue; returns False if the deadline comes first.

        It watches only the key just before its own, so that each deletion wakes only one client. Raises
        LeaseExpiredError if the ticket is lost meanwhile, and RefusedError as `QueueKeys.first_of` does.
        """
        keys, limit = prefix(self._name + b"/"), 1
        now = connection.runtime.now
        checker = self._checker = KeyChecker.of(self._connection)
        checker.add(self, self.proof.renew_at)
        while True:
            self._check_alive()
            asked_at = now()
            before = get_range(
                keys, max_create_revision=self.created - 1, sort_by="create", descending=True, limit=limit
            )
            try:
                found = await connection.perform(transaction(if_=[self.exists], then=[before]))
            except UnavailableError:
                if not self.has_waited or now() >= deadline:
                    raise
                continue
            if not found:
                self._end(Occurrence.KEY_DELETION)
                continue
            ahead = self._queue.first_of(found.results[0])
            if ahead is None and found.results[0].more:
                limit *= PAGE_GROWTH
            elif ahead is None:
                self.seen(asked_at, found.revision)
                self.was_first = True
                self._enter()
                checker.watch_soon()
                return True
            elif (left := deadline - now()) > 0:
                self.has_waited = True
                connection = connection.for_background()
                self.foreign_key = b"" if self._queue.is_own(ahead) else ahead.key
                await self._wait_for_deletion(ahead.key, found.revision, min(left, self.ttl))
            else:
                return False

    async def give_up(self, connection: Connection) -> None:
        """Leaves the queue. What cannot be done by the connection's deadline is done in the background."""
        with suppress(EtcdError):  # the caller has a better error to raise
            if self._release() and not await connection.finish(self._revoke):
                connection.finish_later(self._revoke)

    @property
    def _valid_period(self) -> LeasePeriod:
        return min(self._renewed_period, self.proof)

    @property
    def _obstacle(self) -> str:
        return super()._obstacle or (self._checker.trouble if self._checker else "")

    def _end(self, event: Occurrence, detail: str = "") -> None:
        if event is Occurrence.REVOCATION and self.created:  # the same reason, whichever worker is first
            event = Occurrence.KEY_DELETION
        super()._end(event, detail)
        if self._checker:
            self._checker.discard(self)
        if watch := self._watch:
            watch._stop()

    def _describe(self) -> str:
        return f"lease {self.id:x} for {self._name!r}"

    async def _wait_for_deletion(self, name: bytes, revision: int, timeout: float) -> None:
        """Waits for the key `name` to be deleted after `revision`.

        Returns early if the ticket ends, and after an interruption: a restore removes keys without an event.
        """
        watch: Watch[Any] = Watch(
            self._connection.for_background(), key(name), start=revision + 1, puts=False
        )
        self._watch = watch
        watch._on_resumed = watch._stop
        try:
            with suppress(TimeoutError, CompactedError, UnavailableError):
                if self._state in RENEWED:
                    await watch._read(timeout)
        finally:
            watch._stop()
