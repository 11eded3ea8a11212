"""Detects a watch stream whose member hangs, even if a proxy in between answers HTTP/2's pings.

A progress request cannot show it. etcd ignores one while a watch is behind or starts at a future revision,
and its gRPC proxy drops them all. But every version at once refuses a watch of an empty range, and keeps the
stream open. That is the probe. Two more fields keep it harmless:

- The watch id is -1, which no watch has. When etcd before 3.4.22 and 3.5.6 refuses a request for its token or
  permissions, it stops sending the events of the watch with the request's id.
- The revision is -1. Since 3.4.38, 3.5.24 and 3.6.6, etcd and its proxy refuse that before they check the
  token, so an expired one causes no warning in the log. Earlier versions never use it for an empty range.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from miniraft.client import messages as pb
from miniraft.client.transport.interfaces import PING_INTERVAL_MS, PING_TIMEOUT_MS, LimitedStream, RpcFailure
from miniraft.errors import Code

if TYPE_CHECKING:
    from collections.abc import Callable

    from miniraft.client.transport.interfaces import Stream

PROBE_INTERVAL_SECONDS: Final = PING_INTERVAL_MS / 1000
PROBE_TIMEOUT_SECONDS: Final = PING_TIMEOUT_MS / 1000
_MAX_PROBE_TIMEOUT_SECONDS: Final = 600.0


def probe(key: bytes) -> bytes:
    """Returns a request for a watch of an empty range next to `key`."""
    empty = pb.WatchCreateRequest(key=key + b"\0\0", range_end=key + b"\0\0", watch_id=-1, start_revision=-1)
    return pb.WatchRequest(create_request=empty).SerializeToString()


class Liveness:
    """Reads the stream of one confirmed watch, and probes it when it is silent."""

    def __init__(self, key: bytes, now: Callable[[], float]) -> None:
        self._key = key
        self._now = now
        self._due_at = 0.0  # the next probe, or the answer to the last one
        self._is_probing = False
        self._timeout_seconds = PROBE_TIMEOUT_SECONDS
        self._received_bytes = 0  # when the probe was sent

    def heard(self) -> None:
        """Records a sign of life."""
        self._is_probing = False
        self._due_at = self._now() + PROBE_INTERVAL_SECONDS

    async def receive(self, stream: Stream, timeout: float) -> pb.WatchResponse:
        """Returns the watch's next response. Raises RpcFailure, TimeoutError."""
        deadline = self._now() + timeout
        while True:
            try:
                message = await stream.receive(max(min(deadline, self._due_at) - self._now(), 0.0))
            except TimeoutError:
                if self._due_at > deadline:
                    raise
                await self._handle_silence(stream)
                continue
            if message is None:
                raise RpcFailure(Code.UNAVAILABLE, "the server ended the stream")
            self.heard()
            response = pb.WatchResponse.FromString(message)
            if not response.events:
                self._timeout_seconds = PROBE_TIMEOUT_SECONDS
            if not response.created:  # otherwise it answers a probe
                return response

    async def _handle_silence(self, stream: Stream) -> None:
        """Sends a probe, or raises RpcFailure if one is unanswered and no large response is arriving."""
        received_bytes = stream.received_bytes if isinstance(stream, LimitedStream) else 0
        if not self._is_probing:
            await stream.send(probe(self._key))
        elif received_bytes == self._received_bytes:
            text = f"no answer within {self._timeout_seconds:g} s"
            if not isinstance(stream, LimitedStream):  # it hides a response that takes long to arrive
                self._timeout_seconds = min(2 * self._timeout_seconds, _MAX_PROBE_TIMEOUT_SECONDS)
            raise RpcFailure(Code.DEADLINE_EXCEEDED, text)
        self._is_probing = True
        self._received_bytes = received_bytes
        self._due_at = self._now() + self._timeout_seconds
