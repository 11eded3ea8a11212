"""Calls from within the process, without HTTP: serialized requests in, serialized responses out.

Used by the simulator's clients and by tests without a network. Checks, authorization, counters and deadlines
are the same as for calls over the network.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from miniraft.api.call import Call, ClientGone, Route, StreamCall, UnaryCall

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from miniraft.api.context import Context
    from miniraft.errors import EtcdError
    from miniraft.http.exchange import RemoteAddress

_MAX_UNREAD_RESPONSES = 16  # with as many unread responses, the operation has to wait


class _DirectCall(Call):
    """The common part of unary and streaming direct calls."""

    def _set_up(
        self,
        context: Context,
        path: str,
        metadata: Mapping[bytes, bytes],
        timeout: bytes | None,
        caller: RemoteAddress | None,
    ) -> None:
        self.route = Route(context, context.endpoints[path], metadata, caller)
        self.timeout = timeout

    def cancel(self) -> None:
        """Cancels the call. No callback is called afterwards."""
        self.end(ClientGone())


class DirectUnaryCall(_DirectCall, UnaryCall):
    """One request, one response."""

    def __init__(
        self,
        context: Context,
        path: str,
        request: bytes,
        answered: Callable[[bytes, EtcdError | None], None],
        metadata: Mapping[bytes, bytes] | None = None,
        timeout: bytes | None = None,
        caller: RemoteAddress | None = None,
    ) -> None:
        """Calls the operation at `path`; `answered(response, error)` is called once, unless it is cancelled.

        `timeout` is in gRPC's format, such as `500m` or `5S`. Calls with the same `caller` object count
        as those of one connection. Raises KeyError if there is no such operation.
        """
        self._answered = answered
        self._set_up(context, path, metadata or {}, timeout, caller)
        self.begin(request)

    def respond(self, message: bytes) -> None:
        self._answered(message, None)

    def refuse(self, error: EtcdError) -> None:
        self._answered(b"", error)


class DirectStreamCall(_DirectCall, StreamCall):
    """Any number of requests and responses.

    Send requests with `add_request`, then call `end_requests`. `responded(response)` is called for each
    response, and `ended(error)` once, unless the call is cancelled. Call `read` for each processed response:
    only a limited number is sent ahead.
    """

    def __init__(
        self,
        context: Context,
        path: str,
        responded: Callable[[bytes], None],
        ended: Callable[[EtcdError | None], None],
        metadata: Mapping[bytes, bytes] | None = None,
        timeout: bytes | None = None,
        max_unread: int = _MAX_UNREAD_RESPONSES,
    ) -> None:
        """Opens the stream. `max_unread`: the number of responses that may be sent before `read` is called.

        Raises KeyError if there is no such operation.
        """
        self._responded = responded
        self._ended = ended
        self._max_unread = max_unread
        self._unread = 0
        self._set_up(context, path, metadata or {}, timeout, None)
        self._open()
        self.begin()

    def read(self) -> None:
        """Reports that a response has been processed."""
        self._unread -= 1
        if self._unread == self._max_unread - 1:
            self.writable.set()

    @property
    def has_capacity(self) -> bool:
        return self._unread < self._max_unread

    def requests_taken(self, count: int, size_bytes: int) -> None:
        """Does nothing: direct calls have no flow control for requests."""

    def write(self, pieces: Sequence[bytes], _size_bytes: int) -> None:
        self._unread += 1
        self._responded(b"".join(pieces))

    def finish(self) -> None:
        self._ended(None)

    def refuse(self, error: EtcdError) -> None:
        self._ended(error)
