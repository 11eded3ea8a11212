"""gRPC channels to the members: their options, and their replacement when certificates change."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

import grpc.aio

from miniraft.client.certificates import TlsFiles, make_context
from miniraft.client.transport import (
    CONNECT_TIMEOUT_SECONDS,
    DIAGNOSIS_INTERVAL_SECONDS,
    PING_INTERVAL_MS,
    PING_TIMEOUT_MS,
    RpcFailure,
)
from miniraft.errors import Code

if TYPE_CHECKING:
    from miniraft.client.certificates import File, Files
    from miniraft.client.diagnosis import Diagnosis

OPTIONS: tuple[tuple[str, int], ...] = (
    ("grpc.max_receive_message_length", -1),  # unlimited: the response to a range may be large
    ("grpc.use_local_subchannel_pool", 1),  # no connections shared between clients
    ("grpc.min_reconnect_backoff_ms", CONNECT_TIMEOUT_SECONDS * 1000),  # in fact the timeout of one attempt
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.max_reconnect_backoff_ms", 1000),
    ("grpc.keepalive_time_ms", PING_INTERVAL_MS),
    ("grpc.keepalive_timeout_ms", PING_TIMEOUT_MS),
    ("grpc.http2.ping_timeout_ms", PING_TIMEOUT_MS),  # the same option in newer versions of gRPC
    ("grpc.http2.max_pings_without_data", 0),  # no limit: a watch may be idle for days
)
# How gRPC's error texts begin if a call was not sent because there was no connection.
_NOT_CONNECTED = "failed to connect to all addresses"
_NOT_SENT = (_NOT_CONNECTED, "DNS resolution failed", "errors resolving")
_NOT_ACCEPTED = "Failed to connect to remote host"  # part of such a text if even TCP did not connect


def _credentials(cacert: File | None, cert: File | None, key: File | None) -> grpc.ChannelCredentials:
    """Raises OSError or ValueError for bad files, with which gRPC would only fail at every handshake."""
    if cacert or cert or key:
        make_context(cacert, cert, key)
    return grpc.ssl_channel_credentials(*(_read(file) for file in (cacert, key, cert)))


def _read(file: File | None) -> bytes | None:
    if not file:
        return None
    with open(file, "rb") as opened:  # noqa: PTH123
        return opened.read()


class Channels:
    """One channel to each endpoint, replaced when certificates change.

    A replaced channel stays open until its last call or stream has ended.
    """

    def __init__(self, files: Files) -> None:
        self._tls = TlsFiles(files, _credentials)
        self._known: dict[str, tuple[grpc.aio.Channel, grpc.ChannelCredentials | None]] = {}
        self._diagnoses: dict[str, asyncio.Task[Diagnosis | None]] = {}  # by endpoint
        self._closed = False

    def to(self, endpoint: str) -> grpc.aio.Channel:
        """Returns the channel to an endpoint such as `https://host:2379`, made at its first use."""
        if self._closed:
            raise closed_failure()
        credentials = self._tls.to(endpoint)
        channel, its_credentials = self._known.get(endpoint, (None, None))
        if channel is None or its_credentials is not credentials:
            scheme, _, address = endpoint.partition("://")
            target = f"unix:{address}" if scheme.startswith("unix") else address
            if target.startswith("unix:@"):
                target = target.replace("unix:@", "unix-abstract:", 1)
            if credentials is None:
                channel = grpc.aio.insecure_channel(target, options=OPTIONS)
            else:
                channel = grpc.aio.secure_channel(target, credentials, options=OPTIONS)
            self._known[endpoint] = channel, credentials
        return channel

    async def to_failure(self, error: grpc.RpcError, endpoint: str, timeout: float) -> RpcFailure:
        """Converts a gRPC error to an RpcFailure.

        If a member accepted the connection and then closed it, this first looks for the cause, for at most
        `timeout` seconds.
        """
        known, details = _undiagnosed(error), error.details() or ""
        if not details.startswith(_NOT_CONNECTED) or _NOT_ACCEPTED in details:
            return known
        from miniraft.client.diagnosis import diagnose

        limit = max(min(timeout, CONNECT_TIMEOUT_SECONDS), 0.0)
        task = self._diagnoses.get(endpoint)
        if task is None:
            work = asyncio.to_thread(diagnose, endpoint, self._tls.files, limit)
            task = self._diagnoses[endpoint] = asyncio.ensure_future(work)
            asyncio.get_running_loop().call_later(DIAGNOSIS_INTERVAL_SECONDS, self._diagnoses.pop, endpoint)
        await asyncio.wait({task}, timeout=limit)
        if not task.done() or (diagnosis := task.result()) is None:
            return known
        return RpcFailure(known.code, diagnosis.text, sent=False, is_permanent=diagnosis.is_permanent)

    async def close(self) -> None:
        """Ends every call and stream. No channels can be made afterwards."""
        self._closed = True
        known = list(self._known.values())
        self._known.clear()
        for channel, _ in known:
            await channel.close()


def closed_failure() -> RpcFailure:
    """Returns the failure of a request on a closed client."""
    return RpcFailure(Code.CANCELLED, "the client was closed", sent=False)


def _undiagnosed(error: grpc.RpcError) -> RpcFailure:
    """Converts a gRPC error to an RpcFailure, without looking for the cause."""
    code, message = Code(error.code().value[0]), error.details() or ""
    sent = not (code is Code.UNAVAILABLE and message.startswith(_NOT_SENT))
    if not sent:  # "... last error: UNKNOWN: ipv4:127.0.0.1:2379: Connection refused": keep the end
        message = message.rpartition("last error: ")[2].split(": ", 2)[-1]
    return RpcFailure(code, message, sent=sent)
