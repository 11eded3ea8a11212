"""One request and its response, independent of the HTTP version."""

from __future__ import annotations

from abc import ABC, abstractmethod
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol

if TYPE_CHECKING:
    from collections.abc import Sequence

Headers = tuple[tuple[bytes, bytes], ...]  # names in lower case


def percent_decode(value: bytes) -> bytes:
    """Decodes percent-encoded bytes such as `%76` (RFC 3986, 2.1)."""
    if b"%" not in value:
        return value
    from urllib.parse import unquote_to_bytes  # slow to import and rarely needed

    return unquote_to_bytes(value)


class RemoteAddress(NamedTuple):
    """The remote end of a connection."""

    host: str  # an IP address; empty on a Unix socket
    port: int
    is_secure: bool  # TLS
    certificate: bytes | None = None  # DER; verified by the TLS library
    local_host: str = ""  # the IP address of this end


class RequestHead:
    """The method, target and headers of a request.

    Requests with equal headers on one connection share one object. The application can therefore cache the
    result of its routing in `route`.
    """

    __slots__ = ("authority", "headers", "method", "path", "query", "route", "scheme")

    def __init__(
        self,
        method: bytes,
        target: bytes,
        scheme: bytes = b"http",
        authority: bytes = b"",
        headers: Headers = (),
    ) -> None:
        """Splits `target` (from the request line, or `:path`) into the decoded path and the query."""
        path, _, query = target.partition(b"?")
        self.method = method
        self.path = percent_decode(path).decode("utf-8", "replace")
        self.query = query.decode("latin-1")
        self.scheme = scheme
        self.authority = authority  # `:authority`, or the Host header
        self.headers = headers  # without grpc-timeout, which differs from call to call
        self.route: Any = None

    def header(self, name: bytes) -> bytes | None:
        """Returns the first header with this lower-case name, or None."""
        for key, value in self.headers:
            if key == name:
                return value
        return None


class Receiver(Protocol):
    """The application's callbacks for one exchange.

    They run only while the driver is calling the connection, never during a call to the exchange.
    """

    def body_received(self, data: bytes, *, ended: bool) -> None:
        """Part of the request's body arrived. The last part may be empty."""

    def capacity_available(self) -> None:
        """The output was sent: `Exchange.has_capacity` has changed from false to true."""

    def client_gone(self) -> None:
        """The client cancelled the request or disconnected: no more data can be sent, no callback follows.

        An HTTP/1 client that has only closed its sending side is treated as disconnected, as in etcd,
        because the two cannot be told apart.
        """


class Exchange(ABC):
    """A received request, and the methods to respond to it.

    The connection calls `receiver` until the response has ended or `client_gone` was called. Later writes
    are silently discarded, so the application does not have to check before it writes.
    """

    __slots__ = ("caller", "head", "receiver", "timeout")

    caller: RemoteAddress
    head: RequestHead
    timeout: bytes | None  # the value of grpc-timeout
    receiver: Receiver  # set by the application before it returns from the request callback

    @abstractmethod
    def start(self, status: int, headers: Sequence[tuple[bytes, bytes]]) -> None:
        """Sends status and headers; `write` and `end` follow."""

    @abstractmethod
    def write(self, *pieces: bytes) -> None:
        """Sends `pieces` as one part of the body. Data that cannot be sent yet is queued without a copy."""

    @abstractmethod
    def end(self) -> None:
        """Ends the response."""

    @abstractmethod
    def respond(self, status: int, headers: Sequence[tuple[bytes, bytes]], body: bytes = b"") -> None:
        """Sends a complete response, with its content-length."""

    @property
    @abstractmethod
    def has_capacity(self) -> bool:
        """Whether the output buffer has free space. Writers of large bodies wait while it is full."""

    @property
    @abstractmethod
    def unsent_bytes(self) -> int:
        """How much of the response is still queued, also after `end`."""

    @abstractmethod
    def abort(self) -> None:
        """Discards what is queued, also after `end`. The client sees that the response is incomplete."""

    def meter(self) -> None:  # noqa: B027 (only HTTP/2 has such a limit)
        """Exempts the response from the connection's memory limit, because the application limits it.

        Call it before responding.
        """

    @abstractmethod
    def consumed(self, size_bytes: int) -> None:
        """Reports that this much of the body was processed, so that the client may send as much again."""

    def expect_one_message(self) -> None:  # noqa: B027 (most have nothing to do)
        """Declares that the request is a single message, so that a timeout applies to its body.

        On a WebSocket, whose body has no end, the first message is then the whole request.
        """


class ServerConnection(Protocol):
    """The interface between an accepted connection and the driver of its socket.

    The properties may change during `receive` and `take_output`. If they change at another time, the
    connection notifies the driver with the same callback as for new output.
    """

    def receive(self, data: bytes) -> None:
        """Processes received bytes; `b""` means that the client has closed its sending side.

        Invalid input never raises an exception.
        """

    def take_output(self) -> bytes:
        """Returns the bytes to write now, possibly none."""

    @property
    def is_over(self) -> bool:
        """Whether to close the socket once the output is written."""

    @property
    def wants_input(self) -> bool:
        """Whether to read from the socket. While this is false, TCP flow control holds the client back."""

    latest_path: str  # of the latest request

    def writing_paused(self) -> None:
        """The socket's send buffer is full: bodies stay queued, and the output is bounded."""

    def writing_resumed(self) -> None:
        """The socket accepts data again."""

    def lost(self) -> None:
        """The socket was closed: notifies all open exchanges."""

    def drain(self) -> None:
        """Accepts no further requests; sets `is_over` once the pending ones are answered."""

    def advance(self, now_ms: int) -> None:
        """Tells the connection the current monotonic time, so that it sends due pings and times out."""
