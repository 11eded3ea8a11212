"""Runs all systems at the same time, and measures them alternately."""

from __future__ import annotations

from contextlib import ExitStack
from typing import TYPE_CHECKING

from benchmarks.environment import print_progress
from benchmarks.loads import KEY, VALUE, LoadError
from benchmarks.measure import idle_share, measure, wait_until_quiet
from benchmarks.reconnect import CLIENTS, reconnect_seconds
from benchmarks.results import Results
from benchmarks.table import short

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from benchmarks.clusters import Cluster
    from benchmarks.loads import Load

START = "start to first acknowledged write, s"
MEMORY = "largest member's memory, MB"
FAILOVER = "leader killed to next acknowledged write, s"
RECONNECT = f"{CLIENTS:,} TLS clients connect under load, s"
COSTS = (START, MEMORY, RECONNECT, FAILOVER)
IDLE_SECONDS = 3.0


class Comparison:
    """Measures the systems, and appends each completed row of a round to `results`."""

    def __init__(self, make: Mapping[str, Callable[[], Cluster]], seconds: float) -> None:
        """Sets up a comparison with empty results, in which each load runs for `seconds`.

        `make` has a function for each system that creates a cluster.
        """
        self.results = Results()
        self._make = make
        self._seconds = seconds
        self._clusters: dict[str, Cluster] = {}
        self._idle: dict[str, float] = {}  # CPU time of an idle cluster, in seconds per second

    def run(self, loads: Sequence[Load], costs: Sequence[str], rounds: int) -> None:
        """Measures every load and cost `rounds` times, and adds the samples to `results`.

        Each round covers all rows, so that a noisy minute affects only one round of a few rows.
        """
        for number in range(1, rounds + 1):
            print_progress(f"round {number} of {rounds}")
            self._run_round(loads, costs)

    def _run_round(self, loads: Sequence[Load], costs: Sequence[str]) -> None:
        """Starts a new cluster of each system, and measures every load and cost once.

        The clusters are new because two starts of the same code can differ by several percent.
        """
        with ExitStack() as running:
            for system, make in self._make.items():
                self._clusters[system] = cluster = running.enter_context(make())
                print_progress(f"  {system}: started in {cluster.start():.1f} s")
                cluster.put(cluster.leader(), KEY, VALUE)
            for system, cluster in self._clusters.items():
                wait_until_quiet(self._members())
                self._idle[system] = idle_share(cluster.process_ids(), min(IDLE_SECONDS, self._seconds))
            for load in loads:
                self._measure_load(load)
            for name in costs:
                self._measure_cost(name)

    def _members(self) -> list[int]:
        return [process for cluster in self._clusters.values() for process in cluster.process_ids()]

    def _measure_load(self, load: Load) -> None:
        samples = {}
        for system, cluster in self._clusters.items():
            wait_until_quiet(self._members())
            try:
                samples[system] = measure(load, cluster, self._members(), self._idle[system], self._seconds)
                if load.raises_revision:
                    cluster.compact()  # so that every load starts with a store of the same size
            except (LoadError, OSError) as error:
                print_progress(f"  {load.name}: skipped, {system} failed: {error}")
                return
        print_progress(
            f"  {load.name}: {' / '.join(short(sample.per_second) for sample in samples.values())}"
        )
        self.results.loads.setdefault(load.name, []).append(samples)

    def _measure_cost(self, name: str) -> None:
        values = {}
        for system, cluster in self._clusters.items():
            wait_until_quiet(self._members())
            if name == MEMORY:
                values[system] = cluster.resident_memory_bytes() / 1e6
            elif name == FAILOVER:
                values[system] = cluster.failover_seconds()
            elif name == RECONNECT:
                try:
                    values[system] = reconnect_seconds(cluster)
                except (LoadError, OSError) as error:
                    print_progress(f"  {name}: skipped, {system} failed: {error}")
                    return
            else:
                with self._make[system]() as another:
                    values[system] = another.start()
        print_progress(f"  {name}: {' / '.join(map(short, values.values()))}")
        self.results.costs.setdefault(name, []).append(values)
