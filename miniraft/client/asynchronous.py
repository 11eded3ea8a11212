"""The runtime and transport of an `AsyncClient`: asyncio, and grpc.aio for connections without TLS."""

from __future__ import annotations

import asyncio
import math
import os
import random
from functools import cache
from typing import TYPE_CHECKING, Any

import grpc.aio

from miniraft.client.async_sockets import AsyncSocketGrpc
from miniraft.client.certificates import TlsFiles, make_context
from miniraft.client.channels import Channels, closed_failure
from miniraft.client.endpoints import host_and_port, uses_tls
from miniraft.client.threads import clock
from miniraft.client.transport import CONNECT_TIMEOUT_SECONDS, RpcFailure
from miniraft.errors import Code

if TYPE_CHECKING:
    from collections.abc import Coroutine

    from miniraft.client.certificates import Files
    from miniraft.client.transport import Metadata, Stream


class EventLoop:
    """Runtime on asyncio: callers await coroutines, and background work runs in tasks."""

    blocking = False
    now = staticmethod(clock)
    random = staticmethod(random.random)

    def __init__(self) -> None:
        self._tasks: set[asyncio.Task[None]] = set()  # the event loop holds only weak references

    def run(self, work: Coroutine[Any, Any, Any]) -> Any:
        """Returns the coroutine for the caller to await."""
        return work

    def start(self, work: Coroutine[Any, Any, None], name: str) -> None:
        """Starts a task."""
        task = asyncio.get_running_loop().create_task(work, name=f"etcd {name}")
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    def event(self) -> _Event:
        """Makes an event."""
        return _Event()

    def lock(self) -> asyncio.Lock:
        """Makes a lock."""
        return asyncio.Lock()


class _Event(asyncio.Event):
    async def wait(self, timeout: float | None = None) -> bool:  # type: ignore[override]
        try:
            async with asyncio.timeout(timeout):
                await super().wait()
        except TimeoutError:
            return False
        return True


class AsyncGrpc:
    """Transport over grpc.aio. It leaves TLS to `AsyncSocketGrpc`, unless a proxy is in between."""

    def __init__(self, files: Files) -> None:
        self._channels = Channels(files)
        self._with_tls = AsyncSocketGrpc(TlsFiles(files, make_context))
        self._is_direct_tls = cache(lambda endpoint: uses_tls(endpoint) and not _has_proxy(endpoint))

    async def call(
        self, endpoint: str, path: str, request: bytes, metadata: Metadata, timeout: float
    ) -> bytes:
        """Returns the response to one request. Raises RpcFailure."""
        if self._is_direct_tls(endpoint):
            return await self._with_tls.call(endpoint, path, request, metadata, timeout)
        deadline = clock() + timeout
        try:
            channel = self._channels.to(endpoint)  # the reference keeps a replaced channel open
            method: grpc.aio.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary(path)
            limit = None if timeout == math.inf else timeout
            answer = await method(request, timeout=limit, metadata=metadata)
        except grpc.RpcError as error:
            raise await self._channels.to_failure(error, endpoint, deadline - clock()) from None
        except grpc.aio.UsageError:
            raise closed_failure() from None
        return answer

    def open(self, endpoint: str, path: str, metadata: Metadata) -> Stream:
        """Opens a stream."""
        if self._is_direct_tls(endpoint):
            return self._with_tls.open(endpoint, path, metadata)
        try:
            return _Stream(self._channels, endpoint, path, metadata)
        except grpc.aio.UsageError:
            raise closed_failure() from None

    async def close(self) -> None:
        """Ends every call and stream."""
        await self._with_tls.close()
        await self._channels.close()


def _has_proxy(endpoint: str) -> bool:
    """Whether the variables that grpcio reads name a proxy for an endpoint. As in Go, not for loopback."""
    if endpoint.startswith("unix") or not any(map(os.getenv, ("grpc_proxy", "https_proxy", "http_proxy"))):
        return False
    host = host_and_port(endpoint)[0].lower()
    exempt = os.environ.get("no_grpc_proxy", os.environ.get("no_proxy", "")).lower()  # noqa: SIM112
    suffixes = ("localhost", *filter(None, map(str.strip, exempt.split(","))))
    return not (host == "::1" or host.startswith("127.") or host.endswith(suffixes))


class _Stream:
    def __init__(self, channels: Channels, endpoint: str, path: str, metadata: Metadata) -> None:
        self._channels = channels
        self._endpoint = endpoint
        self._channel = channels.to(endpoint)  # the reference keeps a replaced channel open
        method: grpc.aio.StreamStreamMultiCallable[bytes, bytes] = self._channel.stream_stream(path)
        self._call = method(metadata=metadata)
        self._reading: asyncio.Future[Any] | None = None

    async def send(self, message: bytes) -> None:
        try:
            await self._call.write(message)
        except (grpc.RpcError, asyncio.InvalidStateError):
            return  # the stream has ended: `receive` raises the reason

    async def finish(self) -> None:
        await self._call.done_writing()

    async def receive(self, timeout: float | None) -> bytes | None:
        # A timeout leaves the read running, because cancelling it would cancel the stream.
        if self._reading is None:
            self._reading = asyncio.ensure_future(self._call.read())
        done, _ = await asyncio.wait({self._reading}, timeout=timeout)
        if not done:
            raise TimeoutError
        reading, self._reading = self._reading, None
        if reading.cancelled():
            raise RpcFailure(Code.CANCELLED, "the stream was closed")
        try:
            message = reading.result()
        except grpc.RpcError as error:
            raise await self._channels.to_failure(error, self._endpoint, CONNECT_TIMEOUT_SECONDS) from None
        return None if message is grpc.aio.EOF else message

    def cancel(self) -> None:
        self._call.cancel()
        if self._reading is not None:  # retrieve its exception, or asyncio logs that nothing did
            self._reading.add_done_callback(lambda reading: reading.cancelled() or reading.exception())
