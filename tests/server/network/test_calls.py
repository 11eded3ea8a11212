"""gRPC calls that coroutines make and serve, over real sockets."""

import asyncio
import socket
from contextlib import asynccontextmanager

import grpc
import pytest

from miniraft.errors import Code, NotLeader
from miniraft.http.http2 import Http2Settings
from miniraft.server.network import connections
from miniraft.server.network.calls import CallError, OutgoingCall, ServedCall, connect
from miniraft.server.network.listener import Listener, ListenerOptions
from tests.support.waiting import eventually, run_with_timeout

pytestmark = pytest.mark.real_time


HTTP2 = Http2Settings()
MAX_MESSAGE_BYTES = 4 * 1024 * 1024
TEXT = "not so: 100 % – ünïcödé"


class Application:
    """Serves each call with the method of the same name."""

    max_message_bytes = MAX_MESSAGE_BYTES

    def __init__(self):
        self.cancelled = []
        self.read_bytes = 0
        self.may_read = asyncio.Event()

    def open_stream(self, connection, stream_id, head):
        return ServedCall(connection, stream_id, head, getattr(self, head.path.rpartition("/")[2]))

    def stop(self):
        pass

    async def echo(self, call):
        while (message := await call.read()) is not None:
            call.send_message(message)

    async def read_into(self, call):
        await call.read()
        await call.read_into(call.send_message)

    async def refuse(self, call):
        raise CallError(Code.FAILED_PRECONDITION, TEXT, ((b"kind", b"wrong"),))

    async def refuse_plainly(self, call):
        raise NotLeader

    async def fail(self, call):
        raise KeyError("a mistake")

    async def wait(self, call):
        call.send_message(b"waiting")
        try:
            await asyncio.sleep(60)
        finally:
            self.cancelled.append(call)

    async def take(self, call):
        await self.may_read.wait()
        while (message := await call.read()) is not None:
            self.read_bytes += len(message)


@asynccontextmanager
async def served(http2=HTTP2):
    """Yields an application and a connection to it."""
    application = Application()
    listener = Listener(application, ["http://127.0.0.1:0"], None, ListenerOptions(http2))
    await listener.start()
    port = int(listener.urls[0].rpartition(":")[2])
    connection = await connect("127.0.0.1", port, None, http2, MAX_MESSAGE_BYTES)
    try:
        yield application, connection, port
    finally:
        connection.close()
        await listener.stop(1)


@pytest.mark.parametrize("method", ["/t.T/echo", "/t.T/read_into"])
def test_messages_go_back_and_forth(method):
    async def scenario():
        async with served() as (_, connection, _):
            call = OutgoingCall(connection.http, method)
            call.send_message(b"first")
            if method == "/t.T/echo":
                assert await call.read() == b"first"
            sent = [b"x" * size for size in (0, 1, 100, 16_379, 70_000, 3_000_000)]
            for message in sent:
                call.send_message(message)
            assert [await call.read() for _ in sent] == sent
            call.end_requests()
            assert await call.read() is None

    run_with_timeout(scenario())


def test_errors_reach_the_caller(caplog):
    async def scenario():
        async with served() as (_, connection, _):
            with pytest.raises(CallError) as refused:
                await connection.ask("/t.T/refuse", b"", 5000)
            error = refused.value
            assert (error.code, error.message) == (Code.FAILED_PRECONDITION, TEXT)
            assert (b"kind", b"wrong") in error.metadata
            with pytest.raises(CallError, match=NotLeader.message):
                await connection.ask("/t.T/refuse_plainly", b"", 5000)
            with pytest.raises(CallError, match="its log has the details") as failed:
                await connection.ask("/t.T/fail", b"", 5000)
            assert failed.value.code is Code.INTERNAL
            assert "a mistake" in caplog.text
            assert await connection.ask("/t.T/echo", b"still here", 5000) == b"still here"

    run_with_timeout(scenario())


def test_a_timeout_or_disconnect_cancels_the_handler():
    async def scenario():
        async with served() as (application, connection, _):
            with pytest.raises(TimeoutError):
                await connection.ask("/t.T/wait", b"", 50)
            await eventually(lambda: len(application.cancelled) == 1)
            call = OutgoingCall(connection.http, "/t.T/wait")
            assert await call.read() == b"waiting"
            connection.transport.abort()
            await eventually(lambda: len(application.cancelled) == 2)
            with pytest.raises(ConnectionError):
                await call.read()

    run_with_timeout(scenario())


def test_flow_control_blocks_a_sender_until_the_handler_reads():
    async def scenario():
        async with served() as (application, connection, _):
            call = OutgoingCall(connection.http, "/t.T/take")
            message, sent = b"x" * 200_000, 0

            async def send():
                nonlocal sent
                for _ in range(100):
                    call.send_message(message)
                    await call.drain()
                    sent += 1

            sending = asyncio.create_task(send())
            await eventually(lambda: sent >= 20)
            await asyncio.sleep(0.2)
            assert sent <= (MAX_MESSAGE_BYTES + 65536) / len(message) + 1  # the stream's window, and no more
            application.may_read.set()
            await sending
            call.end_requests()
            assert await call.read() is None
            assert application.read_bytes == 100 * len(message)

    run_with_timeout(scenario())


def test_a_silent_server_is_noticed_by_unanswered_pings(monkeypatch):
    monkeypatch.setattr(connections, "_CHECK_INTERVAL_SECONDS", 0.05)
    quick = Http2Settings(ping_interval_ms=50, ping_timeout_ms=100, min_ping_gap_ms=0)

    async def scenario():
        with socket.create_server(("127.0.0.1", 0)) as silent:
            connection = await connect("127.0.0.1", silent.getsockname()[1], None, quick, MAX_MESSAGE_BYTES)
            with pytest.raises(ConnectionError, match="does not answer pings"):
                await connection.ask("/t.T/echo", b"", 5000)
            assert not connection.is_closed_by_peer
        async with served(quick._replace(ping_timeout_ms=60_000)) as (_, connection, _):
            call = OutgoingCall(connection.http, "/t.T/wait")
            assert await call.read() == b"waiting"
            pinged_ms = set()  # a ping that is not answered would be the last one
            await eventually(lambda: pinged_ms.add(connection.http._ping_sent_ms) or len(pinged_ms) > 4)
            assert call.status is None, "an idle connection stays open while pings are answered"

    run_with_timeout(scenario())


def test_grpcio_can_call_the_handlers():
    async def scenario():
        async with served() as (_, _, port), grpc.aio.insecure_channel(f"127.0.0.1:{port}") as channel:
            echo = channel.stream_stream("/t.T/echo")()
            for message in (b"", b"a", b"b" * 1_000_000):
                await echo.write(message)
                assert await echo.read() == message
            await echo.done_writing()
            assert await echo.read() is grpc.aio.EOF
            with pytest.raises(grpc.aio.AioRpcError) as refused:
                await channel.unary_unary("/t.T/refuse")(b"")
            assert refused.value.details() == TEXT
            assert dict(refused.value.trailing_metadata()) == {"kind": "wrong"}

    run_with_timeout(scenario())


def test_a_closed_port_or_another_protocol_is_a_connection_error():
    async def scenario():
        with socket.socket() as unused:
            unused.bind(("127.0.0.1", 0))
            with pytest.raises(ConnectionRefusedError):
                await connect("127.0.0.1", unused.getsockname()[1], None, HTTP2, MAX_MESSAGE_BYTES)

        async def no_http2(reader, writer):
            await reader.read(10)
            writer.write(b"SSH-2.0-OpenSSH_9.6\r\n" * 20)
            writer.close()

        server = await asyncio.start_server(no_http2, "127.0.0.1", 0)
        connection = await connect(
            "127.0.0.1", server.sockets[0].getsockname()[1], None, HTTP2, MAX_MESSAGE_BYTES
        )
        with pytest.raises(ConnectionError):
            await connection.ask("/t.T/echo", b"", 5000)
        server.close()

    run_with_timeout(scenario())
