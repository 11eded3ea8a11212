"""The part of a source that talks to real members: follows them, and sends puts and gets."""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING

from miniraft.client.transport.interfaces import RpcFailure
from miniraft.common.background import keep_running
from miniraft.local.state import ClusterError
from miniraft.view.model.model import Model
from miniraft.view.model.requests import refused_answer
from miniraft.view.model.state import refusal_words
from miniraft.view.sources.caller import NEEDS_LOGIN, Caller
from miniraft.view.sources.member_client import MemberClient
from miniraft.view.sources.source import Source
from miniraft.view.sources.tracker import Tracker

if TYPE_CHECKING:
    from miniraft.view.model.requests import KeyAnswer, KeyRequest
    from miniraft.view.model.state import MemberView
    from miniraft.view.sources.caller import Access
    from miniraft.view.sources.source import Offer

ADVANCE_SECONDS = 0.05
ADMIT_SECONDS = 1.0  # for the viewer to notice that authentication was just turned off


class LiveSource(Source):
    """A source that observes real members over the network.

    Between `start` and `shut_down`, it follows the URLs given to `tracker`, and those in the member list.
    For `remedy`, see `Tracker`.
    """

    def __init__(self, access: Access, offer: Offer, remedy: str) -> None:
        super().__init__(Model(), lambda: round(time.time() * 1000, 3), self._exchange, offer)
        self.caller = Caller(access)
        self.tracker = Tracker(self, self.caller, remedy)
        self.container = ""  # the command that runs a program in the viewer's container, if it is in one
        self._client = MemberClient(access.tls)
        self._advancing: asyncio.Task[None] | None = None

    async def start(self) -> None:
        """Starts to advance the model regularly."""
        self._advancing = keep_running("the update of the view", self._advance_regularly)

    async def shut_down(self) -> None:
        """Closes all connections."""
        await self.tracker.close()
        await self.caller.close()
        self._client.close()
        if self._advancing:
            self._advancing.cancel()
            await asyncio.wait({self._advancing})

    async def check_admitted(self) -> None:
        """Checks that no member refuses the viewer. Raises ClusterError if one still does after a moment.

        A login that only waits for a leader does not count as a refusal.
        """
        until, targets = time.monotonic() + ADMIT_SECONDS, self.tracker.targets.values()
        while any(target.is_refused for target in targets) and (refusal := refusal_words(self.view())):
            if time.monotonic() > until:
                raise ClusterError(refusal)
            await asyncio.sleep(ADVANCE_SECONDS)

    async def _exchange(
        self, member: MemberView, request: KeyRequest, dial_timeout_seconds: float | None
    ) -> KeyAnswer:
        metadata = self.caller.metadata
        answer = await self._client.exchange(member, request, dial_timeout_seconds, metadata)
        if answer.ok or answer.text not in NEEDS_LOGIN or not self.caller.access.user:
            return answer
        try:
            await self.caller.log_in(member.client_url, metadata)
        except RpcFailure as failure:
            return refused_answer(member.name, f"cannot log in: {failure.message}")
        return await self._client.exchange(member, request, dial_timeout_seconds, self.caller.metadata)

    async def _advance_regularly(self) -> None:
        while True:
            self.advance()
            self.tracker.discover()
            await asyncio.sleep(ADVANCE_SECONDS)
