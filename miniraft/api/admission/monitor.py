"""Tells operators about an overload: counters for the metrics, and a line in the log."""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING, Final

from miniraft.common.histogram import BatchedHistogram, exponential

if TYPE_CHECKING:
    from collections.abc import Iterable

    from miniraft.api.admission.clients import Client
    from miniraft.member.service import Service

_WAIT_SECONDS: Final = exponential(0.001, 4, 9)
_OVERLOAD_WAIT_MS: Final = 1000  # a longer wait is logged
_LOG_QUIET_MS: Final = 10_000


class Monitor:
    """Counts waits and refusals."""

    def __init__(self, service: Service) -> None:
        self.wait_seconds = BatchedHistogram(_WAIT_SECONDS)
        self.refused_count = 0
        self.longest_wait_ms = 0  # since the last report
        self._service = service
        self._logged_refusals = 0
        self._quiet_until_ms = 0

    def waited(self, waited_ms: int) -> None:
        """Counts a wait in a queue that has ended."""
        self.wait_seconds.observe(waited_ms / 1000)
        self.longest_wait_ms = max(self.longest_wait_ms, waited_ms)

    def report(self, clients: Iterable[Client], queued_count: int, now_ms: int) -> None:
        """Logs a warning if calls have waited long or were refused. Called each second while calls wait."""
        self.wait_seconds.settle()
        waited_ms, self.longest_wait_ms = self.longest_wait_ms, 0
        refused = self.refused_count - self._logged_refusals
        if now_ms < self._quiet_until_ms or (waited_ms < _OVERLOAD_WAIT_MS and not refused):
            return
        address, connections = heaviest(clients)
        if address and self._service.member.raft.leader:  # without one, the clients are not the cause
            self._quiet_until_ms = now_ms + _LOG_QUIET_MS
            self._logged_refusals = self.refused_count
            self._service.host.log(
                "warn",
                "overloaded: requests arrive faster than this member can serve them, and wait in turn",
                cause="overloaded",
                heaviest_client=address,
                its_connections=connections,
                queued=queued_count,
                longest_wait=f"{waited_ms / 1000:.1f}s",
                refused=refused,
            )


def heaviest(clients: Iterable[Client]) -> tuple[str, int]:
    """Finds the host whose requests hold the most memory.

    Returns the address of its largest connection, and the number of its connections that hold any.
    """
    by_connection: Counter[tuple[str, int]] = Counter()
    by_host: Counter[str] = Counter()
    for client in clients:
        if held_bytes := client.held_bytes:
            by_connection[client.caller.host, client.caller.port] += held_bytes
            by_host[client.caller.host] += held_bytes
    if not by_host:
        return "", 0
    host = by_host.most_common(1)[0][0]
    ports = [port for (other, port), _ in by_connection.most_common() if other == host]
    return f"{host}:{ports[0]}" if host else "a Unix socket", len(ports)
