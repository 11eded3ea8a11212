"""Linearizable reads, batched so that many share one read index round (Raft thesis, section 6.4).

Only one round is in progress at a time. Reads that arrive during a round wait for the next one, because
the round's read index may not cover writes that were committed after it started.
"""

from __future__ import annotations

from collections import deque
from itertools import takewhile
from typing import TYPE_CHECKING, Generic, NamedTuple, TypeAlias, TypeVar

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from miniraft.member.monitoring.counters import MemberMetrics
    from miniraft.raft.raft import Raft
    from miniraft.raft.read_index import ReadState

Waiter = TypeVar("Waiter")

_RETRY_AFTER_FAILURE_MS = 50


_Read: TypeAlias = tuple[Waiter, int]  # with its deadline in ms


class _ConfirmedRound(NamedTuple, Generic[Waiter]):
    read_index: int
    reads: list[_Read[Waiter]]


class ReadRequests(Generic[Waiter]):
    """Reads waiting for the next round, reads in the current round, and confirmed reads waiting for apply.

    Since requests and responses can be lost, an unanswered round is retried with a new context. A response
    to any context of the round confirms it, because all of them were sent after its reads arrived. Contexts
    increase from a random number at each start, so that a late response to a request from before a
    crash confirms nothing. If the leader changes, the round is retried with the new one.
    """

    __slots__ = (
        "_asked_leader",
        "_confirmed",
        "_first_context",
        "_last_context",
        "_metrics",
        "_next_context",
        "_retry_at_ms",
        "_retry_ms",
        "_round",
        "_slow_until_ms",
        "_timeout_ms",
        "_waiting",
    )

    def __init__(
        self,
        next_context: Callable[[], int],
        timeout_ms: int,
        retry_ms: int,
        metrics: MemberMetrics | None = None,
    ) -> None:
        """Starts without reads. A read fails after `timeout_ms`, and a round is retried after `retry_ms`.

        `next_context` returns a new, higher id for each read index request.
        """
        self._next_context = next_context
        self._metrics = metrics
        self._slow_until_ms = 0
        self._timeout_ms = timeout_ms
        self._retry_ms = retry_ms
        self._waiting: list[_Read[Waiter]] = []
        self._round: list[_Read[Waiter]] = []
        # The context of the current round's first request. A reply to it or to any retry confirms the round.
        self._first_context = 0
        self._last_context = 0
        self._asked_leader = 0  # the leader that the current round was sent to, 0: not sent
        self._retry_at_ms = 0
        self._confirmed: deque[_ConfirmedRound[Waiter]] = deque()

    def __bool__(self) -> bool:
        return bool(self._waiting or self._round)

    def add(self, waiter: Waiter, now_ms: int) -> None:
        """Adds a read to the next round. Its `waiter` is returned by exactly one `take_` method."""
        self._waiting.append((waiter, now_ms + self._timeout_ms))

    def ask(self, raft: Raft, now_ms: int) -> None:
        """Starts a round if none is in progress, or retries one that is overdue."""
        leader = raft.leader
        if not leader:
            return
        if not self._round:
            if not self._waiting:
                return
            self._round, self._waiting = self._waiting, []
            self._first_context = self._last_context = self._next_context()
        elif now_ms < self._retry_at_ms:
            return
        else:
            self._last_context = self._next_context()
        self._asked_leader = leader
        self._retry_at_ms = now_ms + self._retry_ms
        raft.read_index(self._last_context)

    def answered(self, states: Sequence[ReadState], now_ms: int) -> None:
        """Handles Raft's responses: each confirms the round, or has it retried soon."""
        for context, index in states:
            if not self._round or not self._first_context <= context <= self._last_context:
                continue  # a late response to a round that is over
            if index < 0:
                if context == self._last_context:
                    self._retry_at_ms = now_ms + _RETRY_AFTER_FAILURE_MS
                continue
            self._confirmed.append(_ConfirmedRound(index, self._round))
            self._end_round()

    def take_applied(self, applied: int) -> list[Waiter]:
        """Removes the confirmed reads whose read index is at most `applied`; returns their waiters."""
        confirmed, servable = self._confirmed, []
        while confirmed and confirmed[0].read_index <= applied:
            servable += [waiter for waiter, _ in confirmed.popleft().reads]
        return servable

    def leader_changed(self, leader: int) -> None:
        """Makes the current round retry at once if there is a new leader. `leader` 0: none is known."""
        if leader and self._asked_leader not in (0, leader):
            self._asked_leader = self._retry_at_ms = 0
            if self._metrics is not None:
                self._metrics.read_rounds_failed += 1

    def take_expired(self, now_ms: int) -> list[Waiter]:
        """Removes the reads that have timed out, and returns their waiters."""
        expired: list[Waiter] = []
        self._waiting = _split_expired(self._waiting, now_ms, expired)
        self._round = _split_expired(self._round, now_ms, expired)
        if not self._round:
            self._end_round()
        if expired and now_ms >= self._slow_until_ms:
            # If reads are still timing out after another timeout, another slow round is counted, as in etcd.
            self._slow_until_ms = now_ms + self._timeout_ms
            if self._metrics is not None:
                self._metrics.read_rounds_slow += 1
        if self._confirmed and self._confirmed[0].reads[0][1] <= now_ms:
            kept = [
                _ConfirmedRound(index, _split_expired(reads, now_ms, expired))
                for index, reads in self._confirmed
            ]
            self._confirmed = deque(confirmed for confirmed in kept if confirmed.reads)
        return expired

    def take_all(self) -> list[Waiter]:
        """Removes all reads, and returns their waiters."""
        reads = [*self._waiting, *self._round]
        for _, confirmed in self._confirmed:
            reads.extend(confirmed)
        self._waiting = []
        self._confirmed.clear()
        self._end_round()
        return [waiter for waiter, _ in reads]

    def _end_round(self) -> None:
        self._round = []
        self._asked_leader = 0


def _split_expired(reads: list[_Read[Waiter]], now_ms: int, expired: list[Waiter]) -> list[_Read[Waiter]]:
    """Moves the reads that have timed out to `expired` and returns the rest. `reads` are oldest first."""
    overdue = [waiter for waiter, _ in takewhile(lambda read: read[1] <= now_ms, reads)]
    expired += overdue
    return reads[len(overdue) :]
