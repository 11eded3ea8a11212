"""Presents keep-alive streams as calls, so that `HedgedCalls` can choose among them.

`HedgedCalls` asks a further member when the first is silent, and cancels the other calls when one answers.
It expects each call to have one request and one response, whereas a keep-alive stream carries many renewals.
So here a "call" means: send the renewals that are due on a stream, and wait until any of them is answered.
Unlike a real call, the stream then stays open, and the next call uses it again.

For example, the leases A and B are due, and the member n1 hangs:

1. The first call opens a stream to n1, and sends the renewals of A and B. No answer arrives.
2. `HedgedCalls` begins a second call, which opens a stream to n2 and sends both renewals there too.
3. n2 answers for A, which completes the second call. `HedgedCalls` closes both calls. That cancels the
   stream to n1, but the stream to n2 stays open in `RenewalStreams.kept`.
4. B is still due, so the renewer begins another call, which takes the kept stream. It sends nothing, because
   B's renewal is already waiting on that stream, and completes when n2 answers for B.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

from miniraft.client import messages as pb
from miniraft.client.transport.interfaces import ResumableTransport, RpcFailure
from miniraft.errors import Code, EtcdError

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from miniraft.client.connection import Connection
    from miniraft.client.leases.lease import Lease
    from miniraft.client.transport.interfaces import Metadata, Stream

_CLOSING_SECONDS: Final = 0.2


class RenewalStream:
    """A stream, and the renewals on it that are not answered yet. It is a `PendingCall`."""

    has_begun = True
    received_bytes = 0

    def __init__(self, owner: RenewalStreams, stream: Stream, endpoint: str, token: str) -> None:
        self.stream = stream
        self.endpoint = endpoint
        self.token = token
        self.unanswered: dict[int, tuple[Lease[Any], float]] = {}  # by id, with the time of sending
        self._owner = owner

    async def send(self, lease: Lease[Any], now: float) -> None:
        """Sends a renewal, unless one is unanswered."""
        if lease.id not in self.unanswered:
            self.unanswered[lease.id] = lease, now
            await self.stream.send(pb.LeaseKeepAliveRequest(ID=lease.id).SerializeToString())

    async def receive(self, timeout: float) -> Lease[Any]:
        """Passes the next answer to its lease and returns that lease. Raises RpcFailure, TimeoutError."""
        message = await self.stream.receive(timeout)
        if message is None:
            raise RpcFailure(Code.UNAVAILABLE, "the server ended the stream")
        answer = pb.LeaseKeepAliveResponse.FromString(message)
        if answer.ID not in self.unanswered:
            raise TimeoutError
        lease, sent_at = self.unanswered.pop(answer.ID)
        lease._renewed(sent_at, answer)
        return lease

    async def answer(self, timeout: float) -> bytes:
        """Runs one exchange, and keeps the stream if that succeeds. Raises RpcFailure, TimeoutError."""
        await self._owner.exchange(self, timeout)
        self._owner.kept = self
        return b""

    def close(self) -> None:
        """Cancels the stream, unless it has answered."""
        if self is not self._owner.kept:
            self.stream.cancel()


class RenewalStreams(ResumableTransport):
    """The transport of those calls. `exchange` sends renewals on a stream, and waits for one answer."""

    def __init__(
        self, connection: Connection, exchange: Callable[[RenewalStream, float], Awaitable[None]]
    ) -> None:
        self.exchange = exchange
        self.kept: RenewalStream | None = None  # the stream that answered last, until a call takes it
        self._connection = connection

    def begin(
        self, endpoint: str, path: str, _request: bytes, metadata: Metadata, _timeout: float
    ) -> RenewalStream:
        """Takes the kept stream, or opens one. Raises EtcdError if the client's transport is closed."""
        if kept := self.kept:
            self.kept = None
            return kept
        try:
            stream = self._connection.transport.open(endpoint, path, metadata)
        except RpcFailure as failure:
            raise EtcdError(failure.code, failure.message) from None
        return RenewalStream(self, stream, endpoint, str(dict(metadata).get("token", "")))

    def reconnect(self, endpoint: str) -> None:
        self._connection.reconnect(endpoint)

    async def finish(self) -> None:
        """Lets the member end the kept stream, because etcd counts a cancellation as a failed request."""
        if self.kept:
            with suppress(RpcFailure, TimeoutError):
                await self.kept.stream.finish()
                await self.kept.stream.receive(_CLOSING_SECONDS)
        self.cancel()

    def cancel(self) -> None:
        """Ends the kept stream at once."""
        if self.kept:
            self.kept.stream.cancel()
        self.kept = None
