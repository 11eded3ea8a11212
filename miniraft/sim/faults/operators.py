"""Simulated operators, who request random membership changes.

They add voters and learners, promote and remove members (including leaders), replace lost servers, move
members to other URLs, and send invalid requests. Each added member gets a new server. Requests go to any
running member, even one that is partitioned, deposed or removed.

Operators never destroy more servers than the cluster can tolerate: while a lost server's member is in the
membership, they request only its removal.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from miniraft.pb.rpc_pb2 import (
    MemberAddRequest,
    MemberPromoteRequest,
    MemberRemoveRequest,
    MemberUpdateRequest,
)
from miniraft.sim.checkers.membership import ListedMember
from miniraft.sim.cluster.server import peer_url
from miniraft.sim.world import Violation

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from miniraft.member.member import Member
    from miniraft.member.membership.member_list import MemberInfo
    from miniraft.sim.checkers.membership import MembershipModel
    from miniraft.sim.clients.client import Answer, Clients
    from miniraft.sim.cluster.server import SimServer

    ChangeRequest = MemberAddRequest | MemberPromoteRequest | MemberRemoveRequest | MemberUpdateRequest

_SIZES = (1, 2, 3, 3, 3, 4, 5, 5)  # target numbers of voters
_NEW_SIZE_SHARE = 0.15  # probability of choosing a new target size before a request
_TIMEOUT_US = (200_000, 1_500_000)
_MOVE_DELAY_US = (0, 1_000_000)
_MIN_SIZE_TO_LOSE_ONE = 3  # voters
_LOST_SHARE = 0.3  # share of replacements in which the server is destroyed before its member is removed


class Operators:
    """Concurrent operators, each with one request at a time."""

    def __init__(self, clients: Clients, model: MembershipModel) -> None:
        self._clients = clients
        self._random = clients.random
        self._world = clients.world
        self.model = model
        self._target_size = clients.world.options.nodes
        self.pending_requests = 0
        self.promised_index = 0  # the voters of memberships before this entry are no longer needed
        # Returns whether it has injected a fault, which the server then gets time to notice
        self.before_change: Callable[[SimServer, ChangeRequest], bool] = lambda _server, _request: False

    def start(self) -> None:
        """Starts the operators."""
        for _ in range(self._world.options.operators):
            self._clients.start(self._change_members())
        if self._world.options.operators:
            self._clients.start(self._move_members())

    @property
    def lost(self) -> list[SimServer]:
        """The destroyed servers whose member is still in the membership."""
        servers = self._world.all_servers
        return [servers[member_id] for member_id in self.model.newest.members if servers[member_id].is_lost]

    def remove_lost(self) -> None:
        """Asks once for the removal of a lost member, unless another request is pending."""
        running = [server for server in self._world.servers if server.is_serving]
        if self.lost and running and not self.pending_requests:
            request = MemberRemoveRequest(ID=self.lost[0].member_id)
            self._clients.start(self._request(request, self._random.choice(running)))

    async def _request(self, request: ChangeRequest, server: SimServer) -> None:
        self.pending_requests += 1
        answer = await self._clients.ask(request, server, timeout_us=_TIMEOUT_US[1])
        self.pending_requests -= 1
        self._check(request, answer)

    async def _change_members(self) -> None:
        while await self._clients.pause(*self._world.options.operator_think_us):
            running = [server for server in self._world.servers if server.is_serving]
            if not running:
                continue
            if self._random.random() < _NEW_SIZE_SHARE:
                self._target_size = self._random.choice(_SIZES)
            server = self._random.choice(running)
            request = None if server.member is None else self._choose(server, server.member)
            if request is not None:
                self.pending_requests += 1
                if self.before_change(server, request):
                    noticed_us = self._world.options.probe_interval_us[1]
                    await self._clients.pause(noticed_us, noticed_us)
                timeout_us = self._random.randint(*_TIMEOUT_US)
                answer = await self._clients.ask(request, server, timeout_us=timeout_us)
                self.pending_requests -= 1
                self._check(request, answer)

    def _check(self, request: ChangeRequest, answer: Answer) -> None:
        """Checks that a response lists a committed membership that includes the change."""
        if answer.error is not None:
            return
        members = {
            member.ID: ListedMember(tuple(member.peerURLs), member.isLearner)
            for member in answer.response.members
        }
        memberships = self.model.between(0, answer.applied_index)
        if not any(members == membership.members for membership in memberships) or not _is_done(
            request, members
        ):
            raise Violation(
                f"{answer.server.name} acknowledges the change {request} with the members {members}"
            )
        is_confirmed = answer.server.is_strict or not isinstance(request, MemberAddRequest)
        if is_confirmed and answer.server.member_id in members:
            self.promised_index = max(self.promised_index, self._index_of_voters(request, members))

    def _index_of_voters(self, request: ChangeRequest, members: dict[int, ListedMember]) -> int:
        """Returns the index of the entry that made a request's change; 0 if it did not change the voters."""
        index = self.model.index_of(members)
        is_update = isinstance(request, MemberUpdateRequest)
        return 0 if is_update or self.model.at(index - 1).voters == self.model.at(index).voters else index

    # Requests ---------------------------------------------------------------------------------
    def _choose(self, server: SimServer, member: Member) -> ChangeRequest | None:
        random = self._random
        lost = self.lost
        if lost:
            return MemberRemoveRequest(ID=random.choice(lost).member_id) if random.random() < 0.7 else None
        members = member.cluster.members()
        learners = [listed for listed in members if listed.is_learner]
        voters = [listed for listed in members if not listed.is_learner]
        if not voters:
            return None  # the member has no member list yet
        if random.random() < 0.2:
            return self._invalid_request(members)
        if random.random() < 0.1:
            return MemberUpdateRequest(ID=random.choice(members).id, peerURLs=[self._free_url()])
        if learners and random.random() < 0.7:
            learner_id = random.choice(learners).id
            if random.random() < 0.9:
                return MemberPromoteRequest(ID=learner_id)
            return MemberRemoveRequest(ID=learner_id)
        if len(voters) < self._target_size:
            return self._addition()
        if len(voters) == self._target_size and random.random() < 0.5:
            return self._replacement(voters)
        if len(voters) > self._target_size:
            is_own = server.leads and random.random() < 0.5
            return MemberRemoveRequest(ID=server.member_id if is_own else random.choice(voters).id)
        return None

    def _addition(self) -> ChangeRequest:
        is_learner = self._random.random() < self._world.options.learner_share
        return MemberAddRequest(peerURLs=[self._free_url()], isLearner=is_learner)

    def _replacement(self, voters: Sequence[MemberInfo]) -> ChangeRequest:
        """Returns the first request of replacing a voter: an addition, or the removal of a random voter.

        Before a removal, it may destroy that voter's server.
        """
        if self._random.random() < 0.3:
            return self._addition()
        old = self._random.choice(voters)
        if self._random.random() < _LOST_SHARE and self.can_lose(old.id):
            self._world.all_servers[old.id].destroy("decommissioned by an operator")
        return MemberRemoveRequest(ID=old.id)

    def _invalid_request(self, members: Sequence[MemberInfo]) -> ChangeRequest:
        some, other = self._random.choice(members), self._random.choice(members)
        gone = self._random.choice(sorted(self.model.removed) or [1])
        urls = some.peer_urls
        return self._random.choice(
            (
                MemberUpdateRequest(ID=other.id, peerURLs=urls),
                MemberPromoteRequest(ID=other.id),
                MemberPromoteRequest(ID=gone),
                MemberRemoveRequest(ID=gone),
                MemberAddRequest(peerURLs=urls, isLearner=True),
            )
        )

    def _free_url(self) -> str:
        """Returns an unused URL: a new one, or that of a removed member."""
        taken = {url for listed in self.model.newest.members.values() for url in listed.urls}
        left = sorted({url for removal in self.model.removed.values() for url in removal.urls} - taken)
        if left and self._random.random() < 0.4:
            return self._random.choice(left)
        return peer_url(f"h{self._random.randrange(1_000_000)}")

    # Servers ---------------------------------------------------------------------------------
    def can_lose(self, member_id: int) -> bool:
        """Whether the cluster tolerates the loss of this voter's server.

        No other server may be lost or stale, no change may be pending, and all other voters must have
        applied the last one.
        """
        servers, voters = self._world.all_servers, self.model.newest.voters
        return (
            member_id in voters
            and len(voters) >= _MIN_SIZE_TO_LOSE_ONE
            and not self.pending_requests
            and not self.lost
            and not any(server.is_behind for server in self._world.servers)
            and all(
                servers[voter].applied_index >= self.model.newest_index
                for voter in voters
                if voter != member_id
            )
        )

    async def _move_members(self) -> None:
        """Restarts members at their new URL after an update."""
        while await self._clients.pause(*_MOVE_DELAY_US):
            self.move_all(share=0.5)

    def move_all(self, share: float = 1) -> None:
        """Moves each server to its URL in the member list if that differs, with probability `share`."""
        for member_id, listed in self.model.newest.members.items():
            server = self._world.all_servers[member_id]
            if server.url not in listed.urls and not server.is_lost and self._random.random() < share:
                server.move(listed.urls[0])


def _is_done(request: Any, members: dict[int, ListedMember]) -> bool:
    """Whether a member list reflects the requested change."""
    if isinstance(request, MemberAddRequest):
        return ListedMember(tuple(request.peerURLs), request.isLearner) in members.values()
    if isinstance(request, MemberRemoveRequest):
        return request.ID not in members
    listed = members.get(request.ID)
    if listed is None:
        return False
    return (
        listed.urls == tuple(request.peerURLs)
        if isinstance(request, MemberUpdateRequest)
        else not listed.is_learner
    )
