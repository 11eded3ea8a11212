"""The transport of a `Client`: gRPC over plain sockets, with this project's own HTTP/2.

The thread that waits for a response reads the socket itself. So a connection carries one call at a time.
Later calls reuse it; concurrent calls have a connection each. Only connecting has a thread of its own,
because nothing could interrupt a name lookup when the time is up or the client is closed.

A signal handler may close the transport between any two steps of the thread that it interrupts.
"""

from __future__ import annotations

import _socket
import math
import os
import socket
import threading
from collections import deque
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final, TypeVar
from weakref import WeakValueDictionary, ref

from miniraft.client.runtime.threads import ThreadEvent, clock
from miniraft.client.transport.certificates import secure
from miniraft.client.transport.endpoints import connect
from miniraft.client.transport.forks import keep_from_children
from miniraft.client.transport.interfaces import (
    CONNECT_TIMEOUT_SECONDS,
    DIAGNOSIS_INTERVAL_SECONDS,
    PING_INTERVAL_MS,
    PING_TIMEOUT_MS,
    RENEWAL_PATH,
    ConnectionFailure,
    LimitedStream,
    RpcFailure,
    closed_failure,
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

    from miniraft.client.transport.certificates import TlsFiles
    from miniraft.client.transport.diagnosis import Diagnosis
    from miniraft.client.transport.interfaces import Metadata, Stream
    from miniraft.http.grpc import GrpcStatus

Item = TypeVar("Item")

SETTINGS = Http2Settings(ping_interval_ms=PING_INTERVAL_MS, ping_timeout_ms=PING_TIMEOUT_MS)
_MAX_MESSAGE_BYTES: Final = MAX_WINDOW_BYTES - DEFAULT_WINDOW_BYTES - 1  # a range response may be large
_FIRST_ATTEMPT_SHARE: Final = 0.25  # of the connect timeout
_RENEWAL_END_SECONDS: Final = 0.5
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
        self._pools: dict[tuple[int, str, ssl.SSLContext | None], _Pool] = {}
        self._links: WeakValueDictionary[int, _Link] = WeakValueDictionary()  # also those in use
        self.connecting: set[ThreadEvent] = set()  # wakes each stream that waits for a connection
        self.is_closed = False

    async def call(
        self, endpoint: str, path: str, request: bytes, metadata: Metadata, timeout: float
    ) -> bytes:
        """Sends one request and returns the response. Raises RpcFailure."""
        deadline = clock() + timeout
        stream = _Stream(self, endpoint, path, metadata, deadline)
        try:
            stream.unsent.extend((request,) if path == RENEWAL_PATH else (request, None))
            answer = await stream.receive(deadline - clock())
            if answer is not None and path == RENEWAL_PATH:
                await stream.finish()
                with suppress(RpcFailure, TimeoutError):  # the end only frees the connection for other calls
                    await stream.receive(min(deadline - clock(), _RENEWAL_END_SECONDS))
            elif answer is None or await stream.receive(deadline - clock()) is not None:
                raise RpcFailure(Code.INTERNAL, "a call was not answered by exactly one message")
        except TimeoutError:
            text = f"no {'answer' if stream.has_begun else 'connection'} within {round(timeout, 3):g} s"
            raise ConnectionFailure(Code.DEADLINE_EXCEEDED, text, sent=stream.has_begun) from None
        finally:
            stream.cancel()
        return answer

    def open(self, endpoint: str, path: str, metadata: Metadata) -> Stream:
        """Opens a stream."""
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

    def pool(self, endpoint: str) -> _Pool:
        """Returns the connections to a member that have the current certificate."""
        context = self._tls.to(endpoint)
        name = os.getpid(), endpoint, context
        return self._pools.get(name) or self._pools.setdefault(name, _Pool(endpoint, context))

    def connect(self, pool: _Pool) -> _Link:
        """Returns a new connection. Raises RpcFailure with `sent=False`."""
        endpoint = pool.endpoint
        limit = self._connect_timeout * (1 if endpoint in self._slow else self._first_attempt_share)
        connection = None
        try:
            connection = connect(endpoint, limit)
            # The limit is not for the name lookup: with a slow one, no attempt would ever succeed.
            deadline = clock() + limit
            link = _Link(connection, pool, deadline, self._settings)
        except TimeoutError:
            self._slow.add(endpoint)
            text = f"no connection within {limit:g} s"
            raise ConnectionFailure(Code.DEADLINE_EXCEEDED, text, sent=False) from None
        except OSError as error:
            text = error.strerror or str(error)
            is_permanent = False
            if connection is None and error.errno is None:  # a proxy may have needed more time
                self._slow.add(endpoint)
            if connection is not None and (diagnosis := self._diagnose(pool, deadline)):
                text, is_permanent = diagnosis
            failure = ConnectionFailure(Code.UNAVAILABLE, text, sent=False, is_permanent=is_permanent)
            raise failure from None
        self._links[id(link)] = link
        if self.is_closed:
            link.close()
        return link

    def _diagnose(self, pool: _Pool, deadline: float) -> Diagnosis | None:
        """Returns why a member accepted a connection and closed it, or None if that is not known."""
        if not self._with_diagnosis or self.is_closed:
            return None
        until, diagnosis = self._diagnoses.get(pool.endpoint, (-math.inf, None))
        if clock() >= until:
            from miniraft.client.transport.diagnosis import diagnose

            timeout = max(deadline - clock(), _MIN_STEP_TIMEOUT_SECONDS)
            diagnosis = diagnose(pool.endpoint, self._tls.files, timeout, pool.context)
            self._diagnoses[pool.endpoint] = clock() + DIAGNOSIS_INTERVAL_SECONDS, diagnosis
        return diagnosis


class _Pool:
    """The connections to a member that no call is using, and the attempts that no call is waiting for."""

    def __init__(self, endpoint: str, context: ssl.SSLContext | None) -> None:
        self.endpoint = endpoint
        self.context = context
        self.idle: list[_Link] = []
        # An attempt outlives its call, so that short timeouts neither prevent them all nor pile up threads.
        self.abandoned: list[_Attempt] = []

    def take(self, transport: SocketGrpc) -> _Link | _Attempt:
        """Returns a connection that the server has not closed, or else an attempt to make one."""
        while True:
            if link := _pop(self.idle):
                link.run_once(0)
                if link.is_usable:
                    return link
                link.close()
            elif attempt := _pop(self.abandoned):
                if attempt.outcome is None:
                    return attempt
                if isinstance(attempt.outcome, _Link):
                    self.idle.append(attempt.outcome)
            else:
                return _Attempt(transport, self)


def _pop(items: list[Item]) -> Item | None:
    try:
        return items.pop()
    except IndexError:
        return None


class _Attempt:
    """An attempt to connect, in a thread of its own."""

    def __init__(self, transport: SocketGrpc, pool: _Pool) -> None:
        self.pool = pool
        self.outcome: _Link | Exception | None = None
        self.woken = ThreadEvent()  # of the stream that waits for it
        try:
            threading.Thread(target=self._run, args=[transport], name="etcd connection", daemon=True).start()
        except RuntimeError:  # since Python 3.12, exit handlers cannot start threads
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
        self._endpoint, self._path, self._deadline = endpoint, path, deadline
        self._headers = tuple((name.encode(), _to_bytes(value)) for name, value in metadata)
        self._process_id = os.getpid()
        self._attempt: _Attempt | None = None
        self._link: _Link | None = None  # while the call is using it
        self._call: _Call | None = None
        self._is_cancelled = False

    @property
    def has_begun(self) -> bool:
        """Whether the server may have received the request."""
        return self._call is not None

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
        """Raises RpcFailure if the call cannot go on."""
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
        link = found if isinstance(found, _Link) else await self._wait_for(found, deadline)
        left = self._deadline - clock()
        if left <= 0:  # the next call can use the connection
            link.pool.idle.append(link)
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

    async def _wait_for(self, attempt: _Attempt, deadline: float) -> _Link:
        woken = attempt.woken = ThreadEvent()
        self._attempt = attempt
        try:
            self._transport.connecting.add(woken)
            self._check()
            if attempt.outcome is None:
                await woken.wait(None if deadline == math.inf else deadline - clock())
        finally:
            self._transport.connecting.discard(woken)
        self._check()
        if attempt.outcome is None:
            raise TimeoutError
        if isinstance(attempt.outcome, Exception):
            raise attempt.outcome
        self._attempt = None
        self._check()  # or `cancel` has passed the connection on to another call
        return attempt.outcome

    def _end(self, call: _Call) -> None:
        """Makes the connection available to other calls. Raises RpcFailure unless the call succeeded."""
        link, self._link = self._link, None
        if link is not None and link.is_usable:
            link.pool.idle.append(link)
        elif link is not None:
            link.close()
        if call.status is not None and call.status.code:
            kind = ConnectionFailure if call.was_lost else RpcFailure
            raise kind(call.status.code, call.status.message, sent=not call.was_refused)

    def cancel(self) -> None:
        self._is_cancelled = True
        attempt, self._attempt = self._attempt, None
        if attempt is not None:
            attempt.woken.set()
            attempt.pool.abandoned.append(attempt)
        link, self._link = self._link, None
        if link is not None:
            link.close()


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
    """A connection to a member. It is used inside `with`, which keeps `close` from freeing the socket."""

    def __init__(
        self, connection: socket.socket, pool: _Pool, deadline: float, settings: Http2Settings
    ) -> None:
        """Waits for the server's first data, so that requests are sent only to a working server.

        Raises OSError, which includes TimeoutError.
        """
        self.pool = pool
        endpoint, context = pool.endpoint, pool.context
        self._longest_wait_ms = settings.ping_timeout_ms / 4
        self._process_id = os.getpid()
        # For the attributes below; not held while waiting for the socket. A signal handler may enter again.
        self.lock = threading.RLock()
        timeout = max(deadline - clock(), _MIN_STEP_TIMEOUT_SECONDS)
        self._socket = connection if context is None else secure(connection, endpoint, context, timeout)
        self._would_block: tuple[type[OSError], ...] = (BlockingIOError,)
        if context is not None:
            import ssl

            self._would_block = (ssl.SSLWantReadError, ssl.SSLWantWriteError)
        self._socket.setblocking(False)
        keep_from_children(self._socket)
        # A stream that is cancelled or interrupted just as it gets its connection drops it.
        _close_when_dropped(self, self._socket)
        self._unwritten = b""
        self._received = self._is_waiting = self.is_closed = False
        self._users = 0
        self._error = "it does not speak gRPC"
        authority = endpoint.partition("://")[2] if endpoint.startswith("http") else "localhost"
        server = Caller("", 0, is_secure=context is not None)
        self.http = Http2Client(lambda _: None, server, settings, _MAX_MESSAGE_BYTES, authority)
        try:
            self._wait_for_server(deadline)
        except BaseException:
            self.close()
            raise

    def __enter__(self) -> None:
        with self.lock:
            self._users += 1

    def __exit__(self, kind: object, *_: object) -> None:
        if self._process_id != os.getpid():
            return
        with self.lock:
            self._users -= 1
            # An interruption, such as KeyboardInterrupt, may have left a frame half read or half written.
            if self.is_closed or (kind is not None and not self._is_waiting):
                self.close()

    @property
    def is_usable(self) -> bool:
        """Whether it can carry another call."""
        return not self.is_closed and self.http.can_open_stream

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
        with self:
            with self.lock:
                self._is_waiting = False
                if self.is_closed:
                    return
                self.write()
                self._is_waiting = True
            self._wait(timeout)
            if self._process_id == os.getpid():
                with self.lock:
                    self._is_waiting = False
                    self._read()

    def _wait(self, timeout: float) -> None:
        """Waits until the socket is ready, or until it is time to check for an unresponsive member."""
        if getattr(self._socket, "pending", int)():  # already decrypted: poll() does not report it
            return
        wait_for_socket(
            self._socket, min(timeout, self._longest_wait_ms / 1000), or_writable=bool(self._unwritten)
        )

    def _read(self) -> None:
        if self.is_closed:  # during the wait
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
        while not self.is_closed:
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
            self.is_closed = True
            if self._users:  # wakes them; the last one closes the socket
                with suppress(OSError):  # reset by the server: they notice that, too
                    _shut_down(self._socket)
            else:
                self._socket.close()


def _shut_down(connection: Any) -> None:
    """Goes past TLS, whose own `shutdown` discards state that another thread is using."""
    if isinstance(connection, _socket.socket):
        _socket.socket.shutdown(connection, socket.SHUT_RDWR)
    elif hasattr(socket.socket, "shutdown"):  # gevent's
        socket.socket.shutdown(connection, socket.SHUT_RDWR)
    else:  # eventlet's, without TLS
        connection.shutdown(socket.SHUT_RDWR)


def _to_bytes(value: str | bytes) -> bytes:
    return value.encode() if isinstance(value, str) else value


_owners: set[ref[object]] = set()


def _close_when_dropped(owner: object, connection: socket.socket) -> None:
    """Not by `weakref.finalize`: at exit it walks a registry, which our threads would change meanwhile."""
    owners = _owners  # the module's names may be gone by then

    def close(reference: ref[object]) -> None:
        owners.discard(reference)
        connection.close()

    owners.add(ref(owner, close))
