"""What the two workers share that keep a client's leases valid: `Renewer` and `KeyChecker`."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Any, Final, TypeVar

from miniraft.client.leases.states import RENEWED, Occurrence
from miniraft.client.runtime.workers import BackgroundLog, Worker

if TYPE_CHECKING:
    from miniraft.client.connection import Connection
    from miniraft.client.leases.lease import Lease, LeasePeriod

Kept = TypeVar("Kept", bound="Lease[Any]")

STREAM_DELAY_SECONDS: Final = 0.1  # most locks are released sooner, and need no stream
TIMER_SLACK_SECONDS: Final = 0.02  # a wait may end this much early
_STEPS_PER_TTL: Final = 12  # a renewal is due after four, which leaves eight attempts
_MIN_PATIENCE_SECONDS: Final = 0.5
_MAX_PATIENCE_SECONDS: Final = 2.0


def is_due(period: LeasePeriod, now: float) -> bool:
    """Whether a round that begins now extends a period. Being a bit early gathers leases into few rounds."""
    return now >= period.renew_at - period.ttl / _STEPS_PER_TTL


class Upkeep(Worker[Kept]):
    """A worker whose items are leases. Its timeouts follow the shortest TTL, not the client's timeout."""

    def __init__(self, connection: Connection) -> None:
        self.log = BackgroundLog.of(connection).log
        super().__init__(connection.for_background()._replace(deadline=math.inf, log=self.log))

    def _look(self) -> list[Kept]:
        """Returns the leases that are alive, and ends the others."""
        alive = []
        now = self._connection.runtime.now()
        for lease in super()._look():
            # The first test is much faster, which matters with a thousand leases.
            if (now < lease._valid_period.ends_at and not lease._over.is_set()) or lease._state in RENEWED:
                alive.append(lease)
            else:
                lease._end(Occurrence.RENEWAL_END)
        if alive:
            ttl = min(lease.ttl for lease in alive)
            patience = min(max(ttl / _STEPS_PER_TTL, _MIN_PATIENCE_SECONDS), _MAX_PATIENCE_SECONDS)
            self._connection = self._connection._replace(timeout=ttl * 2 / 3, patience=patience)
        return alive

    def _give_up(self) -> None:
        detail = "the client was closed" if self._connection.closed.is_set() else ""
        for lease in self._look():
            lease._end(Occurrence.RENEWAL_END, detail)
