"""Sends the web UI's puts and gets to the members, over the transport of `miniraft.client`."""

from __future__ import annotations

import asyncio
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING

from miniraft.client.runtime.threads import Threads
from miniraft.client.transport.sockets import SocketGrpc
from miniraft.view.sources import members
from miniraft.view.sources.counted_writes import MAX_WAITING

if TYPE_CHECKING:
    import ssl

    from miniraft.client.transport.certificates import TlsFiles
    from miniraft.client.transport.interfaces import Metadata
    from miniraft.view.model.requests import KeyAnswer, KeyRequest
    from miniraft.view.model.state import MemberView

MAX_WAITING_REQUESTS = 32  # of pages, besides the writer's


class MemberClient:
    """Runs each request in a thread, on a connection of its own."""

    def __init__(self, tls: TlsFiles[ssl.SSLContext]) -> None:
        self._tls = tls
        self._threads = ThreadPoolExecutor(MAX_WAITING_REQUESTS + MAX_WAITING)

    async def exchange(
        self, member: MemberView, request: KeyRequest, dial_timeout_seconds: float | None, metadata: Metadata
    ) -> KeyAnswer:
        """Sends a put or get to a member, in a thread, and returns the answer.

        Raises NotSent if it cannot connect within `dial_timeout_seconds` (None: the usual timeout),
        TimeoutError, and OSError if the connection is lost.
        """
        if not member.changed_at:  # whoever is at its advertised URL has not shown to be this member
            raise members.NotSent
        work = self._threads.submit(self._ask, member, request, dial_timeout_seconds, metadata)
        return await asyncio.wrap_future(work)

    def _ask(
        self, member: MemberView, request: KeyRequest, dial_timeout: float | None, metadata: Metadata
    ) -> KeyAnswer:
        # One connection per request, since the member may have been killed after the last one.
        transport = SocketGrpc(
            self._tls, dial_timeout or members.ANSWER_TIMEOUT_SECONDS, first_attempt_share=1
        )
        run = Threads().run
        try:
            answer: KeyAnswer = run(
                members.exchange(transport, member.client_url, member.name, request, metadata)
            )
            return answer
        finally:
            run(transport.close())

    def close(self) -> None:
        """Accepts no more requests. Pending ones fail when the members end, or by their timeout."""
        self._threads.shutdown(wait=False, cancel_futures=True)
