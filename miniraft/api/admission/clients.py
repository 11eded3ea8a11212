"""What admission control keeps for each connection."""

from __future__ import annotations

from collections import defaultdict
from typing import TYPE_CHECKING, Final

from miniraft.api.admission.fair_queue import EARLY_TURNS, Flow

if TYPE_CHECKING:
    from miniraft.api.admission.fair_queue import FairQueue
    from miniraft.http.exchange import RemoteAddress

_PAUSE_MS: Final = 100  # longer than a client needs to react to a response


class Client:
    """One client of admission control. A connection has two: its urgent calls, and all its other calls."""

    __slots__ = ("__weakref__", "answered_ms", "caller", "flows", "held_bytes")

    def __init__(self, caller: RemoteAddress, answered_ms: float) -> None:
        self.caller = caller
        self.held_bytes = 0  # of its requests: see `RequestMemory`
        self.answered_ms = answered_ms  # when a call that had waited last ended; a pause counts from then
        self.flows: defaultdict[FairQueue, Flow] = defaultdict(Flow)

    def work_arrived(self, now_ms: int) -> None:
        """Gives the client its early turns (`fair_queue.py`) again if it was idle before this new work.

        A client that floods the member is never idle, and so gets none.
        """
        flows, paused_since_ms = self.flows.values(), now_ms - _PAUSE_MS
        if self.held_bytes or self.answered_ms > paused_since_ms:
            return
        if not any(flow.is_listed or flow.served_ms > paused_since_ms for flow in flows):
            for flow in flows:
                flow.early_turns = EARLY_TURNS
                flow.has_paused = True
