"""Simulated clusters for testing users' programs with the real client: see docs/programming/testing.md."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from functools import partial
from random import Random
from traceback import StackSummary
from typing import TYPE_CHECKING

from miniraft.client import AsyncClient, Client
from miniraft.sim.options import CALM
from miniraft.sim.programs.client_network import ClientNetwork
from miniraft.sim.programs.stuck_waits import StuckWaits
from miniraft.sim.programs.virtual_thread import Turns, VirtualThread
from miniraft.sim.programs.virtual_time import VirtualLoop, VirtualTasks, in_event_loop
from miniraft.sim.simulation import Simulation
from miniraft.sim.world import to_us

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine
    from typing import Any

    from miniraft.client.transport.interfaces import Runtime, Transport

    Program = Callable[["SimulatedCluster"], Coroutine[Any, Any, None]]

_TIMEOUT_SECONDS = 600.0  # virtual
_CLEANUP_SECONDS = 60  # virtual time for cancelled tasks to finish; then they are abandoned
_NOTE_LINES = 12  # lines of the trace that are attached to a failure
# A fault is active about a third of the time, so that programs can make progress in between.
_WITH_FAULTS = replace(
    CALM,
    safety_ms=20_000,
    fault_ms=(50, 2_000),
    slow_share=0.02,
    drop_share=0.005,
    crash_rate=0.05,
    all_crash_rate=0.01,
    stop_rate=0.02,
    pause_rate=0.05,
    partition_rate=0.03,
    isolated_leader_rate=0.03,
    disk_hang_rate=0.01,
    disk_failure_rate=0.01,
    transfer_rate=0.03,
    disconnect_rate=0.05,
)


class SimulatedCluster:
    """A cluster of real members in virtual time, which `simulate` passes to the program under test."""

    def __init__(self, simulation: Simulation) -> None:
        self._simulation = simulation
        self._networks: list[ClientNetwork] = []
        self._is_healed = False

    def client(self, **options: Any) -> AsyncClient:
        """Creates a client with its own connections and faults, as if it ran on a separate machine.

        `options` are those of `AsyncClient`.
        """
        random = Random(f"{self._simulation.seed} program {len(self._networks)}")
        network = ClientNetwork(self._simulation.world, random, in_event_loop, has_faults=not self._is_healed)
        self._networks.append(network)
        return AsyncClient(
            _endpoints(self._simulation), transport=network, runtime=VirtualTasks(random), **options
        )

    def heal(self) -> None:
        """Ends all faults. This happens automatically after 20 virtual seconds."""
        self._is_healed = True
        self._simulation.faults.heal()
        for network in self._networks:
            network.heal()


def simulate(
    program: Program, *, runs: int = 50, seed: int = 1, nodes: int = 3, timeout: float = _TIMEOUT_SECONDS
) -> None:
    """Runs `await program(cluster)` with `runs` seeds, starting at `seed`, each time on a new cluster.

    For the first 20 virtual seconds, members crash, pause and are partitioned, connections break, and
    clients are paused for seconds, all determined by the seed. An exception from the program propagates
    with a note on how to replay the run. The program may wait for its clients and for asyncio, but not for
    sockets or threads.

    After `timeout` virtual seconds, by default 600, raises a TimeoutError that shows where the program is
    waiting.
    """
    options = (("nodes", nodes, 3), ("timeout", timeout, _TIMEOUT_SECONDS))
    name = getattr(program, "__name__", program)  # a partial has none
    given = "".join(f", {option}={value}" for option, value, default in options if value != default)
    for number in range(seed, seed + runs):
        simulation = Simulation(number, replace(_WITH_FAULTS, nodes=nodes))
        try:
            _run(program, simulation, timeout)
        except BaseException as error:
            trace = "\n".join(simulation.trace.lines[-_NOTE_LINES:])
            error.add_note(
                f"seed {number}, after {simulation.scheduler.now_us / 1e6:.3f} virtual seconds; "
                f"simulate({name}, seed={number}, runs=1{given}) replays it\n{trace}"
            )
            raise


def _run(program: Program, simulation: Simulation, timeout: float) -> None:
    cluster = SimulatedCluster(simulation)
    scheduler = simulation.scheduler

    def expire() -> None:
        scheduler.after(to_us(_CLEANUP_SECONDS), expire)
        raise TimeoutError(
            f"the program has not ended after {timeout:g} virtual seconds. If it only needs longer, give "
            f"simulate a longer timeout. It waits here:\n{_waiting_lines()}"
        )

    with asyncio.Runner(loop_factory=partial(VirtualLoop, scheduler)) as runner:
        try:
            simulation.start()
            scheduler.after(simulation.options.safety_ms * 1000, cluster.heal)
            scheduler.after(to_us(timeout), expire)
            runner.run(program(cluster))
        finally:
            simulation.end()  # before the remaining tasks are cancelled, so that the trace ends here


def _waiting_lines() -> str:
    """Returns a traceback for each waiting task, limited to the program's own code."""
    stacks = set()
    for task in asyncio.all_tasks():
        frames = []
        waiting: Any = task.get_coro()
        while frame := getattr(waiting, "cr_frame", None):
            if not frame.f_globals["__name__"].startswith(("asyncio.", "miniraft.")):
                frames.append((frame, frame.f_lineno))
            waiting = waiting.cr_await
        stacks.add("".join(StackSummary.extract(iter(frames)).format()))
    return "".join(sorted(stacks))


class SimulatedEtcd:
    """An etcd in the calling thread, without a network or disk. Time passes only while the caller waits.

    No faults are injected. `client` is an ordinary `Client`. As a context manager, it is closed on exit. A
    call raises TimeoutError when nothing is left that could end its wait, or else after a virtual day.

    For a call without a `timeout`, that is after two virtual minutes, plus the longest TTL of up to a day
    that has been granted. A call with a `timeout` waits for that long. While the process has another thread,
    which may still cause the event, any call may wait for the whole day.

    With leases of many hours, that can take minutes of real time, so pass such calls a `timeout`.
    """

    def __init__(self, nodes: int = 1, *, seed: int = 1) -> None:
        self._simulation = Simulation(seed, replace(CALM, nodes=nodes))
        self._stuck_waits = StuckWaits(self._simulation)
        self._turns = Turns()
        self._simulation.start()
        self.endpoints = _endpoints(self._simulation)
        self.client = self.make_client()

    def __enter__(self) -> SimulatedEtcd:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def make_client(self, **options: Any) -> Client:
        """Creates another client; `options` are those of `Client`."""
        transport, runtime = self.connect()
        return Client(self.endpoints, transport=transport, runtime=runtime, **options)

    def connect(self) -> tuple[Transport, Runtime]:
        """Returns the transport and runtime that replace network and clock for a client or etcdctl-py."""
        world, random = self._simulation.world, Random(f"{self._simulation.seed} client")
        runtime = VirtualThread(world.scheduler, random, stuck_waits=self._stuck_waits, turns=self._turns)
        return ClientNetwork(world, random), runtime

    def close(self) -> None:
        """Stops the cluster and discards its data."""
        self.client.close()
        with self._turns:
            self._simulation.end()


def _endpoints(simulation: Simulation) -> list[str]:
    return [f"{server.name}:2379" for server in simulation.world.all_servers.values()]
