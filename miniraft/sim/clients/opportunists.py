"""Clients that call a member just when its knowledge may be out of date.

Real clients hit these moments because they are many, and retry all the time.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from miniraft.pb import rpc_pb2 as rpc
from miniraft.raft.observation import LeaderElected
from miniraft.sim.clients.watches import WATCH
from miniraft.sim.world import Observer

if TYPE_CHECKING:
    from collections.abc import Coroutine
    from typing import Any

    from miniraft.member.effects import Effects
    from miniraft.member.member import Member
    from miniraft.sim.checkers.access import AccessChecker
    from miniraft.sim.clients.client import Clients
    from miniraft.sim.clients.leases import LeaseClients
    from miniraft.sim.cluster.server import SimServer

_TIMEOUT_US = 3_000_000
_PAUSE_US = (50_000, 500_000)


class Opportunists(Observer):
    """Sends reads and renewals to deposed leaders, and calls as each user to members that restart."""

    def __init__(self, clients: Clients, leases: LeaseClients, access: AccessChecker) -> None:
        self._leases = leases
        self._clients = clients
        self._world = clients.world
        self._random = clients.random
        self._access = access
        self._visitors = [user for user in clients.world.options.users if user != "root"]
        self._visited: dict[SimServer, int] = {}  # the last incarnation that was tried

    def start(self) -> None:
        """Starts to observe the servers, if the run has clients that use keys."""
        if self._world.options.clients:
            self._world.observers.append(self)
            if self._visitors:
                self._clients.start(self._visit_at_random())

    def drained(self, server: SimServer, member: Member, effects: Effects) -> None:  # noqa: ARG002
        """Starts calls at old leaders after an election, and at a member that has just begun to serve."""
        if self._clients.is_stopping:
            return
        later = self._world.scheduler.after
        if any(isinstance(seen, LeaderElected) for seen in effects.observations):
            later(0, lambda: self._clients.start(self._call_old_leaders(server)))
        if self._visitors and server.is_serving and self._visited.get(server) != server.incarnation:
            self._visited[server] = server.incarnation
            for user in 2 * self._visitors:
                later(0, partial(self._visit, server, user))

    async def _call_old_leaders(self, leader: SimServer) -> None:
        clients = self._clients
        old = [server for server in self._world.servers if server.leads and server is not leader]
        if old:
            put = rpc.PutRequest(key=b"key0", value=b"at %d" % self._world.scheduler.now_us)
            await clients.ask(put, leader, timeout_us=_TIMEOUT_US)
            for server in old:
                clients.start(clients.ask(rpc.RangeRequest(key=b"key0"), server, timeout_us=_TIMEOUT_US))
                clients.start(self._leases.renew(1, server))

    # Calls that a member authorizes by itself, outside the log ----------------------------------
    async def _visit_at_random(self) -> None:
        while await self._clients.pause(*_PAUSE_US):
            self._visit(self._random.choice(self._world.servers), self._random.choice(self._visitors))

    def _visit(self, server: SimServer, user: str) -> None:
        ask = partial(self._clients.ask, server=server, user=user, timeout_us=_TIMEOUT_US)
        key = b"key%d" % self._random.randrange(3)
        choice = self._random.random()
        call: Coroutine[Any, None, object]
        if choice < 0.5:
            call = self._watch(server, user, rpc.WatchCreateRequest(key=key))
        elif choice < 0.8:
            call = ask(rpc.RangeRequest(key=key, serializable=True))
        elif choice < 0.9:
            call = ask(rpc.CompactionRequest(revision=self._clients.checker.observed_revision))
        else:
            call = ask(rpc.DefragmentRequest())
        self._clients.start(call)

    async def _watch(self, server: SimServer, user: str, request: rpc.WatchCreateRequest) -> None:
        known_as = self._clients.known_as(user)
        oldest = self._access.oldest_rules(server, request, self._clients.checker.observed_index)
        stream = self._clients.open(WATCH, server, user=user)
        stream.send(rpc.WatchRequest(create_request=request))
        self._world.scheduler.after(_TIMEOUT_US, stream.close)
        call = f"a watch of {request.key.decode()} at {server.name}"
        while (response := await stream.read()) is not None:
            if response.created:
                self._world.trace.add("client", f"{call}: {response.cancel_reason or 'created'}")
            if response.canceled:
                stream.close()
            elif response.created:
                self._access.check_allowed(call, known_as, request, oldest)
            for event in response.events:
                self._access.check_event(call, known_as, request, event.kv.mod_revision)
