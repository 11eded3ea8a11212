"""Carries out the steps of a membership change (add, remove, replace) on the simulated servers."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Any

from miniraft.local.membership import PATIENCE_SECONDS, RETRY_SECONDS, Owner
from miniraft.local.state import ClusterError
from miniraft.sim.cluster.server import peer_url as default_peer_url

if TYPE_CHECKING:
    from collections.abc import Collection, Sequence

    from google.protobuf.message import Message

    from miniraft.client.rpcs import Rpc
    from miniraft.learn.playground.cluster import TabCluster
    from miniraft.local.membership import MemberStanding, Standing
    from miniraft.local.state import ProcessState

_TIMEOUT_SECONDS = 2.0
_NAME = re.compile(r"[a-z][a-z0-9-]{0,19}")  # it is also the host name


class SimulatedOwner(Owner):
    """The `Owner` of the members in a browser tab. It waits in simulated time."""

    prefix = ""
    etcdctl = "etcdctl"

    def __init__(self, cluster: TabCluster) -> None:
        self._cluster = cluster

    def standing(self) -> Standing:
        return self._cluster.model.standing()

    def states(self) -> dict[str, ProcessState]:
        return self._cluster.states()

    def place(self, text: str, joined: Collection[str], waiting: Sequence[MemberStanding]) -> tuple[str, str]:
        """Returns the name and peer URL for a new member. The name may be any short host name.

        `text` is the requested name, or empty. `joined` has the names in use, and `waiting` the members whose
        join is unfinished.
        """
        free = (name for number in range(len(joined) + 1) if (name := f"n{number + 1}") not in joined)
        name = text or (waiting[0].name if waiting else next(free))
        if not _NAME.fullmatch(name):
            raise ClusterError(f"a member cannot be called {name!r} here; use a short host name, such as n4")
        urls = (url for member in waiting if member.name == name for url in member.peer_urls)
        return name, next(urls, default_peer_url(name))

    def prepare(self, name: str, peer_url: str) -> None:
        """Does nothing: a simulated server needs no ports or certificates."""

    async def start(self, name: str, peer_url: str, listed: MemberStanding) -> None:
        cluster, until = self._cluster, self.now() + PATIENCE_SECONDS
        server = cluster.server(name)
        if server is None or server.member_id != listed.id:
            await self.retire(name, keeps_data=False)
            server = cluster.servers.make_added(name, listed.id, peer_url)
            cluster.take_in(server)
            cluster.cut_as_shown()
        while server.member is None:
            try:
                cluster.start(name)
            except ClusterError:  # the member that it has asked may not have applied the addition yet
                if self.now() > until:
                    raise
                await self.sleep(RETRY_SECONDS)

    def why_exited(self, name: str) -> str:
        return self._cluster.source.view().member(name).state

    async def retire(self, name: str, *, keeps_data: bool) -> None:  # noqa: ARG002 (nobody could read it)
        if self._cluster.server(name):
            self._cluster.retire(name)

    async def call(self, name: str, rpc: Rpc[Any], request: Message) -> None:
        await self._cluster.client.call(
            f"http://{name}", rpc.path, request.SerializeToString(), (), _TIMEOUT_SECONDS
        )

    def now(self) -> float:
        return self._cluster.world.scheduler.now_us / 1e6

    async def sleep(self, seconds: float) -> None:
        await self._cluster.sleep(round(seconds * 1e6))
