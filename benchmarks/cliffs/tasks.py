"""A task is a fixed amount of work for one member. This module measures the CPU time that it takes."""

from __future__ import annotations

import resource
import time
from dataclasses import dataclass
from typing import TYPE_CHECKING, NamedTuple

from benchmarks import machine
from benchmarks.cliffs.search import COMMIT_SECONDS
from benchmarks.environment import print_progress
from benchmarks.results import ETCD
from benchmarks.table import short

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from benchmarks.cliffs.keyspace import Folder, Revisions
    from benchmarks.clusters import Cluster
    from benchmarks.results import Round


class Target(NamedTuple):
    """A cluster of one member, and what it was filled with."""

    cluster: Cluster
    folder: Folder
    revisions: Revisions

    @property
    def port(self) -> int:
        """The member's port for gRPC."""
        return self.cluster.ports[0].grpc

    @property
    def is_etcd(self) -> bool:
        """Whether the member is the real etcd."""
        return self.cluster.name == ETCD


@dataclass(frozen=True)
class Task:
    """One row of a table. It can be repeated."""

    name: str
    run: Callable[[Target], object]
    prepare: Callable[[Target], object] | None = None  # runs before each measurement, and is not counted
    writes: bool = False
    counts_caller: bool = False  # the client's or the command's CPU time is added to the member's
    is_in_etcd: bool = True


def measure(tasks: Iterable[Task], targets: Sequence[Target], rounds: int) -> dict[str, list[Round[float]]]:
    """Runs each task on the targets in turn; returns its CPU times in ms, by round and system."""
    costs: dict[str, list[Round[float]]] = {}
    for task in tasks:
        able = [target for target in targets if task.is_in_etcd or not target.is_etcd]
        costs[task.name] = [
            {target.cluster.name: _sample_ms(task, target) for target in able} for _ in range(rounds)
        ]
        print_progress(f"  {task.name}: {' / '.join(map(short, costs[task.name][-1].values()))} ms")
    return costs


def _sample_ms(task: Task, target: Target) -> float:
    def used_seconds() -> float:
        member_seconds = machine.exact_seconds(target.cluster.process_ids())
        return member_seconds + _caller_seconds() if task.counts_caller else member_seconds

    if task.prepare is not None:
        task.prepare(target)
        time.sleep(COMMIT_SECONDS)
    before = used_seconds()
    task.run(target)
    if task.writes:
        time.sleep(COMMIT_SECONDS)
    return (used_seconds() - before) * 1000


def _caller_seconds() -> float:
    """Returns the CPU time of this process, and of the commands that it has run to their end."""
    children = resource.getrusage(resource.RUSAGE_CHILDREN)
    return time.process_time() + children.ru_utime + children.ru_stime
