"""Hedged requests: a repeatable request goes to the next member, while the first may still answer.

A client cannot tell a dead member from a slow one. Take three endpoints, a timeout of 9 s, and a read that
takes 4 s. Giving up on each member after its share of 3 s would fail three times. Instead, the second member
is asked after 3 s of silence, and the first one's answer is accepted a second later. Once a response is
arriving, the other calls are cancelled, and no further member is asked as long as it makes progress.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from miniraft.client.transport.interfaces import RpcFailure
from miniraft.client.transport.pending import timeout_failure

if TYPE_CHECKING:
    from collections.abc import Callable

    from miniraft.client.transport.endpoints import Endpoints
    from miniraft.client.transport.interfaces import Metadata
    from miniraft.client.transport.pending import PendingCall, ResumableTransport

_POLL_SECONDS = 0.05  # a `Client` has no thread for each call, so it looks at them in turn


class HedgedCalls:
    """The calls of one request, at most one to each member."""

    def __init__(
        self, transport: ResumableTransport, endpoints: Endpoints, now: Callable[[], float], deadline: float
    ) -> None:
        self.endpoint = ""  # the member that it waits for, and that a failure comes from
        self._transport = transport
        self._endpoints = endpoints
        self._now = now
        self._deadline = deadline
        self._calls: dict[str, PendingCall] = {}
        self._seen_bytes: dict[PendingCall, int] = {}

    async def call(
        self, endpoint: str, path: str, request: bytes, metadata: Metadata, timeout: float
    ) -> bytes:
        """Like `Transport.call`, but `timeout` limits only silence, and an earlier call may answer."""
        began = self._now()
        give_up_at = began + timeout
        self.endpoint = endpoint
        if endpoint not in self._calls:
            left = self._deadline - began
            self._calls[endpoint] = self._transport.begin(endpoint, path, request, metadata, left)
        while True:
            answer = await self._poll(self.endpoint, min(give_up_at - self._now(), _POLL_SECONDS))
            if answer is None:
                answer = await self._poll_others()
            if answer is not None:
                return answer
            if self._follow_progress():
                give_up_at = min(self._now() + timeout, self._deadline)
            if self._now() >= give_up_at:
                raise timeout_failure(self._calls[self.endpoint], give_up_at - began)

    def close(self) -> None:
        """Cancels the calls that are left."""
        for call in self._calls.values():
            call.close()

    async def _poll(self, endpoint: str, timeout: float) -> bytes | None:
        """Returns a member's response if it comes in time. Raises the RpcFailure of the awaited member."""
        try:
            return await self._calls[endpoint].answer(max(timeout, 0.0))
        except TimeoutError:
            return None
        except RpcFailure:
            self._calls.pop(endpoint).close()
            if endpoint == self.endpoint:
                raise
            return None

    async def _poll_others(self) -> bytes | None:
        for endpoint in [*self._calls]:
            if endpoint != self.endpoint and (answer := await self._poll(endpoint, 0.0)) is not None:
                self._choose(endpoint)
                return answer
        return None

    def _follow_progress(self) -> bool:
        """Chooses a member whose response has grown; returns whether there is one."""
        for endpoint, call in self._calls.items():
            if call.received_bytes > self._seen_bytes.get(call, 0):
                self._seen_bytes[call] = call.received_bytes
                self._choose(endpoint)
                return True
        return False

    def _choose(self, endpoint: str) -> None:
        for other in self._calls.keys() - {endpoint}:
            self._calls.pop(other).close()
        if endpoint != self.endpoint:
            self.endpoint = endpoint
            self._endpoints.prefer(endpoint)
