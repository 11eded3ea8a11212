"""Limits the calls in which a follower asks its leader about leases.

A connection between members carries 64 calls at a time, and the answer to a renewal may take seconds. If each
renewal had a call of its own, the report that keeps their leases alive meanwhile would queue behind them
(`api/services/delayed_renewals.py`). So only a few calls are in progress, and further questions share one.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any

from miniraft.common.tasks import InlineFuture, InlineTask
from miniraft.storage.steps import STEP_KEYS

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine, Sequence

    from miniraft.member.leases.primary_lessor import LeaseAnswers

MAX_CALLS = 16
MAX_LATE_CALLS = 4  # for renewals that wait until an expired lease is revoked


class SharedQuestions:
    """Batches a follower's lease requests of one kind into a limited number of concurrent calls.

    Each call takes the oldest requests, and ends at its timeout at the latest.
    """

    def __init__(
        self, call: Callable[[Sequence[int]], Coroutine[Any, None, LeaseAnswers]], max_calls: int = 0
    ) -> None:
        self._max_calls = max_calls or MAX_CALLS
        self._call = call
        self._queued: dict[InlineFuture[LeaseAnswers], Sequence[int]] = {}
        self._call_count = 0

    async def ask(self, lease_ids: Sequence[int]) -> LeaseAnswers:
        """Asks the leader about these leases, in a call that may be shared. Raises what that raises.

        Returns the TTLs of each lease, or None for one that does not exist.
        """
        future: InlineFuture[LeaseAnswers] = InlineFuture()
        self._queued[future] = lease_ids
        self._start_calls()
        try:
            return await future
        finally:
            self._queued.pop(future, None)  # if its client is gone

    def _start_calls(self) -> None:
        while self._queued and self._call_count < self._max_calls:
            lease_ids: list[int] = []
            shares: dict[InlineFuture[LeaseAnswers], slice] = {}
            while self._queued and len(lease_ids) < STEP_KEYS:
                future, start = next(iter(self._queued)), len(lease_ids)
                lease_ids += self._queued.pop(future)
                shares[future] = slice(start, len(lease_ids))
            self._call_count += 1
            InlineTask(self._call(lease_ids), partial(self._answer, shares))

    def _answer(
        self,
        shares: dict[InlineFuture[LeaseAnswers], slice],
        answers: LeaseAnswers,
        error: BaseException | None,
    ) -> None:
        for future, share in shares.items():
            if error is None:
                future.resolve(answers[share])
            else:
                future.fail(error)
        self._call_count -= 1
        self._start_calls()
