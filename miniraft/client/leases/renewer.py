"""Renews all leases of a client over one long-lived keep-alive stream.

The stream stays open because an etcd that is shutting down serves only its open streams, for seconds, and
because a load balancer would sooner or later send a new one to a member that hangs.

Silence opens a further stream on another connection, and the first to answer is kept. With a TTL of 12 s, a
renewal is sent after 4 s and again every second: a hung member costs one second, and a cluster that needs
three for every answer still renews the lease, on the first stream.
"""

from __future__ import annotations

import math
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

from miniraft.client import messages as pb
from miniraft.client.errors import PermissionDeniedError, UnavailableError
from miniraft.client.leases.states import Occurrence
from miniraft.client.leases.upkeep import STREAM_DELAY_SECONDS, TIMER_SLACK_SECONDS, Upkeep, is_due
from miniraft.client.retry import MAX_ATTEMPTS_AT_ONCE
from miniraft.client.rpcs import LEASE_KEEP_ALIVE, MEMBER_LIST
from miniraft.client.runtime.short_timeouts import BackgroundRequest
from miniraft.client.transport.interfaces import MAX_IDLE_SECONDS, RpcFailure
from miniraft.errors import Code, EtcdError

if TYPE_CHECKING:
    from miniraft.client.connection import Connection
    from miniraft.client.leases.lease import Lease
    from miniraft.client.retry import Retry
    from miniraft.client.transport.interfaces import Stream

_POLL_SECONDS: Final = 0.05  # while answers are outstanding: one thread reads all streams in turn
_CLOSING_SECONDS: Final = 0.2
_MAX_UNANSWERED: Final = 128  # on one stream: a period counts from the sending, not from the answer


class _KeepAliveStream:
    """A stream, and the renewals on it that are not answered yet."""

    def __init__(self, stream: Stream, endpoint: str, token: str) -> None:
        self.stream = stream
        self.endpoint = endpoint
        self.token = token
        self.unanswered: dict[int, tuple[Lease[Any], float]] = {}  # by id, with the time of sending

    async def send(self, lease: Lease[Any], now: float) -> None:
        if lease.id not in self.unanswered:
            self.unanswered[lease.id] = lease, now
            await self.stream.send(pb.LeaseKeepAliveRequest(ID=lease.id).SerializeToString())

    async def receive(self, timeout: float) -> Lease[Any] | None:
        """Passes the next answer to its lease and returns that lease, or None. Raises RpcFailure."""
        try:
            message = await self.stream.receive(timeout)
        except TimeoutError:
            return None
        if message is None:
            raise RpcFailure(Code.UNAVAILABLE, "the server ended the stream")
        answer = pb.LeaseKeepAliveResponse.FromString(message)
        if answer.ID not in self.unanswered:
            return None
        lease, sent_at = self.unanswered.pop(answer.ID)
        lease._renewed(sent_at, answer)
        return lease


class Renewer(Upkeep["Lease[Any]"]):
    """The worker that renews leases."""

    name = "lease renewals"

    def __init__(self, connection: Connection) -> None:
        super().__init__(connection)
        self._streams: list[_KeepAliveStream] = []  # oldest first; several only while none answers
        self._reset()

    def _reset(self) -> None:
        self._keep_only(None)
        self.trouble = ""
        self._due: dict[Lease[Any], None] = {}  # the most urgent first
        self._retry: Retry | None = None
        self._needs_stream = False  # another one, besides those that are silent
        self._silent_since = 0.0
        self._is_new = True
        self._max_unanswered = _MAX_UNANSWERED
        self._members: BackgroundRequest[pb.MemberListResponse] | None = None

    def keep_alive(self, lease: Lease[Any]) -> None:
        """Renews a lease from now on, until it ends."""
        self.add(lease, self._renewal_time(lease))

    def discard(self, item: Lease[Any]) -> bool:
        was_there = super().discard(item)
        if item in self._due:
            self.wake()
        return was_there

    async def _serve(self) -> None:
        now = self._connection.runtime.now
        try:
            self._plan()
            while self.items:
                if self._due:
                    await self._renew()
                else:
                    if self._wake_at - now() > MAX_IDLE_SECONDS or self._is_behind_grpc_proxy:
                        await self._close_stream()
                    await self._sleep(self._wake_at)
                if not self._due or self._woken.is_set() or now() >= self._wake_at:
                    self._plan()
            await self._close_stream()
        finally:
            self._reset()

    def _renewal_time(self, lease: Lease[Any]) -> float:
        """The first renewal comes early, to open the stream before a shutdown can prevent that."""
        period = lease._renewed_period
        if self._is_new and period.renew_at - period.sent_at <= MAX_IDLE_SECONDS:
            return period.sent_at + STREAM_DELAY_SECONDS
        return period.renew_at

    def _plan(self) -> None:
        """Finds the leases that are due, and when to look again."""
        leases = sorted(self._look(), key=lambda lease: lease._renewed_period.ends_at)
        now = self._connection.runtime.now()
        if not self._due:
            self._silent_since = now
            self._max_unanswered = _MAX_UNANSWERED
        urgent = {lease for lease in leases if now + TIMER_SLACK_SECONDS >= self._renewal_time(lease)}
        if urgent or self._due:
            self._due = {
                lease: None for lease in leases if lease in urgent or is_due(lease._renewed_period, now)
            }
        self._wake_at = min(map(self._next_look_at, leases), default=math.inf)

    def _next_look_at(self, lease: Lease[Any]) -> float:
        """A lease that is being renewed needs another look only when it expires."""
        return lease._valid_period.ends_at if lease in self._due else self._renewal_time(lease)

    async def _renew(self) -> None:
        """Sends what is due, and waits a moment for an answer."""
        try:
            if self._needs_stream or not self._streams:
                await self._open_stream()
            await self._send_due()
            await self._receive()
        except UnavailableError as error:  # of a login
            self.trouble = str(error)
        except (EtcdError, RpcFailure) as error:  # it is permanent, or the transport is closed
            self._connection.check_open()
            for lease in self._due:
                lease._end(Occurrence.RENEWAL_END, str(error))
            self._due.clear()

    async def _open_stream(self) -> None:
        if len(self._streams) == MAX_ATTEMPTS_AT_ONCE:
            self._streams.pop(1).stream.cancel()  # if all members are slow, the oldest is answered first
        self._streams.append(_KeepAliveStream(*await self._connection.open(LEASE_KEEP_ALIVE)))
        self._needs_stream = False
        self._silent_since = self._connection.runtime.now()

    async def _send_due(self) -> None:
        stream = self._streams[-1]
        if len(stream.unanswered) <= self._max_unanswered // 2:
            now = self._connection.runtime.now()
            for lease in self._due:
                if len(stream.unanswered) == self._max_unanswered:
                    break
                await stream.send(lease, now)

    async def _receive(self) -> None:
        connection, newest = self._connection, self._streams[-1]
        for stream in self._streams.copy():
            try:
                lease = await stream.receive(_POLL_SECONDS if stream is newest else 0.0)
            except RpcFailure as failure:
                self._streams.remove(stream)
                stream.stream.cancel()
                if stream is newest:
                    await self._recover(stream, failure)
                return
            if lease is not None:
                self._answered(stream, lease)
                return
        if connection.runtime.now() >= self._silent_since + connection.patience:
            connection.reconnect(newest.endpoint)
            text = f"no answer within {connection.patience:.2g} s"
            await self._recover(newest, RpcFailure(Code.DEADLINE_EXCEEDED, text))

    def _answered(self, stream: _KeepAliveStream, lease: Lease[Any]) -> None:
        connection = self._connection
        if self._retry is not None:
            connection.endpoints.prefer(stream.endpoint)
        if self._members is None or isinstance(self._members.error, UnavailableError):
            asking = connection.call(MEMBER_LIST, pb.MemberListRequest())
            self._members = BackgroundRequest(connection, asking, "member list")
        self._keep_only(stream)
        self._due.pop(lease, None)
        self._wake_at = min(self._wake_at, lease._renewed_period.renew_at)
        self._silent_since = connection.runtime.now()
        self._needs_stream = self._is_new = False
        self._retry = None
        self.trouble = ""

    async def _recover(self, stream: _KeepAliveStream, failure: RpcFailure) -> None:
        self.trouble = f"{stream.endpoint}: {failure.message}"
        self._needs_stream = True
        self._retry = self._retry or self._connection.retry(math.inf, repeatable=True)
        try:
            await self._connection.recover(self._retry, failure, stream.endpoint, stream.token)
        except PermissionDeniedError as error:
            # One lease has a key that the user may not write. Renewing one at a time shows which.
            self._max_unanswered = 1
            self.trouble = ""
            if len(stream.unanswered) == 1:
                [(lease, _)] = stream.unanswered.values()
                lease._end(Occurrence.RENEWAL_END, str(error))

    @property
    def _is_behind_grpc_proxy(self) -> bool:
        """Whether etcd's gRPC proxy answers, which lists members without a cluster id.

        While a stream is open, it renews the leases on its own schedule, and delays our answers until then.
        """
        listed = self._members.result if self._members else None
        return listed is not None and not listed.header.cluster_id

    async def _close_stream(self) -> None:
        """Lets the member end the stream, because etcd counts a cancellation as a failed request."""
        if self._streams:
            with suppress(RpcFailure, TimeoutError):
                await self._streams[0].stream.finish()
                await self._streams[0].stream.receive(_CLOSING_SECONDS)
        self._keep_only(None)

    def _keep_only(self, kept: _KeepAliveStream | None) -> None:
        for stream in self._streams:
            if stream is not kept:
                stream.stream.cancel()
        self._streams = [kept] if kept else []
