"""gRPC over HTTP/2, for clients and servers: messages, status and deadlines.

A message is prefixed by one byte for the compressed flag and four for its length. Received messages may be
compressed with gzip; sent ones never are. A call ends with a status, in the trailers or, if there was no
message, in the headers.
"""

from __future__ import annotations

import re
import struct
import zlib
from functools import lru_cache
from typing import TYPE_CHECKING, Final, NamedTuple

from miniraft.errors import Code, EtcdError
from miniraft.http.exchange import RequestHead, percent_decode
from miniraft.http.http2.field_blocks import write_fields
from miniraft.http.http2.frames import END_HEADERS, END_STREAM, HEADERS, ErrorCode, frame_head
from miniraft.http.http2.sending import RESERVED_BYTES
from miniraft.http.http2.stream import ENDED, Http2Stream

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from miniraft.http.exchange import Headers
    from miniraft.http.http2.client import Http2Client
    from miniraft.http.http2.connection import Http2Connection
    from miniraft.http.http2.field_blocks import Field

PREFIX_BYTES: Final = 5
CONTENT_TYPE: Final = (b"content-type", b"application/grpc")
_GZIP: Final = 16 + zlib.MAX_WBITS  # selects the gzip format in zlib

_PREFIX: Final = struct.Struct(">BI")
_unpack_prefix = _PREFIX.unpack_from
_pack_prefix = _PREFIX.pack
_pack_message: Final = struct.Struct(">xHxxI xI").pack  # the header of a DATA frame and the message prefix

_HEADERS: Final = write_fields([(b":status", b"200"), CONTENT_TYPE])
_OK: Final = write_fields([(b"grpc-status", b"0")])

# A successful unary response is its message between two templates. The first has HEADERS, the header of DATA
# and the message prefix, the second the trailers; only the stream id and the lengths vary. The length of DATA
# has three bytes, of which the first is always 0 here.
_START: Final = frame_head(len(_HEADERS), HEADERS, END_HEADERS, 0)[:5]
_START_BLOCK: Final = _HEADERS + b"\0"
_pack_start = struct.Struct(f">5sI {len(_START_BLOCK)}s HxxI xI").pack
_END: Final = frame_head(len(_OK), HEADERS, END_HEADERS | END_STREAM, 0)[:5]
_pack_end = struct.Struct(f">5sI {len(_OK)}s").pack

ABOVE_CALLS_LIMIT: Final = "the response is larger than this call accepts"


class GrpcStream(Http2Stream):
    """The part of a call that clients and servers share."""

    has_sent_headers = False
    _partial: bytearray | None = None  # an incomplete message
    _incoming = "the response"  # for error texts

    # Receiving --------------------------------------------------------------------------------
    def data_received(self, data: bytes, ended: bool) -> None:
        """Splits received body data into messages, and calls `message_received` for each.

        `ended` marks the last data. The fast path handles a frame that holds exactly one message.
        """
        if self._partial is None and len(data) >= PREFIX_BYTES:
            flags, length = _unpack_prefix(data)
            if length == len(data) - PREFIX_BYTES and not flags:
                self.message_received(data[PREFIX_BYTES:])
                if ended and self.stream_id in self.connection.streams:
                    self.messages_ended()
                return
        try:
            self._assemble(data, ended=ended)
        except EtcdError as error:
            self._partial = None
            self.message_rejected(error)

    def _assemble(self, data: bytes, *, ended: bool) -> None:
        """Buffers `data`, and delivers each message that is now complete. `ended` marks the last data.

        Raises EtcdError for a malformed or too large message.
        """
        if self._partial is None:
            self._partial = bytearray()
        held = self._partial
        held += data
        while len(held) >= PREFIX_BYTES:
            flags, length = _unpack_prefix(held)
            self._check_prefix(flags, length)
            end = PREFIX_BYTES + length
            if len(held) < end:
                break
            with memoryview(held) as view:  # avoids a second copy
                message = bytes(view[PREFIX_BYTES:end])
            del held[:end]
            self.message_received(self._decompress(message) if flags else message)
            if self.is_finished:
                return
        if ended:
            if held:
                part = "a prefix" if len(held) < PREFIX_BYTES else "a message"
                raise EtcdError(Code.INTERNAL, f"unexpected EOF: {self._incoming} ends inside {part}")
            self.messages_ended()
        if not held:
            self._partial = None

    @property
    def incomplete_message(self) -> tuple[int, int]:
        """The received bytes and the full size of the message that is arriving; (0, 0) if there is none.

        Both include the message's prefix.
        """
        held = self._partial
        if held is None or len(held) < PREFIX_BYTES:
            return 0, 0
        length: int = _unpack_prefix(held)[1]  # may not have been checked yet
        return len(held), PREFIX_BYTES + min(length, self.connection.max_message_bytes)

    def _check_prefix(self, flags: int, length: int) -> None:
        if flags > 1:
            raise EtcdError(Code.INTERNAL, f"malformed gRPC frame: flags {flags} instead of 0 or 1")
        limit = self.connection.max_message_bytes
        if length > limit:  # grpc-go's text, which some clients match
            raise EtcdError(
                Code.RESOURCE_EXHAUSTED, f"grpc: received message larger than max ({length} vs. {limit})"
            )

    def _decompress(self, compressed: bytes) -> bytes:
        """Returns the decompressed message. Raises EtcdError with grpc-go's texts."""
        encoding = self.head.header(b"grpc-encoding") or b"identity"
        if encoding == b"identity":
            raise EtcdError(Code.INTERNAL, "grpc: compressed flag set with identity or empty encoding")
        if encoding != b"gzip":
            name = encoding.decode("latin-1")
            raise EtcdError(
                Code.UNIMPLEMENTED, f'grpc: Decompressor is not installed for grpc-encoding "{name}"'
            )
        limit = self.connection.max_message_bytes
        stream = zlib.decompressobj(_GZIP)
        try:
            message = stream.decompress(compressed, limit + 1)
        except zlib.error as error:
            raise EtcdError(Code.INTERNAL, f"grpc: failed to decompress the message: {error}") from None
        # Flow control counts the decompressed size from now on, because a small message may expand a lot.
        self.consumed(len(compressed) - len(message))
        if len(message) > limit or self.unconsumed_bytes > 2 * limit:
            raise EtcdError(
                Code.RESOURCE_EXHAUSTED,
                f"grpc: received message after decompression larger than max ({len(message)} vs. {limit})",
            )
        if not stream.eof:
            raise EtcdError(Code.INTERNAL, "grpc: failed to decompress the message: unexpected EOF")
        return message

    @property
    def is_finished(self) -> bool:
        """Whether the call is over for this end, so that further received messages are ignored."""
        raise NotImplementedError

    def message_received(self, message: bytes, /) -> None:
        """A message arrived. It counts against the flow-control window until `message_consumed`."""
        raise NotImplementedError

    def messages_ended(self) -> None:
        """The other end has closed its sending side."""
        raise NotImplementedError

    def message_rejected(self, error: EtcdError) -> None:
        """A malformed or too large message arrived; the call must end."""
        raise NotImplementedError

    def message_consumed(self, size_bytes: int) -> None:
        """Reports that a message was processed, so that the other end may send as much again."""
        self.consumed(PREFIX_BYTES + size_bytes)

    # Sending ----------------------------------------------------------------------------------
    def send_message(self, *pieces: bytes) -> None:
        """Sends `pieces` as one message. Check `has_capacity` before sending large amounts."""
        self.send_pieces(pieces, sum(map(len, pieces)))

    def send_messages(self, messages: Sequence[bytes]) -> None:
        """Sends several messages at almost the cost of one."""
        if len(messages) == 1:
            self.send_pieces(messages, len(messages[0]))
        else:
            self._send_first_headers()
            pieces = [piece for message in messages for piece in (_pack_prefix(0, len(message)), message)]
            self.send_data(b"".join(pieces))

    def send_pieces(self, pieces: Sequence[bytes], size_bytes: int) -> None:
        """Sends a message of `size_bytes` in `pieces`. The fast path sends it as a single frame."""
        connection = self.connection
        framed_bytes = PREFIX_BYTES + size_bytes
        if (
            self.waiting_bytes
            or framed_bytes > connection.first_frame_bytes
            or framed_bytes > connection.window_bytes - RESERVED_BYTES
            or framed_bytes > connection.initial_window_bytes + self.credit_bytes
            or not self.has_sent_headers
            or self.end_frame is not None
            or self.stream_id not in connection.streams
        ):
            self._send_first_headers()
            self.send_data(_pack_prefix(0, size_bytes), *pieces)
            return
        connection.window_bytes -= framed_bytes
        self.credit_bytes -= framed_bytes
        connection.early_pings = -1
        connection.output += (_pack_message(framed_bytes, self.stream_id, size_bytes), *pieces)
        if not connection.is_flush_scheduled:
            connection.schedule_flush()

    def _send_first_headers(self) -> None:
        if not self.has_sent_headers:
            self.has_sent_headers = True
            self.send_headers(_HEADERS)


class GrpcServerCall(GrpcStream):
    """The server side of a call. It is over once it was answered or `client_gone` was called."""

    _incoming = "the request"

    # Callbacks, in addition to `message_received` -----------------------------------------------
    def requests_ended(self) -> None:
        """The client has sent its last request."""

    def client_gone(self) -> None:
        """The client cancelled the call or disconnected: no more data can be sent, no callback follows."""

    # Answering --------------------------------------------------------------------------------
    def respond(self, message: bytes) -> None:
        """Sends the only message of a unary call, and ends it with status OK."""
        connection, stream_id = self.connection, self.stream_id
        length = len(message)
        framed_bytes = PREFIX_BYTES + length
        if (
            framed_bytes > connection.first_frame_bytes
            or framed_bytes > connection.window_bytes
            or stream_id not in connection.streams
        ):
            self._send_first_headers()
            self.send_end(_pack_prefix(0, length), message, trailers=_OK)
            return
        connection.window_bytes -= framed_bytes
        connection.early_pings = -1
        connection.output += (
            _pack_start(_START, stream_id, _START_BLOCK, framed_bytes, stream_id, length),
            message,
            _pack_end(_END, stream_id, _OK),
        )
        if self.inbound == ENDED:
            del connection.streams[stream_id]
        else:
            connection.stream_sent(self)
        if not connection.is_flush_scheduled:
            connection.schedule_flush()

    def finish_call(self, code: Code, message: str = "", metadata: Iterable[Field] = ()) -> None:
        """Ends the call with a status, after all messages."""
        trailers = _OK if not (code or message or metadata) else _status_block(code, message, (*metadata,))
        self.send_end(trailers=trailers if self.has_sent_headers else _HEADERS + trailers)

    def abort_call(self, code: Code, message: str) -> None:
        """Discards what is queued, even of a finished call, and ends the call with a status at once.

        Unlike a reset, trailers can say why, and they need no flow-control window either.
        """
        if self.stream_id in self.connection.streams:
            self.connection.drop_waiting(self)
            self.end_frame = None
            self.finish_call(code, message)

    # Called by GrpcStream and the connection ----------------------------------------------------
    @property
    def is_finished(self) -> bool:
        return not self.is_writable

    def messages_ended(self) -> None:
        if self.end_frame is None:
            self.requests_ended()

    def message_rejected(self, error: EtcdError) -> None:
        """Ends the call after a malformed or too large message: sends `error`, and calls `client_gone`."""
        self.finish_call(error.code, error.message)
        self.client_gone()

    def closed(self, _code: int | None, _text: str) -> None:
        self.client_gone()


class UnknownMethodCall(GrpcServerCall):
    """Answers a call of a service or method that does not exist."""

    def __init__(self, connection: Http2Connection, stream_id: int, head: RequestHead) -> None:
        super().__init__(connection, stream_id, head)
        service, _, method = head.path.removeprefix("/").rpartition("/")
        text = f"unknown method {method} for service {service}"
        self.finish_call(Code.UNIMPLEMENTED, text if service else f"malformed method name: {head.path!r}")

    def message_received(self, message: bytes) -> None:
        """Ignores the message, since the call has already been answered."""


class GrpcClientCall(GrpcStream):
    """The client side of a call. It is over once `status` is set."""

    has_sent_headers = True
    max_message_bytes: int | None = None  # a limit below the connection's

    def __init__(
        self, connection: Http2Client, method: str, timeout_ms: int | None = None, metadata: Headers = ()
    ) -> None:
        """Opens a call of `method`, such as `/package.Service/Method`.

        `timeout_ms` is sent to the server; the caller has to enforce it on this side. Raises
        ConnectionError when the connection accepts no further calls.
        """
        head, block = _request(method, connection.scheme, connection.authority, metadata)
        super().__init__(connection, connection.next_stream_id(), head)
        self.headers: Sequence[Field] = ()  # of the response
        self.status: GrpcStatus | None = None
        if timeout_ms is not None:
            block += write_fields([(b"grpc-timeout", _write_timeout(timeout_ms))])
        self.send_headers(block)

    # Callbacks, in addition to `message_received` -----------------------------------------------
    def call_ended(self, status: GrpcStatus) -> None:
        """The server ended the call, or the connection was closed."""
        raise NotImplementedError

    # Sending ----------------------------------------------------------------------------------
    def end_requests(self) -> None:
        """Closes the sending side of the call."""
        self.send_end()

    def cancel(self) -> None:
        """Cancels the call unless it is over. No further callback follows."""
        if self.status is None:
            self.status = GrpcStatus(Code.CANCELLED, "cancelled by the caller")
            self.reset(ErrorCode.CANCEL)

    # Called by GrpcStream and the connection ----------------------------------------------------
    @property
    def is_finished(self) -> bool:
        return self.status is not None

    def headers_received(self, fields: Sequence[Field], ended: bool) -> None:
        if not self.headers:
            self.headers = fields
            values = dict(fields)
            if ended and b"grpc-status" in values:  # it overrides the HTTP status: nginx sends it with 204
                self._end(_read_status(fields))
            elif values[b":status"] != b"200":
                self._abort(_status_of_http(values[b":status"]))
            elif not is_grpc(values.get(b"content-type")):
                self._abort(GrpcStatus(Code.UNKNOWN, "the response is not gRPC"))
            elif ended:
                self._end(_read_status(fields))
        elif self._partial and _read_status(fields).code == Code.OK:
            self._end(GrpcStatus(Code.INTERNAL, "unexpected EOF: the response ends inside a message"))
        else:
            self._end(_read_status(fields))

    def messages_ended(self) -> None:
        """Ends the call with status INTERNAL, as grpc-go does for a response without trailers."""
        self._end(GrpcStatus(Code.INTERNAL, "the server closed the stream without sending trailers"))

    def _check_prefix(self, flags: int, length: int) -> None:
        if self.max_message_bytes is not None and length > self.max_message_bytes:
            raise EtcdError(Code.RESOURCE_EXHAUSTED, ABOVE_CALLS_LIMIT)
        super()._check_prefix(flags, length)

    def message_rejected(self, error: EtcdError) -> None:
        self._abort(GrpcStatus(error.code, error.message))

    def closed(self, code: int | None, text: str) -> None:
        self._end(GrpcStatus(_STATUS_OF_RESET.get(code, Code.INTERNAL), text))

    def _abort(self, status: GrpcStatus) -> None:
        self.reset(ErrorCode.CANCEL)
        self._end(status)

    def _end(self, status: GrpcStatus) -> None:
        if self.status is None:
            self.status = status
            self.call_ended(status)


@lru_cache(maxsize=256)
def _request(method: str, scheme: bytes, authority: bytes, metadata: Headers) -> tuple[RequestHead, bytes]:
    """Returns a call's headers as an object and as a field block, without the timeout."""
    headers = (CONTENT_TYPE, (b"te", b"trailers"), *metadata)
    path = method.encode()
    control = ((b":method", b"POST"), (b":scheme", scheme), (b":path", path), (b":authority", authority))
    return RequestHead(b"POST", path, scheme, authority, headers), write_fields((*control, *headers))


# Status ---------------------------------------------------------------------------------------
class GrpcStatus(NamedTuple):
    """How a call ended."""

    code: Code
    message: str = ""
    metadata: Headers = ()  # further trailers


_TO_ESCAPE: Final = re.compile(rb"[^ -$&-~]")  # everything except printable ASCII, and the percent sign

# The gRPC status for a reset stream; all other codes are INTERNAL.
_STATUS_OF_RESET: Final[dict[int | None, Code]] = {
    None: Code.UNAVAILABLE,  # the connection was closed
    ErrorCode.REFUSED_STREAM: Code.UNAVAILABLE,
    ErrorCode.CANCEL: Code.CANCELLED,
    ErrorCode.ENHANCE_YOUR_CALM: Code.RESOURCE_EXHAUSTED,
    ErrorCode.INADEQUATE_SECURITY: Code.PERMISSION_DENIED,
}
# The gRPC status for HTTP errors from servers and proxies without gRPC; all other codes are UNKNOWN.
_STATUS_OF_HTTP: Final = {
    b"400": Code.INTERNAL,
    b"401": Code.UNAUTHENTICATED,
    b"403": Code.PERMISSION_DENIED,
    b"404": Code.UNIMPLEMENTED,
    b"429": Code.UNAVAILABLE,
    b"502": Code.UNAVAILABLE,
    b"503": Code.UNAVAILABLE,
    b"504": Code.UNAVAILABLE,
}


def percent_encode(message: str) -> bytes:
    """Encodes a status message for use in a header."""
    return _TO_ESCAPE.sub(lambda found: b"%%%02X" % found[0][0], message.encode("utf-8", "replace"))


@lru_cache(maxsize=8)  # in an overload, thousands of calls end with the same error
def _status_block(code: Code, message: str, metadata: Headers) -> bytes:
    fields = [(b"grpc-status", b"%d" % code)]
    if message:
        fields.append((b"grpc-message", percent_encode(message)))
    return write_fields((*fields, *metadata))


def _read_status(fields: Sequence[Field]) -> GrpcStatus:
    """Reads the status from trailers, or from the headers of a response without a body."""
    values = dict(fields)
    message = percent_decode(values.pop(b"grpc-message", b"")).decode("utf-8", "replace")
    try:
        code = Code(int(values.pop(b"grpc-status", b"")))
    except ValueError:
        return GrpcStatus(Code.UNKNOWN, message or "the call ended without a status")
    metadata = [(name, value) for name, value in values.items() if name not in (b":status", b"content-type")]
    return GrpcStatus(code, message, tuple(metadata))


def _status_of_http(status: bytes) -> GrpcStatus:
    text = f"answered with HTTP status {status.decode('latin-1')} instead of gRPC"
    return GrpcStatus(_STATUS_OF_HTTP.get(status, Code.UNKNOWN), text)


# Headers --------------------------------------------------------------------------------------
_UNITS_MS: Final = {b"H": 3_600_000, b"M": 60_000, b"S": 1000, b"m": 1, b"u": 1e-3, b"n": 1e-6}
_TIMEOUT_DIGITS: Final = 8


@lru_cache(maxsize=1024)
def parse_timeout_ms(value: bytes) -> float:
    """Returns the milliseconds of a `grpc-timeout` (`100m`, `5S`). Raises EtcdError when malformed."""
    unit = _UNITS_MS.get(value[-1:])
    digits = value[:-1]
    if unit is None or not digits.isdigit() or len(digits) > _TIMEOUT_DIGITS:
        raise EtcdError(
            Code.INVALID_ARGUMENT,
            "malformed grpc-timeout: give up to eight digits and one of H, M, S, m, u, n",
        )
    return int(digits) * unit


def _write_timeout(timeout_ms: int) -> bytes:
    """Encodes a `grpc-timeout` value, in the finest unit that keeps it within gRPC's limit on digits."""
    limit = 10**_TIMEOUT_DIGITS
    for unit, unit_ms in ((b"m", 1), (b"S", 1000), (b"M", 60_000)):
        if timeout_ms // unit_ms < limit:
            return b"%d%b" % (timeout_ms // unit_ms, unit)
    return b"%dH" % min(timeout_ms // 3_600_000, limit - 1)


def is_grpc(content_type: bytes | None) -> bool:
    """Whether a request or response is gRPC with protobuf messages, the only supported codec."""
    if content_type is None:
        return False
    media_type = content_type.partition(b";")[0].strip().lower()
    return media_type in (b"application/grpc", b"application/grpc+proto")
