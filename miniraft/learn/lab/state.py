"""The state of a control plane as immutable values, and its text for the terminal. No I/O."""

from __future__ import annotations

import math
import re
from datetime import datetime
from typing import TYPE_CHECKING, Any, NamedTuple

from miniraft.common.terminal import align_columns
from miniraft.learn.lab.settings import API_SERVER, BALANCER, ELECTED
from miniraft.local.state import ProcessState

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping

_READINESS = {
    "ready": "is ready",
    "no etcd": "is not ready: it cannot read from etcd",
    "not ready": "is not ready",
    "no answer": "does not answer",
}


class Lease(NamedTuple):
    """A leader election Lease. `node` and `pid` are the holder's, if that is a process of this run."""

    identity: str
    acquired_ms: float
    renewed_ms: float
    duration_ms: float
    node: str = ""
    pid: int | None = None

    def seconds_left(self, now_ms: float) -> int:
        """Returns the seconds until the lease expires, unless it is renewed."""
        return max(0, math.ceil((self.renewed_ms + self.duration_ms - now_ms) / 1000))


def read_lease(specification: Mapping[str, Any]) -> Lease:
    """Converts the `spec` of a Lease object, of which every field is optional."""
    acquired_ms, renewed_ms = (
        datetime.fromisoformat(specification[name]).timestamp() * 1000 if specification.get(name) else 0.0
        for name in ("acquireTime", "renewTime")
    )
    duration_ms = 1000 * specification.get("leaseDurationSeconds", 0)
    return Lease(specification.get("holderIdentity", ""), acquired_ms, renewed_ms, duration_ms)


def with_holder(lease: Lease, acquired: Mapping[str, tuple[float, int]]) -> Lease:
    """Returns the lease with the node and process id of its holder filled in, if they can be determined.

    `acquired` has, by node, the time and process id of the last log line that says "acquired lease". The
    lease itself names only a host, which all nodes share, and a random number. So the holder is the first
    process that logged that line after the lease's acquire time.
    """
    since = [(at, node, pid) for node, (at, pid) in acquired.items() if at * 1000 >= lease.acquired_ms]
    if not since or not lease.identity:
        return lease
    _, node, pid = min(since)
    return lease._replace(node=node, pid=pid)


class ComponentState(NamedTuple):
    """The state of a component's process.

    `role` is the word to display. For a running process, that is active or standby, or an API server's
    readiness. Otherwise it is the process state.
    """

    state: ProcessState
    role: str
    pid: int | None
    restarts: int


class NodeState(NamedTuple):
    """A node. `member` is the etcd member on it, if any."""

    name: str
    url: str
    member: str
    components: dict[str, ComponentState]
    in_rotation: bool  # whether the load balancer sends it new connections
    requests: int
    last_request: str


class ControlPlaneState(NamedTuple):
    """The whole control plane."""

    topology: str
    has_started: bool  # whether it has been complete once
    url: str
    balancer_program: str
    balancer: ComponentState
    statistics_url: str
    nodes: tuple[NodeState, ...]
    leases: dict[str, Lease]

    @property
    def ready(self) -> int:
        """The number of API servers that are ready."""
        return sum(node.components[API_SERVER].role == "ready" for node in self.nodes)

    def active(self, component: str) -> str:
        """Returns the node whose controller-manager or scheduler is active, or an empty text."""
        return next((node.name for node in self.nodes if node.components[component].role == "active"), "")


def as_json(value: Any, spelling: Callable[[str], str] = str) -> Any:
    """Converts nested named tuples to dicts and lists for JSON. `spelling` maps each field name."""
    if hasattr(value, "_asdict"):
        value = value._asdict()
    if isinstance(value, dict):
        return {spelling(name): as_json(item, spelling) for name, item in value.items()}
    return [as_json(item, spelling) for item in value] if isinstance(value, tuple) else value


def as_record(value: Any) -> dict[str, Any]:
    """Converts nested named tuples to dicts and lists with camel-case keys, for the web UI."""
    return dict(as_json(value, lambda name: re.sub(r"_(.)", lambda found: found[1].upper(), name)))


def status_line(state: ControlPlaneState) -> str:
    """Returns the state as one line of key=value."""
    actives = " ".join(f"{name}={state.active(name) or '-'}" for name in ELECTED)
    return f"kubernetes topology={state.topology} apiservers={state.ready}/{len(state.nodes)} {actives}"


def table(state: ControlPlaneState, now_ms: float) -> list[str]:
    """Returns a heading, and a table with a row for each node."""
    is_balanced = state.balancer.state is ProcessState.RUNNING
    phase = "ready for kubectl" if is_balanced and state.ready else "DOWN"
    heading = (
        f"Kubernetes, {state.topology}: {phase if state.has_started else 'starting'}; "
        f"{state.ready}/{len(state.nodes)} API servers behind {state.balancer_program}"
        f"{'' if is_balanced else f' ({state.balancer.state})'}"
    )
    rows = [["NODE", "ETCD", "APISERVER", "REQUESTS", *(name.upper() for name in ELECTED)]]
    rows += [
        [
            *(node.name, node.member or "-", node.components[API_SERVER].role, str(node.requests)),
            *(_elected_text(node, name, state.leases.get(name), now_ms) for name in ELECTED),
        ]
        for node in state.nodes
    ]
    return ["", heading, *align_columns(rows, gap=2)]


def _elected_text(node: NodeState, name: str, lease: Lease | None, now_ms: float) -> str:
    role = node.components[name].role
    if lease is None or lease.node != node.name:
        return role
    left = lease.seconds_left(now_ms)
    return f"{role}, lease {left:2} s" if left else f"{role}, lease over"


def changes(before: ControlPlaneState, after: ControlPlaneState) -> Iterator[tuple[str, str]]:
    """Yields an event for each change of readiness, rotation or lease holder: its subject and a sentence."""
    for old, new in zip(before.nodes, after.nodes, strict=True):
        was, now = old.components[API_SERVER].role, new.components[API_SERVER].role
        if now != was and now in _READINESS:
            yield new.name, f"apiserver {_READINESS[now]}"
        if (
            after.has_started
            and after.balancer.state is ProcessState.RUNNING
            and new.in_rotation != old.in_rotation
        ):
            yield BALANCER, f"{'uses' if new.in_rotation else 'no longer uses'} {new.name}"
    for kind, lease in after.leases.items():
        last = before.leases.get(kind)
        # A restore brings back the lease of a process that is gone.
        if after.active(kind) and (last is None or last.pid != lease.pid):
            yield lease.node, f"{kind} has acquired the lease, and is active"
