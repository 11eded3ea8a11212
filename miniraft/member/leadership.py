"""Pending leadership transfers, and the record of lost messages that explains timeouts to clients."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from miniraft.errors import (
    BadLeaderTransferee,
    NotLeader,
    TimedOut,
    TimedOutConnectionLost,
    TimedOutLeaderFailure,
    TransferTimedOut,
)
from miniraft.raft.quorum import majority

if TYPE_CHECKING:
    from collections.abc import Callable

    from miniraft.common.tasks import InlineFuture
    from miniraft.errors import EtcdError
    from miniraft.member.effects import Replies
    from miniraft.raft.raft import Raft


class _Transfer(NamedTuple):
    future: InlineFuture[None]
    target: int
    deadline_ms: int


class LeadershipTransfers:
    """The leadership transfers that clients of this member are waiting for."""

    def __init__(self, timeout_ms: int, replies: Replies) -> None:
        self._timeout_ms = timeout_ms
        self._replies = replies
        self._transfers: list[_Transfer] = []
        # These transfers wait until the committed membership changes are applied.
        self._postponed: list[_Transfer] = []

    def start(self, future: InlineFuture[None], target: int, raft: Raft, now_ms: int) -> None:
        """Starts to transfer leadership to `target`; `future` resolves once that member leads.

        Replies at once if no transfer is needed or possible (checked in etcd's order).
        """
        self._start(_Transfer(future, target, now_ms + self._timeout_ms), raft)

    def _start(self, transfer: _Transfer, raft: Raft) -> None:
        future, target, _ = transfer
        if raft.leader != raft.member_id:
            self._replies.fail(future, NotLeader())
        elif target not in raft.config.voters and raft.log.config_changes(raft.applied, raft.committed):
            self._postponed.append(transfer)  # a follower may have acknowledged the promotion already
        elif target not in raft.config.voters:
            self._replies.fail(future, BadLeaderTransferee())
        elif target == raft.member_id:
            self._replies.resolve(future, None)
        else:
            raft.transfer_leadership(target)
            self._transfers.append(transfer)

    def leader_changed(self, leader: int) -> None:
        """Completes the transfers whose target is the new leader."""
        for future in self._take(lambda transfer: transfer.target == leader):
            self._replies.resolve(future, None)

    def target_gone(self, member_id: int) -> None:
        """Fails the transfers to a member that has stopped."""
        for future in self._take(lambda transfer: transfer.target == member_id):
            self._replies.fail(future, TransferTimedOut())

    def tick(self, raft: Raft, now_ms: int) -> None:
        """Tries the postponed transfers again, and fails those that have timed out."""
        postponed, self._postponed = self._postponed, []
        for waiting in postponed:
            self._start(waiting, raft)
        for future in self._take(lambda transfer: transfer.deadline_ms <= now_ms):
            self._replies.fail(future, TransferTimedOut())

    def take_all(self) -> list[InlineFuture[None]]:
        """Removes all transfers and returns their futures."""
        return self._take(lambda _transfer: True)

    def _take(self, is_over: Callable[[_Transfer], bool]) -> list[InlineFuture[None]]:
        over = [transfer.future for transfer in self._transfers + self._postponed if is_over(transfer)]
        self._transfers = [transfer for transfer in self._transfers if not is_over(transfer)]
        self._postponed = [transfer for transfer in self._postponed if not is_over(transfer)]
        return over


class Connectivity:
    """Remembers the last change of leader and the last lost message to each member."""

    __slots__ = ("_election_window_ms", "_leader_found_ms", "_lost_ms")

    def __init__(self, election_timeout_ms: int) -> None:
        self._election_window_ms = 2 * election_timeout_ms
        self._leader_found_ms: int | None = None
        # The time at which messages to each member were last lost, by member id.
        self._lost_ms: dict[int, int] = {}

    def leader_found(self, now_ms: int) -> None:
        """Records that a new leader was found."""
        self._leader_found_ms = now_ms

    def messages_lost(self, member_id: int, now_ms: int) -> None:
        """Records that messages to a member were lost."""
        self._lost_ms[member_id] = now_ms

    def timeout_error(self, started_ms: int, raft: Raft) -> EtcdError:
        """Returns etcd's error for a proposal that Raft accepted at `started_ms` but that was not applied."""
        found_ms = self._leader_found_ms
        if found_ms is not None and found_ms - self._election_window_ms < started_ms < found_ms:
            return TimedOutLeaderFailure()
        if raft.leader == raft.member_id:
            return TimedOut() if self._reaches_quorum(raft, started_ms) else TimedOutConnectionLost()
        if raft.leader and self._lost_since(raft.leader, started_ms):
            return TimedOutConnectionLost()
        return TimedOut()

    def _lost_since(self, member_id: int, started_ms: int) -> bool:
        lost_ms = self._lost_ms.get(member_id)
        return lost_ms is not None and lost_ms >= started_ms

    def _reaches_quorum(self, raft: Raft, started_ms: int) -> bool:
        voters = raft.config.voters
        reached = sum(
            member_id == raft.member_id or not self._lost_since(member_id, started_ms) for member_id in voters
        )
        return reached >= majority(len(voters))
