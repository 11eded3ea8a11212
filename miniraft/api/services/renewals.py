"""Batches the lease renewals of all streams into shared requests to the leader."""

from __future__ import annotations

from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Final

from google.protobuf.message import DecodeError

from miniraft.api.call import client_error
from miniraft.api.services.delayed_renewals import DelayedRenewals
from miniraft.common.tasks import InlineFuture, InlineTask
from miniraft.common.wire import UNSIGNED, varint
from miniraft.member.leases.primary_lessor import AWAITS_ENTRY
from miniraft.pb.rpc_pb2 import LeaseKeepAliveRequest

if TYPE_CHECKING:
    from collections.abc import Sequence

    from miniraft.api.call import StreamCall
    from miniraft.api.responses.encoding import HeaderWriter
    from miniraft.member.leases.primary_lessor import LeaseAnswers
    from miniraft.member.service import Service

# LeaseKeepAliveResponse
_ID: Final = b"\x10"
_TTL: Final = b"\x18"

MAX_BATCH: Final = 1000  # leases per stream in a batch; a batch with as many gets no further streams


def renewals(header: bytes, lease_ids: Sequence[int], answers: LeaseAnswers) -> list[bytes]:
    """Returns a serialized LeaseKeepAliveResponse for each lease."""
    start = header + _ID
    return [
        start + varint(lease_id % UNSIGNED) + (_TTL + varint(times.granted_ttl_seconds) if times else b"")
        for lease_id, times in zip(lease_ids, answers, strict=True)
    ]


def _lease_ids(requests: Sequence[bytes]) -> list[int]:
    """Returns the id in each serialized request. Raises DecodeError."""
    request, lease_ids = LeaseKeepAliveRequest(), []  # a new message for each takes twice as long
    for serialized in requests:
        request.ParseFromString(serialized)
        lease_ids.append(request.ID)
    return lease_ids


class _Batch:
    """The renewals of one batch. Their responses may be encoded ahead, for the answers that are likely."""

    def __init__(self, header: bytes, lease_ids: Sequence[int]) -> None:
        self.lease_ids = lease_ids
        self._header = header
        self._answers: LeaseAnswers | None = None
        self._responses: list[bytes] = []

    def responses(self, answers: LeaseAnswers) -> list[bytes]:
        if answers is not self._answers:
            self._responses = renewals(self._header, self.lease_ids, answers)
            self._answers = answers
        return self._responses


class SharedRenewals:
    """Fast path: answers streams without resuming their coroutines, which would take most of the time.

    Only one batch is in progress at a time; requests that arrive meanwhile, on any stream, form the next
    one. Requests stay queued in their stream until they are answered. If they need more than a simple
    renewal, they are left to the stream's coroutine.
    """

    def __init__(self, service: Service, headers: HeaderWriter) -> None:
        self.delayed = DelayedRenewals(service)
        self._service = service
        self._headers = headers
        self._served: dict[StreamCall, InlineFuture[None]] = {}  # resolved to resume the stream's coroutine
        self._ready: dict[StreamCall, None] = {}  # streams on which something has arrived
        self._is_asking = False  # a batch is in progress or scheduled
        self._renewing: InlineTask | None = None  # the last batch
        service.at_each_tick.append(self._tick)

    async def serve(self, call: StreamCall) -> None:
        """Answers a keep-alive stream's renewals in batches that it shares with other streams.

        Returns when the stream's own coroutine has to take over, such as at its end or with authentication
        on.
        """
        if not self._can_share:
            return
        left = self._served[call] = InlineFuture()
        call.on_incoming = partial(self._incoming, call)
        call.on_incoming()
        try:
            await left
        finally:
            call.on_incoming = call.incoming.set
            self._ready.pop(call, None)
            del self._served[call]

    @property
    def _can_share(self) -> bool:
        return bool(self._service.member.raft.leader) and not self._service.authorization.enabled

    def _tick(self) -> None:
        """Cancels the running batch once authentication is on, so that its clients can log in in time."""
        if self._renewing is not None and self._service.authorization.enabled:
            self._renewing.cancel()
            self._renewing = None

    def _incoming(self, call: StreamCall) -> None:
        self._ready[call] = None
        if not self._is_asking:
            self._schedule_batch()

    def _schedule_batch(self) -> None:
        """Schedules the next batch, if needed, after everything that arrives in this event loop iteration."""
        self._is_asking = bool(self._ready)
        if self._is_asking:
            self._service.host.call_later(0, self._ask)

    def _ask(self) -> None:
        ready, self._ready = self._ready, {}
        can_share = self._can_share
        asked: list[tuple[StreamCall, int]] = []  # (stream, end of its requests in `requests`)
        requests: list[bytes] = []
        for call in ready:
            left = self._served.get(call)
            if left is None:
                continue  # the stream has ended
            if not can_share or call.requests_have_ended or call.fault is not None or not call.has_capacity:
                left.resolve(None)
            elif len(requests) >= MAX_BATCH:
                self._ready[call] = None
            elif call.requests:
                requests += islice(call.requests, MAX_BATCH)
                asked.append((call, len(requests)))
        # As in etcd, the header has the revision before the renewal: up to it, the client held the lease.
        header = self._headers.field(self._service.revision)
        try:
            lease_ids = _lease_ids(requests)
        except DecodeError:  # the coroutine of the stream with the malformed request will report it
            for call, _ in asked:
                self._served[call].resolve(None)
            asked = []
        if asked:
            batch = _Batch(header, lease_ids)
            renewing = self._service.renew_leases_at_once(lease_ids, batch.responses)
            self._renewing = InlineTask(renewing, partial(self._answer, asked, batch))
        else:
            self._schedule_batch()

    def _answer(
        self,
        asked: Sequence[tuple[StreamCall, int]],
        batch: _Batch,
        times: LeaseAnswers | None,
        error: BaseException | None,
    ) -> None:
        if times is None or error is not None:  # let the coroutines retry, and report errors that remain
            times = [AWAITS_ENTRY] * len(batch.lease_ids)
        responses = batch.responses(times)
        are_all_renewed = AWAITS_ENTRY not in times
        start = 0
        for call, end in asked:
            left = self._served.get(call)
            if left is None:
                pass  # the stream has ended
            elif are_all_renewed or AWAITS_ENTRY not in times[start:end]:
                try:
                    call.take(end - start)
                    call.send_all_now(responses[start:end])
                except Exception as error:  # noqa: BLE001 (must not affect the other streams)
                    call.end(client_error(call.route.endpoint, error))
                if call.requests:
                    self._ready[call] = None
            else:
                left.resolve(None)
            start = end
        self._schedule_batch()
