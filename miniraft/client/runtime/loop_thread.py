"""Lets a blocking `Client` use grpcio's transport, which runs on an event loop in a background thread."""

from __future__ import annotations

import asyncio
import os
from contextlib import closing, suppress
from functools import cache
from typing import TYPE_CHECKING, Any, Generic, TypeVar

from miniraft.client.errors import ClosedError
from miniraft.client.runtime.threads import ThreadEvent, start_thread
from miniraft.client.transport.grpcio_channels import check_process
from miniraft.client.transport.interfaces import (
    CONNECT_TIMEOUT_SECONDS,
    ConnectionFailure,
    NoThreadError,
    PoolingTransport,
    RpcFailure,
)
from miniraft.errors import Code

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine

    from miniraft.client.transport.interfaces import Metadata, Stream, Transport

Result = TypeVar("Result")


_loops: dict[int, asyncio.AbstractEventLoop] = {}  # by process


def _loop() -> asyncio.AbstractEventLoop:
    """Returns the loop that all clients share, since grpcio works best with a single one.

    Raises ConnectionFailure if the program has no descriptor or thread for it.
    """
    if os.getpid() not in _loops:
        try:
            new = _start_loop()
        except (OSError, NoThreadError) as error:
            raise ConnectionFailure(Code.UNAVAILABLE, str(error), sent=False) from None
        if _loops.setdefault(os.getpid(), new) is not new:  # another thread was faster
            new.call_soon_threadsafe(new.stop)
    return _loops[os.getpid()]


def _start_loop() -> asyncio.AbstractEventLoop:
    def run() -> None:
        with closing(loop):
            loop.run_forever()

    loop = asyncio.new_event_loop()
    try:
        start_thread("grpcio", run)
    except NoThreadError:
        loop.close()
        raise
    return loop


class LoopThread(PoolingTransport):
    """A blocking transport in front of one for asyncio."""

    def __init__(self, transport: Transport) -> None:
        self._transport = transport

    async def call(
        self, endpoint: str, path: str, request: bytes, metadata: Metadata, timeout: float
    ) -> bytes:
        """Sends one request and returns the response. Raises RpcFailure."""
        return await self.run(lambda: self._transport.call(endpoint, path, request, metadata, timeout))

    def open(self, endpoint: str, path: str, metadata: Metadata) -> Stream:
        """Returns a blocking stream for the gRPC method `path`, which is opened on first use."""
        return _Stream(self, lambda: self._transport.open(endpoint, path, metadata))

    def reconnect(self, endpoint: str) -> None:
        if isinstance(self._transport, PoolingTransport) and (loop := _loops.get(os.getpid())):
            loop.call_soon_threadsafe(self._transport.reconnect, endpoint)

    async def close(self) -> None:
        """Ends every call and stream."""
        # There is nothing to close in a forked child, or if the loop cannot be started.
        with suppress(ClosedError, ConnectionFailure, TimeoutError):
            # The loop may be waiting for a lock of the thread that a signal handler has interrupted.
            await self.run(self._transport.close, CONNECT_TIMEOUT_SECONDS)

    async def run(
        self, work: Callable[[], Coroutine[Any, Any, Result]], limit: float | None = None
    ) -> Result:
        """Runs a coroutine on the loop and returns its result. Raises TimeoutError after `limit` seconds."""
        check_process()
        loop = _loop()
        job = _Job(work)
        try:
            loop.call_soon_threadsafe(job.start)
            is_done = await job.done.wait(limit)
        except BaseException:
            loop.call_soon_threadsafe(job.cancel)
            raise
        check_process()
        if not is_done or job.task is None:
            raise TimeoutError
        return job.task.result()


class _Job(Generic[Result]):
    """A task on the loop, for which another thread waits. Its methods run on the loop.

    `run_coroutine_threadsafe` would not do. Its future has a lock that both threads take, and a
    KeyboardInterrupt can leave that lock held, which would block the loop for good.
    """

    def __init__(self, work: Callable[[], Coroutine[Any, Any, Result]]) -> None:
        self.done = ThreadEvent()
        self.task: asyncio.Task[Result] | None = None
        self._work = work

    def start(self) -> None:
        self.task = asyncio.create_task(self._work())
        self.task.add_done_callback(self._end)

    def cancel(self) -> None:
        if self.task is not None:
            self.task.cancel()

    def _end(self, task: asyncio.Task[Result]) -> None:
        if not task.cancelled():
            task.exception()  # or asyncio logs it, if the caller has gone
        self.done.set()


class _Stream:
    """A stream that is opened on the loop, when it is first used."""

    def __init__(self, thread: LoopThread, opener: Callable[[], Stream]) -> None:
        self._thread = thread
        self._stream = cache(opener)
        self._failure: RpcFailure | None = None  # of a `send` or `finish`, for `receive` to raise

    async def send(self, message: bytes) -> None:
        async def send() -> None:
            await self._stream().send(message)

        await self._write(send)

    async def finish(self) -> None:
        async def finish() -> None:
            await self._stream().finish()

        await self._write(finish)

    async def _write(self, work: Callable[[], Coroutine[Any, Any, None]]) -> None:
        try:
            await self._thread.run(work)
        except RpcFailure as failure:  # the transport is closed, or the loop cannot be started
            self._failure = failure

    async def receive(self, timeout: float | None) -> bytes | None:
        async def receive() -> bytes | None:
            return await self._stream().receive(timeout)

        if self._failure is not None:
            self.cancel()
            raise self._failure
        try:
            return await self._thread.run(receive)
        except Exception:
            raise
        except BaseException:  # the loop may have taken a message that nobody gets now
            self.cancel()
            raise

    def cancel(self) -> None:
        def cancel() -> None:
            with suppress(RpcFailure):
                self._stream().cancel()

        with suppress(ClosedError, ConnectionFailure):
            check_process()
            _loop().call_soon_threadsafe(cancel)
