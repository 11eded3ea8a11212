"""Logs what delays a member: a blocked event loop, a slow disk, and entries that are slow to apply."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Any

from miniraft.server.reporting import log

if TYPE_CHECKING:
    from miniraft.member.monitoring.counters import ApplyMetrics

_SLOW_SYNC_SECONDS = 1.0  # as in etcd
_SECONDS_BETWEEN_WARNINGS = 1.0  # of one kind
_NO_WORK = (0.0, "")


class Delays:
    """Logs warnings about a blocked event loop, and at most one a second about slow syncs or slow entries."""

    def __init__(self, applies: ApplyMetrics) -> None:
        """Registers with `applies`, to log each entry that it finds slow to apply."""
        self._applies = applies
        applies.on_slow = self._apply_took
        self._longest_work = _NO_WORK  # since the last tick: seconds and name of the longest blocking request
        self._silent_until_seconds: dict[str, float] = {}  # by message

    def request_blocked(self, seconds: float, request: str) -> None:
        """Records how long a request has blocked the event loop; the longest may explain a late tick."""
        self._longest_work = max(self._longest_work, (seconds, request))

    def ticked(self) -> None:
        """Forgets the longest blocking request. Call it on every tick, after any `tick_was_late`."""
        self._longest_work = _NO_WORK

    def tick_was_late(self, late_ms: int, computed_ms: int) -> None:
        """Logs that the event loop was blocked for `late_ms`, with the likely reason.

        `computed_ms` is the CPU time that its thread used meanwhile.
        """
        request_seconds, request = self._longest_work
        request_ms = int(request_seconds * 1000)
        if computed_ms < late_ms / 2:
            reason = "the member itself was mostly idle; the machine may be overloaded or suspended"
        elif request_ms > late_ms / 2:
            reason = f"{request} blocked it for {request_ms} ms"
        else:
            reason = f"the member was busy for {computed_ms} ms"
        message = f"event loop stalled {late_ms} ms, heartbeats were late: {reason}"
        log.event(
            "warn",
            message,
            cause="event-loop-stalled",
            brief=message,
            late_ms=late_ms,
            computed_ms=computed_ms,
        )

    def sync_took(self, seconds: float) -> None:
        """Logs a warning if a sync of the log has taken a second or longer."""
        if seconds >= _SLOW_SYNC_SECONDS:
            self._warn(
                "slow-disk",
                "slow fdatasync: the disk is too slow or too busy, and delays writes",
                took_seconds=seconds,
            )

    def _apply_took(self, operation: str, seconds: float) -> None:
        self._warn(
            "slow-apply",
            "apply request took too long",
            request=operation,
            took_seconds=seconds,
            expected_seconds=self._applies.slow_seconds,
            since_start=self._applies.slow_count,
        )

    def _warn(self, cause: str, message: str, *, took_seconds: float, **fields: Any) -> None:
        now = time.monotonic()
        if now >= self._silent_until_seconds.get(message, 0.0):
            self._silent_until_seconds[message] = now + _SECONDS_BETWEEN_WARNINGS
            log.event("warn", message, cause=cause, took_seconds=round(took_seconds, 3), **fields)
