"""Adds, removes and replaces simulated members, by the requests that an operator would send."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

from miniraft.client import rpcs
from miniraft.client.transport import RpcFailure
from miniraft.errors import Code, LearnerNotReady, UnhealthyCluster
from miniraft.pb.rpc_pb2 import MemberAddRequest, MemberPromoteRequest, MemberRemoveRequest
from miniraft.playground.script import MAX_MEMBERS
from miniraft.sim.server import peer_url
from miniraft.view.model.state import ClusterError, quorum_words

if TYPE_CHECKING:
    from collections.abc import Callable

    from google.protobuf.message import Message

    from miniraft.playground.cluster import TabCluster
    from miniraft.view.model.roster import Listed

_PATIENCE_MS = 30_000
_RETRY_US = 200_000
_TIMEOUT_SECONDS = 2.0
_PASSING = (UnhealthyCluster.message, LearnerNotReady.message)
_NAME = re.compile(r"[a-z][a-z0-9-]{0,19}")  # it is also the host name


class Change:
    """One command. All methods raise ClusterError."""

    def __init__(self, cluster: TabCluster) -> None:
        self._cluster = cluster
        self._lines: list[str] = []  # what a user would have typed

    async def carry_out(self, command: str, name: str) -> str:
        """Carries out add, remove or replace; returns the result and the equivalent commands."""
        name = name or self._free_name() if command == "add" else self._cluster.view().member(name).name
        if command != "remove":
            self._check_can_join(name, is_replaced=command == "replace")
        if command != "add":
            await self._remove(name)
        if command != "remove":
            await self._add(name)
        done = {"add": "added", "remove": "removed", "replace": "replaced"}[command]
        return "\n".join([f"{name} {done}", *self._lines])

    def _listed(self, name: str) -> Listed | None:
        return next((one for one in self._cluster.model.members if one.name == name), None)

    def _free_name(self) -> str:
        """Returns a member whose joining is unfinished, else the first name that is not listed."""
        unfinished = [
            one.name for one in self._cluster.model.members if one.is_learner or not one.client_urls
        ]
        names = (f"n{number}" for number in range(1, len(self._cluster.model.members) + 2))
        return unfinished[0] if unfinished else next(name for name in names if self._listed(name) is None)

    def _check_can_join(self, name: str, *, is_replaced: bool) -> None:
        view, listed = self._cluster.view(), self._listed(name)
        others = [one for one in view.members if one.is_listed and one.name != name]
        if not _NAME.fullmatch(name):
            raise ClusterError(f"a member cannot be called {name!r} here; use a short host name, such as n4")
        if view.leader is None:
            raise ClusterError("members change only while there is a leader; wait for one")
        if len(others) >= MAX_MEMBERS:
            raise ClusterError(f"the playground has at most {MAX_MEMBERS} members; remove one first")
        if listed and not is_replaced:
            if self._cluster.server(name) and not listed.is_learner:
                raise ClusterError(f"{name} is a member already; to give it new data, replace it")
            return
        if any(name not in link for link in view.links):
            raise ClusterError("members are added only while all are connected; heal the network first")
        for other in others:
            if other.is_learner or other.state != "running":
                what = "is still a learner" if other.is_learner else "does not run"
                how = "add" if other.is_learner else "resume" if other.state == "paused" else "restart"
                raise ClusterError(f"{other.name} {what}; {how} or remove {other.name} first")

    async def _add(self, name: str) -> None:
        cluster = self._cluster
        if self._listed(name) is None:
            self._lines.append(f"etcdctl member add {name} --learner --peer-urls={peer_url(name)}")
            request = MemberAddRequest(peerURLs=[peer_url(name)], isLearner=True)
            await self._ask(rpcs.MEMBER_ADD.path, request, name, lambda listed: listed is not None)
        listed, server = self._listed(name), cluster.server(name)
        if listed is None or not listed.peer_urls:
            raise ClusterError(f"{name} was removed or has lost its URL meanwhile; add it again")
        if server is None or server.member_id != listed.id:
            if server is not None:
                cluster.retire(name)
            server = cluster.servers.make_added(name, listed.id, listed.peer_urls[0])
            cluster.take_in(server)
            cluster.cut_as_shown()
        until_ms = cluster.now_ms() + _PATIENCE_MS
        while server.member is None:
            try:
                cluster.start(name)
            except ClusterError:  # the member that it has asked may not have applied the addition yet
                if cluster.now_ms() > until_ms:
                    raise
                await cluster.sleep(_RETRY_US)
        if listed.is_learner:
            self._lines.append(f"etcdctl member promote {listed.id:x}")
            promotion = MemberPromoteRequest(ID=listed.id)
            await self._ask(
                rpcs.MEMBER_PROMOTE.path, promotion, name, lambda now: now is not None and not now.is_learner
            )

    async def _remove(self, name: str) -> None:
        view, listed = self._cluster.view(), self._listed(name)
        if not self._cluster.model.members:
            raise ClusterError("the members have not started yet; let time run")
        if listed is not None:
            view.check_removal(name)
            self._lines.append(f"etcdctl member remove {listed.id:x}")
            request = MemberRemoveRequest(ID=listed.id)
            await self._ask(rpcs.MEMBER_REMOVE.path, request, name, lambda now: now is None)
        if self._cluster.server(name):
            self._cluster.retire(name)

    async def _ask(
        self, path: str, request: Message, name: str, is_done: Callable[[Listed | None], bool]
    ) -> None:
        """Sends a change of a member until the member list shows it."""
        cluster, why = self._cluster, "it has no leader"
        until_ms = cluster.now_ms() + _PATIENCE_MS
        while not is_done(self._listed(name)):
            view = cluster.view()
            if view.can_lose < 0:
                raise ClusterError(f"members change only with a majority ({quorum_words(view)}); restore one")
            if cluster.now_ms() > until_ms:
                raise ClusterError(f"the cluster refused: {why}; see its events")
            # Another member than the one concerned, which may end before it has answered
            able = [one for one in view.members if one.is_voter and one.leader and one.name != name]
            if able:
                url = f"http://{max(able, key=lambda one: one.role == 'leader').name}"
                try:
                    await cluster.client.call(url, path, request.SerializeToString(), (), _TIMEOUT_SECONDS)
                except RpcFailure as failure:
                    why = failure.message
                    is_passing = failure.code in (Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED) or why in _PASSING
                    if not (is_passing or is_done(self._listed(name))):
                        raise ClusterError(f"the cluster refused: {why}") from None
            await cluster.sleep(_RETRY_US)
