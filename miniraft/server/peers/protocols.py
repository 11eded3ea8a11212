"""The two protocols for streams of Raft messages, and how a caller finds the one that its peer speaks.

Each has its own gRPC methods. A caller tries the current one on every new connection, so it remembers nothing
that an upgrade of the peer could make wrong.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from miniraft.errors import Code
from miniraft.pb.peer_pb2 import Hello, MessageStreamReply
from miniraft.server.network.calls import Call, CallError
from miniraft.server.peers import codec, legacy_codec
from miniraft.server.peers.dialing import BULK, MESSAGES, SERVICE

if TYPE_CHECKING:
    from collections.abc import Callable

    from miniraft.raft.message import Message
    from miniraft.server.network.calls import ClientConnection


class PeerProtocol(NamedTuple):
    """The methods of the control and the bulk stream, and the encoding of their requests."""

    control_method: str
    bulk_method: str
    encode_hello: Callable[[Hello], bytes]
    decode_hello: Callable[[bytes], Hello]
    encode: Callable[[codec.MessageEncoder, Message], bytes]
    encode_echo_request: Callable[[int], bytes]
    decode_batch: Callable[[bytes, int, int], tuple[list[Message], int]]


PROTOBUF = PeerProtocol(
    control_method=MESSAGES,
    bulk_method=BULK,
    encode_hello=codec.encode_hello,
    decode_hello=codec.decode_hello,
    encode=codec.MessageEncoder.encode,
    encode_echo_request=codec.encode_echo_request,
    decode_batch=codec.decode_batch,
)
LEGACY = PeerProtocol(
    control_method="Messages",
    bulk_method="BulkMessages",
    encode_hello=lambda hello: hello.SerializeToString(),
    decode_hello=Hello.FromString,
    encode=lambda _encoder, message: legacy_codec.encode(message),
    encode_echo_request=legacy_codec.encode_echo_request,
    decode_batch=legacy_codec.decode_batch,
)
PROTOCOLS = (PROTOBUF, LEGACY)


class OpenStream(NamedTuple):
    """A stream that the peer has accepted."""

    call: Call
    connection: ClientConnection
    protocol: PeerProtocol


async def open_control_stream(connection: ClientConnection, hello: Hello) -> tuple[OpenStream, Hello]:
    """Opens a control stream in the newest protocol that the peer serves. See `open_stream`."""
    try:
        return await open_stream(connection, PROTOBUF, PROTOBUF.control_method, hello)
    except CallError as error:
        if error.code is not Code.UNIMPLEMENTED:
            raise
    return await open_stream(connection, LEGACY, LEGACY.control_method, hello)


async def open_stream(
    connection: ClientConnection, protocol: PeerProtocol, method: str, hello: Hello
) -> tuple[OpenStream, Hello]:
    """Returns a new stream, and the peer's Hello. Raises CallError, OSError and DecodeError."""
    call = Call(connection.http, SERVICE + method)
    call.send_message(protocol.encode_hello(hello))
    reply = await call.read()
    if reply is None:
        raise ConnectionResetError("the peer ended the stream instead of answering Hello")
    return OpenStream(call, connection, protocol), MessageStreamReply.FromString(reply).hello
