"""One blocking HTTP/1.1 request, with a bound on the answer. It follows no redirect, and uses no proxy."""

from __future__ import annotations

import http.client
from contextlib import closing
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    import socket
    import ssl
    from collections.abc import Mapping

MAX_ANSWER_BYTES = 16_000_000


class Answer(NamedTuple):
    """What a server has answered."""

    status: int
    text: str


class Request(NamedTuple):
    """An HTTP request. Sending it raises OSError, or ValueError for a malformed or too long response."""

    path: str
    method: str = "GET"
    headers: Mapping[str, str] = {}
    body: str | None = None

    def send(self, host: str, port: int, context: ssl.SSLContext, timeout_seconds: float) -> Answer:
        """Sends the request with TLS."""
        return self._exchange(
            http.client.HTTPSConnection(host, port, timeout=timeout_seconds, context=context)
        )

    def send_on(self, connected: socket.socket, host: str) -> Answer:
        """Sends the request on a connected socket, and returns the answer. Closes the socket."""
        with connected:
            connection = http.client.HTTPConnection(host)
            connection.sock = connected
            return self._exchange(connection)

    def _exchange(self, connection: http.client.HTTPConnection) -> Answer:
        try:
            with closing(connection):
                connection.request(self.method, self.path, self.body, dict(self.headers))
                with connection.getresponse() as response:
                    status, content = response.status, response.read(MAX_ANSWER_BYTES + 1)
        except http.client.HTTPException:
            raise ValueError("no answer in HTTP/1") from None
        if len(content) > MAX_ANSWER_BYTES:
            raise ValueError(f"the page has more than {MAX_ANSWER_BYTES:,} bytes")
        return Answer(status, content.decode(errors="replace"))
