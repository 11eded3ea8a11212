"""The results, as JSON and as Markdown."""

from __future__ import annotations

import json
import statistics
from collections import defaultdict
from dataclasses import asdict, dataclass, field
from typing import TYPE_CHECKING, NamedTuple

from benchmarks.results import ETCD, MINIRAFT, ratios
from benchmarks.table import MAX_OTHER_LOAD, pair_cell, ratio_cell, short, table_lines

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping

    from benchmarks.results import Round

PACED, FASTEST = "at Kubernetes's rate", "at the highest rate"
SHOWN_WRONG = 5


@dataclass(frozen=True)
class Run:
    """One compaction interval of the schedule on one system."""

    requests: int  # that succeeded
    events: int  # that the watchers received, and that matched the writes
    seconds: float
    write_p50_ms: float
    write_p99_ms: float
    write_max_ms: float
    read_p99_ms: float
    watch_p99_ms: float
    pod_list_ms: float
    cpu_seconds: float  # of all members
    resident_bytes: int  # the peak of the largest member
    anonymous_bytes: int  # the same without mapped files
    database_bytes: int  # the leader's, at the end
    slowest_writes_ms: list[float]  # of each second
    generator_cpu_seconds: float
    generator_late_p99_ms: float
    other_load: float  # share of the machine used by other programs and the host, 0 to 1

    @property
    def per_second(self) -> float:
        return self.requests / self.seconds

    @property
    def cpu_us(self) -> float:
        """CPU time for each request."""
        return self.cpu_seconds * 1e6 / max(1, self.requests)


@dataclass
class Faults:
    """What went wrong in one system, in all its runs."""

    elections: int = 0  # by how much the term has risen
    errors: dict[str, int] = field(default_factory=dict)  # by kind
    wrong: list[str] = field(default_factory=list)

    def add(self, elections: int, errors: Mapping[str, int], wrong: list[str]) -> None:
        """Adds the faults of one run."""
        self.elections += elections
        self.errors |= {kind: self.errors.get(kind, 0) + count for kind, count in errors.items()}
        self.wrong += wrong


class Metric(NamedTuple):
    """One row of the table and the plot."""

    group: str
    name: str
    rounds: list[Round[Run]]
    value: Callable[[Run], float]
    is_cost: bool = True

    def ratios(self) -> list[float]:
        """Returns each round's ratio. Above 1, miniraft is better."""
        return [1 / ratio if self.is_cost else ratio for ratio in ratios(self.rounds, self.value)]


@dataclass
class Report:
    """All measured values."""

    about: str = ""
    load: str = ""  # the size of the cluster and the compaction interval
    paced: list[Round[Run]] = field(default_factory=list)
    fastest: list[Round[Run]] = field(default_factory=list)
    faults: dict[str, Faults] = field(default_factory=lambda: defaultdict(Faults))  # by system

    def to_json(self) -> str:
        """Returns all values as JSON."""
        return json.dumps(vars(self), default=asdict, indent=1) + "\n"

    @classmethod
    def from_json(cls, text: str) -> Report:
        """Parses the output of `to_json`. Raises ValueError."""
        try:
            found = json.loads(text)
            paced, fastest = (
                [{system: Run(**run) for system, run in runs.items()} for runs in found[name]]
                for name in ("paced", "fastest")
            )
            faults = {system: Faults(**faults) for system, faults in found["faults"].items()}
            return cls(found["about"], found["load"], paced, fastest, faults)
        except (KeyError, TypeError, AttributeError, ValueError) as error:
            raise ValueError(f"this is not a file written by this command's --json: {error!r}") from error

    def metrics(self) -> list[Metric]:
        """Returns the rows that have been measured."""
        paced, fastest = self.paced, self.fastest
        metrics = [
            Metric(PACED, "writes, p50 ms", paced, lambda run: run.write_p50_ms),
            Metric(PACED, "writes, p99 ms", paced, lambda run: run.write_p99_ms),
            Metric(PACED, "slowest write, ms", paced, lambda run: run.write_max_ms),
            Metric(PACED, "gets, p99 ms", paced, lambda run: run.read_p99_ms),
            Metric(PACED, "watch delay, p99 ms", paced, lambda run: run.watch_p99_ms),
            Metric(PACED, "list of pods, ms", paced, lambda run: run.pod_list_ms),
            Metric(PACED, "CPU µs per request", paced, lambda run: run.cpu_us),
            Metric(PACED, "resident memory, MB", paced, lambda run: run.resident_bytes / 1e6),
            Metric(PACED, "without mapped files, MB", paced, lambda run: run.anonymous_bytes / 1e6),
            Metric(PACED, "database size, MB", paced, lambda run: run.database_bytes / 1e6),
            Metric(FASTEST, "requests/s", fastest, lambda run: run.per_second, is_cost=False),
            Metric(FASTEST, "writes, p99 ms", fastest, lambda run: run.write_p99_ms),
            Metric(FASTEST, "CPU µs per request", fastest, lambda run: run.cpu_us),
            Metric(FASTEST, "resident memory, MB", fastest, lambda run: run.resident_bytes / 1e6),
        ]
        return [metric for metric in metrics if metric.rounds]

    def totals(self) -> dict[str, str]:
        """Returns the numbers of elections, errors and wrong results, each as a cell "miniraft / etcd"."""
        counts: dict[str, Callable[[Faults], int]] = {
            "elections": lambda faults: faults.elections,
            "errors": lambda faults: sum(faults.errors.values()),
            "wrong results": lambda faults: len(faults.wrong),
        }
        return {name: pair_cell([self.faults], count) for name, count in counts.items()}


def markdown(report: Report) -> str:
    """Returns the table, with notes."""
    rows = [
        [metric.group, metric.name, pair_cell(metric.rounds, metric.value), ratio_cell(metric.ratios())]
        for metric in report.metrics()
    ]
    rows += [["in all", name, pair, ""] for name, pair in report.totals().items()]
    table = table_lines(["", "", " / ".join(report.faults), "ratio"], rows)
    return "\n".join([report.about, "", report.load, "", *table, "", *_notes(report)]) + "\n"


def _notes(report: Report) -> Iterator[str]:
    if {MINIRAFT, ETCD} <= set(report.faults):
        yield f"- A ratio above 1 means that {MINIRAFT} is better."
    if len(report.paced) > 1:
        yield "- Values are medians. Ratios are calculated within each round, and shown with their range."
    for group, rounds in ((PACED, report.paced), (FASTEST, report.fastest)):
        if not rounds:
            continue
        busy = pair_cell(rounds, lambda run: 100 * run.generator_cpu_seconds / run.seconds)
        others = statistics.median(run.other_load for runs in rounds for run in runs.values())
        yield (
            f"- {group[0].upper()}{group[1:]}, the generator took {busy} % of a CPU, and other "
            f"programs {others:.0%} of the machine."
            + (" That is a lot: trust CPU time, not latencies and rates." if others > MAX_OTHER_LOAD else "")
        )
    if report.paced:
        rate = short(statistics.median(run.per_second for runs in report.paced for run in runs.values()))
        late = pair_cell(report.paced, lambda run: run.generator_late_p99_ms)
        yield f"- Kubernetes's rate was {rate} requests/s."
        yield f"- Latencies include the generator's own delay in sending, whose p99 was {late} ms."
    for system, faults in report.faults.items():
        yield from (f"- Errors of {system}: {count:,} × {kind}." for kind, count in faults.errors.items())
        yield from (f"- Wrong result of {system}: {what}." for what in faults.wrong[:SHOWN_WRONG])
