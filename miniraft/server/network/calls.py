"""gRPC for asyncio coroutines: calls to other servers, and calls served here."""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from typing import TYPE_CHECKING, Any

from miniraft.errors import Code, EtcdError
from miniraft.http.grpc import GrpcClientCall, GrpcServerCall, GrpcStatus, GrpcStream
from miniraft.http.http2.client import Http2Client
from miniraft.http.http2.frames import ErrorCode
from miniraft.server.network.connections import SocketConnection
from miniraft.server.network.names import look_up, open_socket
from miniraft.server.tls.revocations import close_if_revoked, revoked_now

if TYPE_CHECKING:
    import ssl
    from collections.abc import Callable, Coroutine

    from miniraft.http.exchange import Headers, RequestHead
    from miniraft.http.http2 import Http2Connection, Http2Settings

_log = logging.getLogger("miniraft.calls")


class CallError(EtcdError):
    """The error status of a call, with additional trailers."""

    def __init__(self, code: Code, message: str, metadata: Headers = ()) -> None:
        super().__init__(code, message)
        self.metadata = metadata


class NoHttp2Error(ConnectionAbortedError):
    """The TLS handshake has succeeded, but the server did not choose HTTP/2."""


class _Call(GrpcStream):
    """The common part of both ends of a call. A single coroutine reads, or waits for buffered output."""

    def __init__(self, *arguments: Any) -> None:
        self._messages: deque[bytes] = deque()
        self._on_message: Callable[[bytes], None] | None = None
        self._input_ended = False  # the other end has finished sending
        self._waiter: asyncio.Future[None] | None = None
        super().__init__(*arguments)

    async def read(self) -> bytes | None:
        """Returns the next message, or None at the end of the stream."""
        while not self._messages:
            if self._input_ended:
                return None
            await self._wait()
        message = self._messages.popleft()
        self.message_consumed(len(message))
        return message

    async def read_into(self, on_message: Callable[[bytes], None]) -> None:
        """Calls `on_message` with every further message, as soon as it arrives; returns after the last."""
        while self._messages:
            message = self._messages.popleft()
            self.message_consumed(len(message))
            on_message(message)
        self._on_message = on_message
        while not self._input_ended:
            await self._wait()

    async def drain(self) -> None:
        """Waits until no output is buffered, or the call has ended."""
        while not self.has_capacity and self.is_writable:
            await self._wait()

    async def _wait(self) -> None:
        self._waiter = asyncio.get_running_loop().create_future()
        await self._waiter

    def _wake(self) -> None:
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)

    # Called by the connection -----------------------------------------------------------------
    def message_received(self, message: bytes) -> None:
        if self._on_message is None:
            self._messages.append(message)
            self._wake()
        else:
            self.message_consumed(len(message))
            self._on_message(message)

    def capacity_available(self) -> None:
        self._wake()


# Calls to other servers -----------------------------------------------------------------------
class ClientConnection(SocketConnection):
    """A connection to a server, for any number of concurrent calls."""

    http: Http2Client
    crl_file = ""  # if set, the connection is closed once this list has the server's certificate

    def __init__(self, authority: str, settings: Http2Settings, max_message_bytes: int) -> None:
        super().__init__()
        self._arguments = (settings, max_message_bytes, authority)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        self.http = Http2Client(self.schedule_write, self.remote, *self._arguments)
        self.write_output()

    def check_timeouts(self) -> None:
        super().check_timeouts()
        if self.crl_file:
            close_if_revoked(self.transport, revoked_now(self.crl_file))

    async def ask(self, method: str, request: bytes, timeout_ms: int, metadata: Headers = ()) -> bytes:
        """Makes a unary call and returns the response.

        Raises TimeoutError, and the errors of `OutgoingCall.read`.
        """
        call = OutgoingCall(self.http, method, timeout_ms, metadata)
        try:
            call.send_message(request)
            call.end_requests()
            async with asyncio.timeout(timeout_ms / 1000):
                response = await call.read()
                if response is None or await call.read() is not None:
                    raise CallError(Code.INTERNAL, "expected exactly one response message")
            return response
        finally:
            call.cancel()

    def close(self) -> None:
        """Closes the connection, which ends its calls."""
        self.http.fail(ErrorCode.NO_ERROR, "this end closed the connection")
        self.write_output()


class OutgoingCall(_Call, GrpcClientCall):
    """A call to another server."""

    _is_broken = False  # the connection was closed, which ended the call

    async def read(self) -> bytes | None:
        """Returns the next response, or None after the last if the call succeeded.

        Raises CallError with the server's error status, ConnectionError if the connection was closed.
        """
        message = await super().read()
        if message is None:
            self.check()
        return message

    def check(self) -> None:
        """Raises the error that ended the call, if any."""
        status = self.status
        if status is None or status.code is Code.OK:
            return
        if self._is_broken:
            raise ConnectionResetError(status.message)
        raise CallError(*status)

    def call_ended(self, _status: GrpcStatus) -> None:
        self._is_broken = self.connection.is_over
        self._input_ended = True
        self._wake()


async def connect(
    host: str,
    port: int,
    tls: ssl.SSLContext | None,
    settings: Http2Settings,
    max_message_bytes: int,
    socket_path: str = "",
    ip_address: str = "",
) -> ClientConnection:
    """Connects to a server, with TLS if `tls` is given, over a Unix socket if `socket_path` is not empty.

    With an `ip_address`, the host is not looked up; the certificate must still be the host's.
    Raises OSError, for instance for a refused connection, an unknown host or an invalid certificate.
    """
    if "%" in host:
        ip_address = host
        host = host.partition("%")[0]  # the interface of a link-local address means nothing to the server
    authority = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
    connection = ClientConnection(authority, settings, max_message_bytes)
    loop, name = asyncio.get_running_loop(), None if tls is None else host
    with connection.opening():
        if socket_path:
            await loop.create_unix_connection(lambda: connection, socket_path, ssl=tls, server_hostname=name)
        else:
            opened = await open_socket(await look_up(ip_address or host), port)
            await loop.create_connection(lambda: connection, sock=opened, ssl=tls, server_hostname=name)
    transport = connection.transport
    if tls is not None and transport.get_extra_info("ssl_object").selected_alpn_protocol() != "h2":
        transport.abort()
        raise NoHttp2Error("the server does not support HTTP/2 over TLS")
    return connection


# Calls served here ----------------------------------------------------------------------------
class ServedCall(_Call, GrpcServerCall):
    """A call served by the coroutine `serve(call)`.

    The call succeeds when the coroutine returns; an EtcdError becomes the call's status. The coroutine is
    cancelled when the client disconnects or cancels the call.
    """

    def __init__(
        self,
        connection: Http2Connection,
        stream_id: int,
        head: RequestHead,
        serve: Callable[[ServedCall], Coroutine[Any, Any, None]],
    ) -> None:
        super().__init__(connection, stream_id, head)
        self._task = asyncio.get_running_loop().create_task(self._run(serve))

    def end(self, code: Code, message: str, metadata: Headers = ()) -> None:
        """Ends the call and cancels its coroutine."""
        self.finish_call(code, message, metadata)
        self._task.cancel()

    async def _run(self, serve: Callable[[ServedCall], Coroutine[Any, Any, None]]) -> None:
        try:
            await serve(self)
            self.finish_call(Code.OK)
        except CallError as error:
            self.finish_call(error.code, error.message, error.metadata)
        except EtcdError as error:
            self.finish_call(error.code, error.message)
        except Exception:  # noqa: BLE001 (a bug must not leave the client waiting)
            _log.exception("unexpected error in %s", self.head.path)
            self.finish_call(Code.INTERNAL, "unexpected error in the server: its log has the details")

    def requests_ended(self) -> None:
        self._input_ended = True
        self._wake()

    def client_gone(self) -> None:
        self._task.cancel()
