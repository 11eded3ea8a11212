"""One watch stream for the keys of all locks that a client holds. It reports a deletion at once.

In a cluster of one member, it also proves that the keys exist. That keeps the locks while etcd shuts down and
refuses reads. If a probe that was sent at time T is answered with revision 40, and a progress notification
then reaches 40 without a deletion, the keys existed at T. One of several members proves nothing in this way,
because it may be behind.
"""

from __future__ import annotations

from collections import deque
from contextlib import suppress
from typing import TYPE_CHECKING, NamedTuple

from miniraft.client import messages as pb
from miniraft.client.errors import UnavailableError
from miniraft.client.leases.states import Occurrence
from miniraft.client.rpcs import MEMBER_LIST, WATCH
from miniraft.client.runtime.short_timeouts import BackgroundRequest
from miniraft.client.transport.interfaces import RpcFailure
from miniraft.client.watches.continuity import reports_progress
from miniraft.client.watches.liveness import PROBE_INTERVAL_SECONDS, PROBE_TIMEOUT_SECONDS, probe
from miniraft.errors import EtcdError

if TYPE_CHECKING:
    from collections.abc import Callable

    from miniraft.client.connection import Connection
    from miniraft.client.leases.ticket import Ticket
    from miniraft.client.transport.interfaces import Stream


class _Proof(NamedTuple):
    """The keys of `tickets` existed at `asked_at`, unless they were deleted up to `revision`."""

    asked_at: float
    revision: int
    tickets: list[Ticket]


class KeyWatcher:
    """One stream, with a thread or task that reads it. It does not resume: any failure calls `on_failure`."""

    def __init__(self, connection: Connection, on_failure: Callable[[], None]) -> None:
        self.is_over = False
        self.has_answered_probe = False
        self._connection = connection
        self._on_failure = on_failure
        self._stream: Stream | None = None
        self._endpoint = ""
        self._requested: set[Ticket] = set()
        self._unconfirmed: deque[Ticket] = deque()  # the member confirms them in order
        self._watched: dict[int, Ticket] = {}  # by watch id
        self._interval_seconds = PROBE_INTERVAL_SECONDS
        self._probed_at = connection.runtime.now()
        self._is_probing = False
        self._proof: _Proof | None = None
        self._sole_member_id: int | None = None
        self._survey: BackgroundRequest[None] | None = None

    async def update(self, held: list[Ticket]) -> None:
        """Watches the keys of these tickets, and no others."""
        self._interval_seconds = min([PROBE_INTERVAL_SECONDS, *(ticket.ttl / 4 for ticket in held)])
        try:
            stream = self._stream or await self._open()
        except (EtcdError, RpcFailure):
            self._fail()
            return
        ended = self._requested.difference(held)
        for watch_id, ticket in self._watched.copy().items():
            if ticket in ended:
                del self._watched[watch_id]
                self._requested.discard(ticket)
                await stream.send(pb.WatchRequest(cancel_request={"watch_id": watch_id}).SerializeToString())
        for ticket in held:
            if ticket not in self._requested:
                self._requested.add(ticket)
                self._unconfirmed.append(ticket)
                # Not the next revision: etcd reports no progress while a watch starts in the future.
                create = pb.WatchCreateRequest(
                    key=ticket.key, start_revision=ticket.proof_revision, filters=["NOPUT"]
                )
                await stream.send(pb.WatchRequest(create_request=create).SerializeToString())

    def close(self) -> None:
        """Ends the stream and its reader."""
        self.is_over = True
        if self._stream is not None:
            self._stream.cancel()

    def _fail(self) -> None:
        if not self.is_over:
            self.close()
            self._on_failure()

    async def _open(self) -> Stream:
        self._stream, self._endpoint, _ = await self._connection.open(WATCH)
        self._connection.runtime.start(self._read(self._stream), "lock watch")
        return self._stream

    async def _read(self, stream: Stream) -> None:
        try:
            self._start_survey()
            with suppress(RpcFailure, EtcdError, TimeoutError):
                while not self.is_over and (message := await self._receive(stream)) is not None:
                    await self._accept(stream, pb.WatchResponse.FromString(message))
        finally:
            self._fail()

    async def _receive(self, stream: Stream) -> bytes | None:
        """Returns the next message. Raises TimeoutError if a probe is followed by silence."""
        now = self._connection.runtime.now
        if not self._is_probing:
            with suppress(TimeoutError):
                return await stream.receive(max(self._probed_at + self._interval_seconds - now(), 0.0))
            self._is_probing = True
            self._probed_at = now()
            await stream.send(probe(b""))
        return await stream.receive(PROBE_TIMEOUT_SECONDS)

    async def _accept(self, stream: Stream, response: pb.WatchResponse) -> None:
        if response.created and response.canceled:
            await self._accept_refusal(stream, response.header)
        elif response.created:
            ticket = self._unconfirmed.popleft()
            self._watched[response.watch_id] = ticket
        elif watched := self._watched.get(response.watch_id):
            if any(event.kv.key == watched.key for event in response.events):
                watched._end(Occurrence.KEY_DELETION)
            elif response.canceled:
                self._fail()
        elif response.watch_id == -1 and self._proof and response.header.revision >= self._proof.revision:
            for ticket in self._proof.tickets:
                ticket.seen(self._proof.asked_at, response.header.revision)

    async def _accept_refusal(self, stream: Stream, header: pb.ResponseHeader) -> None:
        """Takes the answer to a probe, or the refusal of a watch, for example because the token expired.

        They look alike. If a watch's refusal is taken for the probe's, the probe's own ends the stream.
        """
        if not self._is_probing:
            self._fail()
            return
        self._is_probing = False
        self.has_answered_probe = True
        if header.member_id == self._sole_member_id and not self._unconfirmed:
            self._proof = _Proof(self._probed_at, header.revision, list(self._watched.copy().values()))
            await stream.send(pb.WatchRequest(progress_request={}).SerializeToString())
            self._start_survey()
        elif self._survey is not None and isinstance(self._survey.error, UnavailableError):
            self._start_survey()

    def _start_survey(self) -> None:
        if self._survey is None or self._survey.done.is_set():
            self._survey = BackgroundRequest(self._connection, self._find_sole_member(), "member list")

    async def _find_sole_member(self) -> None:
        """Finds out whether the cluster has only one voter, whose progress notifications are reliable."""
        listed = await self._connection.call(MEMBER_LIST, pb.MemberListRequest(linearizable=True))
        voters = [member.ID for member in listed.members if not member.isLearner]
        if len(voters) != 1 or not listed.header.cluster_id:
            self._sole_member_id = None
        elif self._sole_member_id is None and await reports_progress(self._connection, self._endpoint):
            self._sole_member_id = voters[0]
