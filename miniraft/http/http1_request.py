"""Parses HTTP/1 requests: the head, the length of the body, and chunked bodies.

httptools' parser is strict about characters, line ends, folding and lengths. This module checks the other
rules of RFC 9112. Ambiguous requests are rejected: if a proxy and a server disagree about where a request
ends, an attacker can hide a second one in it (request smuggling).

A request with bare line feeds is answered, and then its connection is closed. If only some of its header
lines end that way, it is rejected, because a proxy may have read it differently. Both differ from etcd.
"""

from __future__ import annotations

import re
from http import HTTPStatus
from typing import TYPE_CHECKING, Final, NamedTuple

from httptools import HttpParserError, HttpParserInvalidMethodError, HttpParserUpgrade, HttpRequestParser

from miniraft.http.exchange import RequestHead

if TYPE_CHECKING:
    from miniraft.http.exchange import Headers

MAX_HEADERS: Final = 128
CHUNKED: Final = -1  # the length of a chunked body
_MAX_FRAMING_BYTES: Final = 16 * 1024  # chunk headers between two parts of a body; RFC 9112, 7.1.1

_HOST = re.compile(rb"[-.\w~%!$&'()*+,;=:\[\]]*", re.ASCII)  # RFC 3986, 3.2.2, with an optional port
_TARGET = re.compile(  # RFC 9112, 3.2: an absolute URL or a path, with valid % escapes
    rb"(?:https?://(?P<authority>[^/?]+))?(?P<path>(?:[/?*][^#%]*(?:%[0-9a-f]{2}[^#%]*)*)?)",
    re.IGNORECASE,
)
_EMPTY_LINE = re.compile(rb"\n\r?\n")


class BadRequest(Exception):
    """An invalid request: the connection answers with this status and text, and closes."""

    def __init__(self, status: int, text: str, headers: Headers = ()) -> None:
        super().__init__(text)
        self.status = status
        self.headers = headers


class Http1Head(NamedTuple):
    """The head of a request, and the properties that the connection needs."""

    request: RequestHead
    raw: bytes  # as received, but with CR LF at the end of each line
    target: bytes
    timeout: bytes | None  # grpc-timeout
    body_bytes: int  # or CHUNKED
    is_http10: bool  # the client does not support chunks
    keeps_alive: bool  # the client may send further requests
    awaits_continue: bool  # the client sends the body after a 100 Continue
    is_websocket: bool


def find_end_of_head(data: bytes) -> int:
    """Returns the size of the head at the start of `data`, or 0 if it is incomplete.

    A first line that is no request line ends the head, so that `echo exit | nc` is rejected at once.
    """
    if empty_line := _EMPTY_LINE.search(data):
        return empty_line.end()
    end = data.find(b"\n") + 1
    return 0 if data[:end].rstrip(b"\r\n").endswith((b" HTTP/1.0", b" HTTP/1.1")) else end


def _with_crlf(head: bytes) -> bytes:
    """Returns a request head with bare line feeds replaced by CR LF, where that is safe (RFC 9112, 2.2).

    `printf` and `echo` send them. They may end the head, or all of its lines. Between lines that end with
    CR LF they are left for the parser to reject: a proxy may have read "X: a<LF>Content-Length: 5" as one
    header.
    """
    lines = head.removesuffix(b"\n").removesuffix(b"\r").removesuffix(b"\n").removesuffix(b"\r")
    if b"\r" not in lines:
        lines = lines.replace(b"\n", b"\r\n")
    return lines + b"\r\n\r\n"


def parse_head(received: bytes, scheme: bytes) -> Http1Head:
    """Parses a head, from the request line to the empty line. Raises BadRequest."""
    raw = _with_crlf(received)
    lines = _HeadParser(raw)
    headers = lines.headers
    is_http10 = raw.endswith(b" HTTP/1.0", 0, raw.index(b"\r\n"))
    if not is_http10 and not raw.endswith(b" HTTP/1.1", 0, raw.index(b"\r\n")):
        raise BadRequest(HTTPStatus.BAD_REQUEST, "unknown protocol")  # the parser also accepts RTSP
    if lines.method == b"CONNECT":  # RFC 9110, 9.3.6: for proxies only
        raise BadRequest(HTTPStatus.NOT_IMPLEMENTED, "CONNECT is not supported")
    target = _TARGET.fullmatch(lines.target)
    if target is None:
        raise BadRequest(HTTPStatus.BAD_REQUEST, "malformed request target")
    authority = _host(headers, is_http10=is_http10)
    request = RequestHead(
        lines.method,
        target["path"] if target["path"].startswith((b"/", b"*")) else b"/" + target["path"],
        scheme,
        target["authority"] or authority,  # RFC 9112, 3.2.2: overrides the Host header
        tuple(header for header in headers if header[0] != b"grpc-timeout"),
    )
    body_bytes = _body_bytes(request, is_http10=is_http10)
    expectation = request.header(b"expect")
    if is_http10:  # RFC 9110, 10.1.1: ignored
        expectation = None
    elif expectation is not None and expectation.lower() != b"100-continue":
        raise BadRequest(HTTPStatus.EXPECTATION_FAILED, "Expect supports only 100-continue")
    return Http1Head(
        request=request,
        raw=raw,
        target=lines.target,
        timeout=next((value for name, value in headers if name == b"grpc-timeout"), None),
        body_bytes=body_bytes,
        is_http10=is_http10,
        # A proxy may not have ended the head at a bare line feed, so what follows is never a request.
        keeps_alive=lines.keeps_alive and raw == received,
        awaits_continue=expectation is not None and body_bytes != 0,
        # RFC 9110, 7.8: an upgrade to anything else is ignored.
        is_websocket=lines.upgrades
        and lines.method == b"GET"
        and not is_http10
        and not body_bytes
        and (request.header(b"upgrade") or b"").lower() == b"websocket",
    )


def _host(headers: list[tuple[bytes, bytes]], *, is_http10: bool) -> bytes:
    """Returns the Host header. RFC 9112, 3.2: it must occur exactly once and be well-formed."""
    hosts = [value for name, value in headers if name == b"host"]
    if not hosts and is_http10:
        return b""
    if len(hosts) != 1:
        raise BadRequest(HTTPStatus.BAD_REQUEST, f"one Host header is required, not {len(hosts)}")
    if _HOST.fullmatch(hosts[0]) is None:
        raise BadRequest(HTTPStatus.BAD_REQUEST, "malformed Host header")
    return hosts[0]


def _body_bytes(request: RequestHead, *, is_http10: bool) -> int:
    """Returns the length of the body (RFC 9112, 6.3).

    The parser has already rejected a repeated or non-numeric Content-Length, and one together with a
    Transfer-Encoding.
    """
    coding = request.header(b"transfer-encoding")
    if coding is None:
        return int(request.header(b"content-length") or 0)
    if is_http10:  # RFC 9112, 6.1: a proxy may have read it differently
        raise BadRequest(HTTPStatus.BAD_REQUEST, "Transfer-Encoding in HTTP/1.0")
    if coding.lower() != b"chunked":
        raise BadRequest(HTTPStatus.NOT_IMPLEMENTED, "chunked is the only Transfer-Encoding supported")
    return CHUNKED


class _HeadParser:
    """Collects the parts of a head from httptools' callbacks."""

    __slots__ = ("_parser", "headers", "keeps_alive", "method", "target", "upgrades")

    def __init__(self, raw: bytes) -> None:
        """Parses a complete request head. Raises BadRequest."""
        self.target = b""
        self.headers: list[tuple[bytes, bytes]] = []
        self.method = b""
        self._parser = HttpRequestParser(self)
        try:
            self._parser.feed_data(raw)
        except HttpParserUpgrade:
            pass  # the parser stops after the head
        except HttpParserInvalidMethodError:  # RFC 9110, 9.1
            raise BadRequest(HTTPStatus.NOT_IMPLEMENTED, "unknown method") from None
        except HttpParserError as error:
            raise BadRequest(HTTPStatus.BAD_REQUEST, str(error)) from None
        finally:
            del self._parser  # breaks a reference cycle
        if not self.method:
            raise BadRequest(HTTPStatus.BAD_REQUEST, "malformed request")
        if len(self.headers) > MAX_HEADERS:
            raise BadRequest(HTTPStatus.REQUEST_HEADER_FIELDS_TOO_LARGE, f"more than {MAX_HEADERS} headers")

    def on_url(self, target: bytes) -> None:
        """Parser callback: stores the request target."""
        self.target = target

    def on_header(self, name: bytes, value: bytes) -> None:
        """Parser callback: stores a header, with its name in lower case."""
        self.headers.append((name.lower(), value.rstrip(b" \t")))  # RFC 9112, 5.1

    def on_headers_complete(self) -> None:
        """Parser callback: stores the method, and whether to keep the connection alive or upgrade it."""
        self.method = self._parser.get_method()
        self.keeps_alive = self._parser.should_keep_alive()
        self.upgrades = self._parser.should_upgrade()


class ChunkedBody:
    """Decodes a chunked body (RFC 9112, 7.1). Extensions and trailers are skipped."""

    __slots__ = ("_framing_bytes", "_parser", "_pieces", "has_ended")

    def __init__(self) -> None:
        self.has_ended = False
        self._pieces: list[bytes] = []
        self._framing_bytes = 0
        self._parser = HttpRequestParser(self)
        self._parser.feed_data(b"POST / HTTP/1.1\r\ntransfer-encoding: chunked\r\n\r\n")

    def decode(self, data: bytes) -> tuple[bytes, bytes]:
        """Returns the body data in `data`, and the rest after the end of the body. Raises BadRequest."""
        start = 0
        while start < len(data) and not self.has_ended:
            # The parser does not report where a body ends, but a body always ends with a line.
            end = data.find(b"\n", start) + 1 or len(data)
            self._framing_bytes += end - start
            try:
                self._parser.feed_data(data[start:end])
            except HttpParserError as error:
                raise BadRequest(HTTPStatus.BAD_REQUEST, str(error)) from None
            if self._framing_bytes > _MAX_FRAMING_BYTES:
                raise BadRequest(HTTPStatus.BAD_REQUEST, "too much between two chunks")
            start = end
        if self.has_ended:
            del self._parser  # breaks a reference cycle
        body = b"".join(self._pieces)
        self._pieces.clear()
        return body, data[start:]

    def on_body(self, piece: bytes) -> None:
        """Parser callback: collects a piece of the body."""
        self._pieces.append(piece)
        self._framing_bytes = 0

    def on_message_complete(self) -> None:
        """Parser callback: marks the body as complete."""
        self.has_ended = True
