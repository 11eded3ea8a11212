"""Measures HTTP/1 alone: a POST of 60 bytes and a response of 150 on an open connection.

python -m benchmarks.http1
"""

import time

from miniraft.http.exchange import Caller, Exchange
from miniraft.http.http1 import Http1Connection

REQUESTS = 100_000
REQUEST = (
    b"POST /v3/kv/range HTTP/1.1\r\nHost: 127.0.0.1:2379\r\nUser-Agent: python-requests/2.32.3\r\n"
    b"Accept-Encoding: gzip, deflate\r\nAccept: */*\r\nConnection: keep-alive\r\nContent-Length: 60\r\n\r\n"
) + b"x" * 60
HEADERS = (
    (b"access-control-allow-methods", b"POST, GET, OPTIONS, PUT, DELETE"),
    (b"access-control-allow-origin", b"*"),
    (b"access-control-allow-headers", b"accept, content-type, authorization"),
    (b"content-type", b"application/json"),
    (b"grpc-metadata-content-type", b"application/grpc"),
)
ANSWER = b"y" * 150


class Answers:
    """Answers each request as soon as it is complete."""

    def __init__(self, exchange: Exchange) -> None:
        self._exchange = exchange
        exchange.receiver = self

    def body_received(self, _data: bytes, *, ended: bool) -> None:
        """See Receiver."""
        if ended:
            self._exchange.respond(200, HEADERS, ANSWER)

    def capacity_available(self) -> None:
        """See Receiver."""

    def client_gone(self) -> None:
        """See Receiver."""


def serve(exchange: Exchange) -> None:
    """Handles a new request."""
    Answers(exchange)


def main() -> None:
    """Prints the processor time per request, as the best of five runs."""
    connection = Http1Connection(Caller("127.0.0.1", 1, is_secure=False), serve, lambda _: None)
    costs = []
    for _ in range(5):
        start = time.process_time()
        for _ in range(REQUESTS):
            connection.receive(REQUEST)
            connection.take_output()
        costs.append((time.process_time() - start) / REQUESTS * 1e6)
    print(f"{min(costs):.1f} µs per request")


if __name__ == "__main__":
    main()
