"""The deadlines of leases, and the times of their checkpoints, on the leader's clock.

A new leader starts with the remaining TTL that the log has for each lease, plus an election timeout, because
clients could not renew their leases while there was no leader. So no lease expires early, however often the
leader changes.

So that leases do not restart with their full TTL at each change of leader either, the leader records their
remaining TTL in the log (a checkpoint). To keep the number of checkpoints small:

- A lease that is renewed regularly, as those of sessions and locks are, needs none, since the next renewal
  restores its full TTL. It gets its first checkpoint only when a renewal is overdue: after 1.5 times the
  last interval, but at most half the TTL.
- Any other lease gets one after each twentieth of its TTL, but at most one per second (the resolution is a
  second) and at least one every five minutes. A change of leader extends it by no more than that plus an
  election.
- A renewal has to clear the last checkpoint in the log before it is answered. If there is none, the renewal
  needs no log entry.
"""

from __future__ import annotations

from heapq import heapify, heappop, heappush
from itertools import count
from typing import TYPE_CHECKING, Generic, NamedTuple, TypeVar

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

    from miniraft.storage.leases import Lease

MAX_EXPIRIES_PER_SECOND = 750  # among the leases that a new leader inherits; see `_spread`
_SECOND_MS = 1000
_CHECKPOINTS_PER_TTL = 20
_MAX_CHECKPOINT_INTERVAL_MS = 300_000


class LeaseTimes(NamedTuple):
    """The leader's answer about an existing lease."""

    granted_ttl_seconds: int
    remaining_ttl_seconds: int  # rounded down


class TimedLease:
    """A lease with its deadlines, in milliseconds on the leader's clock.

    Invariant: `deadline_ms` and `checkpoint_ms` never decrease.
    """

    __slots__ = (
        "checkpoint_in_log",
        "checkpoint_interval_ms",
        "checkpoint_ms",
        "deadline_ms",
        "gone",
        "lease",
        "renewed_ms",
        "revoke_ms",
        "ttl_ms",
        "whole_time",
    )

    def __init__(self, lease: Lease, deadline_ms: int, now_ms: int) -> None:
        self.lease = lease
        self.ttl_ms = lease.ttl_seconds * _SECOND_MS
        # The time between two checkpoints while the lease is not renewed
        interval_ms = max(self.ttl_ms // _CHECKPOINTS_PER_TTL, _SECOND_MS)
        self.checkpoint_interval_ms = min(interval_ms, _MAX_CHECKPOINT_INTERVAL_MS)
        self.deadline_ms = deadline_ms
        self.revoke_ms = 0  # the earliest time of a revocation, if one has failed
        # The time at which the lease was last renewed, granted, or inherited by a new leader.
        self.renewed_ms = now_ms
        # The time at which the next checkpoint of its remaining TTL is due.
        self.checkpoint_ms = now_ms + self.checkpoint_interval_ms
        self.checkpoint_in_log = 0  # request id of the latest proposed checkpoint; 0: there is none to clear
        self.gone = False  # revoked
        self.whole_time = LeaseTimes(lease.ttl_seconds, lease.ttl_seconds)  # the answer to a renewal

    def has_ended(self, now_ms: int) -> bool:
        """Whether the lease has expired."""
        return self.deadline_ms <= now_ms

    def remaining_ms(self, now_ms: int) -> int:
        """Returns the remaining time; 0 if the lease has expired."""
        return max(self.deadline_ms - now_ms, 0)

    def renew(self, now_ms: int) -> None:
        """Restores the full TTL and postpones the next checkpoint."""
        delay_ms, interval_ms = self.checkpoint_interval_ms, now_ms - self.renewed_ms
        if 2 * interval_ms > delay_ms:  # otherwise, 1.5 * interval_ms is below delay_ms
            delay_ms = max(delay_ms, min(interval_ms + interval_ms // 2, self.ttl_ms // 2))
        if now_ms + delay_ms > self.checkpoint_ms:
            self.checkpoint_ms = now_ms + delay_ms
        self.renewed_ms = now_ms
        self.begin(now_ms)

    def begin(self, now_ms: int) -> None:
        """Moves the deadline to a full TTL from now, unless it is later already."""
        deadline_ms = now_ms + self.ttl_ms
        if deadline_ms > self.deadline_ms:
            self.deadline_ms = deadline_ms

    def assume_kept_alive(self, now_ms: int) -> None:
        """Postpones the first checkpoint of a lease that has none in the log: it is new or often renewed."""
        self.checkpoint_ms = max(self.checkpoint_ms, now_ms + self.ttl_ms // 2)


def _deadline(timed: TimedLease) -> int | None:
    return None if timed.gone else max(timed.deadline_ms, timed.revoke_ms)


def _checkpoint(timed: TimedLease) -> int | None:
    return None if timed.gone else timed.checkpoint_ms


class LeaseDeadlines:
    """The deadlines of all leases. Created when a member becomes the leader, and discarded afterwards."""

    def __init__(
        self, leases: Iterable[Lease], now_ms: int, extension_ms: int, *, checkpoints: bool = True
    ) -> None:
        """Gives each lease a deadline: its remaining TTL plus `extension_ms`, later if many would coincide.

        Without `checkpoints`, no checkpoint ever becomes due.
        """
        ordered = sorted(leases, key=lambda lease: lease.seconds_left)
        deadlines = [now_ms + extension_ms + lease.seconds_left * _SECOND_MS for lease in ordered]
        _spread(deadlines)
        self._timed: dict[int, TimedLease] = {}
        for lease, deadline_ms in zip(ordered, deadlines, strict=True):
            timed = TimedLease(lease, deadline_ms, now_ms)
            if lease.remaining_ttl_seconds:
                timed.checkpoint_in_log = 1
            else:
                timed.assume_kept_alive(now_ms)
            self._timed[lease.id] = timed
        self.find: Callable[[int], TimedLease | None] = self._timed.get  # by id
        self._ends = DueQueue(self._timed.values(), _deadline)
        self._checkpoints = DueQueue(self._timed.values(), _checkpoint if checkpoints else lambda _: None)

    def granted(self, lease: Lease, now_ms: int) -> TimedLease:
        """Starts to track the deadline and checkpoints of a new lease; returns its record."""
        timed = TimedLease(lease, now_ms + lease.ttl_seconds * _SECOND_MS, now_ms)
        self._timed[lease.id] = timed
        self._ends.add(timed)
        self._checkpoints.add(timed)
        return timed

    def revoked(self, lease: Lease) -> None:
        """Removes a revoked lease."""
        timed = self._timed.pop(lease.id, None)
        if timed is not None:
            timed.gone = True
            self._ends.clear_away(len(self._timed))
            self._checkpoints.clear_away(len(self._timed))

    def take_ended(self, now_ms: int, limit: int) -> list[TimedLease]:
        """Returns up to `limit` expired leases. Each is returned only once, unless `try_again` is called."""
        return self._ends.take(now_ms, limit)

    def try_again(self, timed: TimedLease, at_ms: int) -> None:
        """Makes `take_ended` return a lease again at `at_ms`, because its revocation has failed."""
        if not timed.gone:
            timed.revoke_ms = at_ms
            self._ends.add(timed)

    def take_checkpoints(self, now_ms: int, limit: int) -> list[tuple[TimedLease, int]]:
        """Returns up to `limit` leases whose checkpoint is due, with their remaining seconds.

        The seconds are rounded up, so that the next leader does not expire a lease early.
        """
        due = self._checkpoints.take(now_ms, limit)
        checkpoints = []
        for timed in due:
            timed.checkpoint_ms = now_ms + timed.checkpoint_interval_ms
            self._checkpoints.add(timed)
            seconds = -(-timed.remaining_ms(now_ms) // _SECOND_MS)
            if 0 < seconds < timed.lease.ttl_seconds:
                checkpoints.append((timed, seconds))
        return checkpoints

    def each(self) -> Iterator[tuple[int, int]]:
        """Returns (deadline in ms, id) of each lease, unordered. Leases may change during the iteration."""
        return ((timed.deadline_ms, timed.lease.id) for timed in list(self._timed.values()))


def _spread(deadlines: list[int]) -> None:
    """Postpones deadlines so that at most MAX_EXPIRIES_PER_SECOND are in any second. They stay ascending."""
    for place in range(MAX_EXPIRIES_PER_SECOND, len(deadlines)):
        earliest = deadlines[place - MAX_EXPIRIES_PER_SECOND] + _SECOND_MS
        if deadlines[place] < earliest:
            deadlines[place] = earliest


Item = TypeVar("Item")

_MIN_STALE = 64  # stale entries that are always tolerated


class DueQueue(Generic[Item]):
    """A priority queue of items by the time when they are due, with at most one heap entry for each.

    `due_ms` returns when an item is due, or None if it never will be again. An item may be postponed without
    updating the queue: its entry is moved only when the old time is reached, so that frequent renewals of a
    lease cost nothing. An item must not become due earlier.

    Invariant: the heap has at most twice as many entries as there are live items, plus _MIN_STALE.
    """

    def __init__(self, items: Iterable[Item], due_ms: Callable[[Item], int | None]) -> None:
        self._due_ms = due_ms
        self._order = count()  # breaks ties, so that items themselves are never compared
        self._heap = [(due, next(self._order), item) for item in items if (due := due_ms(item)) is not None]
        heapify(self._heap)

    def __len__(self) -> int:
        return len(self._heap)

    def add(self, item: Item) -> None:
        """Adds an item that has no entry."""
        due = self._due_ms(item)
        if due is not None:
            heappush(self._heap, (due, next(self._order), item))

    def take(self, now_ms: int, limit: int) -> list[Item]:
        """Removes and returns up to `limit` items that are due. Postponed ones stay, with their new time.

        To bound its duration, a call examines at most ten times as many entries; the next call continues.
        """
        taken: list[Item] = []
        heap = self._heap
        examined = 0
        while heap and heap[0][0] <= now_ms and len(taken) < limit and examined < 10 * limit:
            examined += 1
            item = heappop(heap)[2]
            due = self._due_ms(item)
            if due is None:
                continue
            if due <= now_ms:
                taken.append(item)
            else:
                heappush(heap, (due, next(self._order), item))
        return taken

    def clear_away(self, live_count: int) -> None:
        """Drops the entries of removed items if they far outnumber the `live_count` remaining items."""
        if len(self._heap) > 2 * live_count + _MIN_STALE:
            entries = ((self._due_ms(item), order, item) for _, order, item in self._heap)
            self._heap = [(due, order, item) for due, order, item in entries if due is not None]
            heapify(self._heap)
