"""The transport of a `Client`: gRPC over plain sockets, with this project's own HTTP/2.

It needs no background threads, because the thread that waits for a response reads the socket itself. So a
connection carries one call at a time. Later calls reuse it; concurrent calls have a connection each.
"""

from __future__ import annotations

import math
import os
import socket
import threading
from collections import deque
from contextlib import suppress
from typing import TYPE_CHECKING, Final
from weakref import WeakSet

from miniraft.client.certificates import secure
from miniraft.client.endpoints import connect
from miniraft.client.threads import clock
from miniraft.client.transport import (
    CONNECT_TIMEOUT_SECONDS,
    DIAGNOSIS_INTERVAL_SECONDS,
    PING_INTERVAL_MS,
    PING_TIMEOUT_MS,
    ConnectionFailure,
    RpcFailure,
)
from miniraft.errors import Code
from miniraft.http.exchange import Caller
from miniraft.http.grpc import GrpcClientCall
from miniraft.http.http2.client import Http2Client
from miniraft.http.http2.connection import Http2Settings
from miniraft.http.http2.frames import DEFAULT_WINDOW_BYTES, MAX_WINDOW_BYTES, ErrorCode
from miniraft.system import wait_for_socket

if TYPE_CHECKING:
    import ssl

    from miniraft.client.certificates import TlsFiles
    from miniraft.client.diagnosis import Diagnosis
    from miniraft.client.transport import Metadata, Stream
    from miniraft.http.grpc import GrpcStatus

SETTINGS = Http2Settings(ping_interval_ms=PING_INTERVAL_MS, ping_timeout_ms=PING_TIMEOUT_MS)
_MAX_MESSAGE_BYTES: Final = MAX_WINDOW_BYTES - DEFAULT_WINDOW_BYTES - 1  # a range response may be large
_FIRST_ATTEMPT_SHARE: Final = 0.25  # of the connect timeout
_READ_BYTES: Final = 256 * 1024
_MIN_STEP_TIMEOUT_SECONDS: Final = 0.1  # for a step that starts when the connect timeout is nearly over


class SocketGrpc:
    """Transport over plain sockets."""

    def __init__(
        self,
        tls: TlsFiles[ssl.SSLContext],
        connect_timeout: float = CONNECT_TIMEOUT_SECONDS,
        *,
        first_attempt_share: float = _FIRST_ATTEMPT_SHARE,
        with_diagnosis: bool = False,
        settings: Http2Settings = SETTINGS,
    ) -> None:
        """The first attempt to connect to an endpoint has a share of the timeout, to leave time for others.

        `with_diagnosis`: whether to look for the cause when a member accepts a connection and then closes it.
        """
        self._tls = tls
        self._with_diagnosis = with_diagnosis
        self._settings = settings
        self._diagnoses: dict[str, tuple[float, Diagnosis | None]] = {}  # by endpoint, with its expiry time
        self._connect_timeout = connect_timeout
        self._first_attempt_share = first_attempt_share
        self._slow: set[str] = set()  # endpoints whose first attempt to connect timed out
        # Keyed by process too, since after a fork both processes would write to the same connection.
        self._idle: dict[tuple[int, str, ssl.SSLContext | None], list[_Link]] = {}
        self._busy: WeakSet[_Link] = WeakSet()
        self._closed = False

    async def call(
        self, endpoint: str, path: str, request: bytes, metadata: Metadata, timeout: float
    ) -> bytes:
        """Sends one request and returns the response. Raises RpcFailure."""
        deadline = clock() + timeout
        link = self._acquire(endpoint, timeout)
        if timeout > 0 and clock() >= deadline:  # the next call can use the connection
            self.release(link)
            raise ConnectionFailure(Code.DEADLINE_EXCEEDED, f"no connection within {timeout:g} s", sent=False)
        stream = _Stream(self, link, path, metadata, timeout)
        try:
            stream.send_request(request)
            answer = await stream.receive(deadline - clock())
            if answer is None or await stream.receive(deadline - clock()) is not None:
                raise RpcFailure(Code.INTERNAL, "a call was not answered by exactly one message")
        except TimeoutError:
            raise ConnectionFailure(Code.DEADLINE_EXCEEDED, f"no answer within {timeout:g} s") from None
        finally:
            stream.cancel()
        return answer

    def open(self, endpoint: str, path: str, metadata: Metadata) -> Stream:
        """Opens a stream."""
        try:
            link = self._acquire(endpoint, math.inf)
        except ConnectionFailure as failure:
            return _FailedStream(failure)
        return _Stream(self, link, path, metadata, math.inf)

    async def close(self) -> None:
        """Ends every call and stream."""
        self._closed = True
        for link in (*self._busy, *(link for links in self._idle.values() for link in links)):
            link.close()

    def _acquire(self, endpoint: str, timeout: float) -> _Link:
        """Returns a connection that no call is using. Raises RpcFailure with `sent=False`."""
        if self._closed:
            raise RpcFailure(Code.CANCELLED, "the client was closed", sent=False)
        context = self._tls.to(endpoint)
        idle = self._idle.setdefault((os.getpid(), endpoint, context), [])
        share = 1 if endpoint in self._slow else self._first_attempt_share
        limit = min(timeout, self._connect_timeout * share)
        latest = clock() + timeout
        connection = None
        try:
            link = _usable(idle)
            if link is None:
                connection = connect(endpoint, limit)
                # The limit is not for the name lookup: with a slow one, no attempt would ever succeed.
                deadline = min(clock() + limit, max(latest, clock() + _MIN_STEP_TIMEOUT_SECONDS))
                link = _Link(connection, endpoint, context, deadline, idle, self._settings)
        except TimeoutError:
            self._slow.add(endpoint)
            text = f"no connection within {limit:g} s"
            raise ConnectionFailure(Code.DEADLINE_EXCEEDED, text, sent=False) from None
        except OSError as error:
            text = error.strerror or str(error)
            is_permanent = False
            if connection is not None and (diagnosis := self._diagnose(endpoint, deadline)):
                text, is_permanent = diagnosis
            failure = ConnectionFailure(Code.UNAVAILABLE, text, sent=False, is_permanent=is_permanent)
            raise failure from None
        self._busy.add(link)
        return link

    def _diagnose(self, endpoint: str, deadline: float) -> Diagnosis | None:
        """Returns why a member accepted a connection and closed it, or None if that is not known."""
        if not self._with_diagnosis:
            return None
        until, diagnosis = self._diagnoses.get(endpoint, (-math.inf, None))
        if clock() >= until:
            from miniraft.client.diagnosis import diagnose

            diagnosis = diagnose(
                endpoint, self._tls.files, max(deadline - clock(), _MIN_STEP_TIMEOUT_SECONDS)
            )
            self._diagnoses[endpoint] = clock() + DIAGNOSIS_INTERVAL_SECONDS, diagnosis
        return diagnosis

    def release(self, link: _Link) -> None:
        """Makes the connection of a call that has ended available to others."""
        self._busy.discard(link)
        if self._closed or not link.http.can_open_stream:
            link.close()
        else:
            link.idle.append(link)


def _usable(idle: list[_Link]) -> _Link | None:
    """Removes and returns an idle connection that the server has not closed, or None."""
    while True:
        try:
            link = idle.pop()
        except IndexError:
            return None
        link.run_once(0)
        if link.http.can_open_stream:
            return link
        link.close()


class _Stream:
    """A call. Any thread may send or cancel; only one at a time may receive."""

    def __init__(
        self, transport: SocketGrpc, link: _Link, path: str, metadata: Metadata, timeout: float
    ) -> None:
        self._transport = transport
        self._link: _Link | None = link  # None once the call has ended
        self._failure: RpcFailure | None = None
        headers = tuple((name.encode(), _to_bytes(value)) for name, value in metadata)
        timeout_ms = None if timeout == math.inf else max(int(timeout * 1000), 1)
        self._call = _Call(link.http, path, timeout_ms, headers)

    def send_request(self, request: bytes) -> None:
        """Queues the only message of a unary call. The first `receive` sends it."""
        self._call.send_message(request)
        self._call.end_requests()

    async def send(self, message: bytes) -> None:
        link = self._link
        if link is not None:
            with link.lock:
                self._call.send_message(message)
                link.write()

    async def finish(self) -> None:
        link = self._link
        if link is not None:
            with link.lock:
                self._call.end_requests()
                link.write()

    async def receive(self, timeout: float | None) -> bytes | None:
        deadline = math.inf if timeout is None else clock() + timeout
        link = self._link
        while link is not None and not self._call.messages and self._call.status is None:
            left = deadline - clock()
            link.run_once(max(left, 0))
            if left <= 0 and not self._call.messages and self._call.status is None:
                raise TimeoutError
        if self._failure is not None:
            if timeout is not None and timeout <= 0:  # without time left, the timeout takes precedence
                raise TimeoutError
            raise self._failure
        if self._call.messages:
            return self._call.messages.popleft()
        self._end()
        return None

    def _end(self) -> None:
        """Releases the connection. Raises RpcFailure unless the call succeeded."""
        link, self._link = self._link, None
        status = self._call.status
        if link is None or status is None:
            self._failure = RpcFailure(Code.CANCELLED, "the stream was closed")
            raise self._failure
        self._transport.release(link)
        if status.code:
            kind = ConnectionFailure if self._call.was_lost else RpcFailure
            self._failure = kind(status.code, status.message, sent=not self._call.was_refused)
            raise self._failure

    def cancel(self) -> None:
        link, self._link = self._link, None
        if link is not None:
            link.close()


class _FailedStream:
    """A stream to a member that could not be reached: `receive` raises the failure."""

    def __init__(self, failure: ConnectionFailure) -> None:
        self._failure = failure

    async def send(self, message: bytes) -> None: ...

    async def finish(self) -> None: ...

    async def receive(self, timeout: float | None) -> bytes | None:
        if timeout is not None and timeout <= 0:  # without time left, the timeout takes precedence
            raise TimeoutError
        raise self._failure

    def cancel(self) -> None: ...


class _Call(GrpcClientCall):
    """A call that keeps received messages until `receive` takes them."""

    was_lost = False  # because the connection was lost
    was_refused = False  # the server did not process the request

    def __init__(
        self, http: Http2Client, path: str, timeout_ms: int | None, headers: tuple[tuple[bytes, bytes], ...]
    ) -> None:
        super().__init__(http, path, timeout_ms, headers)
        self.messages: deque[bytes] = deque()

    def data_received(self, data: bytes, ended: bool) -> None:
        super().data_received(data, ended)
        self.consumed(len(data))  # the socket is read only on demand, which limits the server

    def message_received(self, message: bytes) -> None:
        self.messages.append(message)

    def call_ended(self, status: GrpcStatus) -> None:
        """Does nothing, because `receive` checks the status."""

    def closed(self, code: int | None, text: str) -> None:
        self.was_lost = code is None
        self.was_refused = code == ErrorCode.REFUSED_STREAM
        super().closed(code, text)


class _Link:
    """A connection to a member."""

    def __init__(
        self,
        connection: socket.socket,
        endpoint: str,
        context: ssl.SSLContext | None,
        deadline: float,
        idle: list[_Link],
        settings: Http2Settings,
    ) -> None:
        """Waits for the server's first data, so that requests are sent only to a working server.

        Raises OSError, which includes TimeoutError. `idle` is the list it belongs to while no call uses it.
        """
        self.idle = idle
        self._longest_wait_ms = settings.ping_timeout_ms / 4
        self._process_id = os.getpid()
        self.lock = threading.Lock()  # for the attributes below; not held while waiting for the socket
        timeout = max(deadline - clock(), _MIN_STEP_TIMEOUT_SECONDS)
        self._socket = connection if context is None else secure(connection, endpoint, context, timeout)
        self._would_block: tuple[type[OSError], ...] = (BlockingIOError,)
        if context is not None:
            import ssl

            self._would_block = (ssl.SSLWantReadError, ssl.SSLWantWriteError)
        self._socket.setblocking(False)
        self._unwritten = b""
        self._received = self._closed = self._waiting = False
        self._error = "it does not speak gRPC"
        authority = endpoint.partition("://")[2] if endpoint.startswith("http") else "localhost"
        server = Caller("", 0, is_secure=context is not None)
        self.http = Http2Client(lambda _: None, server, settings, _MAX_MESSAGE_BYTES, authority)
        try:
            self._wait_for_server(deadline)
        except BaseException:
            self.close()
            raise

    def _wait_for_server(self, deadline: float) -> None:
        while not self._received:
            left = deadline - clock()
            if left <= 0:
                raise TimeoutError
            self.run_once(left)
        if self.http.is_over:
            raise ConnectionError(self._error)

    def run_once(self, timeout: float) -> None:
        """Writes pending output, then waits for input, at most `timeout` seconds, and reads it.

        May return earlier without input.
        """
        with self.lock:
            if self._closed:
                return
            self.write()
            self._waiting = True
        try:
            self._wait(timeout)
        finally:
            with self.lock:
                self._waiting = False
                self._read()

    def _wait(self, timeout: float) -> None:
        """Waits until the socket is ready, or until it is time to check for an unresponsive member."""
        if getattr(self._socket, "pending", int)():  # already decrypted: poll() does not report it
            return
        wait_for_socket(
            self._socket, min(timeout, self._longest_wait_ms / 1000), or_writable=bool(self._unwritten)
        )

    def _read(self) -> None:
        if self._closed:  # by another thread, during the wait
            self._socket.close()
            return
        self._receive()
        self.http.advance(int(clock() * 1000))
        self.write()

    def _receive(self) -> None:
        try:
            data = self._socket.recv(_READ_BYTES)
        except self._would_block:
            return
        except OSError as error:
            self._error = error.strerror or str(error)
            self.http.end(self._error)
        else:
            self._error = self._error if data else "it closed the connection"
            self.http.receive(data)
        self._received = True

    def write(self) -> None:
        """Writes as much as the socket takes. The caller holds the lock."""
        while not self._closed:
            self._unwritten = self._unwritten or self.http.take_output()
            if not self._unwritten:
                return
            try:
                sent_bytes = self._socket.send(self._unwritten)
            except self._would_block:
                return
            except OSError:  # reading returns what the server still sent, and the error
                sent_bytes = len(self._unwritten)
            self._unwritten = self._unwritten[sent_bytes:]

    def close(self) -> None:
        """Closes the connection, even while another thread is waiting for input."""
        if self._process_id != os.getpid():  # after a fork, the connection belongs to the parent
            return
        with self.lock:
            if not self._closed:
                self._closed = True
                self.http.end("the client was closed")
                if self._waiting:
                    with suppress(OSError):  # reset by the server: the waiting thread notices that, too
                        socket.socket.shutdown(self._socket, socket.SHUT_RDWR)
                else:
                    self._socket.close()


def _to_bytes(value: str | bytes) -> bytes:
    return value.encode() if isinstance(value, str) else value
