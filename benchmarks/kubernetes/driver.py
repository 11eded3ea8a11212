"""Runs the steps of `schedule.py` against a cluster, as three API servers that each use one member."""

from __future__ import annotations

import select
import time
from collections import Counter, defaultdict, deque
from dataclasses import dataclass, field
from functools import cache
from typing import TYPE_CHECKING, NamedTuple

from benchmarks.http2_client import OK, Connection, DeadlineBlocks, framed, header_block
from benchmarks.kubernetes import shapes
from benchmarks.kubernetes.flows import CallFailed
from benchmarks.kubernetes.schedule import API_SERVERS, Action
from benchmarks.kubernetes.shapes import RANGE, TXN, WATCH
from miniraft.pb.rpc_pb2 import WatchResponse

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from benchmarks.http2_client import Stream
    from benchmarks.kubernetes.flows import Flow, Flows
    from benchmarks.kubernetes.ledger import Ledger, Watcher
    from benchmarks.kubernetes.schedule import Step

MAX_STEPS = API_SERVERS * 200  # in flight at the highest rate: kube-apiserver's limit on writes in flight
MAX_UNDELIVERED = 10_000  # events; a rate counts only if the watchers keep up
DEADLINE_SECONDS = 34  # of kube-apiserver's writes
SILENCE_SECONDS = 60.0  # without a response or an event, after which a cluster is given up
TICK_SECONDS = 0.25
_AUTHORITY_PORT = 2379  # only a name in the headers, which are encoded once for all members
_WITHOUT_DEADLINE = frozenset(
    {Action.GET_REVISION, Action.COUNT, Action.LIST_PODS, Action.COMPACT, Action.VERIFY}
)

now = time.perf_counter


@cache
def _plain_block(path: str) -> bytes:
    return header_block(_AUTHORITY_PORT, path)


@cache
def _deadline_blocks(path: str) -> DeadlineBlocks:
    return DeadlineBlocks(_AUTHORITY_PORT, path, DEADLINE_SECONDS)


@dataclass
class Played:
    """What happened to a sequence of steps. Times are in seconds."""

    elapsed: float = 0.0  # until the last response and the last event
    succeeded: int = 0  # requests
    errors: Counter[str] = field(default_factory=Counter)  # by action and gRPC status
    # For each step, also a failed one: its time in the schedule, and from its planned time to its end.
    latencies: dict[Action, list[tuple[float, float]]] = field(default_factory=lambda: defaultdict(list))
    lateness: list[float] = field(default_factory=list)  # of the generator, for each step


class _Running(NamedTuple):
    step: Step
    planned: float
    flow: Flow


class Driver:
    """The connections to one cluster. Its methods raise ConnectionError and TimeoutError."""

    def __init__(self, ports: Sequence[int], flows: Flows, ledger: Ledger) -> None:
        """Connects to the members, opens the watch of each of the ledger's watchers, and waits for them."""
        self._ports = ports
        self._flows = flows
        self._ledger = ledger
        self._epoll = select.epoll()
        self._by_descriptor: dict[int, Connection] = {}
        self._connections: dict[tuple[int, bytes, bool], Connection] = {}
        self._blocks: dict[Connection, Iterator[bytes]] = {}
        self._unflushed: set[Connection] = set()
        self._watchers: dict[Stream, Watcher] = {}
        self._watches: dict[tuple[int, bytes], Stream] = {}
        self._running: dict[Stream, _Running] = {}
        self._responses: dict[Stream, bytes] = {}
        self._queues: dict[bytes, deque[tuple[Step, float]]] = {}  # by key in use: the steps that wait for it
        self._in_flight = 0
        self._played = Played()
        self._heard = self._next_tick = now()
        self._on_tick: Callable[[], None] = lambda: None
        for path in (TXN, RANGE):
            _deadline_blocks(path)  # takes a second, which must not count as latency
        for (server, resource), watcher in ledger.watchers.items():
            connection = self._connection(server, resource)
            request = framed(shapes.watch(resource, ledger.revision).SerializeToString())
            stream = connection.call(_plain_block(WATCH), request, 0.0, more=True)
            self._watchers[stream], self._watches[server, resource] = watcher, stream
        while not all(watcher.is_created for watcher in self._watchers.values()):
            self._turn(TICK_SECONDS)

    def close(self) -> None:
        """Closes all connections."""
        for connection in self._connections.values():
            connection.close()
        self._epoll.close()

    def play(self, steps: Sequence[Step], *, is_paced: bool, on_tick: Callable[[int], None]) -> Played:
        """Runs the steps, waits for all their responses and watch events, and returns the measurements.

        With `is_paced`, each step starts at its scheduled time. Otherwise steps start as fast as MAX_STEPS
        and MAX_UNDELIVERED allow. `on_tick` gets the number of started steps.
        """
        self._heard, self._on_tick = now(), lambda: None
        self._turn(0)  # progress notifications have piled up since the last run
        played = self._played = Played()
        began = now()
        self._on_tick = lambda: on_tick(len(played.lateness))
        for step in steps:
            if is_paced:
                planned = began + step.at_seconds
                while (left := planned - now()) > 0:
                    self._turn(min(left, TICK_SECONDS))
            else:
                while self._in_flight >= MAX_STEPS or self._ledger.undelivered >= MAX_UNDELIVERED:
                    self._turn(TICK_SECONDS)
                planned = now()
            played.lateness.append(now() - planned)
            self._submit(step, planned)
        while self._in_flight or not self._is_delivered():
            self._turn(TICK_SECONDS)
        played.elapsed = now() - began
        return played

    def _is_delivered(self) -> bool:
        # The count is cheap, but can also be reached by events that nobody expects.
        return (self._ledger.undelivered <= 0 or now() - self._heard > 1) and self._ledger.is_delivered()

    def _turn(self, timeout_seconds: float) -> None:
        """Sends what is buffered, and handles what arrives."""
        while self._unflushed:
            self._unflushed.pop().flush()
        for descriptor, _ in self._epoll.poll(timeout_seconds):
            connection = self._by_descriptor[descriptor]
            connection.receive()
            connection.flush()
        if (time_now := now()) >= self._next_tick:
            self._next_tick = time_now + TICK_SECONDS
            self._on_tick()
            if time_now - self._heard > SILENCE_SECONDS:
                raise TimeoutError(
                    f"no response or event for {SILENCE_SECONDS:g} s, with {self._in_flight} steps in flight "
                    f"and {self._ledger.undelivered} events missing"
                )

    def _connection(self, server: int, resource: bytes, *, for_reads: bool = False) -> Connection:
        """Returns an API server's connection for a resource, opened if needed, and marks it for flushing.

        Reads have a connection of their own, because pre-encoded header blocks suit only one method.
        """
        connection = self._connections.get((server, resource, for_reads))
        if connection is None:
            connection = Connection(self._ports[server], self)
            self._connections[server, resource, for_reads] = connection
            self._by_descriptor[connection.fileno()] = connection
            self._blocks[connection] = iter(_deadline_blocks(RANGE if for_reads else TXN))
            self._epoll.register(connection, select.EPOLLIN | select.EPOLLOUT | select.EPOLLET)
        self._unflushed.add(connection)
        return connection

    def _submit(self, step: Step, planned: float) -> None:
        self._in_flight += 1
        if step.key in self._queues:
            self._queues[step.key].append((step, planned))
        else:
            self._queues[step.key] = deque()
            self._begin(step, planned)

    def _begin(self, step: Step, planned: float) -> None:
        flow = self._flows.start(step, planned)
        path, request = next(flow)
        self._call(_Running(step, planned, flow), path, request.SerializeToString())

    def _call(self, running: _Running, path: str, request: bytes) -> None:
        step = running.step
        has_deadline = path in (TXN, RANGE) and step.action not in _WITHOUT_DEADLINE
        # The list of all pods comes from an API server that is starting, and so does nothing else.
        resource = b"" if step.action is Action.LIST_PODS else step.resource
        connection = self._connection(step.server, resource, for_reads=has_deadline and path == RANGE)
        block = next(self._blocks[connection]) if has_deadline else _plain_block(path)
        self._running[connection.call(block, framed(request), 0.0)] = running

    def on_message(self, connection: Connection, stream: Stream, message: bytes) -> None:  # noqa: ARG002
        """See Workload."""
        watcher = self._watchers.get(stream)
        if watcher is None:
            self._responses[stream] = message
            return
        response = WatchResponse.FromString(message)
        if response.canceled:
            raise ConnectionError(f"{watcher.name} was cancelled: {response.cancel_reason or 'compacted'}")
        arrived = now()
        if self._ledger.received(watcher, response, arrived):
            self._heard = arrived

    def on_end(self, connection: Connection, stream: Stream, status: int) -> None:  # noqa: ARG002
        """See Workload."""
        if stream in self._watchers:
            raise ConnectionError(f"{self._watchers[stream].name} ended with gRPC status {status}")
        running, response = self._running.pop(stream), self._responses.pop(stream, b"")
        self._heard = now()
        try:
            if status == OK:
                self._played.succeeded += 1
                path, request = running.flow.send(response)
            else:
                self._played.errors[f"{running.step.action.name.lower()}: gRPC status {status}"] += 1
                path, request = running.flow.throw(CallFailed())
        except (StopIteration, CallFailed):
            self._finish(running.step, self._heard - running.planned)
        else:
            self._call(running, path, request.SerializeToString())

    def _finish(self, step: Step, latency: float) -> None:
        self._in_flight -= 1
        self._played.latencies[step.action].append((step.at_seconds, latency))
        if step.action is Action.GET_REVISION:
            request = framed(shapes.PROGRESS.SerializeToString())
            self._connection(step.server, step.resource).send(
                self._watches[step.server, step.resource], request
            )
        if queue := self._queues[step.key]:
            self._begin(*queue.popleft())
        else:
            del self._queues[step.key]
