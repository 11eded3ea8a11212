"""Finds out what a control plane does: which API servers are ready and used, and who holds the leases."""

from __future__ import annotations

import asyncio
from functools import partial
from typing import TYPE_CHECKING

from miniraft.common.background import restarting
from miniraft.learn.lab.installation import OBSERVER
from miniraft.learn.lab.probes import Probes
from miniraft.learn.lab.settings import API_SERVER, ELECTED
from miniraft.learn.lab.state import ComponentState, ControlPlaneState, Lease, NodeState, with_holder
from miniraft.local.state import ProcessState

if TYPE_CHECKING:
    from miniraft.learn.lab.component import Component
    from miniraft.learn.lab.installation import Installation
    from miniraft.learn.lab.node import Node

POLL_SECONDS = 1.0


class Monitor:
    """Polls the API servers and the load balancer in `run`; `state` returns the latest results."""

    def __init__(self, installation: Installation) -> None:
        self._installation = installation
        self._readiness: dict[int, str] = {}  # by process id, so that no answer outlives its process
        self._were_ready: set[int] = set()
        self._leases: dict[str, Lease] = {}
        self._rotation: set[str] = set()
        self._has_started = False

    async def run(self) -> None:
        """Polls each API server and HAProxy until cancelled. A server that hangs delays no other."""
        installation = self._installation
        client = installation.settings.directory / OBSERVER
        probes = Probes(
            installation.nodes[0].pki / "ca.crt", client.with_suffix(".crt"), client.with_suffix(".key")
        )
        try:
            async with asyncio.TaskGroup() as tasks:
                for node in installation.nodes:
                    ask_node = partial(self._ask_node, probes, node)
                    tasks.create_task(restarting("the monitoring of an API server", ask_node))
                if installation.statistics_url:
                    ask_balancer = partial(self._ask_balancer, probes)
                    tasks.create_task(restarting("the monitoring of the load balancer", ask_balancer))
        finally:
            await probes.close()

    def is_ready(self, node: Node) -> bool:
        """Returns whether the node's API server is ready."""
        return self._api_server_role(self._installation.components[node][API_SERVER]) == "ready"

    def state(self) -> ControlPlaneState:
        """Returns the control plane's current state, from its processes and the latest polls."""
        installation = self._installation
        leases = {kind: self._with_holder(kind, lease) for kind, lease in self._leases.items()}
        return ControlPlaneState(
            topology=installation.settings.topology,
            has_started=self._has_started,
            url=installation.settings.url,
            balancer_program="HAProxy" if installation.statistics_url else "miniraft gateway",
            balancer=_state_of(installation.balancer, installation.balancer.state),
            statistics_url=installation.statistics_url,
            nodes=tuple(self._node_state(node, leases) for node in installation.nodes),
            leases=leases,
        )

    async def _ask_node(self, probes: Probes, node: Node) -> None:
        server = self._installation.components[node][API_SERVER]
        while True:
            if server.state is ProcessState.RUNNING and (pid := server.pid):
                self._readiness[pid] = await probes.readiness(node)
                if self._readiness[pid] == "ready":
                    self._were_ready.add(pid)
                    await self._ask_ready_node(probes, node)
            await asyncio.sleep(POLL_SECONDS)

    async def _ask_ready_node(self, probes: Probes, node: Node) -> None:
        if node != next(filter(self.is_ready, self._installation.nodes), None):
            return  # one is enough
        if (leases := await probes.leases(node)) is not None:
            self._leases = leases
        if not self._has_started and _is_complete(self.state()):
            self._has_started = await probes.accepts_pods(node)

    async def _ask_balancer(self, probes: Probes) -> None:
        while True:
            self._rotation = await probes.rotation(self._installation.statistics_url)
            await asyncio.sleep(POLL_SECONDS)

    def _with_holder(self, kind: str, lease: Lease) -> Lease:
        acquired = {node.name: own[kind].acquired for node, own in self._installation.components.items()}
        return with_holder(lease, {name: found for name, found in acquired.items() if found})

    def _api_server_role(self, server: Component) -> str:
        if server.state is not ProcessState.RUNNING:
            return server.state
        readiness = self._readiness.get(server.pid or 0, "no answer")
        return readiness if server.pid in self._were_ready or readiness == "no etcd" else "starting"

    def _node_state(self, node: Node, leases: dict[str, Lease]) -> NodeState:
        installation = self._installation
        own = installation.components[node]
        roles = {API_SERVER: self._api_server_role(own[API_SERVER])}
        for kind in ELECTED:
            role = "active" if kind in leases and leases[kind].pid == own[kind].pid else "standby"
            roles[kind] = role if own[kind].state is ProcessState.RUNNING else own[kind].state
        # The gateway uses whoever accepts a connection.
        is_used = (
            node.name in self._rotation if installation.statistics_url else own[API_SERVER].pid is not None
        )
        audit_log = installation.audit_logs[node]
        audit_log.read()
        return NodeState(
            name=node.name,
            url=node.url,
            member=installation.member_on(node),
            components={kind: _state_of(own[kind], role) for kind, role in roles.items()},
            in_rotation=is_used and installation.balancer.state is ProcessState.RUNNING,
            requests=audit_log.requests,
            last_request=audit_log.last,
        )


def _state_of(component: Component, role: str) -> ComponentState:
    return ComponentState(component.state, role, component.pid, component.restarts)


def _is_complete(state: ControlPlaneState) -> bool:
    """Returns whether the control plane is fully up, with an active controller manager and scheduler.

    Each API server must be ready and used by the load balancer, unless the user stopped or killed it.
    """
    roles = [(node.components[API_SERVER].role, node.in_rotation) for node in state.nodes]
    serve = all(
        role in (ProcessState.KILLED, ProcessState.STOPPED) or (role == "ready" and is_used)
        for role, is_used in roles
    )
    return serve and all(map(state.active, ELECTED))
