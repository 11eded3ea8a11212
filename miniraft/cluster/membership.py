"""Adds, removes and replaces members of a running local cluster, as an operator would with etcdctl.

A member joins as a learner and is promoted once it has caught up. A learner does not count for the quorum,
so whatever goes wrong, it can be removed again.
"""

from __future__ import annotations

import asyncio
import contextlib
import shlex
import shutil
import time
from typing import TYPE_CHECKING, TypeVar

from miniraft import errors
from miniraft.client import rpcs
from miniraft.client.transport import RpcFailure
from miniraft.cluster import layout as layouts
from miniraft.cluster.layout import as_typed
from miniraft.errors import Code
from miniraft.pb import rpc_pb2
from miniraft.view.model.state import ClusterError, quorum_words
from miniraft.view.sources.tracker import explained

if TYPE_CHECKING:
    from collections.abc import Callable

    from google.protobuf.message import Message

    from miniraft.cluster.layout import MemberLayout
    from miniraft.cluster.supervisor import Supervisor
    from miniraft.view.model.roster import Listed
    from miniraft.view.model.state import MemberView

Answer = TypeVar("Answer", bound="Message")

PATIENCE_SECONDS = 45.0  # for each step, even on a busy machine
RETRY_SECONDS = 0.2
UNHEALTHY_RETRY_SECONDS = 1.0  # each refusal is a warning in the member's log
# These pass by themselves. For example, members must have been connected for 5 s before a change.
_PASSING = (errors.UnhealthyCluster.message, errors.LearnerNotReady.message)


class Change:
    """One command. `report` is called with each step, as the line that a user would type for it."""

    def __init__(self, supervisor: Supervisor, report: Callable[[str], None]) -> None:
        self._supervisor = supervisor
        self._model = supervisor.model
        self._report = report

    async def execute(self, command: str, text: str) -> str:
        """Carries out add, remove or replace, and returns a line with the result. Raises ClusterError."""
        if self._model.links:
            raise ClusterError("the network is cut; heal it first: miniraft cluster heal")
        await self._until(lambda: bool(self._model.members), "no member answers; restart all")
        if command == "add":
            done = f"{await self._add(text)} is a voter"
        else:
            name = (await self._supervisor.find_leader()).name if text == "leader" else text
            name = self._supervisor.view().member(name).name
            if command == "remove":
                await self._remove(name)
                done = f"{name} is removed"
            else:
                await self._replace(name)
                done = f"{name} is a voter again, with a new id and the others' data"
        if command != "replace":
            self._report('# the endpoints have changed: eval "$(miniraft cluster env)"')
        return f"{done}: {quorum_words(self._supervisor.view())}"

    # Adding ----------------------------------------------------------------------------------
    async def _add(self, text: str) -> str:
        member = self._newcomer(text)
        await self._join(member)
        return member.name

    def _newcomer(self, text: str) -> MemberLayout:
        """Chooses name and ports. A member that is waiting to be started or promoted comes first."""
        layout, listed = self._supervisor.layout, self._model.members
        running = {name for name, process in self._supervisor.processes.items() if process.alive}
        voters = {
            one.name for one in listed if (one.client_urls or one.name in running) and not one.is_learner
        }
        free = [one for one in layout.places() if one.name not in voters]
        waiting = [one for one in listed if one.name not in voters]
        for one in waiting:
            if one.name == text or not text:
                text = one.name if any(place.name == one.name for place in free) else ""
        found = [place for place in free if text in ("", place.name, str(place.number))]
        if text in voters or (not found and any(str(place.number) == text for place in layout.members)):
            raise ClusterError(
                f"{text} is a member already; to give it new data: miniraft cluster replace {text}"
            )
        if not free:
            raise ClusterError(f"a local cluster has at most {layouts.MAX_NODES} members; remove one first")
        if not found:
            raise ClusterError(
                f"a new member cannot be called {text!r}; leave out the name, or use {free[0].name}"
            )
        member = found[0]
        for one in waiting if member not in layout.members else ():
            port = layout.port_in(one.peer_urls[0]) if one.peer_urls and not one.client_urls else None
            if port and all(one.name != place.name for place in free):
                # It was added by hand, with a port of its own.
                return member._replace(peer_port=port)
        return member

    def _check_can_join(self, member: MemberLayout) -> None:
        view = self._supervisor.view()
        others = [one for one in view.members if one.is_listed and one.name != member.name]
        for other in others:
            process = self._supervisor.processes.get(other.name)
            if other.is_learner or not (other.has_started or process):
                is_foreign = other.has_started and not process
                how = "etcdctl-py member promote" if is_foreign else f"miniraft cluster add {other.name}"
                raise ClusterError(
                    f"{other.name} has not fully joined; remove it, or finish that first: {how}"
                )
            if (process.state != "running") if process else not other.is_alive:
                how = "resume" if other.state == "paused" else "restart" if process else "start"
                raise ClusterError(
                    f"{other.name} does not answer, and members are added only while all do; "
                    f"{how} or remove {other.name} first"
                )

    def _prepare(self, member: MemberLayout) -> None:
        layout = self._supervisor.layout
        process = self._supervisor.processes.get(member.name)
        if not (process and process.alive):
            layouts.check_member_ports(member, "stop what uses it, or add a member of another name")
        if layout.tls:
            layouts.make_certificates(layout.with_member(member))

    async def _join(self, member: MemberLayout) -> None:
        supervisor, name = self._supervisor, member.name
        peer_url = supervisor.layout.peer_url(member)
        is_new, was_own = self._listed_at(peer_url) is None, name in supervisor.processes
        if is_new and list(supervisor.processes) == [name]:
            raise ClusterError(f"{name} is the last member that this command runs; add another first")
        if is_new:
            self._check_can_join(member)
        if is_new and was_own:
            self._check_is_removed(name)
        self._prepare(member)
        if is_new or not was_own:
            await self._retire(member)  # whatever is left of an earlier member of this name
        if is_new:
            self._report(f"etcdctl-py member add {name} --learner --peer-urls={peer_url}")
            request = rpc_pb2.MemberAddRequest(peerURLs=[peer_url], isLearner=True)
            await self._ask(rpcs.MEMBER_ADD, request, name, lambda: self._listed_at(peer_url) is not None)
        try:
            await self._start(member)
            await self._promote(peer_url, name)
        except ClusterError as error:
            if was_own and not is_new:
                raise
            if is_new and (learner := self._listed_at(peer_url)):
                await self._remove_from_list(learner)  # if that fails too, the next add goes on from here
            await supervisor.drop(name)
            shutil.rmtree(supervisor.layout.data_folder(member), ignore_errors=True)
            left = "which was undone" if is_new else "and stays in the member list"
            raise ClusterError(f"{name} could not join, {left}: {error}") from None

    async def _start(self, member: MemberLayout) -> None:
        supervisor, name = self._supervisor, member.name
        peer_url = supervisor.layout.peer_url(member)
        peers = ",".join(
            f"{name if url == peer_url else one.name}={url}"
            for one in self._model.members
            for url in one.peer_urls
        )
        process = supervisor.processes.get(name) or supervisor.take_in(member, peers)
        if not process.alive:
            self._report(shlex.join(("miniraft", *process.flags)))
            await supervisor.execute("restart", name)

        def has_started() -> bool:
            if not process.alive:
                raise ClusterError(f"{name} {process.state}: {supervisor.why_exited(name)}")
            listed = self._listed_at(peer_url)
            return bool(listed and listed.client_urls and self._model.state_of(name))

        await self._until(has_started, f"{name} does not answer; see: miniraft cluster logs {name}")

    async def _promote(self, peer_url: str, name: str) -> None:
        def is_voter() -> bool:
            listed = self._listed_at(peer_url)
            return listed is not None and not listed.is_learner

        if (listed := self._listed_at(peer_url)) and not is_voter():
            self._report(f"etcdctl-py member promote {listed.id:x}")
            await self._ask(rpcs.MEMBER_PROMOTE, rpc_pb2.MemberPromoteRequest(ID=listed.id), name, is_voter)

    # Removing --------------------------------------------------------------------------------
    async def _remove(self, name: str) -> None:
        layout = self._supervisor.layout
        if [member.name for member in layout.members] == [name]:
            raise ClusterError(f"{name} is the last member; to start over, stop the cluster and use --fresh")
        await self._leave(name)
        if name in self._supervisor.processes:
            await self._retire(layout.member(name))

    async def _leave(self, name: str) -> None:
        listed = next((one for one in self._model.members if one.name == name), None)
        if listed is None:
            self._check_is_removed(name)  # by etcdctl; only its process and data remain
            return
        view = self._supervisor.view()
        others = view.check_removal(name)
        if view.leader and view.leader.name == name:
            await self._hand_over(view.leader, others)
        await self._remove_from_list(listed)

    def _check_is_removed(self, name: str) -> None:
        """Only a leader's member list shows that; another member may just not know of it yet."""
        if self._supervisor.view().leader is None:
            raise ClusterError(f"without a leader it is not certain that {name} was removed; restart all")

    async def _hand_over(self, leader: MemberView, others: list[MemberView]) -> None:
        """Spares the cluster an election timeout without a leader. If that fails, it elects one as usual."""
        answers = [one.answer for one in others if one.answer]
        if answers:
            heir = max(answers, key=lambda answer: answer.applied_index).member_id
            self._report(f"etcdctl-py move-leader {heir:x}")
            with contextlib.suppress(RpcFailure):
                request = rpc_pb2.MoveLeaderRequest(targetID=heir)
                await self._supervisor.caller.call(leader.client_url, rpcs.MOVE_LEADER, request)

    async def _remove_from_list(self, listed: Listed) -> None:
        self._report(f"etcdctl-py member remove {listed.id:x}")
        await self._ask(
            rpcs.MEMBER_REMOVE,
            rpc_pb2.MemberRemoveRequest(ID=listed.id),
            listed.name,
            lambda: all(one.id != listed.id for one in self._model.members),
        )

    async def _retire(self, member: MemberLayout) -> None:
        """Ends the process of a member that the cluster no longer lists, and sets its data aside."""
        layout = self._supervisor.layout
        await self._supervisor.drop(member.name)
        data = layout.data_folder(member)
        if data.exists():
            old = next(folder for folder in layout.old_data_folders(member) if not folder.exists())
            self._report(shlex.join(["mv", as_typed(data), as_typed(old)]))
            try:
                data.rename(old)
            except OSError as error:
                raise ClusterError(
                    f"cannot move {data} to {old}: {error.strerror}; do that yourself"
                ) from None

    async def _replace(self, name: str) -> None:
        layout = self._supervisor.layout
        if name not in self._supervisor.processes:
            raise ClusterError(f"{name} was not started by this command; remove it, and add another")
        if len(layout.members) == 1:
            raise ClusterError(f"{name} is the only member, so none has its data; restore a snapshot instead")
        member = layout.member(name)
        self._check_can_join(member)  # now, while nothing has changed
        self._prepare(member)
        await self._leave(name)
        await self._retire(member)
        try:
            await self._join(member)
        except ClusterError as error:
            raise ClusterError(
                f"{error}. {name} stays removed; try again: miniraft cluster add {name}"
            ) from None

    # Requests --------------------------------------------------------------------------------
    def _listed_at(self, peer_url: str) -> Listed | None:
        return next((one for one in self._model.members if peer_url in one.peer_urls), None)

    async def _ask(
        self, rpc: rpcs.Rpc[Answer], request: Message, about: str, is_done: Callable[[], bool]
    ) -> None:
        """Sends a change until the member list shows it; each of them can be applied only once."""
        until, why, is_told = time.monotonic() + PATIENCE_SECONDS, "", False
        while not is_done():
            view = self._supervisor.view()
            running = [one for one in view.members if one.state == "running" or one.is_alive]
            if sum(one.is_voter for one in running) < view.quorum:
                raise ClusterError(f"members change only with a majority ({quorum_words(view)}); restart all")
            if time.monotonic() > until:
                raise ClusterError(f"the cluster refused: {why or 'it has no leader'}; see its events")
            # Another member than the one concerned, which may end before it has answered
            able = [one for one in view.members if one.is_voter and one.leader and one.name != about]
            if able:
                try:
                    url = max(able, key=lambda one: one.role == "leader").client_url
                    await self._supervisor.caller.call(url, rpc, request)
                except RpcFailure as failure:
                    is_unsure = failure.code in (Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED)
                    if not (why or is_unsure or failure.message in _PASSING) or failure.is_permanent:
                        raise ClusterError(f"the cluster refused: {explained(failure)}") from None
                    why = failure.message
                    if why == errors.UnhealthyCluster.message and not is_told:
                        is_told = True
                        self._report("# waiting until all members have been connected for 5 s")
                else:
                    await self._until(is_done, "the change does not show in the member list; see the events")
                    return
            is_unhealthy = why == errors.UnhealthyCluster.message
            await asyncio.sleep(UNHEALTHY_RETRY_SECONDS if is_unhealthy else RETRY_SECONDS)

    async def _until(self, is_done: Callable[[], bool], otherwise: str) -> None:
        until = time.monotonic() + PATIENCE_SECONDS
        while not is_done():
            if time.monotonic() > until:
                raise ClusterError(otherwise)
            await asyncio.sleep(0.02)
