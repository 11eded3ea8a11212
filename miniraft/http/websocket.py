"""WebSockets (RFC 6455) for streaming requests, as in etcd's gateway.

Browsers and many proxies send the body of a POST only once it is complete, so a client cannot send further
requests on a stream. A WebSocket has no such limit. It is served like a POST: each message is a line of the
request's body, and each write of the response is a message.
"""

from __future__ import annotations

from http import HTTPStatus
from typing import TYPE_CHECKING

from wsproto import ConnectionType, WSConnection
from wsproto.connection import ConnectionState
from wsproto.events import (
    AcceptConnection,
    BytesMessage,
    CloseConnection,
    Ping,
    RejectConnection,
    Request,
    TextMessage,
)
from wsproto.frame_protocol import CloseReason
from wsproto.utilities import RemoteProtocolError

from miniraft.http.exchange import RequestHead
from miniraft.http.http1_request import BadRequest
from miniraft.http.http1_response import Http1Exchange

if TYPE_CHECKING:
    from collections.abc import Sequence

    from miniraft.http.http1 import Http1Connection
    from miniraft.http.http1_request import Http1Head

_BEARER = "Bearer"  # browsers cannot set headers, so the token is the subprotocol after this one
_LARGE_BYTES = 1 << 16  # from here on, the length of a frame has eight bytes (5.2)
_LARGE_TEXT_FRAME = b"\x81\x7f"  # final, text, not masked; the length follows


class WebSocketExchange(Http1Exchange):
    """One WebSocket. Until it is accepted, the application can reject it like any other request.

    `head.scheme` is `ws` or `wss`. Browsers do not apply the same-origin policy to WebSockets, so the
    application has to check the Origin header.
    """

    __slots__ = ("_frames", "_has_request", "_subprotocol")

    def __init__(self, connection: Http1Connection, parsed: Http1Head) -> None:
        """Parses the handshake, and presents it as a POST request. Raises BadRequest if it is invalid."""
        super().__init__(connection, parsed)
        self._frames = WSConnection(ConnectionType.SERVER)
        self._has_request = False  # the request is complete; further messages are ignored
        self._subprotocol: str | None = None
        headers = self.head.headers
        match _read_handshake(self._frames, parsed.raw).subprotocols:
            case [subprotocol, token, *_] if subprotocol == _BEARER:
                self._subprotocol = subprotocol
                headers = (*headers, (b"authorization", token.encode()))
        scheme = b"wss" if self.caller.is_secure else b"ws"
        self.head = RequestHead(b"POST", parsed.target, scheme, self.head.authority, headers)

    # The request -------------------------------------------------------------------------------
    def accept_body(self) -> None:
        """Accepts the WebSocket handshake, and switches the connection to frames."""
        self._connection.begin_response()
        self._connection.send(self._frames.send(AcceptConnection(subprotocol=self._subprotocol)))
        self._connection.upgrade(self._receive)

    def _receive(self, data: bytes) -> None:
        self._frames.receive_data(data)
        for event in self._frames.events():
            match event:
                case TextMessage():
                    self._message_received(event.data.encode(), ended=event.message_finished)
                case BytesMessage():
                    self._message_received(bytes(event.data), ended=event.message_finished)
                case Ping() if self._frames.state is ConnectionState.OPEN:
                    self._connection.send(self._frames.send(event.response()))
                case CloseConnection():  # also reported for an invalid frame
                    if self._frames.state in (ConnectionState.OPEN, ConnectionState.REMOTE_CLOSING):
                        self._connection.send(self._frames.send(event.response()))
                    self._connection.close()
                    return

    def _message_received(self, piece: bytes, *, ended: bool) -> None:
        """Passes a piece of a message to the application as body data. `ended` marks its last piece.

        Long messages are not buffered here.
        """
        if self._has_request:
            return
        if ended:
            piece += b"\n"  # keeps a number at the end from merging with the next message
            self._has_request = self._connection.expects_one_message
        self._connection.deliver_body(piece, ended=self._has_request)

    # The response ------------------------------------------------------------------------------
    def respond(
        self,
        status: int,  # noqa: ARG002 (messages have no status, and a rejection is always a 403)
        headers: Sequence[tuple[bytes, bytes]],
        body: bytes = b"",
    ) -> None:
        """Sends `body` as the last message. If the WebSocket is not accepted yet, rejects it with a 403."""
        if self._is_accepted:
            self.write(body)
            self.end()
        else:
            super().respond(HTTPStatus.FORBIDDEN, headers, body)

    def start(self, status: int, headers: Sequence[tuple[bytes, bytes]]) -> None:
        if not self._is_accepted:
            self.respond(status, headers)

    def write(self, *pieces: bytes) -> None:
        """Sends `pieces` as one text message, without a final newline."""
        if self._connection.exchange is not self:
            return
        if sum(map(len, pieces)) > _LARGE_BYTES:  # wsproto would copy it several times
            pieces = (*pieces[:-1], pieces[-1].removesuffix(b"\n"))
            self._connection.send(_LARGE_TEXT_FRAME + sum(map(len, pieces)).to_bytes(8, "big"), *pieces)
        elif text := b"".join(pieces).removesuffix(b"\n"):
            self._connection.send(self._frames.send(TextMessage(text.decode(errors="replace"))))

    def end(self) -> None:
        if self._connection.exchange is self:
            self._connection.send(self._frames.send(CloseConnection(CloseReason.NORMAL_CLOSURE)))
            self._connection.end_response()

    @property
    def _is_accepted(self) -> bool:
        return self._frames.state is not ConnectionState.CONNECTING


def _read_handshake(frames: WSConnection, raw: bytes) -> Request:
    """Parses the handshake (RFC 6455, 4.2.1). Raises BadRequest."""
    try:
        frames.receive_data(raw)
        (request,) = frames.events()
    except RemoteProtocolError as error:
        hint = error.event_hint if isinstance(error.event_hint, RejectConnection) else RejectConnection()
        raise BadRequest(hint.status_code, str(error), tuple(hint.headers)) from None
    except UnicodeError:  # wsproto decodes international names
        raise BadRequest(HTTPStatus.BAD_REQUEST, "malformed Host header") from None
    if not isinstance(request, Request):
        raise BadRequest(HTTPStatus.BAD_REQUEST, "not a WebSocket handshake")
    return request
