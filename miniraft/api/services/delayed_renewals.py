"""Keeps a lease alive from the moment its renewal arrives until that is answered.

A renewal can wait for many things: a leader that has gone silent, an election, a slow disk, a long write that
is being applied, or other renewals. None of these waits has to know about it. A renewal is recorded by being
in its stream, and at each tick the member reports to the leader those that are more than a tick old. No
client learns of that, so it needs neither a quorum nor the log.
"""

from __future__ import annotations

from contextlib import contextmanager, suppress
from dataclasses import dataclass
from itertools import chain, islice
from typing import TYPE_CHECKING

from google.protobuf.message import DecodeError

from miniraft.common.tasks import InlineTask
from miniraft.errors import EtcdError
from miniraft.pb.rpc_pb2 import LeaseKeepAliveRequest
from miniraft.storage.steps import STEP_KEYS

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

    from miniraft.api.call import StreamCall
    from miniraft.member.auth.users import AuthenticatedUser
    from miniraft.member.service import Service

_MAX_REPORTED = 10_000  # leases in one message, which take the leader about 3 ms


@dataclass(slots=True, eq=False)
class RenewalStream:
    """A keep-alive stream. Its unanswered renewals are `taken`, and the requests that are queued in it."""

    call: StreamCall
    taken: Sequence[int] = ()  # these were authorized, and will be answered even if the rules change
    has_ended: bool = False
    reported_count: int = 0  # the number of requests that it had received at its last report

    @property
    def is_blocked(self) -> bool:
        """Whether it waits for its client to read, for example behind a download.

        Each renewal then counts only once, so that a client that hangs does not keep its leases for ever.
        """
        return not (self.has_ended or self.call.has_capacity)

    @property
    def received_count(self) -> int:
        """The number of requests since the stream was opened."""
        return self.call.taken_count + len(self.call.requests)


class DelayedRenewals:
    """Tracks the keep-alive streams of one API, and has the leader extend leases whose renewals wait."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._streams: dict[RenewalStream, None] = {}
        self._waiting: set[RenewalStream] = set()  # those with unanswered renewals at the last tick
        self._is_reporting = False
        service.at_each_tick.append(self._tick)

    @contextmanager
    def recording(self, call: StreamCall) -> Iterator[RenewalStream]:
        """Tracks a stream for the duration of the block. Renewals left at its end are reported once more."""
        stream = RenewalStream(call)
        self._streams[stream] = None
        try:
            yield stream
        finally:
            stream.has_ended = True
            if not (stream.taken or call.requests):
                del self._streams[stream]

    def _tick(self) -> None:
        if self._is_reporting:
            return
        waiting = [
            stream
            for stream in self._streams
            if (stream.taken or stream.call.requests)
            and (not stream.is_blocked or stream.reported_count < stream.received_count)
        ]
        delayed = [stream for stream in waiting if stream.has_ended or stream in self._waiting]
        self._waiting = set(waiting)
        for stream in delayed:
            if stream.has_ended:
                del self._streams[stream]
        if delayed and self._service.member.raft.leader:
            self._is_reporting = True
            InlineTask(self._report(delayed), self._reported)

    async def _report(self, streams: Iterable[RenewalStream]) -> None:
        permitted = chain.from_iterable(map(self._permitted_ids, streams))
        lease_ids: set[int] = set()
        is_complete = False
        while not is_complete:
            found = [*islice(permitted, STEP_KEYS)]
            lease_ids.update(found)
            is_complete = len(found) < STEP_KEYS
            if lease_ids and (is_complete or len(lease_ids) >= _MAX_REPORTED):
                self._service.extend_leases([*lease_ids])
                lease_ids.clear()
            if not is_complete:
                await self._service.turns.next()

    def _reported(self, _result: None, error: BaseException | None) -> None:
        self._is_reporting = False
        if error is not None:
            raise error

    def _permitted_ids(self, stream: RenewalStream) -> Iterator[int]:
        """Yields the lease ids of a stream's unanswered renewals, until one is malformed or forbidden."""
        first = max(0, stream.reported_count - stream.call.taken_count) if stream.is_blocked else 0
        requests = [*islice(stream.call.requests, first, None)]
        stream.reported_count = stream.received_count
        yield from stream.taken
        authorization = self._service.authorization
        caller = _known_caller(stream.call)
        if caller is None:
            return
        queued = (LeaseKeepAliveRequest.FromString(request).ID for request in requests)
        with stream.call.ending_on_error(), suppress(DecodeError, EtcdError):
            authorization.check_user(caller)
            for lease_id in queued:
                authorization.check_lease_write(caller, lease_id)
                yield lease_id


def _known_caller(call: StreamCall) -> AuthenticatedUser | None:
    """Returns the user of a stream; None if its token is invalid, or this member does not know it yet."""
    found: list[AuthenticatedUser | None] = []
    InlineTask(call.caller(), lambda caller, _error: found.append(caller)).cancel()
    return found[0]
