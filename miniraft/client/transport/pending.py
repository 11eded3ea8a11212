"""Unary calls whose caller can stop waiting and come back later."""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

from miniraft.client.transport.interfaces import ConnectionFailure
from miniraft.errors import Code

if TYPE_CHECKING:
    from miniraft.client.transport.interfaces import Metadata


class PendingCall(Protocol):
    """A unary call in progress."""

    @property
    def has_begun(self) -> bool:
        """Whether the server may have received the request."""

    @property
    def received_bytes(self) -> int:
        """How much of the response has arrived."""

    async def answer(self, timeout: float) -> bytes:
        """Returns the response. Raises RpcFailure, and TimeoutError, after which the call goes on."""

    def close(self) -> None:
        """Cancels the call unless it is over. Must be called in any case."""


class ResumableTransport:
    """A transport with such calls. Not every transport has them."""

    def begin(
        self, endpoint: str, path: str, request: bytes, metadata: Metadata, timeout: float
    ) -> PendingCall:
        """Returns a call, which its first `answer` starts. `timeout` is the deadline for the server."""
        raise NotImplementedError

    async def call(
        self, endpoint: str, path: str, request: bytes, metadata: Metadata, timeout: float
    ) -> bytes:
        """Sends one request and returns the response. Raises RpcFailure."""
        call = self.begin(endpoint, path, request, metadata, timeout)
        try:
            return await call.answer(timeout)
        except TimeoutError:
            raise timeout_failure(call, timeout) from None
        finally:
            call.close()


def timeout_failure(call: PendingCall, timeout: float) -> ConnectionFailure:
    """Returns the failure of a call that was not answered in time."""
    missing = "answer" if call.has_begun else "connection"
    if call.received_bytes:
        missing = "complete answer"
    text = f"no {missing} within {round(timeout, 3):g} s"
    return ConnectionFailure(Code.DEADLINE_EXCEEDED, text, sent=call.has_begun)
