"""The client's interfaces to the outside world: network, clock and background work.

The rest of the package is written once, as coroutines that use these interfaces. In a `Client` the calling
thread runs them: each `await` blocks until its work is done, and none suspends the coroutine
(`runtime/threads.py`). In an `AsyncClient` they are ordinary coroutines (`runtime/asynchronous.py`). Tests
and the simulator have their own implementations, with a simulated network and clock.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Protocol

from miniraft.client.errors import UnavailableError
from miniraft.common.system import REFUSAL_SECONDS
from miniraft.errors import AuthRevisionOld, Code, original_code

if TYPE_CHECKING:
    from collections.abc import Coroutine

    Metadata = tuple[tuple[str, str | bytes], ...]


CONNECT_TIMEOUT_SECONDS = max(2, REFUSAL_SECONDS)
DIAGNOSIS_INTERVAL_SECONDS = (
    1  # how long a diagnosis of an endpoint is valid, since many calls may fail at once
)
# An unresponsive member is detected within the sum of these two. Servers treat pings that are less than 5 s
# apart as abuse.
PING_INTERVAL_MS = 6000
PING_TIMEOUT_MS = 3000
# Firewalls and load balancers silently drop idle connections, and servers allow no pings on those.
MAX_IDLE_SECONDS = 55
# A stream that is used as a call. Its request must stay open until the answer has come: etcd's gRPC proxy
# drops a renewal whose stream has been closed.
RENEWAL_PATH = "/etcdserverpb.Lease/LeaseKeepAlive"


class RpcFailure(Exception):
    """The failure of a call or stream.

    `sent` is False only if the request certainly did not reach a server. `is_permanent`: connecting to this
    member will fail until somebody changes an address or a certificate.
    """

    def __init__(self, code: Code, message: str, *, sent: bool = True, is_permanent: bool = False) -> None:
        if message == "auth: revision in header is old":  # etcd before 3.4.19 and 3.5.2
            code, message = AuthRevisionOld.code, AuthRevisionOld.message
        super().__init__(message)
        self.code = original_code(code, message)
        self.message = message
        self.sent = sent
        self.is_permanent = is_permanent


class ConnectionFailure(RpcFailure):
    """A failure that no server reported: no connection, a lost connection, or no response in time."""


def closed_failure(*, sent: bool = False) -> RpcFailure:
    """Returns the failure of a request on a closed transport."""
    return RpcFailure(Code.CANCELLED, "the client was closed", sent=sent)


class Stream(Protocol):
    """A stream of messages in both directions."""

    async def send(self, message: bytes) -> None:
        """Sends a message. If the stream has ended, it is discarded, and `receive` raises the reason."""

    async def finish(self) -> None:
        """Closes the sending side of the stream."""

    async def receive(self, timeout: float | None) -> bytes | None:
        """Returns the next message, or None after the last. Raises RpcFailure, TimeoutError.

        After a TimeoutError the stream remains usable, and no message is lost.
        """

    def cancel(self) -> None:
        """Ends the stream, also while another thread or task is waiting for a message."""


class LimitedStream:
    """A stream that can refuse a large message before it is in memory. Not every transport has them."""

    max_message_bytes: int | None = None  # to be set before anything is awaited

    @property
    def received_bytes(self) -> int:
        """How much has arrived, including the beginning of a message."""
        raise NotImplementedError


class Transport(Protocol):
    """Sends encoded requests to a member and receives its responses."""

    async def call(
        self, endpoint: str, path: str, request: bytes, metadata: Metadata, timeout: float
    ) -> bytes:
        """Sends one request and returns the response. Raises RpcFailure.

        `path` is gRPC's, such as `/etcdserverpb.KV/Range`; `timeout` is in seconds.
        """

    def open(self, endpoint: str, path: str, metadata: Metadata) -> Stream:
        """Opens a stream, without waiting for a connection. Raises RpcFailure only after `close`."""

    async def close(self) -> None:
        """Ends every call and stream."""


class PendingCall(Protocol):
    """A unary call whose caller can stop waiting and come back later."""

    @property
    def has_begun(self) -> bool:
        """Whether the server may have received the request."""

    @property
    def received_bytes(self) -> int:
        """How much of the response has arrived."""

    async def answer(self, timeout: float) -> bytes:
        """Returns the response. Raises RpcFailure, and TimeoutError, after which the call goes on."""

    def close(self) -> None:
        """Cancels the call unless it is over. Must be called in any case."""


class PoolingTransport:
    """A transport that keeps connections for later calls."""

    def reconnect(self, endpoint: str) -> None:
        """Makes later calls to an endpoint use a new connection. Calls in progress go on."""


class ResumableTransport(PoolingTransport):
    """A transport whose calls can be waited for in several steps (`PendingCall`). Not all transports can."""

    def begin(
        self, endpoint: str, path: str, request: bytes, metadata: Metadata, timeout: float
    ) -> PendingCall:
        """Creates a unary call, which is sent when its `answer` is first awaited.

        `timeout` is passed to the server as the call's deadline.
        """
        raise NotImplementedError

    async def call(
        self, endpoint: str, path: str, request: bytes, metadata: Metadata, timeout: float
    ) -> bytes:
        """Sends one request and returns the response. Raises RpcFailure."""
        call = self.begin(endpoint, path, request, metadata, timeout)
        try:
            return await call.answer(timeout)
        except TimeoutError:
            raise timeout_failure(call, timeout) from None
        finally:
            call.close()


def timeout_failure(call: PendingCall, timeout: float) -> ConnectionFailure:
    """Returns the failure of a call that was not answered in time."""
    missing = "answer" if call.has_begun else "connection"
    if call.received_bytes:
        missing = "complete answer"
    text = f"no {missing} within {round(timeout, 3):g} s"
    return ConnectionFailure(Code.DEADLINE_EXCEEDED, text, sent=call.has_begun)


class Signal(Protocol):
    """A flag that is set once."""

    def is_set(self) -> bool:
        """Returns whether the flag is set."""

    def set(self) -> None:
        """Sets the flag and wakes everything that waits for it."""

    async def wait(self, timeout: float | None) -> bool:
        """Waits for the flag, at most `timeout` seconds; returns whether it is set."""


class NoThreadError(UnavailableError, RuntimeError):
    """The program cannot start a thread: it has reached a limit, or is ending.

    Whatever retries when no member answers retries then too. Python itself raises a RuntimeError.
    """


class Runtime(Protocol):
    """Time, randomness and background work."""

    blocking: bool  # whether `run` returns results, not coroutines

    def run(self, work: Coroutine[Any, Any, Any]) -> Any:
        """Returns the result of a coroutine if `blocking`, otherwise the coroutine, to be awaited."""

    def start(self, work: Coroutine[Any, Any, None], name: str) -> None:
        """Runs a coroutine in the background. If it raises NoThreadError, it has closed the coroutine."""

    def now(self) -> float:
        """Returns a monotonic time in seconds, which includes the time the machine is suspended."""

    def random(self) -> float:
        """Returns a random number from 0 up to, not including, 1."""

    def event(self) -> Signal:
        """Returns a new flag, not yet set, that this runtime's threads or tasks can wait for."""
