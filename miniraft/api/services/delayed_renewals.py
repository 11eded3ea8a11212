"""Keeps a lease alive for as long as its renewal waits in this member.

A renewal can wait for many things: a leader that has gone silent, an election, a slow disk, a long write that
is being applied, or an earlier renewal on the same stream. One rule covers them all. At each tick, the member
asks the current leader to extend the leases whose renewals were already waiting at the previous tick. No
client learns of that, so it needs neither a quorum nor the log.
"""

from __future__ import annotations

from contextlib import contextmanager, suppress
from dataclasses import dataclass
from itertools import islice
from typing import TYPE_CHECKING

from google.protobuf.message import DecodeError

from miniraft.common.tasks import Task
from miniraft.errors import EtcdError
from miniraft.member.auth.users import Caller
from miniraft.pb.rpc_pb2 import LeaseKeepAliveRequest
from miniraft.storage.steps import STEP_KEYS

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

    from miniraft.api.call import StreamCall
    from miniraft.member.service import Service


@dataclass(slots=True, eq=False)
class _Wait:
    """A request to the leader that has not been answered."""

    lease_ids: Sequence[int]
    streams: Iterable[StreamCall]  # whose queued renewals wait behind it
    user: str | None  # of those streams; None: authentication was off


class DelayedRenewals:
    """The waiting renewals of one member. Each wait ends at the request timeout at the latest."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._waits: dict[_Wait, bool] = {}  # whether it has seen a tick
        self._is_extending = False
        service.at_each_tick.append(self._tick)

    @contextmanager
    def waiting(
        self, lease_ids: Sequence[int], streams: Iterable[StreamCall], user: str | None = None
    ) -> Iterator[None]:
        """Keeps these leases alive meanwhile, and those whose renewals are queued in the streams."""
        wait = _Wait(lease_ids, streams, user)
        self._waits[wait] = False
        try:
            yield
        finally:
            del self._waits[wait]

    def _tick(self) -> None:
        delayed = [wait for wait, has_seen_tick in self._waits.items() if has_seen_tick]
        self._waits = dict.fromkeys(self._waits, True)
        if delayed and self._service.member.raft.leader and not self._is_extending:
            self._is_extending = True
            Task(self._extend(delayed), self._extended)

    async def _extend(self, delayed: Iterable[_Wait]) -> None:
        lease_ids = self._lease_ids(delayed)
        while batch := [*islice(lease_ids, STEP_KEYS)]:
            self._service.extend_leases(batch)
            await self._service.turns.next()

    def _extended(self, _result: None, error: BaseException | None) -> None:
        self._is_extending = False
        if error is not None:
            raise error

    def _lease_ids(self, delayed: Iterable[_Wait]) -> Iterator[int]:
        for wait in filter(self._waits.__contains__, delayed):
            yield from wait.lease_ids
            for stream in [*wait.streams]:
                with suppress(DecodeError, EtcdError):  # the stream will end at that request
                    for request in [*stream.requests]:
                        yield self._permitted_id(request, wait.user)

    def _permitted_id(self, request: bytes, user: str | None) -> int:
        lease_id = LeaseKeepAliveRequest.FromString(request).ID
        if user is not None:
            authorization = self._service.authorization
            authorization.check_lease_write(Caller(user, authorization.users.revision), lease_id)
        return lease_id
