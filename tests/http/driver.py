"""Runs HTTP/2 connection objects on loopback sockets, like the server's listener."""

import asyncio
import threading
from contextlib import contextmanager

from miniraft.http.exchange import RemoteAddress
from miniraft.http.http2 import Http2Settings
from miniraft.http.http2.client import Http2Client
from miniraft.http.http2.server import Http2Server
from tests.support.patience import PATIENCE_SECONDS

MAX_MESSAGE_BYTES = 16 * 1024 * 1024


class SocketConnection(asyncio.Protocol):
    """A socket and its connection object, created by `make(on_output)`."""

    def __init__(self, make):
        self._make = make
        self._loop = asyncio.get_running_loop()
        self.closed = self._loop.create_future()

    def connection_made(self, transport):
        self.transport = transport
        self.connection = self._make(lambda _connection: self._loop.call_soon(self.flush))
        self.flush()

    def data_received(self, data):
        self.connection.receive(data)
        self.flush()

    def flush(self):
        output = self.connection.take_output()
        if output:
            self.transport.write(output)
        if self.connection.is_over:
            self.transport.close()

    def pause_writing(self):
        self.connection.writing_paused()

    def resume_writing(self):
        self.connection.writing_resumed()
        self.flush()

    def connection_lost(self, _error):
        self.connection.lost()
        self.closed.set_result(None)


class Loop:
    """An event loop in a separate thread."""

    def __init__(self):
        self.loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self.loop.run_forever, daemon=True)
        self._thread.start()

    def run(self, coroutine):
        return asyncio.run_coroutine_threadsafe(coroutine, self.loop).result(PATIENCE_SECONDS)

    def call(self, function, *arguments):
        async def call():
            return function(*arguments)

        return self.run(call())

    def stop(self):
        self.loop.call_soon_threadsafe(self.loop.stop)
        self._thread.join()
        self.loop.close()


@contextmanager
def running_loop():
    loop = Loop()
    try:
        yield loop
    finally:
        loop.stop()


@contextmanager
def served(open_stream, settings=None, max_message_bytes=MAX_MESSAGE_BYTES):
    """Serves on a free port; yields (port, accepted connections, loop)."""
    connections = []

    def accept():
        def make(on_output):
            server = Http2Server(
                open_stream,
                on_output,
                RemoteAddress("127.0.0.1", 0, False),
                settings or Http2Settings(),
                max_message_bytes,
            )
            connections.append(server)
            return server

        return SocketConnection(make)

    with running_loop() as loop:
        server = loop.run(loop.loop.create_server(accept, "127.0.0.1", 0))
        try:
            yield server.sockets[0].getsockname()[1], connections, loop
        finally:
            loop.call(server.close)
            for connection in connections:
                loop.call(connection.end, "the test is over")


async def connect(port, settings=None, max_message_bytes=MAX_MESSAGE_BYTES):
    """Returns a SocketConnection with an Http2Client."""
    loop = asyncio.get_running_loop()

    def make(on_output):
        return Http2Client(
            on_output,
            RemoteAddress("127.0.0.1", port, False),
            settings or Http2Settings(),
            max_message_bytes,
            f"127.0.0.1:{port}",
        )

    _, connection = await loop.create_connection(lambda: SocketConnection(make), "127.0.0.1", port)
    return connection
