"""Recognises a blocking call on a `SimulatedEtcd` that would wait forever.

Virtual time is not free, because every member handles ten ticks a second, so such a call has to fail early.
While the only thread waits in a cluster without faults, just two things can end its wait: its own timeout,
and a lease, which expires or is found to be revoked within its TTL. Any other thread could end it too.
"""

from __future__ import annotations

import threading
from typing import TYPE_CHECKING

from miniraft.member.commands import RequestKind
from miniraft.member.proposals import decode_proposal
from miniraft.pb.rpc_pb2 import LeaseGrantRequest
from miniraft.raft.entry import EntryKind
from miniraft.sim.programs.virtual_thread import MAX_WAIT_SECONDS
from miniraft.sim.world import to_us

if TYPE_CHECKING:
    from miniraft.raft.entry import Entry
    from miniraft.sim.simulation import Simulation

_MARGIN_SECONDS = 120  # for elections, retries, and the drift of the members' clocks in a day


class StuckWaits:
    """Follows the log, to know for how long a wait may still end by itself."""

    def __init__(self, simulation: Simulation) -> None:
        self._scheduler = simulation.scheduler
        self._longest_ttl_seconds = 0
        simulation.raft.on_committed.append(self._follow)

    def _follow(self, entry: Entry) -> None:
        if entry.kind == EntryKind.NORMAL and entry.data:
            _, kind, _, request = decode_proposal(entry.data)
            if kind == RequestKind.LEASE_GRANT:
                ttl = LeaseGrantRequest.FromString(request).TTL
                if ttl <= MAX_WAIT_SECONDS:  # no call would see a longer one run out
                    self._longest_ttl_seconds = max(self._longest_ttl_seconds, ttl)

    def check(self, began_at_us: int) -> None:
        """Raises TimeoutError if nothing is left that could end a wait that has no timeout."""
        patience_seconds = _MARGIN_SECONDS + self._longest_ttl_seconds
        is_overdue = self._scheduler.now_us - began_at_us > to_us(patience_seconds)
        if is_overdue and threading.active_count() == 1:
            raise TimeoutError(
                f"this call would wait forever: it has waited for {patience_seconds} virtual seconds, longer "
                "than any lease of up to a day, and no other code runs meanwhile. Cause the event before you "
                "wait for it, or pass a timeout"
            )
