"""Pending leadership transfers, and the record of lost messages that explains timeouts to clients."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, NamedTuple

from miniraft.errors import (
    BadLeaderTransferee,
    NotLeader,
    TimedOut,
    TimedOutConnectionLost,
    TimedOutLeaderFailure,
    TransferTimedOut,
)
from miniraft.member.effects import Reply
from miniraft.raft.quorum import majority

if TYPE_CHECKING:
    from collections.abc import Callable

    from miniraft.errors import EtcdError
    from miniraft.raft.raft import Raft


class _Transfer(NamedTuple):
    handle: Any
    target: int
    deadline_ms: int


class LeadershipTransfers:
    """The leadership transfers that clients of this member are waiting for."""

    __slots__ = ("_timeout_ms", "_transfers")

    def __init__(self, timeout_ms: int) -> None:
        self._timeout_ms = timeout_ms
        self._transfers: list[_Transfer] = []

    def start(self, handle: Any, target: int, raft: Raft, now_ms: int) -> Reply | None:
        """Starts a transfer, or returns the reply if none is needed or possible (checked in etcd's order)."""
        if raft.leader != raft.member_id:
            return Reply(handle, None, NotLeader())
        if target not in raft.config.voters:
            return Reply(handle, None, BadLeaderTransferee())
        if target == raft.member_id:
            return Reply(handle, None, None)
        raft.transfer_leadership(target)
        self._transfers.append(_Transfer(handle, target, now_ms + self._timeout_ms))
        return None

    def leader_changed(self, leader: int, replies: list[Reply]) -> None:
        """Completes the transfers whose target is the new leader."""
        self._end(lambda transfer: transfer.target == leader, None, replies)

    def target_gone(self, member_id: int, replies: list[Reply]) -> None:
        """Fails the transfers to a member that has stopped."""
        self._end(lambda transfer: transfer.target == member_id, TransferTimedOut(), replies)

    def expire(self, now_ms: int, replies: list[Reply]) -> None:
        """Fails the transfers that have timed out."""
        self._end(lambda transfer: transfer.deadline_ms <= now_ms, TransferTimedOut(), replies)

    def _end(
        self, is_over: Callable[[_Transfer], bool], error: EtcdError | None, replies: list[Reply]
    ) -> None:
        if self._transfers:
            replies.extend(Reply(t.handle, None, error) for t in self._transfers if is_over(t))
            self._transfers = [t for t in self._transfers if not is_over(t)]

    def take_all(self) -> list[Any]:
        """Removes all transfers and returns their handles."""
        handles = [transfer.handle for transfer in self._transfers]
        self._transfers = []
        return handles


class Connectivity:
    """Remembers the last change of leader and the last lost message to each member."""

    __slots__ = ("_election_window_ms", "_leader_found_ms", "_lost_ms")

    def __init__(self, election_timeout_ms: int) -> None:
        self._election_window_ms = 2 * election_timeout_ms
        self._leader_found_ms: int | None = None
        self._lost_ms: dict[int, int] = {}  # by member id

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
