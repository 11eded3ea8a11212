"""The JSON gateway: operations as POST requests with a JSON body, below /v3/ and its older names.

The requests of a stream are concatenated JSON objects in the body. The end of the body ends the requests,
but not the stream. Each response is a line `{"result":...}`; an error is a line `{"error":...}`. The status
line is sent only with the first response, so that an earlier error can still set the HTTP status.
"""

from __future__ import annotations

from functools import lru_cache
from http import HTTPStatus
from typing import TYPE_CHECKING, Any

import orjson

from miniraft.api.call import Call, ClientGone, Route, StreamCall, UnaryCall, client_error
from miniraft.api.callers import common_name
from miniraft.api.responses.pieces import KEY_BYTES, joined_if_small
from miniraft.api.web.json_codec import JsonError, JsonSplitter, MessageCodec
from miniraft.common.tasks import Cancelled, InlineTask
from miniraft.errors import Code, EtcdError, KnownError
from miniraft.http.exchange import Receiver
from miniraft.storage.steps import PAUSE, Pace, drain

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from google.protobuf.message import Message

    from miniraft.api.context import Context, Endpoint
    from miniraft.http.exchange import Exchange, Headers, RemoteAddress
    from miniraft.storage.steps import Steps

PREFIX = "/v3/"
# Older clients use the other prefixes until they have read /version.
_PREFIXES = (PREFIX, "/v3beta/", "/v3alpha/")

JSON = (b"content-type", b"application/json")
PLAIN_TEXT = (b"content-type", b"text/plain; charset=utf-8")
NO_SNIFF = (b"x-content-type-options", b"nosniff")
_RESPONSE_HEADERS: Headers = (JSON, (b"grpc-metadata-content-type", b"application/grpc"))

# The methods that change something, although they have no kind of log entry of their own
_OTHER_WRITES = frozenset(
    (
        *("Lock", "Unlock", "Campaign", "Proclaim", "Resign"),
        *("MemberAdd", "MemberRemove", "MemberUpdate", "MemberPromote", "MoveLeader", "Cut"),
    )
)
_KEY_READS = frozenset(("Range", "Watch"))  # a misspelt field would silently select other keys or revisions

_METADATA_PREFIX = b"grpc-metadata-"
_PAIR_TEXT_BYTES = 80  # the field names and punctuation of a key-value pair

# A gateway client is not authenticated by its certificate (CVE-2018-16886). The text is etcd's.
_CERTIFICATE_IGNORED = (
    b"CommonName of client sending a request against gateway will be ignored and not used as expected\n"
)


class _WrongMethod(KnownError):
    code = Code.UNIMPLEMENTED
    message = "Method Not Allowed"


class _UnknownPath(KnownError):
    code = Code.NOT_FOUND
    message = "Not Found"


def is_gateway_path(path: str) -> bool:
    """Whether a path belongs to the gateway, even if there is no operation at it."""
    return path.startswith(_PREFIXES)


class _JsonRoute:
    """What all JSON requests with the same request line and headers have in common."""

    __slots__ = ("access_headers", "codecs", "route")

    def __init__(self, route: Route, codecs: _Codecs, access_headers: Headers) -> None:
        self.route = route
        self.codecs = codecs
        self.access_headers = access_headers  # the CORS headers, added to every response


class _Codecs:
    """The JSON codecs and size limits of one operation."""

    __slots__ = ("max_request_bytes", "max_text_bytes", "request", "response")

    def __init__(self, endpoint: Endpoint, max_request_bytes: int) -> None:
        operation = endpoint.operation
        is_write = endpoint.may_write or operation.method in _OTHER_WRITES
        checks_spelling = is_write or operation.method in _KEY_READS
        self.request = MessageCodec(operation.request.DESCRIPTOR, checks_spelling=checks_spelling)
        self.response = MessageCodec(operation.response.DESCRIPTOR)
        self.max_request_bytes = max_request_bytes  # of the serialized message
        self.max_text_bytes = 2 * max_request_bytes  # of the JSON text, which is larger because of base64


class Gateway:
    """Serves all requests below /v3/ and its older names."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._endpoints: dict[str, tuple[Endpoint, _Codecs]] = {}
        for endpoint in context.endpoints.values():
            if endpoint.operation.json:
                served = (endpoint, _Codecs(endpoint, context.max_message_bytes))
                for path in endpoint.operation.json:
                    self._endpoints.update((prefix + path, served) for prefix in _PREFIXES)
        self.own_paths = frozenset(  # of the operations that etcd does not have
            path
            for path, (endpoint, _) in self._endpoints.items()
            if endpoint.operation.service.startswith("miniraft.")
        )

    def open(self, exchange: Exchange, access_headers: Headers) -> None:
        """Starts the JSON call for a request, or answers with an error. `access_headers` are for CORS."""
        head = exchange.head
        known: _JsonRoute | None = head.route
        if known is None:
            known = head.route = self._route(exchange, access_headers)
        if exchange.caller.certificate is not None and self._ignores_certificate(exchange.caller.certificate):
            exchange.respond(400, (*access_headers, PLAIN_TEXT, NO_SNIFF), _CERTIFICATE_IGNORED)
        elif known is None:
            error = _WrongMethod if head.path in self._endpoints else _UnknownPath
            respond_error(exchange, access_headers, error())
        elif known.route.endpoint.is_unary:
            exchange.expect_one_message()
            exchange.receiver = JsonUnaryCall(exchange, known)
        else:
            if not known.route.endpoint.operation.many_requests:
                exchange.expect_one_message()
            call = JsonStreamCall(exchange, known)
            exchange.receiver = call
            call.begin()

    def _route(self, exchange: Exchange, access_headers: Headers) -> _JsonRoute | None:
        head = exchange.head
        found = self._endpoints.get(head.path)
        if found is None or head.method != b"POST":
            return None
        endpoint, codecs = found
        metadata = {}
        for name, value in head.headers:
            if name.startswith(_METADATA_PREFIX):
                metadata[name.removeprefix(_METADATA_PREFIX)] = value
            elif name in (b"authorization", b"user-agent"):
                metadata[name] = value
        return _JsonRoute(Route(self._context, endpoint, metadata, exchange.caller), codecs, access_headers)

    def _ignores_certificate(self, certificate: bytes) -> bool:
        """Whether a client certificate names a user, which gRPC would honour but the gateway must not."""
        service = self._context.service
        return (
            service.authorization.enabled
            and service.credentials.accepts_certificates
            and bool(common_name(certificate))
        )


class _JsonCall(Call, Receiver):
    """The common part of unary and streaming JSON calls."""

    _conversion: InlineTask | None = None  # of a large response, while it is running
    _converting_bytes = 0  # the estimated size of its text

    def __init__(self, exchange: Exchange, known: _JsonRoute) -> None:
        self.exchange = exchange
        self.known = known
        self.route = known.route
        self.timeout = exchange.timeout

    def client_gone(self) -> None:
        self._cancel_conversion()
        self.end(ClientGone())

    def memory_for(self, size_bytes: int, pairs: int = 0) -> int:
        return size_bytes * 4 // 3 + pairs * _PAIR_TEXT_BYTES  # base64

    @property
    def client(self) -> RemoteAddress:
        return self.exchange.caller

    @property
    def unsent_bytes(self) -> int:
        return self.exchange.unsent_bytes

    @property
    def held_bytes(self) -> int:
        return super().held_bytes + self._converting_bytes

    def meter(self) -> None:
        self.exchange.meter()

    def cut_off(self, reason: EtcdError) -> None:
        self.exchange.abort()
        self._cancel_conversion()
        self.end(reason)

    def _convert(self, pieces: Sequence[bytes], send: Callable[[list[bytes]], None]) -> None:
        """Converts a large response in steps, and then calls `send` with the parts of its text."""

        def done(texts: list[bytes], error: BaseException | None) -> None:
            self._conversion = None
            self._converting_bytes = 0
            if error is None:
                with self.ending_on_error():
                    send(texts)
            elif not isinstance(error, Cancelled):
                self.refuse(client_error(self.route.endpoint, error))
                self.end(ClientGone())

        reserved_bytes = 0 if self.claim is None else self.claim.reserved_bytes
        self._converting_bytes = max(reserved_bytes, self.memory_for(sum(map(len, pieces))))
        self._conversion = InlineTask(self.service.in_turns(self._texts(list(pieces))), done)

    def _texts(self, pieces: list[bytes]) -> Steps[list[bytes]]:
        yield PAUSE  # so that `send` is never called from within `_convert`
        texts, pace = [], Pace()
        for text in self.known.codecs.response.encode_pieces(drain(pieces)):
            texts.append(text)
            if pace.ends_step(1 + len(text) // KEY_BYTES):
                yield PAUSE
        return texts

    def _cancel_conversion(self) -> None:
        if self._conversion is not None:
            self._conversion.cancel()


class JsonUnaryCall(_JsonCall, UnaryCall):
    """One request and one response as JSON."""

    _refusal: EtcdError | None = None  # to send once the rest of the body has been discarded

    def __init__(self, exchange: Exchange, known: _JsonRoute) -> None:
        super().__init__(exchange, known)
        self._parts: list[bytes] = []
        self._size_bytes = 0

    def body_received(self, data: bytes, *, ended: bool) -> None:
        codecs = self.known.codecs
        self._size_bytes += len(data)
        if self._size_bytes > codecs.max_text_bytes:
            self.refuse(too_large(self._size_bytes, codecs.max_text_bytes))
            return
        if not ended:
            self.exchange.consumed(len(data))
            if self._refusal is None:
                self._parts.append(data)
                self.count_upload(self._size_bytes)
            return
        if self._refusal is not None:
            self.refuse(self._refusal)
            return
        text = b"".join((*self._parts, data)) if self._parts else data
        self._parts.clear()
        try:
            request: Message = codecs.request.decode(text)
        except JsonError as error:
            self.refuse(EtcdError(Code.INVALID_ARGUMENT, str(error)))
            return
        raw = request.SerializeToString()
        if len(raw) > codecs.max_request_bytes:
            self.refuse(too_large(len(raw), codecs.max_request_bytes))
        else:
            self.begin(raw, request)

    def capacity_available(self) -> None:
        """Does nothing: a single response does not wait for the client to read."""

    def respond(self, message: bytes) -> None:
        body = self.known.codecs.response.encode(message)
        self.exchange.respond(200, (*self.known.access_headers, *_RESPONSE_HEADERS), body)

    def respond_in_pieces(self, pieces: list[bytes]) -> None:
        pieces = joined_if_small(pieces)
        if len(pieces) == 1:
            self.respond(pieces[0])
        else:
            self._convert(pieces, self._respond_with)

    def _respond_with(self, texts: list[bytes]) -> None:
        self.exchange.start(200, (*self.known.access_headers, *_RESPONSE_HEADERS))
        self.exchange.write(*texts)
        self.exchange.end()

    def refuse(self, error: EtcdError) -> None:
        self._parts.clear()
        self.end_upload()
        respond_error(self.exchange, self.known.access_headers, error)

    def refuse_upload(self, error: EtcdError) -> None:
        """Answers only after the body: a client that is still sending would see a broken connection."""
        self._parts.clear()
        self._refusal = error


class JsonStreamCall(_JsonCall, StreamCall):
    """A stream of JSON objects in each direction."""

    shares_responses = False
    _uncredited_bytes = 0  # of the body: received, but the client may not send as much again yet

    def __init__(self, exchange: Exchange, known: _JsonRoute) -> None:
        super().__init__(exchange, known)
        self._open()
        self._splitter = JsonSplitter()
        self._has_started = False
        self._has_whole_body = False
        self._is_decoding = False  # the splitter may hold complete requests

    # Requests ---------------------------------------------------------------------------------
    def body_received(self, data: bytes, *, ended: bool) -> None:
        self._uncredited_bytes += len(data)
        self._has_whole_body = ended
        if self.fault is None:
            self._splitter.feed(data)
        if not self._is_decoding:
            self._take_step()

    def _take_step(self) -> None:
        """Decodes some of the received requests, and continues in a later turn if there may be more."""
        self._is_decoding = True  # the client must not send more yet
        has_more = False
        try:
            has_more = self.fault is None and self.task is not None and self._take_some()
        except JsonError as error:
            self.refuse_request(EtcdError(Code.INVALID_ARGUMENT, str(error)))
        except EtcdError as error:
            self.refuse_request(error)
        self._is_decoding = has_more
        if has_more:
            self.service.turns.next().when_done(self._take_later_step)
        self.requests_taken(0, 0)

    def _take_later_step(self) -> None:
        with self.ending_on_error():
            self._take_step()

    def _take_some(self) -> bool:
        """Decodes buffered requests for one step; returns whether more may be left for another step."""
        splitter = self._splitter
        codecs = self.known.codecs
        pace = Pace()
        while (text := splitter.next()) is not None:
            request = codecs.request.decode(text).SerializeToString()
            if len(request) > codecs.max_request_bytes:
                raise too_large(len(request), codecs.max_request_bytes)
            self.add_request(request)
            if pace.ends_step(1):
                return True
        if splitter.buffered_bytes > codecs.max_text_bytes:
            raise too_large(splitter.buffered_bytes, codecs.max_text_bytes)
        if self._has_whole_body:
            splitter.end()
            self.end_requests()
        return False

    def requests_taken(self, count: int, size_bytes: int) -> None:  # noqa: ARG002 (their text was longer)
        if self._uncredited_bytes and not (self.requests or self._is_decoding):
            uncredited_bytes, self._uncredited_bytes = self._uncredited_bytes, 0
            self.exchange.consumed(uncredited_bytes)
        self.count_input(max(self._uncredited_bytes, self._splitter.buffered_bytes))

    def refuse_upload(self, error: EtcdError) -> None:
        self._splitter = JsonSplitter()
        self.end(error)

    # Responses --------------------------------------------------------------------------------
    @property
    def has_capacity(self) -> bool:
        return self.exchange.has_capacity and self._conversion is None

    @property
    def waits_for_client(self) -> bool:
        """Whether the held memory can shrink only if the client reads.

        Unsent bytes may all be in the socket's buffer, while more responses are pending.
        """
        return self.unsent_bytes > 0 or not self.exchange.has_capacity

    def capacity_available(self) -> None:
        self.writable.set()

    def write(self, pieces: Sequence[bytes], _size_bytes: int) -> None:
        """Sends one response as a line of JSON, in a chunk of its own, because some clients rely on that."""
        self._start()
        if len(pieces) == 1 or len(pieces := joined_if_small(list(pieces))) == 1:
            self.exchange.write(_line(self.known.codecs.response, pieces[0]))
        else:
            self._convert(pieces, self._write_line)

    def _write_line(self, texts: list[bytes]) -> None:
        self.exchange.write(b'{"result":', *texts, b"}\n")
        self.writable.set()

    def finish(self) -> None:
        self._start()
        self.exchange.end()

    def refuse(self, error: EtcdError) -> None:
        self._cancel_conversion()
        line = orjson.dumps({"error": _stream_error(error)}) + b"\n"
        if self._has_started:
            self.exchange.write(line)
            self.exchange.end()
        else:
            self.exchange.respond(HTTP_STATUS[error.code], (*self.known.access_headers, JSON), line)

    def _start(self) -> None:
        if not self._has_started:
            self._has_started = True
            self.exchange.start(200, (*self.known.access_headers, *_RESPONSE_HEADERS))


@lru_cache(maxsize=1)  # many watches get the same response, one after the other
def _line(codec: MessageCodec, response: bytes) -> bytes:
    return b'{"result":%b}\n' % codec.encode(response)


# Errors ---------------------------------------------------------------------------------------
# Errors have the fields of both generations of etcd's gateway, `error` (up to etcd 3.5) and `code` and
# `message` (since 3.6), because some clients understand only one of them.
HTTP_STATUS = {
    Code.OK: 200,
    Code.CANCELLED: 499,
    Code.UNKNOWN: 500,
    Code.INVALID_ARGUMENT: 400,
    Code.DEADLINE_EXCEEDED: 504,
    Code.NOT_FOUND: 404,
    Code.ALREADY_EXISTS: 409,
    Code.PERMISSION_DENIED: 403,
    Code.RESOURCE_EXHAUSTED: 429,
    Code.FAILED_PRECONDITION: 400,
    Code.ABORTED: 409,
    Code.OUT_OF_RANGE: 400,
    Code.UNIMPLEMENTED: 501,
    Code.INTERNAL: 500,
    Code.UNAVAILABLE: 503,
    Code.DATA_LOSS: 500,
    Code.UNAUTHENTICATED: 401,
}


def respond_error(exchange: Exchange, access_headers: Headers, error: EtcdError) -> None:
    """Responds with the error as JSON, and its HTTP status. `access_headers` are for CORS."""
    body = orjson.dumps({"error": error.message, "code": int(error.code), "message": error.message})
    headers = (*access_headers, JSON)
    if error.code == Code.UNAUTHENTICATED:
        headers += ((b"www-authenticate", error.message.encode("ascii", "replace")),)
    exchange.respond(HTTP_STATUS[error.code], headers, body)


def too_large(size: int, limit: int) -> EtcdError:
    """Returns the error for a message above the size limit, with grpc-go's text, which clients match."""
    return EtcdError(Code.RESOURCE_EXHAUSTED, f"grpc: received message larger than max ({size} vs. {limit})")


def _stream_error(error: EtcdError) -> dict[str, Any]:
    """Returns the `error` object of a stream, with the fields of both gateway generations."""
    status = HTTP_STATUS[error.code]
    try:
        phrase = HTTPStatus(status).phrase
    except ValueError:
        phrase = ""
    return {
        "grpc_code": int(error.code),
        "http_code": status,
        "message": error.message,
        "http_status": phrase,
        "code": int(error.code),
        "details": [],
    }
