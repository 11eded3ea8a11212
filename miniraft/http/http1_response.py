"""HTTP/1 responses and their framing (RFC 9112, 6 and 7)."""

from __future__ import annotations

from functools import lru_cache
from http import HTTPStatus
from typing import TYPE_CHECKING, Final

from miniraft.http.exchange import Exchange

if TYPE_CHECKING:
    from collections.abc import Sequence

    from miniraft.http.exchange import Headers
    from miniraft.http.http1 import Http1Connection
    from miniraft.http.http1_request import Http1Head

CLIENT_CLOSED_REQUEST: Final = 499  # not in any standard, but used by etcd

_REASONS = {status.value: status.phrase.encode() for status in HTTPStatus}
_REASONS[CLIENT_CLOSED_REQUEST] = b"Client Closed Request"
_WITHOUT_BODY = (HTTPStatus.NO_CONTENT, HTTPStatus.NOT_MODIFIED)
_FRAMING = (b"connection", b"content-length", b"transfer-encoding")  # set only by the connection
_NO_LINE_ENDS = bytes.maketrans(b"\r\n\0", b"   ")


class Http1Exchange(Exchange):
    """One request over HTTP/1, and its response."""

    __slots__ = ("_connection", "_has_chunks", "_is_bodiless", "_number", "_parsed")

    def __init__(self, connection: Http1Connection, parsed: Http1Head) -> None:
        self.caller = connection.caller
        self.head = parsed.request
        self.timeout = parsed.timeout
        self._connection = connection
        self._parsed = parsed
        self._number = connection.request_count

    def accept_body(self) -> None:
        """Starts to receive the body: sends "100 Continue" if the client waits for it, or ends an empty body.

        Called if the application has not responded to the head alone.
        """
        if not self._parsed.body_bytes:
            self._connection.deliver_body(b"", ended=True)
        elif self._parsed.awaits_continue:  # RFC 9110, 10.1.1
            self._connection.send(b"HTTP/1.1 100 Continue\r\n\r\n")

    def respond(self, status: int, headers: Sequence[tuple[bytes, bytes]], body: bytes = b"") -> None:
        connection = self._connection
        if connection.exchange is not self:
            return
        closing = connection.begin_response(is_last=connection.discards_too_much)
        head = response_head(status, tuple(headers))
        if status in _WITHOUT_BODY:  # RFC 9110, 8.6
            connection.send(b"%b%b\r\n" % (head, closing))
        else:
            text = b"" if self.head.method == b"HEAD" else body
            connection.send(b"%bcontent-length: %d\r\n%b\r\n%b" % (head, len(body), closing, text))
        connection.end_response()

    def start(self, status: int, headers: Sequence[tuple[bytes, bytes]]) -> None:
        connection = self._connection
        if connection.exchange is not self:
            return
        # RFC 9112, 6.1: HTTP/1.0 has no chunks, so the end of the connection marks the end of the response.
        is_http10 = self._parsed.is_http10
        closing = connection.begin_response(is_last=is_http10)
        self._is_bodiless = status in _WITHOUT_BODY or self.head.method == b"HEAD"
        self._has_chunks = not is_http10 and not self._is_bodiless
        coding = b"transfer-encoding: chunked\r\n" if self._has_chunks else b""
        connection.send(b"%b%b%b\r\n" % (response_head(status, tuple(headers)), coding, closing))

    def write(self, *pieces: bytes) -> None:
        """Sends `pieces` as one chunk of the body. Calls are never merged: some clients rely on that."""
        connection = self._connection
        size = sum(map(len, pieces))
        if connection.exchange is not self or self._is_bodiless or not size:
            return  # an empty chunk would end the body
        if self._has_chunks:
            connection.send(b"%x\r\n" % size, *pieces, b"\r\n")
        else:
            connection.send(*pieces)

    def end(self) -> None:
        connection = self._connection
        if connection.exchange is not self:
            return
        if self._has_chunks:
            connection.send(b"0\r\n\r\n")
        connection.end_response()

    @property
    def has_capacity(self) -> bool:
        return self._connection.has_capacity

    @property
    def unsent_bytes(self) -> int:
        """How much of this response is still queued; 0 once the next request has begun.

        The next request is read only when little of this response is left.
        """
        connection = self._connection
        return connection.unsent_bytes if connection.request_count == self._number else 0

    def abort(self) -> None:
        if self._connection.request_count == self._number:
            self._connection.lost()

    def consumed(self, size_bytes: int) -> None:
        if self._connection.exchange is self:
            self._connection.consumed(size_bytes)

    def expect_one_message(self) -> None:
        if self._connection.exchange is self:
            self._connection.expects_one_message = True


@lru_cache(maxsize=256)
def response_head(status: int, headers: Headers) -> bytes:
    """Returns the status line and headers, without the framing headers and the final empty line.

    Line breaks in a value are replaced by spaces, as in Go, to prevent header injection.
    """
    lines = [b"HTTP/1.1 %d %b\r\n" % (status, _REASONS.get(status, b""))]
    lines += [
        b"%b: %b\r\n" % (name, value.translate(_NO_LINE_ENDS))
        for name, value in headers
        if name not in _FRAMING
    ]
    return b"".join(lines)
