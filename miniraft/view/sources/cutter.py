"""Partitions a running cluster: tells the members at both ends of a link to lose its messages."""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING

from miniraft.client.transport import ConnectionFailure, RpcFailure
from miniraft.errors import Code
from miniraft.pb.observer_pb2 import CutRequest
from miniraft.view.model.partitions import peers_of
from miniraft.view.model.state import ClusterError
from miniraft.view.sources.caller import CUT

if TYPE_CHECKING:
    from miniraft.pb.observer_pb2 import State
    from miniraft.view.model.partitions import Links
    from miniraft.view.model.state import MemberView
    from miniraft.view.sources.caller import Caller
    from miniraft.view.sources.source import Source

CONFIRM_SECONDS = 2.0  # until the members' streams show a change


class Cutter:
    """A member forgets its cuts when it stops, and a paused one cannot be told. Both are told when back."""

    def __init__(self, source: Source, caller: Caller) -> None:
        self.behind: set[str] = set()  # the members that have not been told the last change
        self._source = source
        self._model = source.model
        self._caller = caller
        self._start_ids: dict[str, int] = {}
        self._changing = asyncio.Lock()

    async def cut(self, links: Links, *, stays: bool = True) -> None:
        """See `Source.cut`. `stays`: whether the viewer will still run when a silent member is back."""
        async with self._changing:
            begun_ms, before = self._source.now_ms(), self._model.links
            members = [member for member in self._source.view().members if member.is_listed]
            self._check(members, links, stays=stays)
            able = [member for member in members if self._can_tell(member.name)]
            failures = await asyncio.gather(*(self._tell_member(member, links) for member in able))
            told = [member.name for member, failure in zip(able, failures, strict=True) if not failure]
            is_enough = stays or all(one in told or other in told for one, other in links)
            for member, failure in zip(able, failures, strict=True):
                if failure and not (_may_pass(failure) and is_enough):
                    await asyncio.gather(*(self._tell_member(member, before) for member in able))
                    raise ClusterError(f"the change was taken back; {member.name}: {failure.message}")
            self.behind = {member.name for member in members if not self._model.state_of(member.name)}
            self.behind |= {member.name for member in able if member.name not in told}
            until = time.monotonic() + CONFIRM_SECONDS
            while time.monotonic() < until:
                if all(self._shows(name, links) for name in told):
                    break
                await asyncio.sleep(0.01)
            self._model.cut(links, begun_ms, is_network=False)
            self._source.advance()

    async def catch_up(self, name: str, url: str, state: State) -> bool:
        """Tells a member the cuts that it has missed or forgotten; returns whether it did."""
        if self._start_ids.setdefault(name, state.start_id) != state.start_id:
            self._start_ids[name] = state.start_id
            self.behind.add(name)
        if name not in self.behind:
            return False
        async with self._changing:
            links = self._model.links
            is_due = state.allows_partitions and self._cut_in(state) != self._ids(name, state, links)
            failure = await self._tell(name, url, state, links) if is_due else None
            if failure and _may_pass(failure):
                raise failure
            self.behind.discard(name)
            return is_due and not failure

    def _can_tell(self, name: str) -> bool:
        state = self._model.state_of(name)
        return state is not None and state.allows_partitions

    def _check(self, members: list[MemberView], links: Links, *, stays: bool) -> None:
        """Raises ClusterError unless one end of each link can cut it, now or when it is back."""
        later = {one.name for one in members if stays and one.changed_at and not one.answer}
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

    async def _tell_member(self, member: MemberView, links: Links) -> RpcFailure | None:
        state = self._model.state_of(member.name)
        if state is None:
            return ConnectionFailure(Code.UNAVAILABLE, "it does not answer")
        return await self._tell(member.name, member.client_url, state, links)

    async def _tell(self, name: str, url: str, state: State, links: Links) -> RpcFailure | None:
        try:
            await self._caller.call(url, CUT, CutRequest(members=sorted(self._ids(name, state, links))))
        except RpcFailure as failure:
            return failure
        return None

    def _ids(self, name: str, state: State, links: Links) -> set[int]:
        peers = peers_of(name, links)
        return {member.id for member in self._model.listed_in(state) if member.name in peers}

    def _cut_in(self, state: State) -> set[int]:
        return {member.id for member in state.members if member.is_cut}

    def _shows(self, name: str, links: Links) -> bool:
        state = self._model.state_of(name)
        return state is None or self._cut_in(state) == self._ids(name, state, links)


def _may_pass(failure: RpcFailure) -> bool:
    return failure.code in (Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED)
