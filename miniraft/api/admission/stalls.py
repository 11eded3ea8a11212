"""Applies the request timeout to writes that have waited for a window.

The member times a write from its proposal. Without quorum, each window of writes would take a whole timeout
to fail, and only then would the next begin. So while nothing is applied, the time counts from the arrival.
While entries are applied, a long wait only means a long queue, as in a bulk load.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from miniraft.errors import NoLeader

if TYPE_CHECKING:
    from collections.abc import Sequence

    from miniraft.api.admission.windows import Window
    from miniraft.member.service import Service

_STALL_MS: Final = 2000


class StalledWrites:
    """Fails the writes of some windows that have reached the request timeout while nothing is applied."""

    def __init__(self, service: Service, windows: Sequence[Window]) -> None:
        self._member = service.member
        self._host = service.host
        self._windows = windows
        self._applied_index = -1
        self._progress_ms = 0

    def check(self, now_ms: int, next_check_ms: int) -> None:
        """Fails the writes whose timeout would be over at the next check."""
        if not any(window.has_delayed_work for window in self._windows):
            return
        status = self._member.status()
        if status.applied_index != self._applied_index or not status.pending_proposals:
            self._applied_index = status.applied_index
            self._progress_ms = now_ms
        elif now_ms - self._progress_ms >= _STALL_MS:
            for window in self._windows:
                self._fail(window, next_check_ms - self._member.requests.timeout_ms)

    def _fail(self, window: Window, arrived_by_ms: int) -> None:
        raft, writes = self._member.raft, self._member.requests.writes
        for ticket in window.queue.older_than(arrived_by_ms):
            ticket.leave()
            ticket.fail(writes.timeout_error(ticket.since_ms, raft) if raft.leader else NoLeader())
        writes.time_out(dict(window.delayed_work(arrived_by_ms)), raft)
        self._host.wake()
