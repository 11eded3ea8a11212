"""Unary requests between members, apart from the stream of Raft messages."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

from google.protobuf.message import DecodeError

from miniraft.errors import EtcdError
from miniraft.member.host import PeerUnreachableError
from miniraft.pb import peer_pb2
from miniraft.server.peers.diagnosis import explain_failure
from miniraft.server.peers.dialing import DESCRIBE, SERVICE, dial, prepare

if TYPE_CHECKING:
    from miniraft.http.exchange import Headers
    from miniraft.server.network.calls import ClientConnection
    from miniraft.server.tls.context import TlsOptions


async def ask(
    connection: ClientConnection, question: str, encoded: bytes, timeout_ms: int, metadata: Headers = ()
) -> bytes:
    """Makes a unary call to a peer and returns the response. Raises PeerUnreachableError.

    `question` is the name of a method in proto/miniraft/pb/peer.proto, and `encoded` its request.
    """
    try:
        return await connection.ask(SERVICE + question, encoded, timeout_ms, metadata)
    except TimeoutError:
        raise PeerUnreachableError(f"no answer within {timeout_ms} ms") from None
    except (EtcdError, OSError) as error:
        raise PeerUnreachableError(str(error)) from error


async def describe_peer(
    url: str, tls: TlsOptions, timeout_ms: int, request: bytes = b""
) -> peer_pb2.DescribeReply:
    """Asks the member at `url` for its ids, state and member list. Raises PeerUnreachableError.

    `request` is a serialized DescribeRequest, with which the caller may name itself.
    """
    connection: ClientConnection | None = None
    try:
        await prepare(url)
        async with asyncio.timeout(timeout_ms / 1000):
            connection = await dial(url, tls)
            answer = await connection.ask(SERVICE + DESCRIBE, request, timeout_ms)
        return peer_pb2.DescribeReply.FromString(answer)
    except (EtcdError, OSError) as error:
        silent = isinstance(error, TimeoutError) and not str(error)
        failure = TimeoutError(f"no answer within {timeout_ms} ms") if silent else error
        raise PeerUnreachableError(await explain_failure(url, failure, tls)) from None
    except (ValueError, DecodeError) as error:
        raise PeerUnreachableError(f"cannot query {url}: {error}") from error
    finally:
        if connection is not None:
            connection.close()
