"""Decides when a member that has started may serve clients.

Watches, serializable reads and much of the administration are checked against the member's own users and
roles, which may have changed while it was down. Its own commit index does not tell how much it has missed, so
it asks for a read index (Raft thesis, section 6.4), and serves once that is applied.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from miniraft.raft.read_index import FAILED

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from miniraft.raft.raft import Raft
    from miniraft.raft.read_index import ReadState


class CatchUp:
    """Asks for a read index until one is applied in time. Once done, it stays done."""

    def __init__(self, next_context: Callable[[], int], retry_ms: int, timeout_ms: int) -> None:
        """Starts as not caught up. An unanswered request for a read index is repeated after `retry_ms`.

        An index that is not applied within `timeout_ms` is outdated itself, and another is requested.
        `next_context` returns a new id for each request.
        """
        self._next_context = next_context
        self._retry_ms = retry_ms
        self._timeout_ms = timeout_ms
        self._ask_at_ms = 0
        self._read_index: int | None = None
        self._is_done = False

    @property
    def is_done(self) -> bool:
        """Whether the member has applied all that the cluster had committed when it started."""
        return self._is_done

    def ask(self, raft: Raft, now_ms: int) -> None:
        """Asks for a read index if that is due."""
        if self._is_done or now_ms < self._ask_at_ms:
            return
        self._read_index = None
        if raft.leader and not raft.must_not_confirm:  # otherwise the request would fail
            self._ask_at_ms = now_ms + self._retry_ms
            raft.read_index(self._next_context())

    def answered(self, states: Sequence[ReadState], now_ms: int) -> None:
        """Takes the first read index in Raft's responses as the index to catch up to.

        The response to any read will do, because all were requested after the member's start.
        """
        for _, index in states:
            if self._read_index is None and index != FAILED:
                self._read_index = index
                self._ask_at_ms = now_ms + self._timeout_ms

    def applied_up_to(self, index: int) -> None:
        """Marks the member as caught up if the keyspace, now at `index`, has reached the read index."""
        if self._read_index is not None and index >= self._read_index:
            self._is_done = True
