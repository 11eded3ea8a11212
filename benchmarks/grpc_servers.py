"""Two gRPC servers that only echo, ours and grpcio's, for `benchmarks.http2`.

grpcio's cannot run without sockets, so each runs in a process of its own, on uvloop and loopback. The client
is grpcio. The result is the CPU time of all the server's threads.
"""

from __future__ import annotations

import asyncio
import multiprocessing
import statistics
import time
from contextlib import asynccontextmanager, contextmanager
from typing import TYPE_CHECKING, cast

import grpc
import uvloop

from miniraft.http.exchange import RemoteAddress
from miniraft.http.grpc import GrpcServerCall
from miniraft.http.http2 import Http2Settings
from miniraft.http.http2.server import Http2Server

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Iterator
    from contextlib import AbstractAsyncContextManager
    from multiprocessing.connection import Connection

    Serve = Callable[[], AbstractAsyncContextManager[int]]  # yields the port

_MESSAGE = b"x" * 30
_TIMEOUT_SECONDS = 60


class _EchoCall(GrpcServerCall):
    def message_received(self, message: bytes) -> None:
        self.respond(message)


class _EchoProtocol(asyncio.Protocol):
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        self._http = Http2Server(
            _EchoCall, lambda _: None, RemoteAddress("", 0, False), Http2Settings(), 1 << 20
        )

    def data_received(self, data: bytes) -> None:
        self._http.receive(data)
        self._transport.write(self._http.take_output())


@asynccontextmanager
async def _ours() -> AsyncIterator[int]:
    async with await asyncio.get_running_loop().create_server(_EchoProtocol, "127.0.0.1", 0) as server:
        yield server.sockets[0].getsockname()[1]


@asynccontextmanager
async def _grpcio() -> AsyncIterator[int]:
    async def echo(message: bytes, _context: object) -> bytes:
        return message

    methods: dict[str, grpc.RpcMethodHandler[bytes, bytes]] = {
        "Echo": grpc.unary_unary_rpc_method_handler(echo)
    }
    server = grpc.aio.server(handlers=[grpc.method_handlers_generic_handler("Echo", methods)])
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    yield port
    await server.stop(None)


def _run_server(serve: Serve, parent: Connection) -> None:
    """Sends the port, and then its CPU time whenever the parent asks."""

    async def run() -> None:
        async with serve() as port:
            parent.send(port)
            while await asyncio.to_thread(parent.recv):
                parent.send(time.process_time())

    uvloop.run(run())


@contextmanager
def _started(serve: Serve, at_once: int, batches: int) -> Iterator[Callable[[], float]]:
    """Yields a function that runs one round, and returns the server's CPU time for a call in µs."""
    child, parent = multiprocessing.Pipe()
    process = multiprocessing.get_context("spawn").Process(target=_run_server, args=(serve, parent))
    process.start()
    parent.close()

    def cpu_seconds() -> float:
        child.send(True)
        return float(child.recv())

    def run_round() -> float:
        before = cpu_seconds()
        for _ in range(batches):
            calls = [echo.future(_MESSAGE, timeout=_TIMEOUT_SECONDS) for _ in range(at_once)]
            if any(call.result() != _MESSAGE for call in calls):
                raise RuntimeError("the server did not echo the message")
        return (cpu_seconds() - before) / (batches * at_once) * 1e6

    try:
        with grpc.insecure_channel(f"127.0.0.1:{child.recv()}", [("grpc.enable_http_proxy", 0)]) as channel:
            echo: grpc.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary("/Echo/Echo")
            yield run_round
    finally:
        process.kill()
        process.join()
        child.close()


def compare(at_once: int, calls: int = 2000, rounds: int = 7) -> tuple[float, float]:
    """Returns the median CPU time of a call in µs, for our server and grpcio's. They take turns."""
    batches = calls // at_once
    with _started(_ours, at_once, batches) as ours, _started(_grpcio, at_once, batches) as theirs:
        ours_us, theirs_us = zip(*((ours(), theirs()) for _ in range(rounds)), strict=True)
    return statistics.median(ours_us), statistics.median(theirs_us)
