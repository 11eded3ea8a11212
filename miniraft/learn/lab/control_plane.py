"""Runs a control plane with a local cluster: keeps it running, reports, and carries out commands."""

from __future__ import annotations

import asyncio
import contextlib
import time
from pathlib import Path
from typing import TYPE_CHECKING, Any

from miniraft.common.background import keep_running
from miniraft.learn.cluster.extension import Running
from miniraft.learn.cluster.supervisor import for_each
from miniraft.learn.lab import state as states
from miniraft.learn.lab.installation import Installation
from miniraft.learn.lab.monitor import Monitor
from miniraft.learn.lab.requests import Requests
from miniraft.learn.lab.settings import API_SERVER, BALANCER, COMPONENTS, CONTROLLER_MANAGER, TOPOLOGIES
from miniraft.local.layout import as_typed
from miniraft.local.state import COMMANDS, DONE, ClusterError

if TYPE_CHECKING:
    from miniraft.learn.cluster.supervisor import Supervisor
    from miniraft.learn.lab.component import Component
    from miniraft.learn.lab.node import Node
    from miniraft.learn.lab.programs import Programs
    from miniraft.learn.lab.settings import LabSettings
    from miniraft.learn.lab.state import ControlPlaneState
    from miniraft.local.cluster import LocalCluster

TICK_SECONDS = 0.25
ACTIVE = "active"  # as a target: the node of the active controller-manager
WHOLE = "control-plane"  # as a target: all nodes and the load balancer


class ControlPlane(Running):
    """A control plane on the members of `miniraft cluster`."""

    name = "kubernetes"
    modules = ("/lab/module.js",)
    _host: Supervisor

    def __init__(self, settings: LabSettings, programs: Programs, cluster: LocalCluster) -> None:
        """Writes the certificates and configuration of all nodes, but starts nothing. Raises ClusterError."""
        self._installation = Installation(settings, programs, cluster)
        self._monitor = Monitor(self._installation)
        self._requests = Requests(self._installation)
        self._locks = {component.name: asyncio.Lock() for component in self._installation.all_components()}
        self._tasks: list[asyncio.Task[None]] = []
        self._reported: ControlPlaneState | None = None
        self._has_ended = False
        self.files = {f"/lab/{file.name}": file for file in Path(__file__).with_name("page").iterdir()}
        self.posts = {"/kubernetes/kubectl": self._requests.kubectl, "/kubernetes/key": self._requests.key}

    async def start(self, host: Supervisor) -> None:
        self._host = host
        commands = host.source.offer.commands
        commands["topology"] = commands["kill"].replace(" kill ", " topology ", 1)
        if self._installation.programs.haproxy is None:
            host.source.say(BALANCER, "is miniraft gateway, which checks no health: haproxy was not found")
        self._tasks = [
            keep_running("the supervision of the control plane", self._tick_regularly),
            keep_running("the monitoring of the control plane", self._monitor.run),
        ]

    async def shut_down(self) -> None:
        self.kill_all()  # components keep nothing, and an API server takes a minute to stop
        ends = [component.ended() for component in self._installation.all_components()]
        await asyncio.gather(*self._tasks, *ends, return_exceptions=True)

    def kill_all(self) -> None:
        self._has_ended = True
        for task in self._tasks:
            task.cancel()
        self._requests.close()
        for component in self._installation.all_components():
            if component.state.is_changed_by("kill"):
                component.kill()

    def lines(self) -> list[str]:
        return states.table(self._monitor.state(), time.time() * 1000)

    def status(self) -> Any:
        more = {"kubeconfig": str(self._installation.nodes[0].kubeconfig)}
        return states.as_json(self._monitor.state()) | more

    # Keeping it running ----------------------------------------------------------------------
    async def _tick_regularly(self) -> None:
        installation = self._installation
        while True:
            self._keep_running(installation.balancer, may_begin=True)
            for node, own in installation.components.items():
                for kind, component in own.items():
                    self._keep_running(
                        component, may_begin=kind == API_SERVER or self._monitor.is_ready(node)
                    )
            self._report()
            await asyncio.sleep(TICK_SECONDS)

    def _keep_running(self, component: Component, *, may_begin: bool) -> None:
        if problem := component.keep_running(may_begin=may_begin):
            self._say(component.name, problem, "problem")

    def _say(self, target: str, text: str, kind: str) -> None:
        node, _, part = target.partition("/")
        self._host.source.say(node, f"{part} {text}".lstrip(), kind)

    def _report(self) -> None:
        """Sends the changes in the control plane's state to the terminal and the web UI."""
        host = self._host
        before = self._reported
        state = self._monitor.state()
        self._reported = state
        # Leases change every second, and so have a small record of their own.
        if before is None or before.leases != state.leases:
            host.record({"kind": "leases", "leases": states.as_record(state.leases)})
        if before is None or before._replace(leases=state.leases) != state:
            host.record({"kind": "kubernetes"} | states.as_record(state._replace(leases={})))
        if before is None or states.status_line(before) != states.status_line(state):
            host.line(states.status_line(state))
        for name, text in states.changes(before or state, state):
            host.source.say(name, text)
        if state.has_started and not (before and before.has_started):
            kubeconfig = as_typed(self._installation.nodes[0].kubeconfig)
            host.line(f"kubernetes ready server={state.url} kubeconfig={kubeconfig}")
            host.source.say("kubernetes", "is ready for kubectl")

    # Commands --------------------------------------------------------------------------------
    def owns(self, command: str, target: str) -> bool:
        is_ours = target in (ACTIVE, WHOLE, BALANCER, *COMPONENTS) or target.startswith("node")
        return command == "topology" or (command in COMMANDS and is_ours)

    async def execute(self, command: str, target: str) -> str:
        if self._has_ended:
            raise ClusterError("the cluster is stopping")
        try:
            if command == "topology":
                return await self._use_topology(target)
            if target == WHOLE:
                return await self._for_all(
                    command, self._installation.nodes, [self._installation.balancer], target
                )
            if named := next(
                (component for component in self._installation.all_components() if component.name == target),
                None,
            ):
                return await self._for_one(command, named)
            node = self._find_node(target)
            return await self._for_all(command, [node], [], node.name)
        finally:
            self._report()

    def _find_node(self, target: str) -> Node:
        name = self._monitor.state().active(CONTROLLER_MANAGER) if target == ACTIVE else target
        nodes = {node.name: node for node in self._installation.nodes}
        if not name:
            raise ClusterError(f"no controller-manager is active; give a node: {', '.join(nodes)}")
        if name not in nodes:
            parts = ", ".join(f"node1/{kind}" for kind in COMPONENTS)
            raise ClusterError(
                f"there is no {target!r}; use a node ({', '.join(nodes)}), a component of one ({parts}), "
                f"{ACTIVE}, {BALANCER} or {WHOLE}"
            )
        return nodes[name]

    async def _for_one(self, command: str, component: Component) -> str:
        async with self._locks[component.name]:
            before = component.pid
            await component.carry_out(command)
        pid = component.pid or before
        done = f"{DONE[command]}: pid {pid}" if pid else DONE[command]
        self._say(component.name, done, "action")
        return f"{component.name} {done}"

    async def _for_all(self, command: str, nodes: list[Node], more: list[Component], target: str) -> str:
        """Runs a command such as `kill` concurrently on the nodes' members and components, and on `more`.

        Skips the processes that are already in the requested state.
        """
        installation, processes = self._installation, self._host.cluster.processes
        members = [name for name in map(installation.member_on, nodes) if name in processes]
        components = [
            *more,
            *(component for node in nodes for component in installation.components[node].values()),
        ]
        work = [
            self._host.execute(command, member)
            for member in members
            if processes[member].state.is_changed_by(command)
        ]
        work += [
            self._for_one(command, component)
            for component in components
            if component.state.is_changed_by(command)
        ]
        return await for_each([work]) or f"nothing to {command} in {target}"

    async def _use_topology(self, topology: str) -> str:
        installation = self._installation
        if topology not in TOPOLOGIES:
            raise ClusterError(f"there is no topology {topology!r}; use {' or '.join(TOPOLOGIES)}")
        if topology == installation.settings.topology:
            return f"the topology is already {topology}"
        installation.change_topology(topology)
        self._host.source.say("kubernetes", f"changes to the {topology} topology", "action")
        servers = [own[API_SERVER] for own in installation.components.values() if own[API_SERVER].pid]
        for command in ("kill", "restart"):
            for server in servers:
                async with self._locks[server.name]:
                    with contextlib.suppress(ClusterError):  # ended meanwhile
                        await server.carry_out(command)
        return "\n".join(
            f"{node.name}/{API_SERVER} --etcd-servers={','.join(installation.etcd_of(node).urls)}"
            for node in installation.nodes
        )
