"""HTTP connections for tests: an in-memory client, recorded requests, and a driver with real sockets."""

import asyncio
import contextlib

from miniraft.http.exchange import RemoteAddress

CALLER = RemoteAddress("127.0.0.1", 50_000, is_secure=False)


class Request:
    """One exchange, and a record of its callbacks."""

    def __init__(self, exchange):
        self.exchange = exchange
        self.head = exchange.head
        self.pieces = []
        self.has_ended = False
        self.is_gone = False
        self.capacity_calls = 0

    @property
    def body(self):
        return b"".join(self.pieces)

    def body_received(self, data, *, ended):
        assert not self.has_ended, "body data after the end"
        assert not self.is_gone, "body data after client_gone"
        self.pieces.append(data)
        self.has_ended = ended

    def capacity_available(self):
        assert self.exchange.has_capacity
        self.capacity_calls += 1

    def client_gone(self):
        assert not self.is_gone, "client_gone was called twice"
        self.is_gone = True


class InMemoryClient:
    """A client that passes bytes directly to a server connection, without a socket."""

    def __init__(self, kind, answer=None, caller=CALLER):
        """`answer(request)` is called for each complete request. Without it, the test has to respond."""
        self.requests = []
        self.notifications = 0
        self._now_ms = 0
        self._answer = answer
        self.connection = kind(caller, self._open, self._on_output)

    def _open(self, exchange):
        request = Request(exchange)
        exchange.receiver = request
        self.requests.append(request)
        if self._answer is not None:
            received = request.body_received

            def answer_at_the_end(data, *, ended):
                received(data, ended=ended)
                if ended:
                    self._answer(request)

            request.body_received = answer_at_the_end

    def _on_output(self, connection):
        assert connection is self.connection
        self.notifications += 1

    def send(self, *pieces):
        for piece in pieces:
            self.connection.receive(piece)
        return self.connection.take_output()

    def receive(self):
        """Returns output that the connection has announced since the last call."""
        if not self.notifications:
            return b""
        self.notifications = 0
        return self.connection.take_output()

    def pass_time(self, seconds):
        """Advances the clock in small steps, as a driver does."""
        end_ms = self._now_ms + seconds * 1000
        while self._now_ms < end_ms:
            self.connection.advance(self._now_ms)
            self._now_ms += 500
        self.connection.advance(self._now_ms)

    @property
    def last(self):
        return self.requests[-1]


class Driver(asyncio.Protocol):
    """Runs a connection on a socket."""

    def __init__(self, make_connection):
        """`make_connection(caller, on_output)` returns a ServerConnection."""
        self._make_connection = make_connection
        self._is_flush_scheduled = False

    def connection_made(self, transport):
        self.transport = transport
        peer = transport.get_extra_info("peername")
        self.connection = self._make_connection(
            RemoteAddress(*peer[:2], is_secure=False), self._schedule_flush
        )

    def data_received(self, data):
        self.connection.receive(data)
        self._flush()

    def eof_received(self):
        self.connection.receive(b"")
        self._flush()
        return True  # keep the socket open until `is_over`

    def connection_lost(self, _error):
        self.connection.lost()

    def pause_writing(self):
        self.connection.writing_paused()

    def resume_writing(self):
        self.connection.writing_resumed()

    def _schedule_flush(self, _connection):
        if not self._is_flush_scheduled:
            self._is_flush_scheduled = True
            asyncio.get_running_loop().call_soon(self._flush)

    def _flush(self):
        self._is_flush_scheduled = False
        if output := self.connection.take_output():
            self.transport.write(output)
        if self.connection.is_over:
            self.transport.close()
        elif self.connection.wants_input:
            self.transport.resume_reading()
        else:
            self.transport.pause_reading()


@contextlib.asynccontextmanager
async def listening(make_connection):
    """Accepts connections on 127.0.0.1; yields the port."""
    drivers = []

    def driver():
        drivers.append(Driver(make_connection))
        return drivers[-1]

    async def advance():
        while True:
            await asyncio.sleep(0.1)
            now_ms = int(asyncio.get_running_loop().time() * 1000)
            for driver in drivers:
                driver.connection.advance(now_ms)

    server = await asyncio.get_running_loop().create_server(driver, "127.0.0.1", 0)
    ticking = asyncio.create_task(advance())
    try:
        yield server.sockets[0].getsockname()[1]
    finally:
        ticking.cancel()
        server.close()
        for driver in drivers:
            driver.transport.abort()
