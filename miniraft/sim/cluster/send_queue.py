"""A simulated TCP connection with limited bandwidth and a bounded send buffer."""

from __future__ import annotations

from typing import TYPE_CHECKING

from miniraft.raft.entry import ENTRY_OVERHEAD_BYTES
from miniraft.raft.message import AppendEntries, ForwardProposals

if TYPE_CHECKING:
    from miniraft.raft.message import Message

_MAX_BACKLOG_US = 2_500_000  # longer than any election timeout
_HEADER_BYTES = 16


def message_bytes(message: Message) -> int:
    """Returns the approximate size of a message on the wire."""
    entries = message.entries if isinstance(message, AppendEntries | ForwardProposals) else ()
    return _HEADER_BYTES + sum(ENTRY_OVERHEAD_BYTES + len(entry.data) for entry in entries)


class SendQueue:
    """One direction of a connection. It transmits one message at a time, and they arrive in order."""

    def __init__(self, bytes_per_second: int) -> None:
        self._bytes_per_second = bytes_per_second
        self._busy_until_us = 0
        self._last_arrival_us = 0

    def is_full(self, now_us: int) -> bool:
        """Whether the backlog is so long that the sender has to drop further messages."""
        return self._busy_until_us - now_us > _MAX_BACKLOG_US

    def is_transmitting(self, now_us: int) -> bool:
        """Whether the bytes of a queued message are still being sent."""
        return self._busy_until_us > now_us

    def add(self, size_bytes: int, now_us: int, latency_us: int) -> int:
        """Queues a message; returns the time until it arrives."""
        transmission_us = size_bytes * 1_000_000 // self._bytes_per_second
        self._busy_until_us = max(self._busy_until_us, now_us) + transmission_us
        self._last_arrival_us = max(self._last_arrival_us + 1, self._busy_until_us + latency_us)
        return self._last_arrival_us - now_us
