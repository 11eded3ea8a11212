"""Lets a blocking `Client` use grpcio's transport, which runs on an event loop in a background thread."""

from __future__ import annotations

import asyncio
import os
import threading
from contextlib import suppress
from functools import cache
from typing import TYPE_CHECKING, Any, TypeVar

from miniraft.client.errors import ClosedError
from miniraft.client.runtime.threads import ThreadEvent
from miniraft.client.transport.grpcio_channels import check_process
from miniraft.client.transport.interfaces import CONNECT_TIMEOUT_SECONDS, PoolingTransport, RpcFailure

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine

    from miniraft.client.transport.interfaces import Metadata, Stream, Transport

Result = TypeVar("Result")


_loops: dict[int, asyncio.AbstractEventLoop] = {}  # by process


def _loop() -> asyncio.AbstractEventLoop:
    """Returns the loop that all clients share, since grpcio works best with a single one."""
    if os.getpid() not in _loops:
        new = asyncio.new_event_loop()
        if _loops.setdefault(os.getpid(), new) is new:
            threading.Thread(target=new.run_forever, name="grpcio", daemon=True).start()
        else:  # another thread was faster
            new.close()
    return _loops[os.getpid()]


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
        with suppress(ClosedError, TimeoutError):  # a forked child has nothing to close
            # The loop may be waiting for a lock of the thread that a signal handler has interrupted.
            await self.run(self._transport.close, CONNECT_TIMEOUT_SECONDS)

    async def run(
        self, work: Callable[[], Coroutine[Any, Any, Result]], limit: float | None = None
    ) -> Result:
        """Runs a coroutine on the loop and returns its result. Raises TimeoutError after `limit` seconds."""
        check_process()
        done = ThreadEvent()
        future = asyncio.run_coroutine_threadsafe(work(), _loop())
        try:
            future.add_done_callback(lambda _: done.set())
            await done.wait(limit)
        except BaseException:
            future.cancel()
            raise
        check_process()
        return future.result(0)


class _Stream:
    """A stream that is opened on the loop, when it is first used."""

    def __init__(self, thread: LoopThread, opener: Callable[[], Stream]) -> None:
        self._thread = thread
        self._stream = cache(opener)

    async def send(self, message: bytes) -> None:
        async def send() -> None:
            with suppress(RpcFailure):  # the transport is closed, which `receive` reports
                await self._stream().send(message)

        await self._thread.run(send)

    async def finish(self) -> None:
        async def finish() -> None:
            with suppress(RpcFailure):
                await self._stream().finish()

        await self._thread.run(finish)

    async def receive(self, timeout: float | None) -> bytes | None:
        async def receive() -> bytes | None:
            return await self._stream().receive(timeout)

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

        with suppress(ClosedError):
            check_process()
            _loop().call_soon_threadsafe(cancel)
