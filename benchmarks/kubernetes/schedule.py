"""What the API servers do, and when. Both systems get the same steps."""

from __future__ import annotations

import heapq
import math
from dataclasses import dataclass
from enum import Enum, auto
from functools import partial
from itertools import count
from typing import TYPE_CHECKING, NamedTuple

from benchmarks.kubernetes import shapes
from benchmarks.kubernetes.shapes import CACHED, COMPACTOR, EVENTS, LEASES, NODES, PODS

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

API_SERVERS = 3
RENEWAL_SECONDS, NODE_STATUS_SECONDS, STATISTICS_SECONDS, EVENT_LIST_SECONDS = 10, 300, 60, 30
COMPACTION_SECONDS = 300
EVENT_TTL_SECONDS = 3600
LEASE_REUSE_SECONDS, LEASE_REUSE_OBJECTS = 60, 1000  # an API server takes a new lease after either
EVENTS_OF_POD = 5

# In compaction intervals. After the warm-up, each compaction finds one interval of history to delete.
WARM_UP = 1.75
COMPACTION_AT, POD_LIST_AT = 0.25, 0.6  # within a run
_GOLDEN = (math.sqrt(5) - 1) / 2


class Action(Enum):
    """The kind of a step."""

    CREATE = auto()
    UPDATE = auto()
    DELETE = auto()
    GET = auto()
    GET_REVISION = auto()  # and ask the resource's watch for its progress
    COUNT = auto()
    LIST_EVENTS = auto()
    LIST_PODS = auto()
    REPLACE_LEASE = auto()
    COMPACT = auto()
    VERIFY = auto()  # compare a whole resource with what was written


class Step(NamedTuple):
    """One thing that an API server does. Steps with the same key run one after the other."""

    at_seconds: float
    server: int
    action: Action
    resource: bytes
    key: bytes
    value_bytes: int = 0


@dataclass(frozen=True)
class Size:
    """A cluster with `scale` times the largest supported size, and its compaction interval."""

    scale: float = 1.0
    interval_seconds: float = COMPACTION_SECONDS

    def _scaled(self, full: int) -> int:
        return max(1, round(full * self.scale))

    @property
    def nodes(self) -> int:
        return self._scaled(5000)

    @property
    def pods(self) -> int:
        return self._scaled(150_000)

    @property
    def pods_per_second(self) -> float:
        """The pods replaced per second. At scale 1, this is kube-controller-manager's default rate limit."""
        return 20 * self.scale

    @property
    def events(self) -> int:
        """The number of Event objects that exist at any time."""
        return round(self.pods_per_second * EVENTS_OF_POD * EVENT_TTL_SECONDS)

    @property
    def lease_seconds(self) -> float:
        """How long an API server attaches events to the same lease."""
        writes_per_second = self.pods_per_second * (EVENTS_OF_POD + 1) / API_SERVERS
        return min(LEASE_REUSE_SECONDS, LEASE_REUSE_OBJECTS / writes_per_second)

    @property
    def leases(self) -> int:
        """How many of etcd's leases exist at any time."""
        return round(API_SERVERS * EVENT_TTL_SECONDS / self.lease_seconds)

    @property
    def pod_page(self) -> int:
        return self._scaled(10_000)

    @property
    def event_page(self) -> int:
        return self._scaled(500)

    @property
    def pod_pages(self) -> int:
        """How many pages are read in each interval, so that all pods are read in five minutes."""
        return math.ceil(self.pods / self.pod_page * self.interval_seconds / COMPACTION_SECONDS)


# The steps that replace a pod, with the size of each value.
_NEW_POD = (
    (Action.CREATE, shapes.NEW_POD_BYTES),
    (Action.UPDATE, shapes.BOUND_POD_BYTES),
    (Action.GET, 0),
    (Action.UPDATE, shapes.STARTING_POD_BYTES),
    (Action.UPDATE, shapes.POD_BYTES),
)
_OLD_POD = (*((Action.GET, 0), (Action.UPDATE, shapes.ENDING_POD_BYTES)) * 2, (Action.DELETE, 0))
# With the number of the event. The first one is repeated, which raises its count.
_EVENTS = (*((Action.CREATE, n) for n in range(EVENTS_OF_POD)), (Action.GET, 0), (Action.UPDATE, 0))
_STEP_SECONDS = 0.5

_Fields = tuple[Action, bytes, bytes, int]  # of a step, without its time and server


class Schedule:
    """The endless sequence of steps, handed out in consecutive parts."""

    def __init__(self, size: Size) -> None:
        self._steps = heapq.merge(*_sequences(size), key=lambda step: step.at_seconds)
        self._next = next(self._steps)
        self._taken_seconds = 0.0

    def take(self, seconds: float) -> list[Step]:
        """Returns the steps of the next `seconds`, with times from the start of that part."""
        start, steps = self._taken_seconds, []
        self._taken_seconds += seconds
        while self._next.at_seconds < self._taken_seconds:
            steps.append(Step(self._next.at_seconds - start, *self._next[1:]))
            self._next = next(self._steps)
        return steps


def _sequences(size: Size) -> Iterator[Iterator[Step]]:
    def renewal(number: int) -> _Fields:
        return Action.UPDATE, LEASES, shapes.lease_key(number % size.nodes), shapes.LEASE_BYTES

    def node_status(number: int) -> _Fields:
        return Action.UPDATE, NODES, shapes.node_key(number % size.nodes), shapes.NODE_BYTES

    def pod(action: Action, value_bytes: int, first: int, number: int) -> _Fields:
        return action, PODS, shapes.pod_key(first + number), value_bytes

    def event(action: Action, which: int, number: int) -> _Fields:
        return action, EVENTS, shapes.event_key(size.pods + number, which), shapes.EVENT_BYTES

    def revision(number: int) -> _Fields:
        resource = CACHED[number // API_SERVERS % len(CACHED)]
        return Action.GET_REVISION, resource, resource[:-1], 0

    yield _repeat(RENEWAL_SECONDS / size.nodes, renewal)
    yield _repeat(NODE_STATUS_SECONDS / size.nodes, node_status)
    period = 1 / size.pods_per_second
    for steps, first in ((_NEW_POD, size.pods), (_OLD_POD, 0)):
        for position, (action, value_bytes) in enumerate(steps):
            yield _repeat(period, partial(pod, action, value_bytes, first), position)
    for position, (action, which) in enumerate(_EVENTS):
        yield _repeat(period, partial(event, action, which), position)
    yield _repeat(STATISTICS_SECONDS / API_SERVERS / len(CACHED), revision)
    yield _repeat(STATISTICS_SECONDS / API_SERVERS, lambda _: (Action.COUNT, EVENTS, EVENTS, 0))
    yield _repeat(EVENT_LIST_SECONDS, lambda n: (Action.LIST_EVENTS, EVENTS, EVENTS + shapes.namespace(n), 0))
    yield _repeat(size.lease_seconds / API_SERVERS, lambda _: (Action.REPLACE_LEASE, EVENTS, b"lease", 0))
    for share, action, key in (
        (COMPACTION_AT, Action.COMPACT, COMPACTOR),
        (POD_LIST_AT, Action.LIST_PODS, PODS),
    ):
        yield _in_each_run(size.interval_seconds, share, action, key)


def _repeat(period_seconds: float, fields: Callable[[int], _Fields], position: int = 0) -> Iterator[Step]:
    """Yields one step at an irregular time within each period. The API servers take turns."""
    for number in count():
        at_seconds = (number + number * _GOLDEN % 1) * period_seconds + position * _STEP_SECONDS
        yield Step(at_seconds, (number + position) % API_SERVERS, *fields(number))


def _in_each_run(interval_seconds: float, share: float, action: Action, key: bytes) -> Iterator[Step]:
    """Yields a step at the same point of each run, and once during the warm-up."""
    for number in count():
        yield Step((WARM_UP - 1 + share + number) * interval_seconds, number % API_SERVERS, action, key, key)
