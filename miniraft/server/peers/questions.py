"""Unary requests between members, apart from the stream of Raft messages."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

from google.protobuf.message import DecodeError

from miniraft.common.absence import Evidence
from miniraft.common.urls import parse_url
from miniraft.errors import Code, EtcdError
from miniraft.member.host import PeerUnreachableError
from miniraft.pb import peer_pb2
from miniraft.server.network.calls import CallError
from miniraft.server.peers.diagnosis import evidence_in, explain_failure
from miniraft.server.peers.dialing import DESCRIBE, MEMBER_MESSAGE_BYTES, SERVICE, dial, prepare
from miniraft.server.peers.handshake import START_KEY

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from miniraft.http.exchange import Headers
    from miniraft.server.network.calls import ClientConnection
    from miniraft.server.tls.context import TlsOptions


class DescribeError(PeerUnreachableError):
    """A peer URL has given no description. The message is for people, and `evidence` for decisions."""

    def __init__(
        self, text: str, evidence: Evidence, start_id_hex: bytes = b"", *, is_verified: bool = False
    ) -> None:
        super().__init__(text)
        self.evidence = evidence
        self.start_id_hex = start_id_hex  # of a starting member that refuses; it may be the caller itself
        self.is_verified = is_verified  # the other end has shown a valid certificate for the URL's host


class QuestionChannel:
    """Makes unary calls to one peer, at first on the connection of the control stream.

    A proxy retires a connection with GOAWAY, as nginx does at a reload and after 1,000 calls. As usual in
    gRPC, the open streams then go on, and new calls use a new connection.
    """

    def __init__(
        self, connection: ClientConnection, redial: Callable[[], Awaitable[ClientConnection]]
    ) -> None:
        self._connections = [connection]  # the last one takes new calls
        self._redial = redial
        self._dialling = asyncio.Lock()
        self._is_closed = False

    def close(self) -> None:
        """Closes all connections, which ends their calls."""
        self._is_closed = True
        for connection in self._connections:
            connection.close()

    async def ask(self, question: str, encoded: bytes, timeout_ms: int, metadata: Headers = ()) -> bytes:
        """Makes a unary call and returns the response. Raises PeerUnreachableError.

        `question` is the name of a method in proto/miniraft/pb/peer.proto, and `encoded` its request.
        """
        try:
            connection = await self._usable_connection(timeout_ms)
            try:
                return await connection.ask(SERVICE + question, encoded, timeout_ms, metadata)
            except EtcdError as error:
                if error.code is not Code.UNAVAILABLE or not connection.http.is_closing:
                    raise
            # The call has crossed the GOAWAY. Every question may be repeated.
            connection = await self._usable_connection(timeout_ms)
            return await connection.ask(SERVICE + question, encoded, timeout_ms, metadata)
        except TimeoutError:
            raise PeerUnreachableError(f"no answer within {timeout_ms} ms") from None
        except (EtcdError, OSError, ValueError) as error:
            raise PeerUnreachableError(str(error)) from error

    @property
    def _needs_connection(self) -> bool:
        http = self._connections[-1].http
        return (http.is_closing or http.is_over) and not self._is_closed

    async def _usable_connection(self, timeout_ms: int) -> ClientConnection:
        if self._needs_connection:
            async with asyncio.timeout(timeout_ms / 1000), self._dialling:
                if self._needs_connection:
                    self._add(await self._redial())
        return self._connections[-1]

    def _add(self, connection: ClientConnection) -> None:
        connection.http.allow_messages(self._connections[-1].http.max_message_bytes)
        self._connections = [*(known for known in self._connections if not known.http.is_over), connection]
        if self._is_closed:
            connection.close()

    def allow_large_answers(self) -> None:
        """Raises the size limit, once the peer has identified itself as a member."""
        for connection in self._connections:
            connection.http.allow_messages(MEMBER_MESSAGE_BYTES)


async def describe_peer(
    url: str, tls: TlsOptions, timeout_ms: int, request: bytes = b"", *, ip_address: str = ""
) -> peer_pb2.DescribeReply:
    """Asks the member at `url` for its ids, state and member list. Raises DescribeError.

    `request` is a serialized DescribeRequest, with which the caller may name itself. With an
    `ip_address`, the URL's host is not looked up.
    """
    connection: ClientConnection | None = None
    try:
        if not ip_address:
            await prepare(url)
        async with asyncio.timeout(timeout_ms / 1000):
            connection = await dial(url, tls, ip_address)
            answer = await connection.ask(SERVICE + DESCRIBE, request, timeout_ms)
        return peer_pb2.DescribeReply.FromString(answer)
    except (EtcdError, OSError) as error:
        silent = isinstance(error, TimeoutError) and not str(error)
        failure = TimeoutError(f"no answer within {timeout_ms} ms") if silent else error
        start_id_hex = dict(error.metadata).get(START_KEY, b"") if isinstance(error, CallError) else b""
        text = await explain_failure(url, failure, tls)
        is_verified = connection is not None and parse_url(url.rstrip("/")).is_secure and tls.verifies_servers
        raise DescribeError(text, evidence_in(url, error), start_id_hex, is_verified=is_verified) from None
    except (ValueError, DecodeError) as error:
        raise DescribeError(f"cannot query {url}: {error}", Evidence.OTHER) from error
    finally:
        if connection is not None:
            connection.close()
