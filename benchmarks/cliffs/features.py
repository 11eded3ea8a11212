"""Times every feature through every interface, with a small keyspace and with one ten times as large."""

from __future__ import annotations

import random
import statistics
from typing import TYPE_CHECKING, NamedTuple

from benchmarks.cliffs.api_features import api_tasks
from benchmarks.cliffs.client_features import client_tasks
from benchmarks.cliffs.command_features import command_tasks
from benchmarks.cliffs.keyspace import Folder
from benchmarks.cliffs.search import fill
from benchmarks.cliffs.tasks import Target, measure
from benchmarks.environment import print_progress, started
from benchmarks.results import ETCD, MINIRAFT
from benchmarks.table import short, table_lines

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping, Sequence

    from benchmarks.cliffs.tasks import Task
    from benchmarks.clusters import Cluster

GROWTH = 10  # of the input, from the small to the large keyspace
_VALUE_BYTES = 100, 3000


class Timing(NamedTuple):
    """The median CPU times of a task in ms, by system."""

    name: str
    small: dict[str, float]
    large: dict[str, float]

    @property
    def ratios(self) -> tuple[float, float]:
        """The times of etcd divided by miniraft's, with the small and with the large input."""
        return self.ratios_to(ETCD)

    def ratios_to(self, system: str) -> tuple[float, float]:
        """Returns another system's times divided by miniraft's, with the small and with the large input."""
        return self.small[system] / self.small[MINIRAFT], self.large[system] / self.large[MINIRAFT]

    @property
    def growth(self) -> float:
        """How many times as long miniraft takes for the large input as for the small one."""
        return self.large[MINIRAFT] / self.small[MINIRAFT]


def all_tasks() -> list[Task]:
    """Returns the tasks in the order in which they run.

    Those that write come last, so that the others see only the folder. A compaction ends its history.
    """
    return sorted([*command_tasks(), *client_tasks(), *api_tasks()], key=lambda task: task.writes)


def value_bytes_of(seed: int) -> int:
    """Returns the size of the values for a seed."""
    return random.Random(seed).randint(*_VALUE_BYTES)


def time_features(
    make: Mapping[str, Callable[[], Cluster]], tasks: Sequence[Task], keys: int, seed: int, rounds: int
) -> list[Timing]:
    """Measures the tasks with `keys` keys, and with a tenth of them. Raises LoadError."""
    medians = []
    for count in keys // GROWTH, keys:
        folder = Folder(count, value_bytes_of(seed), may_have_lease=False)
        print_progress(f"{count:,} keys of {folder.value_bytes:,} bytes")
        with started(make) as clusters:
            targets = [Target(cluster, folder, fill(cluster, [folder], seed)) for cluster in clusters]
            costs = measure(tasks, targets, rounds)
        medians.append({name: _medians(samples) for name, samples in costs.items()})
    small, large = medians
    return [Timing(name, small[name], large[name]) for name in small]


def _medians(rounds: Sequence[Mapping[str, float]]) -> dict[str, float]:
    return {system: statistics.median(sample[system] for sample in rounds) for system in rounds[0]}


def report(timings: Sequence[Timing]) -> str:
    """Returns Markdown tables, each with the worst row first: beside etcd, and what only miniraft has.

    If an earlier commit was measured too, a third table compares with that.
    """
    compared = sorted((row for row in timings if ETCD in row.large), key=lambda row: row.ratios[1])
    alone = sorted((row for row in timings if ETCD not in row.large), key=lambda row: -row.growth)
    beside_etcd = table_lines(
        ["task", "etcd / miniraft, small", "large", "miniraft, large, ms", "etcd, large, ms", "growth"],
        (
            [row.name, *_cells([*row.ratios, row.large[MINIRAFT], row.large[ETCD], row.growth])]
            for row in compared
        ),
    )
    by_growth = table_lines(
        ["task", "small, ms", "large, ms", "growth"],
        ([row.name, *_cells([row.small[MINIRAFT], row.large[MINIRAFT], row.growth])] for row in alone),
    )
    note = f"A growth above {GROWTH} means that miniraft's time grows faster than the input."
    tables = ["\n".join(lines) for lines, rows in ((beside_etcd, compared), (by_growth, alone)) if rows]
    commits = {system for row in timings for system in row.large} - {MINIRAFT, ETCD}
    return "\n\n".join([*tables, note, *(_beside_commit(timings, commit) for commit in commits)])


def _beside_commit(timings: Sequence[Timing], commit: str) -> str:
    rows = [row for row in timings if commit in row.large]
    rows.sort(key=lambda row: row.ratios_to(commit)[1])
    lines = table_lines(
        ["task", f"{commit} / miniraft, small", "large", "miniraft, large, ms", f"{commit}, large, ms"],
        (
            [row.name, *_cells([*row.ratios_to(commit), row.large[MINIRAFT], row.large[commit]])]
            for row in rows
        ),
    )
    return "\n".join(lines)


def _cells(numbers: Iterable[float]) -> list[str]:
    return [*map(short, numbers)]
