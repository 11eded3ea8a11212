"""Adds, removes and replaces members of a running cluster, as an operator would with etcdctl. Does no I/O.

A member joins as a learner and is promoted once it has caught up. A learner does not count for the quorum,
so whatever goes wrong, it can be removed again. The members are those of an `Owner`: processes, or simulated.
"""

from __future__ import annotations

import contextlib
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol

from miniraft import errors
from miniraft.client import rpcs
from miniraft.client.transport.interfaces import RpcFailure
from miniraft.errors import Code
from miniraft.local.partitions import link
from miniraft.local.state import MAX_NODES, ClusterError, ProcessState
from miniraft.pb import rpc_pb2
from miniraft.raft.quorum import majority

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Collection, Sequence

    from google.protobuf.message import Message

    from miniraft.local.partitions import Links

PATIENCE_SECONDS = 45.0  # for each step, even on a busy machine
POLL_SECONDS = 0.05
RETRY_SECONDS = 0.2
UNHEALTHY_RETRY_SECONDS = 1.0  # each refusal is a warning in the member's log
# These pass by themselves. For example, members must have been connected for 5 s before a change.
_PASSING = (errors.UnhealthyCluster.message, errors.LearnerNotReady.message)
_NEED_ROOT = (errors.UserNameEmpty.message, errors.PermissionDenied.message)


class MemberStanding(NamedTuple):
    """A member in the cluster's member list, with its last known status."""

    id: int
    name: str
    peer_urls: tuple[str, ...]
    is_learner: bool
    has_started: bool  # it has published its client URLs
    is_alive: bool  # it answers
    leader: str  # the one that it reports, or empty
    applied_index: int
    acts_as_learner: bool  # as it does, refusing clients, until it has applied its promotion


class Standing(NamedTuple):
    """The cluster's members, leader and cut links at one moment."""

    members: tuple[MemberStanding, ...]  # empty until one has answered
    leader: str  # or empty
    links: Links  # those that are cut
    quorum_words: str  # how many voters are alive, and how many more may fail


class Owner(Protocol):
    """Whoever runs the members. Any method may raise ClusterError."""

    prefix: str  # what a user types before a command such as `add n4`
    etcdctl: str  # the program in the reported lines

    def standing(self) -> Standing:
        """Returns the cluster's members, leader and cut links, as the members last reported them."""

    def states(self) -> dict[str, ProcessState]:
        """Returns the process state of each member that it runs, even if the cluster does not list it."""

    def place(self, text: str, joined: Collection[str], waiting: Sequence[MemberStanding]) -> tuple[str, str]:
        """Returns the name and peer URL for a member to add. `text` is the name that the user gave.

        Without one, a member in `waiting` (listed, but not fully joined) is preferred. `joined` has the names
        of the full members.
        """

    def prepare(self, name: str, peer_url: str) -> None:
        """Makes sure that a member could start, before the cluster is changed."""

    async def start(self, name: str, peer_url: str, listed: MemberStanding) -> None:
        """Starts a member that the cluster lists as `listed`, unless it runs. It may be new to the owner."""

    def why_exited(self, name: str) -> str:
        """Returns a text on how a member's process has ended, and why, for an error message."""

    async def retire(self, name: str, *, keeps_data: bool) -> None:
        """Stops and forgets the member of that name, if there is one.

        With `keeps_data` its data is set aside; otherwise it is deleted.
        """

    async def call(self, name: str, rpc: rpcs.Rpc[Any], request: Message) -> None:
        """Sends a request to a member. Raises RpcFailure."""

    def now(self) -> float:
        """Returns the time in seconds."""

    def sleep(self, seconds: float) -> Awaitable[None]:
        """Returns an awaitable that waits for `seconds`, of real or simulated time."""


class Change:
    """Carries out one add, remove or replace. `report` gets each step, as the line that a user would type."""

    def __init__(self, owner: Owner, report: Callable[[str], None]) -> None:
        self._owner = owner
        self._report = report

    async def execute(self, command: str, name: str) -> str:
        """Carries out add, remove or replace, and returns a line with the result. Raises ClusterError.

        `name` is that of a member which is listed or run by the owner. For add it is the new member's, or
        empty to let the owner choose.
        """
        await self._until(lambda: bool(self._members()), "no member answers; restart them")
        if command == "add":
            name, peer_url = self._newcomer(name)
            await self._join(name, peer_url)
            done = "is a voter"
        elif command == "remove":
            await self._remove(name)
            done = "is removed"
        else:
            await self._replace(name)
            done = "is a voter again, with a new id"
        return f"{name} {done}: {self._owner.standing().quorum_words}"

    # Adding ----------------------------------------------------------------------------------
    def _newcomer(self, text: str) -> tuple[str, str]:
        members, states = self._members(), self._owner.states()
        running = {name for name, state in states.items() if state.is_alive}
        joined = {
            member.name
            for member in members
            if not member.is_learner and (member.has_started or member.name in running)
        }
        if text in joined:
            prefix = self._owner.prefix
            if text in states and text not in running:
                raise ClusterError(
                    f"{text} is a member already, and only has to be started: {prefix}start {text}"
                )
            raise ClusterError(f"{text} is a member already; to add another, leave out the name: {prefix}add")
        if len(joined) >= MAX_NODES:
            raise ClusterError(f"a cluster here has at most {MAX_NODES} members; remove one first")
        name, peer_url = self._owner.place(
            text, joined, [member for member in members if member.name not in joined]
        )
        if (other := self._listed_at(peer_url)) and other.name in joined:
            raise ClusterError(f"{other.name} has the peer URL {peer_url}; add a member of another name")
        return name, peer_url

    def _check_can_join(self, name: str) -> None:
        standing, states = self._owner.standing(), self._owner.states()
        if any(name not in ends for ends in standing.links):
            raise self._network_is_cut()
        for other in (member for member in standing.members if member.name != name):
            state = states.get(other.name)
            if other.is_learner or not (other.has_started or state):
                is_foreign = other.has_started and not state
                promote, add = (
                    f"{self._owner.etcdctl} member promote",
                    f"{self._owner.prefix}add {other.name}",
                )
                raise ClusterError(
                    f"{other.name} has not fully joined; first finish that with "
                    f"`{promote if is_foreign else add}`, or remove it"
                )
            if not self._runs(other):
                how = "restart" if state else "start"
                if state is ProcessState.PAUSED:
                    how = "resume"
                raise ClusterError(
                    f"{other.name} does not answer, and members are added only while all do; "
                    f"{how} or remove {other.name} first"
                )

    async def _join(self, name: str, peer_url: str) -> None:
        owner = self._owner
        is_new, was_own = self._listed_at(peer_url) is None, name in owner.states()
        if is_new and list(owner.states()) == [name]:
            raise ClusterError(f"{name} is the last member that runs here; add another first")
        if is_new:
            self._check_can_join(name)
        elif any(name in ends for ends in owner.standing().links):
            raise self._network_is_cut()
        if is_new and was_own:
            self._check_is_removed(name)
        owner.prepare(name, peer_url)
        if is_new or not was_own:
            await owner.retire(name, keeps_data=True)  # whatever is left of an earlier member of this name
        if is_new:
            self._report(f"{owner.etcdctl} member add {name} --learner --peer-urls={peer_url}")
            request = rpc_pb2.MemberAddRequest(peerURLs=[peer_url], isLearner=True)
            await self._ask(rpcs.MEMBER_ADD, request, name, lambda: self._listed_at(peer_url) is not None)
        try:
            await self._start(name, peer_url)
            await self._promote(name, peer_url)
        except ClusterError as error:
            if was_own and not is_new:
                raise
            if is_new and (learner := self._listed_at(peer_url)):
                await self._remove_from_list(learner)  # if that fails too, the next add goes on from here
            await owner.retire(name, keeps_data=False)
            left = "which was undone" if is_new else "and stays in the member list"
            raise ClusterError(f"{name} could not join, {left}: {error}") from None
        await self._until(
            lambda: (
                not any(member.acts_as_learner for member in self._members() if peer_url in member.peer_urls)
            ),
            f"{name} was promoted, but has not learned of it; see its events",
        )

    async def _start(self, name: str, peer_url: str) -> None:
        owner = self._owner

        def listed() -> MemberStanding:
            if (found := self._listed_at(peer_url)) is None:
                raise ClusterError(f"{name} was removed or has changed its URL meanwhile")
            return found

        def has_started() -> bool:
            if not owner.states()[name].is_alive:
                raise ClusterError(f"{name} {owner.why_exited(name)}")
            member = listed()
            return member.has_started and member.is_alive

        await owner.start(name, peer_url, listed())
        await self._until(has_started, f"{name} does not answer; see its events")

    async def _promote(self, name: str, peer_url: str) -> None:
        def is_voter() -> bool:
            listed = self._listed_at(peer_url)
            return listed is not None and not listed.is_learner

        if (listed := self._listed_at(peer_url)) and not is_voter():
            self._report(f"{self._owner.etcdctl} member promote {listed.id:x}")
            await self._ask(rpcs.MEMBER_PROMOTE, rpc_pb2.MemberPromoteRequest(ID=listed.id), name, is_voter)

    # Removing --------------------------------------------------------------------------------
    async def _remove(self, name: str) -> None:
        if list(self._owner.states()) == [name]:
            raise ClusterError(f"{name} is the last member that runs here; add another first")
        await self._leave(name)
        await self._owner.retire(name, keeps_data=True)

    async def _leave(self, name: str) -> None:
        standing = self._owner.standing()
        listed = next((member for member in standing.members if member.name == name), None)
        if listed is None:
            self._check_is_removed(name)  # by etcdctl; only its process and data remain
            return
        others = [member for member in standing.members if not member.is_learner and member.name != name]
        if not others:
            raise ClusterError(f"{name} is the only voter; add another first")
        running = [member for member in others if self._runs(member)]
        if len(running) < majority(len(others)):
            raise ClusterError(
                f"without {name}, only {len(running)} of {len(others)} voters would run, which is no "
                "majority; restart the others first, or remove one that is down"
            )
        connected = [member for member in running if link(member.name, standing.leader) not in standing.links]
        if standing.links and (not standing.leader or len(connected) < majority(len(others))):
            raise self._network_is_cut()
        if standing.leader == name:
            await self._hand_over(name, connected)
        await self._remove_from_list(listed)

    def _check_is_removed(self, name: str) -> None:
        """Raises ClusterError if there is no leader: only a leader's member list proves a removal."""
        if not self._owner.standing().leader:
            raise ClusterError(
                f"without a leader it is not certain that {name} was removed; restart the others"
            )

    async def _hand_over(self, leader: str, others: list[MemberStanding]) -> None:
        """Transfers leadership to the most up-to-date of `others`, to avoid an election timeout.

        Ignores failure.
        """
        if answering := [member for member in others if member.is_alive]:
            heir = max(answering, key=lambda member: member.applied_index).id
            self._report(f"{self._owner.etcdctl} move-leader {heir:x}")
            with contextlib.suppress(RpcFailure):
                await self._owner.call(leader, rpcs.MOVE_LEADER, rpc_pb2.MoveLeaderRequest(targetID=heir))

    async def _remove_from_list(self, listed: MemberStanding) -> None:
        self._report(f"{self._owner.etcdctl} member remove {listed.id:x}")
        await self._ask(
            rpcs.MEMBER_REMOVE,
            rpc_pb2.MemberRemoveRequest(ID=listed.id),
            listed.name,
            lambda: all(member.id != listed.id for member in self._members()),
        )

    async def _replace(self, name: str) -> None:
        owner = self._owner
        if name not in owner.states():
            raise ClusterError(f"{name} was not started here; remove it, and add another")
        if len(owner.states()) == 1:
            raise ClusterError(f"{name} is the only member, so none has its data; restore a snapshot instead")
        _, peer_url = owner.place(name, (), ())
        self._check_can_join(name)  # now, while nothing has changed
        owner.prepare(name, peer_url)
        await self._leave(name)
        await owner.retire(name, keeps_data=True)
        try:
            await self._until(lambda: not owner.standing().links, "the network is cut")  # as its own links go
            await self._join(name, peer_url)
        except ClusterError as error:
            raise ClusterError(
                f"{error}. {name} stays removed; try again: {owner.prefix}add {name}"
            ) from None

    # Requests --------------------------------------------------------------------------------
    def _members(self) -> tuple[MemberStanding, ...]:
        return self._owner.standing().members

    def _listed_at(self, peer_url: str) -> MemberStanding | None:
        return next((member for member in self._members() if peer_url in member.peer_urls), None)

    def _runs(self, member: MemberStanding) -> bool:
        """Whether a member is up. A running process counts before it answers: it may await a leader."""
        state = self._owner.states().get(member.name)
        return state is ProcessState.RUNNING if state else member.is_alive

    def _network_is_cut(self) -> ClusterError:
        return ClusterError(f"the network is cut; heal it first: {self._owner.prefix}heal")

    async def _ask(
        self, rpc: rpcs.Rpc[Any], request: Message, about: str, is_done: Callable[[], bool]
    ) -> None:
        """Sends a membership request about the member `about`, and retries until `is_done` sees its effect.

        Retrying is safe, because each such change can be applied only once. Raises ClusterError.
        """
        owner = self._owner
        until = owner.now() + PATIENCE_SECONDS
        why = ""
        is_told = False
        while not is_done():
            standing = owner.standing()
            voters = [member for member in standing.members if not member.is_learner]
            if sum(map(self._runs, voters)) < majority(len(voters)):
                raise ClusterError(
                    f"members change only with a majority ({standing.quorum_words}); restart the others"
                )
            if owner.now() > until:
                raise ClusterError(f"the cluster refused: {why or 'it has no leader'}; see its events")
            # Another member than the one concerned, which may end before it has answered
            able = [voter.name for voter in voters if voter.leader and voter.name != about]
            if able:
                try:
                    await owner.call(standing.leader if standing.leader in able else able[0], rpc, request)
                except RpcFailure as failure:
                    is_unsure = failure.code in (Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED)
                    if not (why or is_unsure or failure.message in _PASSING) or failure.is_permanent:
                        needs_root = failure.message in _NEED_ROOT
                        advice = f"; run `{owner.etcdctl} member` as root" if needs_root else ""
                        raise ClusterError(f"the cluster refused: {failure.message}{advice}") from None
                    why = failure.message
                    if why == errors.UnhealthyCluster.message and not is_told:
                        is_told = True
                        self._report("waiting until all members have been connected for 5 s")
                else:
                    await self._until(is_done, "the change does not show in the member list; see the events")
                    return
            await owner.sleep(
                UNHEALTHY_RETRY_SECONDS if why == errors.UnhealthyCluster.message else RETRY_SECONDS
            )

    async def _until(self, is_done: Callable[[], bool], otherwise: str) -> None:
        until = self._owner.now() + PATIENCE_SECONDS
        while not is_done():
            if self._owner.now() > until:
                raise ClusterError(otherwise)
            await self._owner.sleep(POLL_SECONDS)
