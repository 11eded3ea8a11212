"""Partitions a viewed cluster, by telling its members over their client ports which peer links to cut.

A member forgets the partition when it stops, but the members on the other side keep dropping its messages. A
running `miniraft view` or `miniraft cluster` also tells a restarted member about the partition again. So two
groups can reach each other only briefly, and only if members on both sides restart at the same time.

If the user logs in with a password, `heal` cannot reach a member that has no quorum. It names that member,
which then has to be restarted.
"""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING

from miniraft.client.transport.interfaces import RpcFailure
from miniraft.local.partitions import Cutter, peers_of
from miniraft.local.state import ClusterError
from miniraft.pb.observer_pb2 import CutRequest
from miniraft.view.sources.caller import CUT

if TYPE_CHECKING:
    from collections.abc import Mapping

    from miniraft.local.partitions import Links
    from miniraft.pb.observer_pb2 import State
    from miniraft.view.model.state import MemberView
    from miniraft.view.sources.live import LiveSource

CONFIRM_SECONDS = 2.0  # until the members' streams show a change


class ViewCutter:
    """Connects a `Cutter` to the members of a source."""

    def __init__(self, source: LiveSource) -> None:
        self.cutter = Cutter(self._tell)
        self._source = source
        self._model = source.model
        self._reached: dict[str, tuple[str, State]] = {}  # each member's URL and last state
        self._changing = asyncio.Lock()

    def attach(self) -> None:
        """Makes the source offer cuts, and bring the cuts of each member that it reaches up to date."""
        self._source.offer.cut = self.cut
        self._source.tracker.update_member = self._catch_up

    async def cut(self, links: Links, *, stays: bool = True) -> None:
        """Cuts exactly these links, and waits briefly until the members' states confirm it.

        With `stays`, a member that is down gets its cuts when it is back. Raises ClusterError.
        """
        await self._source.check_admitted()
        async with self._changing:
            begun_ms = self._source.now_ms()
            members = [member for member in self._source.view().members if member.is_listed]
            self._check(members, links, stays=stays)
            able = [member.name for member in members if self._can_tell(member.name)]
            away = [member.name for member in members if not self._model.state_of(member.name)]
            told = await self.cutter.cut(links, self._model.links, able, away, stays=stays)
            until = time.monotonic() + CONFIRM_SECONDS
            while time.monotonic() < until:
                if all(self._shows(name, self._model.state_of(name), links) for name in told):
                    break
                await asyncio.sleep(0.01)
            self._model.cut(links, begun_ms, is_network=False)
            self._source.advance()

    async def _catch_up(self, name: str, url: str, state: State) -> bool:
        """Sends the current cuts to a member that missed them or restarted; returns whether it sent any."""
        _, earlier = self._reached.get(name, (url, state))
        self._reached[name] = url, state
        if earlier.start_id != state.start_id:
            self.cutter.behind.add(name)
        if name not in self.cutter.behind:
            return False
        async with self._changing:
            if not state.allows_partitions or self._shows(name, state, self._model.links):
                self.cutter.behind.discard(name)
            return await self.cutter.catch_up(name, self._model.links)

    def _can_tell(self, name: str) -> bool:
        state = self._model.state_of(name)
        return state is not None and state.allows_partitions

    def _check(self, members: list[MemberView], links: Links, *, stays: bool) -> None:
        """Checks that each link has a member at one end that can cut it. Raises ClusterError otherwise.

        With `stays`, a member that is down counts too, since it gets its cuts when it is back.
        """
        later = {member.name for member in members if stays and member.changed_at and not member.answer}
        for ends in sorted(links):
            if any(self._can_tell(name) or name in later for name in ends):
                continue
            if answering := [name for name in ends if self._model.state_of(name)]:
                raise ClusterError(
                    f"{answering[0]} does not allow partitions; for that, start the members of a test "
                    "cluster with --allow-partitions (miniraft only), and view it as root"
                )
            raise ClusterError(
                f"neither {ends[0]} nor {ends[1]} answers, so their link cannot be cut; "
                "start one of them, or add its address to --endpoints"
            )

    async def _tell(self, cuts: Mapping[str, set[str]]) -> dict[str, RpcFailure]:
        failures = await asyncio.gather(*map(self._tell_one, cuts, cuts.values()))
        return {name: failure for name, failure in zip(cuts, failures, strict=True) if failure}

    async def _tell_one(self, name: str, peers: set[str]) -> RpcFailure | None:
        url, state = self._reached[name]
        try:
            await self._source.caller.call(url, CUT, CutRequest(members=sorted(self._ids(peers, state))))
        except RpcFailure as failure:
            return failure
        return None

    def _ids(self, names: set[str], state: State) -> set[int]:
        return {member.id for member in self._model.listed_in(state) if member.name in names}

    def _shows(self, name: str, state: State | None, links: Links) -> bool:
        if state is None:
            return True
        return {member.id for member in state.members if member.is_cut} == self._ids(
            peers_of(name, links), state
        )
