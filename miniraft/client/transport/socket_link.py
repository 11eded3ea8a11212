"""One connection of a `Client`: a non-blocking socket, read by the thread that waits for a response."""

from __future__ import annotations

import _socket
import os
import socket
import threading
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final
from weakref import WeakValueDictionary, ref

from miniraft.client.runtime.threads import clock
from miniraft.client.transport.certificates import clear_tls_errors, secure
from miniraft.common.system import wait_for_socket
from miniraft.http.exchange import RemoteAddress
from miniraft.http.http2.client import Http2Client
from miniraft.http.http2.frames import DEFAULT_WINDOW_BYTES, MAX_WINDOW_BYTES

if TYPE_CHECKING:
    from miniraft.client.transport.sockets import Pool
    from miniraft.http.http2.connection import Http2Settings

_MAX_MESSAGE_BYTES: Final = MAX_WINDOW_BYTES - DEFAULT_WINDOW_BYTES - 1  # a range response may be large
_READ_BYTES: Final = 256 * 1024
MIN_STEP_TIMEOUT_SECONDS: Final = 0.1  # for a step that starts when the connect timeout is nearly over


class SocketLink:
    """A connection to a member. It is used inside `with`, which keeps `close` from freeing the socket."""

    def __init__(
        self, connection: socket.socket, pool: Pool, deadline: float, settings: Http2Settings
    ) -> None:
        """Starts TLS and HTTP/2 on a socket, and waits for the server's first data.

        Requests therefore go only to a working server. Raises OSError, which includes TimeoutError.
        `deadline` is on the monotonic clock.
        """
        self.pool = pool
        self.used_at = 0.0  # when it was opened, or its last call ended
        endpoint, context = pool.endpoint, pool.context
        self._longest_wait_ms = settings.ping_timeout_ms / 4
        self._process_id = os.getpid()
        # For the attributes below; not held while waiting for the socket. A signal handler may enter again.
        self.lock = threading.RLock()
        timeout = max(deadline - clock(), MIN_STEP_TIMEOUT_SECONDS)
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
        self._users: list[None] = []  # one item for each `with`; unlike a number, a list needs no lock
        self._error = "it does not speak gRPC"
        authority = endpoint.partition("://")[2] if endpoint.startswith("http") else "localhost"
        server = RemoteAddress("", 0, is_secure=context is not None)
        self.http = Http2Client(lambda _: None, server, settings, _MAX_MESSAGE_BYTES, authority)
        try:
            self._wait_for_server(deadline)
        except BaseException:
            self.close()
            raise

    def __enter__(self) -> None:
        self._users.append(None)

    def __exit__(self, kind: object, *_: object) -> None:
        if self._process_id != os.getpid():
            return
        if kind is not None:
            self._unlock_after_interruption()
        self._users.pop()
        # An interruption, such as KeyboardInterrupt, may have left a frame half read or half written.
        if self.is_closed or (kind is not None and not self._is_waiting):
            self.close()

    def _unlock_after_interruption(self) -> None:
        """Python 3.14 can raise KeyboardInterrupt between taking a lock and its `with` block."""
        with suppress(RuntimeError):  # as usual, this thread does not hold it
            self.lock.release()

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
                    self._read(drain=timeout <= 0)

    def _wait(self, timeout: float) -> None:
        """Waits until the socket is ready, or until it is time to check for an unresponsive member."""
        if getattr(self._socket, "pending", int)():  # already decrypted: poll() does not report it
            return
        wait_for_socket(
            self._socket, min(timeout, self._longest_wait_ms / 1000), or_writable=bool(self._unwritten)
        )

    def _read(self, *, drain: bool) -> None:
        """Reads once, or with `drain` all that has arrived, up to a limit.

        TLS returns one record at a time. A caller that does not wait would miss a response behind a ping.
        """
        if self.is_closed:  # during the wait
            return
        total_bytes = last_bytes = self._receive()
        while drain and last_bytes and total_bytes < _READ_BYTES and not self.http.is_over:
            last_bytes = self._receive()
            total_bytes += last_bytes
        self.http.advance(int(clock() * 1000))
        self.write()

    def _receive(self) -> int:
        """Passes input to HTTP/2, and returns the number of bytes."""
        try:
            data = self._socket.recv(_READ_BYTES)
        except self._would_block:
            return 0
        except OSError as error:
            self._clear_errors()
            data = b""
            self._error = error.strerror or str(error)
            self.http.end(self._error)
        else:
            self._error = self._error if data else "it closed the connection"
            self.http.receive(data)
        self._received = True
        return len(data)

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
                self._clear_errors()
                sent_bytes = len(self._unwritten)
            self._unwritten = self._unwritten[sent_bytes:]

    def _clear_errors(self) -> None:
        if self.pool.context is not None:
            clear_tls_errors()

    def close(self) -> None:
        """Closes the connection, even while another thread is waiting for input."""
        if self._process_id != os.getpid():  # after a fork, the connection belongs to the parent
            return
        try:
            with self.lock:
                self.is_closed = True
                if self._users:  # wakes them; the last one closes the socket
                    with suppress(OSError):  # reset by the server: they notice that, too
                        _shut_down(self._socket)
                else:
                    self._socket.close()
        except BaseException:
            self._unlock_after_interruption()
            raise


def _shut_down(connection: Any) -> None:
    """Shuts down the underlying socket, bypassing TLS, whose `shutdown` discards state still in use."""
    if isinstance(connection, _socket.socket):
        _socket.socket.shutdown(connection, socket.SHUT_RDWR)
    elif hasattr(socket.socket, "shutdown"):  # gevent's
        socket.socket.shutdown(connection, socket.SHUT_RDWR)
    else:  # eventlet's, without TLS
        connection.shutdown(socket.SHUT_RDWR)


_owners: set[ref[object]] = set()


def _close_when_dropped(owner: object, connection: socket.socket) -> None:
    """Closes `connection` when `owner` is garbage collected.

    `weakref.finalize` would not do: at exit it walks a registry, which our threads would change meanwhile.
    """
    owners = _owners  # the module's names may be gone by then

    def close(reference: ref[object]) -> None:
        owners.discard(reference)
        connection.close()

    owners.add(ref(owner, close))


# Forks --------------------------------------------------------------------------------------
_sockets: WeakValueDictionary[int, socket.socket] = WeakValueDictionary()


def keep_from_children(connection: socket.socket) -> None:
    """Makes a connection look closed in every child that is forked from now on.

    Otherwise the child could take responses that the parent waits for, and would keep the connection open
    after the parent has died.
    """
    _sockets[id(connection)] = connection


def _disconnect_all() -> None:
    """Points the descriptors of all connections at a dead socket. Runs in a forked child.

    Closing them instead would let new files take numbers that a wait is still using.
    """
    connections = [connection for connection in _sockets.values() if connection.fileno() >= 0]
    _sockets.clear()
    if connections:
        with suppress(OSError):  # no descriptor is left
            dead, other_end = socket.socketpair()
            with dead, other_end:
                dead.setblocking(False)
                for connection in connections:
                    os.dup2(dead.fileno(), connection.fileno(), inheritable=False)


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_disconnect_all)
