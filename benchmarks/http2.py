"""Measures the CPU time of HTTP/2 and gRPC alone: `python -m benchmarks.http2`.

The requests are recorded from grpcio (`tests/http/blocks`) and answered immediately. This measures only
frames, headers and messages, without sockets, protobuf or a member. Each result is printed next to that
of the library that our code replaces. Only the comparison with grpcio's server includes sockets.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.events import StreamEnded
from hpack import Decoder

from benchmarks import grpc_servers
from miniraft.http.exchange import RemoteAddress
from miniraft.http.grpc import GrpcServerCall
from miniraft.http.http2 import Http2Settings
from miniraft.http.http2.field_blocks import FieldTable
from miniraft.http.http2.frames import DATA, END_HEADERS, END_STREAM, HEADERS, PREFACE, SETTINGS, frame_head
from miniraft.http.http2.server import Http2Server

Exchange = Callable[[bytes], object]

_BLOCKS = Path(__file__).parent.parent / "tests" / "http" / "blocks" / "grpcio.txt"
_MESSAGE = b"\0\0\0\0\x03\n\x01a"  # a RangeRequest
_ROUNDS = 10
_PLENTY = frame_head(4, 8, 0, 0) + (2**30).to_bytes(4)


def _frame(kind: int, flags: int, stream_id: int, payload: bytes) -> bytes:
    return frame_head(len(payload), kind, flags, stream_id) + payload


def _ours(answer: bytes) -> Exchange:
    class Call(GrpcServerCall):
        def message_received(self, _message: bytes) -> None:
            self.respond(answer)

    connection = Http2Server(Call, lambda _: None, RemoteAddress("", 0, False), Http2Settings(), 1 << 20)

    def exchange(received: bytes) -> object:
        connection.receive(received)
        return connection.take_output()

    return exchange


def _h2(answer: bytes) -> Exchange:
    """Returns a gRPC server built on the library h2, as a function from bytes received to bytes sent.

    It responds to every call with `answer`. h2's checks of headers are turned off.
    """
    connection = H2Connection(
        H2Configuration(
            client_side=False,
            validate_inbound_headers=False,
            normalize_inbound_headers=False,
            validate_outbound_headers=False,
            normalize_outbound_headers=False,
        )
    )
    connection.initiate_connection()
    body, size = b"\0" + len(answer).to_bytes(4) + answer, connection.max_outbound_frame_size

    def exchange(received: bytes) -> object:
        for event in connection.receive_data(received):
            if isinstance(event, StreamEnded):
                head = [(b":status", b"200"), (b"content-type", b"application/grpc")]
                connection.send_headers(event.stream_id, head)
                for start in range(0, len(body), size):
                    connection.send_data(event.stream_id, body[start : start + size])
                connection.send_headers(event.stream_id, [(b"grpc-status", b"0")], end_stream=True)
        return connection.data_to_send()

    return exchange


def _best_us(make: Callable[[], Exchange], first: list[bytes], timed: list[bytes]) -> float:
    """Returns the mean CPU time in µs to process one item of `timed`, in the fastest of several rounds.

    Each round calls `make` for a new handler, and first feeds it `first` without timing that.
    """
    best = float("inf")
    for _ in range(_ROUNDS):
        take = make()
        for piece in first:
            take(piece)
        began = time.process_time()
        for piece in timed:
            take(piece)
        best = min(best, (time.process_time() - began) / len(timed))
    return best * 1e6


def _request_us(server: Callable[[], Exchange], blocks: list[bytes], at_once: int) -> float:
    """Returns the time per request when `at_once` requests arrive together."""
    opening = PREFACE + _frame(SETTINGS, 0, 0, b"\0\4" + (2**30).to_bytes(4)) + _PLENTY
    requests = [
        _frame(HEADERS, END_HEADERS, 2 * number + 1, block)
        + _frame(DATA, END_STREAM, 2 * number + 1, _MESSAGE)
        for number, block in enumerate(blocks)
    ]
    pieces = [b"".join(requests[start : start + at_once]) for start in range(0, len(requests), at_once)]
    return _best_us(server, [opening, pieces[0]], pieces[1:]) / at_once


def _print(name: str, ours_us: float, library: str, theirs_us: float) -> None:
    print(f"{name:52} {ours_us:6.1f} µs, {library} {theirs_us:6.1f} µs: {theirs_us / ours_us:4.1f} times")


def main() -> None:
    """Prints a line for each case."""
    blocks = [bytes.fromhex(line) for line in _BLOCKS.read_text().split()]
    constant = [blocks[0]] + [b"\xc4\xc3\x83\x86\xc2\xc1\xc0\xbf"] * 499  # also with the same deadline
    deadlines = blocks[:200]
    for name, chosen, answer in (
        ("the same headers in each request", constant, b"x" * 30),
        ("a different grpc-timeout each time", deadlines, b"x" * 30),
        ("a response of 64 KiB", constant[:200], b"x" * 64 * 1024),
    ):
        for at_once in (1, 50):
            ours, theirs = (_request_us(partial(server, answer), chosen, at_once) for server in (_ours, _h2))
            _print(f"{name}, {at_once} at once", ours, "h2", theirs)
    ours = _best_us(lambda: FieldTable().read, [], deadlines)
    theirs = _best_us(lambda: partial(Decoder().decode, raw=True), [], deadlines)
    _print("decoding a field block, without any cache", ours, "hpack", theirs)
    for at_once in (1, 50):
        ours, theirs = grpc_servers.compare(at_once)
        _print(f"an echo server on loopback, {at_once} at once", ours, "grpcio", theirs)


if __name__ == "__main__":
    main()
