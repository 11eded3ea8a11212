"""The transport of a `Client`: gRPC over plain sockets, with this project's own HTTP/2.

The thread that waits for a response reads the socket itself. So a connection carries one call at a time.
Later calls reuse it; concurrent calls have a connection each. Only connecting has a thread of its own,
because nothing could interrupt a name lookup when the time is up or the client is closed.

A signal handler may close the transport between any two steps of the thread that it interrupts.
"""

from __future__ import annotations

import math
import os
from collections import deque
from contextlib import suppress
from typing import TYPE_CHECKING, Final, TypeVar
from weakref import WeakValueDictionary

from miniraft.client.runtime.threads import ThreadEvent, clock, start_thread
from miniraft.client.transport.endpoints import connect
from miniraft.client.transport.interfaces import (
    CONNECT_TIMEOUT_SECONDS,
    DIAGNOSIS_INTERVAL_SECONDS,
    MAX_IDLE_SECONDS,
    PING_INTERVAL_MS,
    PING_TIMEOUT_MS,
    RENEWAL_PATH,
    ConnectionFailure,
    LimitedStream,
    NoThreadError,
    ResumableTransport,
    RpcFailure,
    closed_failure,
)
from miniraft.client.transport.socket_link import MIN_STEP_TIMEOUT_SECONDS, SocketLink
from miniraft.errors import Code
from miniraft.http.grpc import GrpcClientCall
from miniraft.http.http2.connection import Http2Settings

if TYPE_CHECKING:
    import socket
    import ssl

    from miniraft.client.transport.certificates import Files, TlsFiles
    from miniraft.client.transport.diagnosis import Diagnosis
    from miniraft.client.transport.interfaces import Metadata, Stream
    from miniraft.http.grpc import GrpcStatus
    from miniraft.http.http2.client import Http2Client

Item = TypeVar("Item")

SETTINGS = Http2Settings(ping_interval_ms=PING_INTERVAL_MS, ping_timeout_ms=PING_TIMEOUT_MS)
_FIRST_ATTEMPT_SHARE: Final = 0.25  # of the connect timeout
_RENEWAL_END_SECONDS: Final = 0.5


class SocketGrpc(ResumableTransport):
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
        """Creates the transport, without connecting yet.

        A call first waits only `first_attempt_share` of the connect timeout, to try other endpoints too.
        `with_diagnosis`: whether to look for the cause when a member accepts a connection and then closes it.
        """
        self._tls = tls
        self._with_diagnosis = with_diagnosis
        self._settings = settings
        self._diagnoses: dict[str, tuple[float, Diagnosis | None]] = {}  # by endpoint, with its expiry time
        self._connect_timeout = connect_timeout
        self._first_wait_seconds = (
            connect_timeout * first_attempt_share if first_attempt_share < 1 else math.inf
        )
        # Keyed by process too, since after a fork both processes would write to the same connection.
        self._pools: dict[tuple[int, str], Pool] = {}
        self._links: WeakValueDictionary[int, SocketLink] = WeakValueDictionary()  # also those in use
        self.connecting: set[ThreadEvent] = set()  # wakes each stream that waits for a connection
        self.is_closed = False

    def begin(self, endpoint: str, path: str, request: bytes, metadata: Metadata, timeout: float) -> _Unary:
        call = _Unary(self, endpoint, path, metadata, clock() + timeout)
        call.unsent.extend((request,) if path == RENEWAL_PATH else (request, None))
        return call

    def open(self, endpoint: str, path: str, metadata: Metadata) -> Stream:
        """Returns a stream for the gRPC method `path`, which connects at its first `receive`."""
        if self.is_closed:
            raise closed_failure()
        return _Stream(self, endpoint, path, metadata, math.inf)

    async def close(self) -> None:
        """Ends every call and stream."""
        self.is_closed = True
        for woken in self.connecting.copy():
            woken.set()
        for reference in self._links.valuerefs():
            if link := reference():
                link.close()

    def close_idle(self, unused_since: float) -> None:
        """Closes the idle connections that were not used since `unused_since`.

        Called when one connection has gone silent: whatever dropped it has probably dropped these too.
        """
        for pool in self._pools.copy().values():
            pool.close_idle(unused_since)

    def reconnect(self, endpoint: str) -> None:
        if pool := self._pools.get((os.getpid(), endpoint)):
            pool.close_idle(math.inf)

    def pool(self, endpoint: str) -> Pool:
        """Returns the connections to a member that have the current certificate."""
        context = self._tls.to(endpoint)
        name = os.getpid(), endpoint
        pool = self._pools.get(name)
        if pool is not None and pool.context is context:
            return pool
        self.close_idle(clock() - MAX_IDLE_SECONDS)  # such as those to members that were replaced
        for other_name, other in self._pools.copy().items():
            if context is not None and other.context not in (None, context):
                self._pools.pop(other_name, other).retire()
        return self._pools.setdefault(name, Pool(endpoint, context, self._first_wait_seconds))

    def connect(self, pool: Pool) -> SocketLink:
        """Returns a new connection. Raises RpcFailure with `sent=False`."""
        endpoint = pool.endpoint
        limit = self._connect_timeout
        connection = None
        try:
            connection = _open_socket(endpoint, pool.wait_seconds, limit)
            # The limit is not for the name lookup: with a slow one, no attempt would ever succeed.
            deadline = clock() + limit
            link = SocketLink(connection, pool, deadline, self._settings)
        except TimeoutError:
            text = f"no connection within {limit:g} s"
            raise ConnectionFailure(Code.DEADLINE_EXCEEDED, text, sent=False) from None
        except (OSError, ImportError) as error:  # without a free descriptor, an import can raise either
            text = getattr(error, "strerror", None) or str(error)
            is_permanent = False
            if connection is not None and (diagnosis := self._diagnose(pool, deadline)):
                text, is_permanent = diagnosis
            failure = ConnectionFailure(Code.UNAVAILABLE, text, sent=False, is_permanent=is_permanent)
            raise failure from None
        link.used_at = clock()
        self._links[id(link)] = link
        if self.is_closed:
            link.close()
        return link

    def _diagnose(self, pool: Pool, deadline: float) -> Diagnosis | None:
        """Returns why a member accepted a connection and closed it, or None if that is not known."""
        if not self._with_diagnosis or self.is_closed:
            return None
        until, diagnosis = self._diagnoses.get(pool.endpoint, (-math.inf, None))
        if clock() >= until:
            timeout = max(deadline - clock(), MIN_STEP_TIMEOUT_SECONDS)
            diagnosis = try_to_diagnose(pool.endpoint, self._tls.files, timeout, pool.context)
            self._diagnoses[pool.endpoint] = clock() + DIAGNOSIS_INTERVAL_SECONDS, diagnosis
        return diagnosis


class Pool:
    """A member's idle connections, and the attempts to connect to it that no call is waiting for."""

    def __init__(self, endpoint: str, context: ssl.SSLContext | None, wait_seconds: float) -> None:
        self.wait_seconds = wait_seconds  # for an attempt to connect; unlimited once that was too short
        self.endpoint = endpoint
        self.context = context
        self.idle: list[SocketLink] = []
        # An attempt outlives its call, so that short timeouts neither prevent them all nor pile up threads.
        self.abandoned: list[_Attempt] = []
        self._is_retired = False

    def put(self, link: SocketLink) -> None:
        """Takes back a connection that can carry another call."""
        self.idle.append(link)
        if self._is_retired:
            self.close_idle(math.inf)

    def retire(self) -> None:
        """Closes each connection as soon as it is idle, because the certificate has changed."""
        self._is_retired = True
        self.abandoned.clear()
        self.close_idle(math.inf)

    def close_idle(self, unused_since: float) -> None:
        """Closes the idle connections that were not used since `unused_since`."""
        for link in self.idle.copy():
            if link.used_at <= unused_since:
                with suppress(ValueError):  # another thread has taken it
                    self.idle.remove(link)
                    link.close()

    def take(self, transport: SocketGrpc) -> SocketLink | _Attempt:
        """Returns a connection that the server has not closed, or else an attempt to make one."""
        while True:
            if link := _pop(self.idle):
                if clock() - link.used_at < MAX_IDLE_SECONDS:
                    link.run_once(0)
                    if link.is_usable:
                        return link
                link.close()
            elif attempt := _pop(self.abandoned):
                if attempt.outcome is None:
                    return attempt
                if isinstance(attempt.outcome, SocketLink):
                    self.idle.append(attempt.outcome)
            else:
                return _Attempt(transport, self)


def _open_socket(endpoint: str, quick_timeout: float, timeout: float) -> socket.socket:
    """Connects to an endpoint: with `quick_timeout` first, and with `timeout` if that was too short.

    An address that is silent then hardly delays the next address or the proxy.
    """
    if quick_timeout < timeout:
        try:
            return connect(endpoint, quick_timeout)
        except OSError as error:
            if error.errno is not None:  # more time would not help
                raise
    return connect(endpoint, timeout)


def _pop(items: list[Item]) -> Item | None:
    try:
        return items.pop()
    except IndexError:
        return None


class _Attempt:
    """An attempt to connect, in a thread of its own."""

    def __init__(self, transport: SocketGrpc, pool: Pool) -> None:
        self.pool = pool
        self.began = clock()
        self.outcome: SocketLink | Exception | None = None
        self.woken = ThreadEvent()  # of the stream that waits for it
        try:
            start_thread("etcd connection", lambda: self._run(transport))
        except NoThreadError:  # at a limit on threads, and since Python 3.12 in exit handlers
            self._run(transport)

    def _run(self, transport: SocketGrpc) -> None:
        try:
            self.outcome = transport.connect(self.pool)
        except Exception as error:  # noqa: BLE001 (the stream raises it)
            self.outcome = error
        self.woken.set()


class _Stream(LimitedStream):
    """A call, which `receive` begins. Any thread may send or cancel; only one at a time may receive."""

    def __init__(
        self, transport: SocketGrpc, endpoint: str, path: str, metadata: Metadata, deadline: float
    ) -> None:
        self.unsent: deque[bytes | None] = deque()  # None: the end
        self._transport = transport
        self._endpoint = endpoint
        self._path = path
        self._deadline = deadline
        self._headers = tuple((name.encode(), _to_bytes(value)) for name, value in metadata)
        self._process_id = os.getpid()
        self._attempt: _Attempt | None = None
        self._link: SocketLink | None = None  # while the call is using it
        self._call: _Call | None = None
        self._is_cancelled = False
        self._began = clock()

    @property
    def has_begun(self) -> bool:
        """Whether the server may have received the request."""
        return self._call is not None

    @property
    def received_bytes(self) -> int:
        return 0 if self._call is None else self._call.received_bytes

    async def send(self, message: bytes) -> None:
        self.unsent.append(message)
        self._flush()

    async def finish(self) -> None:
        self.unsent.append(None)
        self._flush()

    def _flush(self) -> None:
        link, call = self._link, self._call
        if link is not None and call is not None and self._process_id == os.getpid():
            with link, link.lock:
                self._queue(call)
                link.write()

    def _queue(self, call: _Call) -> None:
        while self.unsent:
            if (message := self.unsent.popleft()) is None:
                call.end_requests()
            else:
                call.send_message(message)

    async def receive(self, timeout: float | None) -> bytes | None:
        deadline = math.inf if timeout is None else clock() + timeout
        call = self._call or await self._begin(deadline)
        while not call.messages and call.status is None:
            link = self._link
            self._check()
            if link is None or link.is_closed:
                raise ConnectionFailure(Code.UNAVAILABLE, "the connection was interrupted")
            left = deadline - clock()
            link.run_once(max(left, 0))
            if left <= 0 and not call.messages and call.status is None:
                raise TimeoutError
        if self._process_id != os.getpid():
            self._check()
        if call.messages:
            return call.messages.popleft()
        self._end(call)
        return None

    def _check(self) -> None:
        """Raises RpcFailure if the call was cancelled, the client closed, or the process forked."""
        if self._transport.is_closed:
            raise closed_failure(sent=self.has_begun)
        if self._process_id != os.getpid():
            text = "the connection belongs to the parent process"
            raise ConnectionFailure(Code.UNAVAILABLE, text, sent=self.has_begun)
        if self._is_cancelled:
            raise RpcFailure(Code.CANCELLED, "the stream was closed")

    async def _begin(self, deadline: float) -> _Call:
        """Queues the request on a connection. Raises RpcFailure and TimeoutError."""
        self._check()
        found = self._attempt or self._transport.pool(self._endpoint).take(self._transport)
        link = found if isinstance(found, SocketLink) else await self._wait_for(found, deadline)
        left = self._deadline - clock()
        if left <= 0:  # the next call can use the connection
            link.pool.put(link)
            raise TimeoutError
        with link, link.lock:
            self._link = link
            timeout_ms = None if left == math.inf else max(int(left * 1000), 1)
            self._call = _Call(link.http, self._path, timeout_ms, self._headers)
            self._call.max_message_bytes = self.max_message_bytes
            self._queue(self._call)
        if self._is_cancelled:  # before there was a connection to close
            link.close()
        return self._call

    async def _wait_for(self, attempt: _Attempt, deadline: float) -> SocketLink:
        woken = attempt.woken = ThreadEvent()
        self._attempt = attempt
        wait_seconds = attempt.pool.wait_seconds
        deadline = min(deadline, attempt.began + wait_seconds)
        try:
            self._transport.connecting.add(woken)
            self._check()
            if attempt.outcome is None:
                await woken.wait(None if deadline == math.inf else deadline - clock())
        finally:
            self._transport.connecting.discard(woken)
        self._check()
        if attempt.outcome is None:
            if deadline < attempt.began + wait_seconds:
                raise TimeoutError
            attempt.pool.wait_seconds = math.inf
            self.cancel()  # the attempt goes on, for the next call to this endpoint
            text = f"no connection within {wait_seconds:g} s"
            raise ConnectionFailure(Code.DEADLINE_EXCEEDED, text, sent=False)
        if isinstance(attempt.outcome, Exception):
            raise attempt.outcome
        self._attempt = None
        self._check()  # or `cancel` has passed the connection on to another call
        return attempt.outcome

    def _end(self, call: _Call) -> None:
        """Makes the connection available to other calls. Raises RpcFailure unless the call succeeded."""
        link, self._link = self._link, None
        if link is not None and link.is_usable:
            link.used_at = clock()
            link.pool.put(link)
        elif link is not None:
            link.close()
        if call.was_lost:
            self._transport.close_idle(clock())
        if call.status is not None and call.status.code:
            kind = ConnectionFailure if call.was_lost else RpcFailure
            raise kind(call.status.code, call.status.message, sent=not call.is_unprocessed)

    def cancel(self) -> None:
        self._is_cancelled = True
        attempt, self._attempt = self._attempt, None
        if attempt is not None:
            attempt.woken.set()
            attempt.pool.abandoned.append(attempt)
        link, self._link = self._link, None
        if link is not None:
            link.close()


class _Unary(_Stream):
    """A call with one request and one response, which can be waited for in steps: a `PendingCall`."""

    _answer: bytes | None = None

    async def answer(self, timeout: float) -> bytes:
        deadline = clock() + timeout
        if self._answer is None:
            self._answer = await self.receive(timeout)
        if self._answer is not None and self._path == RENEWAL_PATH:
            await self.finish()
            with suppress(RpcFailure, TimeoutError):  # the end only frees the connection for other calls
                await self.receive(min(self._deadline - clock(), _RENEWAL_END_SECONDS))
        elif self._answer is None or await self.receive(deadline - clock()) is not None:
            raise RpcFailure(Code.INTERNAL, "a call was not answered by exactly one message")
        return self._answer

    def close(self) -> None:
        is_unanswered = self._link is not None and not self.received_bytes
        self.cancel()
        if is_unanswered:
            self._transport.close_idle(self._began)


class _Call(GrpcClientCall):
    """A call that keeps received messages until `receive` takes them."""

    received_bytes = 0
    was_lost = False  # because the connection was lost

    def __init__(
        self, http: Http2Client, path: str, timeout_ms: int | None, headers: tuple[tuple[bytes, bytes], ...]
    ) -> None:
        super().__init__(http, path, timeout_ms, headers)
        self.messages: deque[bytes] = deque()

    def data_received(self, data: bytes, ended: bool) -> None:
        self.received_bytes += len(data)
        super().data_received(data, ended)
        self.consumed(len(data))  # the socket is read only on demand, which limits the server

    def message_received(self, message: bytes) -> None:
        self.messages.append(message)

    def call_ended(self, status: GrpcStatus) -> None:
        """Does nothing, because `receive` checks the status."""

    def closed(self, code: int | None, text: str) -> None:
        self.was_lost = code is None
        super().closed(code, text)


def _to_bytes(value: str | bytes) -> bytes:
    return value.encode() if isinstance(value, str) else value


def try_to_diagnose(
    endpoint: str, files: Files, timeout: float, context: ssl.SSLContext | None = None
) -> Diagnosis | None:
    """Returns what `diagnose` does, or None if a module that it needs cannot be loaded at the moment.

    The module is slow to import, so that waits until a connection fails. But it may have failed because
    the program has no free descriptor. An import then fails too: with OSError for a module in Python, and
    with ImportError for a compiled one.
    """
    try:
        from miniraft.client.transport.diagnosis import diagnose

        return diagnose(endpoint, files, timeout, context)
    except (OSError, ImportError):
        return None
