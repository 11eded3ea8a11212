"""Checks that the keys of a client's locks and candidacies still exist, as often as leases are renewed."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Final

from miniraft.client.errors import UnavailableError
from miniraft.client.keyspace import get_range, transaction
from miniraft.client.leases.key_watcher import KeyWatcher
from miniraft.client.leases.states import Occurrence
from miniraft.client.leases.upkeep import STREAM_DELAY_SECONDS, TIMER_SLACK_SECONDS, Upkeep, is_due
from miniraft.errors import EtcdError

if TYPE_CHECKING:
    from collections.abc import Sequence

    from miniraft.client.connection import Connection
    from miniraft.client.keyspace import Operation, TransactionResult
    from miniraft.client.leases.ticket import Ticket

_MAX_KEYS_PER_READ: Final = 128  # the default of --max-txn-ops
_MAX_WATCH_DELAY_SECONDS: Final = 5.0  # the delay doubles with each watch that fails


class KeyChecker(Upkeep["Ticket"]):
    """The worker that reads the keys of tickets, and keeps a `KeyWatcher` on those that are held."""

    name = "lock checks"

    def __init__(self, connection: Connection) -> None:
        super().__init__(connection)
        self._reset()

    def _reset(self) -> None:
        self._watcher: KeyWatcher | None = None
        self._watch_at = math.inf  # when to bring the watcher up to date
        self._watch_delay_seconds = STREAM_DELAY_SECONDS
        self._late_at = math.inf  # for the read in progress
        self._problem = ""

    @property
    def trouble(self) -> str:
        """Why the keys cannot be read at the moment; empty if they can."""
        is_late = self._connection.runtime.now() >= self._late_at
        return self._problem or ("no member has answered the check of its key" if is_late else "")

    def watch_soon(self) -> None:
        """Has the keys watched that are still held in a moment."""
        self._watch_at = min(self._watch_at, self._connection.runtime.now() + self._watch_delay_seconds)
        self.wake(self._watch_at)

    async def _serve(self) -> None:
        now = self._connection.runtime.now
        try:
            self.watch_soon()
            while tickets := self._look():
                due_at = min(self._watch_at, *(ticket.proof.renew_at for ticket in tickets))
                if now() + TIMER_SLACK_SECONDS >= due_at:
                    await self._check()
                else:
                    await self._sleep(due_at)
        finally:
            if self._watcher:
                self._watcher.close()
            self._reset()

    async def _check(self) -> None:
        """Reads the keys that are due, and then watches those that are held."""
        self._watch_at = math.inf
        tickets = self._look()
        failed = self._watcher if self._watcher and self._watcher.is_over else None
        now = self._connection.runtime.now()
        # After a failed watch, all: a restore removes keys without an event, and a compaction removes events.
        due = [ticket for ticket in tickets if failed or is_due(ticket.proof, now)]
        due.sort(key=lambda ticket: ticket.proof)
        try:
            for first in range(0, len(due), _MAX_KEYS_PER_READ):
                await self._read(due[first : first + _MAX_KEYS_PER_READ])
        except UnavailableError as error:
            self._problem = str(error)
            self.watch_soon()
            return
        finally:
            self._late_at = math.inf
        self._problem = ""
        if failed:
            self._watcher = None
            self._watch_delay_seconds = min(2 * self._watch_delay_seconds, _MAX_WATCH_DELAY_SECONDS)
        elif self._watcher and self._watcher.has_answered_probe:
            self._watch_delay_seconds = STREAM_DELAY_SECONDS
        held = [ticket for ticket in tickets if ticket.was_first and ticket in self.items]
        if held and not self._watcher:
            self._watcher = KeyWatcher(self._connection, self.watch_soon)
        if self._watcher:
            await self._watcher.update(held)

    async def _read(self, tickets: list[Ticket]) -> None:
        """Confirms or ends each ticket. Raises UnavailableError.

        One transaction compares all keys. If one is missing or forbidden, or there are too many for the
        member, each half is read separately.
        """
        asked_at = self._connection.runtime.now()
        self._late_at = asked_at + self._connection.patience
        cause, detail = Occurrence.KEY_DELETION, ""
        try:
            revision = await self._revision_with(tickets)
        except UnavailableError:
            raise
        except EtcdError as error:
            self._connection.check_open()
            revision = None
            cause, detail = Occurrence.RENEWAL_END, str(error)
        if revision is not None:
            for ticket in tickets:
                ticket.seen(asked_at, revision)
        elif len(tickets) == 1:
            tickets[0]._end(cause, detail)
        else:
            middle = len(tickets) // 2
            await self._read(tickets[:middle])
            await self._read(tickets[middle:])

    async def _revision_with(self, tickets: list[Ticket]) -> int | None:
        """Returns the current revision if all the keys exist, otherwise None."""
        if len(tickets) == 1:  # etcd may refuse any transaction once its quota is used up
            found = await self._connection.perform(get_range(tickets[0].key, keys_only=True))
            return found.revision if found and found[0].create_revision == tickets[0].created else None
        compared = await self._connection.perform(all_exist(tickets))
        return compared.revision if compared else None


def all_exist(tickets: Sequence[Ticket]) -> Operation[TransactionResult]:
    """Returns a linearizable transaction that succeeds if the keys of all tickets exist.

    One with only comparisons would count as serializable, and a member that lags would confirm a deleted key.
    """
    return transaction(
        if_=[ticket.exists for ticket in tickets], then=[get_range(tickets[0].key, keys_only=True)]
    )
