"""The transport of an `AsyncClient`: gRPC on the event loop, with this project's own HTTP/2.

It connects, and checks certificates, with the same code as a `Client`. All calls to a member share a
connection.
"""

from __future__ import annotations

import asyncio
import math
import os
from collections import deque
from concurrent.futures import Future
from contextlib import suppress
from typing import TYPE_CHECKING, Final, TypeVar, cast

from miniraft.certs.contexts import EtcdContext
from miniraft.client.runtime.asynchronous import EventLoop, call_in, running_loop
from miniraft.client.runtime.threads import clock, start_thread
from miniraft.client.transport import sockets
from miniraft.client.transport.endpoints import connect, host_and_port
from miniraft.client.transport.interfaces import (
    CONNECT_TIMEOUT_SECONDS,
    DIAGNOSIS_INTERVAL_SECONDS,
    MAX_IDLE_SECONDS,
    RENEWAL_PATH,
    ConnectionFailure,
    LimitedStream,
    NoThreadError,
    ResumableTransport,
    RpcFailure,
    closed_failure,
)
from miniraft.client.transport.socket_link import keep_from_children
from miniraft.errors import Code
from miniraft.http.exchange import RemoteAddress
from miniraft.http.grpc import GrpcClientCall
from miniraft.http.http2.client import Http2Client
from miniraft.http.http2.frames import MAX_WINDOW_BYTES

if TYPE_CHECKING:
    import socket
    import ssl
    from collections.abc import Callable

    from miniraft.client.transport.certificates import Files, TlsFiles
    from miniraft.client.transport.diagnosis import Diagnosis
    from miniraft.client.transport.interfaces import Metadata
    from miniraft.http.grpc import GrpcStatus
    from miniraft.http.http2.connection import Http2Connection

Result = TypeVar("Result")

_WINDOW_BYTES: Final = 1024 * 1024  # how far a server may be ahead of the reader of a stream
# A program may cancel a call at any moment, also while its connection is busy. That is no sign of a stall.
_STALLED_SECONDS: Final = 0.1


class AsyncSocketGrpc(ResumableTransport):
    """Transport over the event loop's sockets."""

    def __init__(self, tls: TlsFiles[ssl.SSLContext], *, is_viewer: bool = False) -> None:
        """Creates the transport, without connecting yet.

        With `is_viewer`, members that are not ready answer too, but serve only the Observer service.
        """
        self._tls = tls
        self._is_viewer = is_viewer
        self._pools: dict[asyncio.AbstractEventLoop, _Pool] = {}
        self._diagnoses: dict[str, tuple[float, Diagnosis | None]] = {}  # by endpoint, with its expiry time
        self._closed = False

    def __del__(self) -> None:
        for loop, pool in self._pools.items():  # the event loop would keep the connections open
            if pool.process_id == os.getpid() and not loop.is_closed():
                loop.call_soon_threadsafe(pool.close)

    def begin(self, endpoint: str, path: str, request: bytes, metadata: Metadata, timeout: float) -> _Unary:
        return _Unary(self, endpoint, path, request, metadata, timeout)

    def open(self, endpoint: str, path: str, metadata: Metadata) -> _Stream:
        """Opens a stream for the gRPC method `path`, without waiting for a connection."""
        self._check_open()
        return _Stream(self, endpoint, path, metadata)

    async def close(self) -> None:
        """Ends every call and stream."""
        self._closed = True
        for loop, pool in self._pools.copy().items():
            if pool.process_id == os.getpid():
                call_in(loop, pool.close)
        if (loop_here := running_loop()) and (here := self._pools.get(loop_here)):
            ends = (link.is_lost.wait() for links in here.links.values() for link in links)
            await asyncio.gather(*here.attempts.values(), *ends, return_exceptions=True)

    def close_idle(self, silent_since: float, only: Http2Connection | None = None) -> None:
        """Closes the idle connections, or `only` one, if they have received nothing since `silent_since`.

        Called when one connection has gone silent: whatever dropped it has probably dropped these too. A
        connection with a watch or another call is kept, because its pings show whether it works.
        """
        if (loop := running_loop()) and (pool := self._pools.get(loop)):
            for link in [link for links in pool.links.values() for link in links]:
                if link.received_at <= silent_since and not link.http.streams and only in (None, link.http):
                    link.close()

    def reconnect(self, endpoint: str) -> None:
        for loop, pool in self._pools.copy().items():
            if pool.process_id == os.getpid():
                for link in list(pool.links.get(endpoint, ())):
                    call_in(loop, link.retire)

    def _check_open(self) -> None:
        if self._closed:
            raise closed_failure()

    def _pool(self) -> _Pool:
        loop = asyncio.get_running_loop()
        if loop not in self._pools:
            for other in self._pools.copy():
                if other.is_closed():
                    self._pools.pop(other, None)
            self._pools[loop] = _Pool()
        return self._pools[loop]

    async def connection(self, endpoint: str) -> Http2Client:
        """Returns a connection that can carry another call, and opens one if necessary.

        Raises RpcFailure with `sent=False`.
        """
        while (http := self.open_connection(endpoint)) is None:
            await _wait_for(self.connect(endpoint))
        return http

    def open_connection(self, endpoint: str) -> Http2Client | None:
        """Returns an existing connection that takes another call, if any. Raises RpcFailure after `close`."""
        self._check_open()
        context = self._tls.to(endpoint)
        for link in self._pool().links.get(endpoint, ()):
            if link.context is not context:  # the certificate has changed
                link.retire()
            elif not link.http.streams and clock() - link.received_at >= MAX_IDLE_SECONDS:
                link.close()
            elif link.is_greeted.is_set() and link.http.can_open_stream:
                return link.http
        return None

    def connect(self, endpoint: str) -> asyncio.Task[ConnectionFailure | None]:
        """Returns the task that connects to an endpoint, and starts one if none is running.

        The task outlives the calls that wait for it, so that calls with short timeouts connect too. Its
        result is the failure, or None.
        """
        attempts = self._pool().attempts
        if endpoint not in attempts or attempts[endpoint].done():
            attempts[endpoint] = asyncio.create_task(self._attempt(endpoint, self._tls.to(endpoint)))
        return attempts[endpoint]

    async def _attempt(self, endpoint: str, context: ssl.SSLContext | None) -> ConnectionFailure | None:
        """Opens a new connection to an endpoint and adds it to the pool. Returns the failure, or None."""
        if isinstance(context, EtcdContext):
            context.examine_chains()
        link = _Link(
            endpoint, context, self._pool().links.setdefault(endpoint, set()), is_viewer=self._is_viewer
        )
        connection = None
        try:
            connection = await in_thread(
                lambda: connect(endpoint, CONNECT_TIMEOUT_SECONDS), lambda unused: unused.close()
            )
            async with asyncio.timeout(CONNECT_TIMEOUT_SECONDS):
                await link.start(connection)
        except TimeoutError:
            return ConnectionFailure(
                Code.DEADLINE_EXCEEDED, f"no connection within {CONNECT_TIMEOUT_SECONDS:g} s"
            )
        except (OSError, ImportError, NoThreadError) as error:  # an import needs a free descriptor
            diagnosis = None if connection is None else await self._diagnose(endpoint, context)
            text, is_permanent = diagnosis or (
                getattr(error, "strerror", None) or str(error) or "it closed the connection",
                False,
            )
            return ConnectionFailure(Code.UNAVAILABLE, text, is_permanent=is_permanent)
        return None

    async def _diagnose(self, endpoint: str, context: ssl.SSLContext | None) -> Diagnosis | None:
        """Returns why a member accepted a connection and closed it, or None if that is not known."""
        until, diagnosis = self._diagnoses.get(endpoint, (-math.inf, None))
        if clock() >= until:
            diagnosis = await diagnose_in_thread(endpoint, self._tls.files, context)
            self._diagnoses[endpoint] = clock() + DIAGNOSIS_INTERVAL_SECONDS, diagnosis
        return diagnosis


class _Pool:
    """The connections of one event loop, by endpoint."""

    def __init__(self) -> None:
        self.links: dict[str, set[_Link]] = {}
        self.attempts: dict[str, asyncio.Task[ConnectionFailure | None]] = {}  # to connect
        self.process_id = os.getpid()

    def close(self) -> None:
        """Ends every call and stream."""
        for attempt in self.attempts.values():
            attempt.cancel()
        for link in [link for links in self.links.values() for link in links]:
            link.close()


async def diagnose_in_thread(
    endpoint: str, files: Files, context: ssl.SSLContext | None = None
) -> Diagnosis | None:
    """Returns why an endpoint cannot be used, or None if that is not known."""
    with suppress(NoThreadError):
        return await in_thread(
            lambda: sockets.try_to_diagnose(endpoint, files, CONNECT_TIMEOUT_SECONDS, context)
        )
    return None


async def in_thread(
    work: Callable[[], Result], discard: Callable[[Result], object] = lambda _: None
) -> Result:
    """Returns the result of blocking work, or gives it to `discard` if the caller was cancelled.

    The loop's executor may be busy with the program's own work, and `asyncio.run` would wait for it. Raises
    NoThreadError.
    """
    outcome: Future[Result] = Future()
    outcome.set_running_or_notify_cancel()

    def run() -> None:
        try:
            outcome.set_result(work())
        except Exception as error:  # noqa: BLE001 (the caller raises it)
            outcome.set_exception(error)

    start_thread("etcd connection", run)
    done = EventLoop().event()
    outcome.add_done_callback(lambda _: done.set())
    try:
        await done.wait()
    except asyncio.CancelledError:
        outcome.add_done_callback(lambda _: outcome.exception() or discard(outcome.result()))
        raise
    return outcome.result()


class _Link(asyncio.Protocol):
    """A connection to a member. It is in `links` while it is open."""

    def __init__(
        self, endpoint: str, context: ssl.SSLContext | None, links: set[_Link], *, is_viewer: bool = False
    ) -> None:
        self.context = context
        self.is_greeted = asyncio.Event()
        self.is_lost = asyncio.Event()
        self.received_at = math.inf  # of the last data; a connection that is being opened is not idle
        self._links = links
        self._loop = asyncio.get_running_loop()
        self._transport: asyncio.Transport | None = None
        is_socket = endpoint.startswith("unix")
        self._host = "localhost" if is_socket else host_and_port(endpoint)[0]
        self.http = Http2Client(
            lambda _: self._schedule_write(),
            RemoteAddress("", 0, is_secure=context is not None),
            sockets.SETTINGS._replace(is_viewer=is_viewer),
            _WINDOW_BYTES,
            "localhost" if is_socket else endpoint.partition("://")[2],
        )
        self.http.max_message_bytes = MAX_WINDOW_BYTES  # `_Call` lets messages exceed the window

    async def start(self, connection: socket.socket) -> None:
        """Starts TLS and HTTP/2 on a socket, and waits for the server's first data. Raises OSError.

        Requests therefore go only to a working server.
        """
        host = None if self.context is None else getattr(self.context, "server_name", "") or self._host
        keep_from_children(connection)
        try:
            await self._loop.create_connection(
                lambda: self, sock=connection, ssl=self.context, server_hostname=host
            )
        except BaseException:
            self.connection_lost(None)  # uvloop does not call it if it was cancelled after `connection_made`
            raise
        try:
            await self.is_greeted.wait()
        except BaseException:
            self.close()
            raise
        if not self.http.can_open_stream and not self.http.streams:  # other tasks may have filled it
            self.close()
            raise ConnectionError("it closed the connection")

    def close(self) -> None:
        """Ends the calls and closes the socket."""
        self.http.end("the client was closed")
        self._write()

    def retire(self) -> None:
        """Takes no further calls, and closes after the last. A GOAWAY could make a proxy end them early."""
        if self.is_greeted.is_set() and not self.http.is_closing:
            self.http.is_closing = True
            self._schedule_write()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        self._links.add(self)
        self._tick()

    def data_received(self, data: bytes) -> None:
        self.received_at = clock()
        self.http.receive(data)
        self._write()
        self.is_greeted.set()

    def connection_lost(self, error: Exception | None) -> None:
        self._transport = None
        self._links.discard(self)
        self.http.end(str(error or "the connection was closed"))
        self.is_greeted.set()
        self.is_lost.set()

    def _schedule_write(self) -> None:
        if not self._loop.is_closed():
            self._loop.call_soon(self._write)

    def _write(self) -> None:
        if self._transport is None or self._transport.is_closing():
            return
        if output := self.http.take_output():
            self._transport.write(output)
        if self.http.is_over:
            self._transport.abort()  # `close` would wait for the server, which may be gone

    def _tick(self) -> None:
        if self._transport is not None:
            self._loop.call_later(sockets.SETTINGS.ping_timeout_ms / 4000, self._tick)
            if self.http.streams:  # etcd closes a connection that pings without a call
                self.http.advance(int(clock() * 1000))
            self._write()


class _Call(GrpcClientCall):
    """A call that keeps received messages until `receive` takes them."""

    def __init__(self, http: Http2Client, path: str, metadata: Metadata, timeout: float) -> None:
        headers = tuple((n.encode(), v.encode() if isinstance(v, str) else v) for n, v in metadata)
        super().__init__(http, path, None if timeout == math.inf else max(int(timeout * 1000), 1), headers)
        self._messages: deque[bytes] = deque()
        self._changed = asyncio.Event()
        self.received_bytes = 0
        self.was_lost = False  # because the connection was lost

    async def receive(self) -> bytes | None:
        """Returns the next message, or None after the last. Raises RpcFailure."""
        while not self._messages and self.status is None:
            self._changed.clear()
            await self._changed.wait()
        if self._messages:
            message = self._messages.popleft()
            self._ask_for_more()
            return message
        if self.status is not None and self.status.code:
            kind = ConnectionFailure if self.was_lost else RpcFailure
            raise kind(self.status.code, self.status.message, sent=not self.is_unprocessed)
        return None

    def _ask_for_more(self) -> None:
        """Reopens the flow control window, unless a complete message is still waiting to be read."""
        if not self._messages:
            self.consumed(self.unconsumed_bytes)

    def cancel(self) -> None:
        super().cancel()
        self._changed.set()

    def data_received(self, data: bytes, ended: bool) -> None:
        self.received_bytes += len(data)
        super().data_received(data, ended)
        self._ask_for_more()

    def message_received(self, message: bytes) -> None:
        self._messages.append(message)
        self._changed.set()

    def call_ended(self, _status: GrpcStatus) -> None:
        self._changed.set()

    def closed(self, code: int | None, text: str) -> None:
        self.was_lost = code is None
        super().closed(code, text)


class _Unary:
    """A call with one request and one response, which can be waited for in steps: a `PendingCall`."""

    def __init__(
        self,
        transport: AsyncSocketGrpc,
        endpoint: str,
        path: str,
        request: bytes,
        metadata: Metadata,
        timeout: float,
    ) -> None:
        self._transport = transport
        self._endpoint = endpoint
        self._path = path
        self._request = request
        self._metadata = metadata
        self._began = clock()
        self._deadline = self._began + timeout
        self._connecting: asyncio.Task[ConnectionFailure | None] | None = None
        self._has_connected = False  # whether it had to wait for a new connection
        self._call: _Call | None = None
        self._answer: bytes | None = None

    @property
    def has_begun(self) -> bool:
        return self._call is not None

    @property
    def received_bytes(self) -> int:
        return 0 if self._call is None else self._call.received_bytes

    async def answer(self, timeout: float) -> bytes:
        async with asyncio.timeout(None if timeout == math.inf else timeout):
            call = self._call or await self._start()
            if self._answer is None:
                self._answer = await call.receive()
            if self._answer is not None and self._path == RENEWAL_PATH:
                call.end_requests()
                self._call = None  # the server ends it; etcd would count a cancellation as a failure
            elif self._answer is None or await call.receive() is not None:
                raise RpcFailure(Code.INTERNAL, "a call was not answered by exactly one message")
        return self._answer

    async def _start(self) -> _Call:
        while (http := self._transport.open_connection(self._endpoint)) is None:
            # Kept across timeouts, so that a failure between two waits is not missed.
            self._connecting = self._connecting or self._transport.connect(self._endpoint)
            await _wait_for(self._connecting)
            self._connecting = None
            self._has_connected = True
        left = self._deadline - clock()
        if left <= 0:
            raise TimeoutError
        self._call = _Call(http, self._path, self._metadata, left)
        self._call.send_message(self._request)
        if self._path != RENEWAL_PATH:
            self._call.end_requests()
        return self._call

    def close(self) -> None:
        if (call := self._call) is not None:
            is_unanswered = call.status is None or call.was_lost
            call.cancel()
            if is_unanswered:
                self._transport.close_idle(self._began)
                # The call's own connection may have gone silent later, halfway through a message. But a new
                # one is kept if no response has begun: connecting may have used up the call's time.
                if call.headers or not self._has_connected:
                    self._transport.close_idle(clock() - _STALLED_SECONDS, only=call.connection)


async def _wait_for(attempt: asyncio.Task[ConnectionFailure | None]) -> None:
    """Waits for an attempt to connect, without ever cancelling it. Raises its failure."""
    await asyncio.wait({attempt})
    if not attempt.cancelled() and (failure := attempt.result()):
        raise ConnectionFailure(failure.code, failure.message, sent=False, is_permanent=failure.is_permanent)


class _Stream(LimitedStream):
    """A stream. What is sent before there is a connection waits for it."""

    def __init__(self, transport: AsyncSocketGrpc, endpoint: str, path: str, metadata: Metadata) -> None:
        self._call: _Call | None = None
        self._failure = RpcFailure(Code.CANCELLED, "the stream was closed")  # if it is never opened
        self._early: list[bytes | None] = []  # None: the end
        self._loop = asyncio.get_running_loop()
        self._process_id = os.getpid()
        self._opening = asyncio.create_task(self._open(transport, endpoint, path, metadata))

    async def _open(self, transport: AsyncSocketGrpc, endpoint: str, path: str, metadata: Metadata) -> None:
        try:
            self._call = _Call(await transport.connection(endpoint), path, metadata, math.inf)
        except RpcFailure as failure:
            self._failure = failure
            return
        self._call.max_message_bytes = self.max_message_bytes
        for message in self._early:
            self._put(message)
        self._early.clear()

    @property
    def received_bytes(self) -> int:
        return 0 if self._call is None else self._call.received_bytes

    def _put(self, message: bytes | None) -> None:
        if self._call is None:
            self._early.append(message)
        elif message is None:
            self._call.end_requests()
        else:
            self._call.send_message(message)

    async def send(self, message: bytes) -> None:
        self._put(message)

    async def finish(self) -> None:
        self._put(None)

    async def receive(self, timeout: float | None) -> bytes | None:
        if self._loop is not running_loop():
            raise ConnectionFailure(Code.UNAVAILABLE, "the stream belongs to another event loop or process")
        async with asyncio.timeout(timeout):
            if not self._opening.done():
                await asyncio.wait({self._opening})
            if self._call is not None:
                return await self._call.receive()
        raise self._failure

    def cancel(self) -> None:
        if self._process_id == os.getpid():
            call_in(self._loop, self._cancel)

    def _cancel(self) -> None:
        self._opening.cancel()
        if self._call is not None:
            self._call.cancel()
