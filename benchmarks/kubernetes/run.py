"""Fills both systems, plays the same steps against them in turn, and measures them."""

from __future__ import annotations

import math
import tempfile
import time
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import TYPE_CHECKING

from benchmarks import machine
from benchmarks.clusters import make_certificate
from benchmarks.environment import print_progress, systems
from benchmarks.kubernetes.driver import Driver
from benchmarks.kubernetes.flows import Flows
from benchmarks.kubernetes.initial import fill
from benchmarks.kubernetes.report import Run
from benchmarks.kubernetes.schedule import API_SERVERS, WARM_UP, Action, Schedule, Step
from benchmarks.kubernetes.shapes import BUSY, EVENTS
from benchmarks.loads import percentile
from benchmarks.measure import wait_until_quiet
from miniraft.common.progress import Progress

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

    from benchmarks.clusters import Cluster
    from benchmarks.kubernetes.driver import Played
    from benchmarks.kubernetes.report import Report
    from benchmarks.kubernetes.schedule import Size

FLAGS = ("--snapshot-count=10000", "--experimental-watch-progress-notify-interval=5s")  # as set by kubeadm
QUIET_TIMEOUT_SECONDS = 60.0
WRITES, READS = (Action.CREATE, Action.UPDATE, Action.DELETE), (Action.GET, Action.GET_REVISION)
CHECKS = [
    Step(0.0, n % API_SERVERS, Action.VERIFY, resource, resource)
    for n, resource in enumerate((*BUSY, EVENTS))
]


class RunError(Exception):
    """A cluster did not get through a run."""


class Task(Progress):
    """Prints how far a long task is, now and then, and how long it took."""

    def __init__(self, task: str) -> None:
        super().__init__(f"  {task}", print_progress)
        self._task = task
        self._began = time.monotonic()

    def end(self, result: str = "done") -> None:
        """Prints the last line."""
        print_progress(f"  {self._task}: {result}, in {time.monotonic() - self._began:.0f} s")


def memory_bytes(status: str) -> tuple[int, int]:
    """Parses /proc/PID/status: returns the resident memory, and the part that is not mapped from files."""
    fields = dict(line.split()[:2] for line in status.splitlines() if line.startswith(("VmRSS", "RssAnon")))
    return int(fields.get("VmRSS:", 0)) << 10, int(fields.get("RssAnon:", 0)) << 10


class Subject:
    """One running cluster with its data and its API servers. Raises RunError."""

    def __init__(self, cluster: Cluster, size: Size, report: Report) -> None:
        """Starts the cluster and fills it."""
        self._cluster = cluster
        self._size = size
        self._faults = report.faults[cluster.name]
        progress = Task(cluster.name)
        with self._explained():
            cluster.start()
            self._ledger = fill(cluster.ports[cluster.leader()].grpc, size, progress)
            self._flows = Flows(size, self._ledger)
            self._driver = self._connect()
        progress.end()

    def _connect(self) -> Driver:
        cluster = self._cluster
        for member in range(API_SERVERS):
            cluster.wait_for_revision(member, cluster.revision())
        wait_until_quiet(cluster.process_ids(), QUIET_TIMEOUT_SECONDS)
        self._ledger.start(cluster.revision())
        return Driver([ports.grpc for ports in cluster.ports], self._flows, self._ledger)

    def restart(self) -> None:
        """Restarts all members, which frees the memory that only the bulk writes of the start needed."""
        cluster, progress = self._cluster, Task(self._cluster.name)
        with self._explained():
            self._driver.close()
            cluster.kill()
            cluster.start()
            self._driver = self._connect()
            progress.end(f"led by process {cluster.process_ids()[cluster.leader()]}")

    def restart_member(self, member: int, *, is_killed: bool) -> None:
        """Restarts one member. All API servers connect again."""
        with self._explained():
            self._driver.close()
            self._cluster.restart(member, is_killed=is_killed)
            self._driver = self._connect()

    def close(self) -> None:
        """Disconnects from the cluster."""
        self._driver.close()

    @contextmanager
    def _explained(self) -> Iterator[None]:
        try:
            yield
        except (OSError, RuntimeError) as error:
            logs = sorted(self._cluster.directory.glob("*.log"))
            tails = "".join(f"\n{log.name}: {log.read_text(errors='replace')[-1000:]}" for log in logs)
            raise RunError(f"{self._cluster.name}: {error}\nThe members' logs end with:{tails}") from error

    def _status(self, name: str) -> int:
        return int(self._cluster.status()[name])

    def run(self, steps: Sequence[Step], *, is_paced: bool) -> Run:
        """Plays the steps, checks the results, and adds what went wrong to the report."""
        members, progress = self._cluster.process_ids(), Task(self._cluster.name)
        memory = [(0, 0)]

        def on_tick(started: int) -> None:
            memory.extend(memory_bytes(Path(f"/proc/{member}/status").read_text()) for member in members)
            progress(started, len(steps))

        with self._explained():
            first_term = self._status("raftTerm")
            before, own_seconds = machine.read(members), time.process_time()
            on_tick(0)
            played = self._driver.play(steps, is_paced=is_paced, on_tick=on_tick)
            own_seconds = time.process_time() - own_seconds
            wait_until_quiet(members, QUIET_TIMEOUT_SECONDS)  # the rest of a compaction counts as well
            after = machine.read(members)
            usage = machine.between(before, after._replace(busy=after.busy - own_seconds))
            delays = self._ledger.settle(self._cluster.revision())
            elections = self._status("raftTerm") - first_term
            database_bytes = self._status("dbSize")
        self._faults.add(elections, played.errors, self._ledger.wrong)
        writes = _latencies(played, WRITES)
        run = Run(
            requests=played.succeeded,
            events=len(delays),
            seconds=played.elapsed,
            write_p50_ms=_ms(writes, 0.5),
            write_p99_ms=_ms(writes, 0.99),
            write_max_ms=_ms(writes, 1.0),
            read_p99_ms=_ms(_latencies(played, READS), 0.99),
            watch_p99_ms=_ms(delays, 0.99),
            pod_list_ms=_ms(_latencies(played, [Action.LIST_PODS]), 0.5),
            cpu_seconds=sum(usage.processes.values()),
            resident_bytes=max(resident for resident, _ in memory),
            anonymous_bytes=max(anonymous for _, anonymous in memory),
            database_bytes=database_bytes,
            slowest_writes_ms=_slowest_writes_ms(played, self._size.interval_seconds) if is_paced else [],
            generator_cpu_seconds=own_seconds,
            generator_late_p99_ms=_ms(played.lateness, 0.99),
            other_load=usage.other_load,
        )
        progress.end(
            f"{run.per_second:,.0f} requests/s, p99 of writes {run.write_p99_ms:,.0f} ms, "
            f"{run.cpu_seconds:.1f} s of CPU time, {run.resident_bytes / 1e6:,.0f} MB, "
            f"{played.errors.total()} errors, {elections} elections, {len(self._ledger.wrong)} wrong"
        )
        self._ledger.wrong.clear()
        return run


def _latencies(played: Played, actions: Iterable[Action]) -> list[float]:
    return [latency for action in actions for _, latency in played.latencies[action]]


def _ms(seconds: Iterable[float], fraction: float) -> float:
    return percentile(sorted(seconds), fraction) * 1000


def _slowest_writes_ms(played: Played, seconds: float) -> list[float]:
    slowest = [0.0] * math.ceil(seconds)
    for action in WRITES:
        for at_seconds, latency in played.latencies[action]:
            second = min(int(at_seconds), len(slowest) - 1)
            slowest[second] = max(slowest[second], round(latency * 1000, 2))
    return slowest


def compare(etcd: Path | None, size: Size, rounds: int, report: Report) -> None:
    """Measures miniraft, and etcd if it is given. Adds each round to the report. Raises RunError."""
    with ExitStack() as running:
        directory = running.enter_context(tempfile.TemporaryDirectory(prefix="benchmark-certificate-"))
        print_progress(f"writing {size.nodes:,} nodes, {size.pods:,} pods and {size.events:,} events")
        subjects = {
            system: running.enter_context(closing(Subject(running.enter_context(make()), size, report)))
            for system, make in systems(etcd, make_certificate(Path(directory)), flags=FLAGS).items()
        }

        def in_turn(title: str, steps: Sequence[Step], number: int = 0, *, is_paced: bool) -> dict[str, Run]:
            print_progress(title)
            order = list(subjects)[:: -1 if number % 2 else 1]
            return {system: subjects[system].run(steps, is_paced=is_paced) for system in order}

        schedule = Schedule(size)
        in_turn("warming up", schedule.take(WARM_UP * size.interval_seconds), is_paced=False)
        print_progress("restarting")
        for subject in subjects.values():
            subject.restart()
        for rate, runs in (("Kubernetes's rate", report.paced), ("the highest rate", report.fastest)):
            for number in range(rounds):
                title, steps = f"{rate}, round {number + 1} of {rounds}", schedule.take(size.interval_seconds)
                runs.append(in_turn(title, steps, number, is_paced=runs is report.paced))
        in_turn("comparing all objects with what was written", CHECKS, is_paced=False)
