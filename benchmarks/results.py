"""The results of a run, their JSON format, and statistics of ratios."""

from __future__ import annotations

import json
import math
import statistics
from dataclasses import asdict, dataclass, field
from typing import TYPE_CHECKING, NamedTuple, TypeVar

from benchmarks.measure import Sample

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

MINIRAFT, ETCD = "miniraft", "etcd"
CONFIDENCE = 0.9  # of the interval for a median, if there are enough rounds

T = TypeVar("T")
Round = dict[str, T]  # by system: their values, measured directly after each other


@dataclass
class Results:
    """All measured values, by row and round."""

    about: str = ""  # the compared versions, the machine and the date
    loads: dict[str, list[Round[Sample]]] = field(default_factory=dict)
    costs: dict[str, list[Round[float]]] = field(default_factory=dict)  # in seconds or bytes; lower is better

    @property
    def others(self) -> list[str]:
        """The systems that miniraft was compared with: etcd, an earlier commit, or both in this order."""
        rows: list[Sequence[Iterable[str]]] = [*self.loads.values(), *self.costs.values()]
        systems = {system for rounds in rows for samples in rounds for system in samples} - {MINIRAFT}
        return sorted(systems, key=lambda system: (system != ETCD, system))

    def to_json(self) -> str:
        """Returns all values as JSON."""
        loads = {
            name: [{system: sample._asdict() for system, sample in samples.items()} for samples in rounds]
            for name, rounds in self.loads.items()
        }
        return json.dumps({**asdict(self), "loads": loads}, indent=1, ensure_ascii=False) + "\n"

    @classmethod
    def from_json(cls, text: str) -> Results:
        """Parses the output of `to_json`. Raises ValueError."""
        try:
            found = json.loads(text)
            loads = {
                name: [{system: Sample(**sample) for system, sample in samples.items()} for samples in rounds]
                for name, rounds in found["loads"].items()
            }
            return cls(found["about"], loads, found["costs"])
        except (KeyError, TypeError, AttributeError) as error:
            raise ValueError(f"this is not a file written by --json: {error!r}") from error


class Spread(NamedTuple):
    """A median and its confidence interval."""

    median: float
    low: float
    high: float
    is_confident: bool  # whether there were enough values for CONFIDENCE

    @property
    def is_significant(self) -> bool:
        """Whether the interval of a ratio excludes 1."""
        return self.is_confident and (self.low > 1 or self.high < 1)


def spread(values: Sequence[float]) -> Spread:
    """Returns the median with the narrowest interval that contains the true median with CONFIDENCE.

    This is the sign test, which assumes only that a value is as likely above the true median as below it. All
    n values are on one side with probability 2 / 2^n, all but one with an additional 2n / 2^n, and so on.
    Fewer than five values are not enough; the interval then covers all of them.
    """
    ordered, count = sorted(values), len(values)
    cut, outside = 0, 2 / 2**count
    is_confident = outside <= 1 - CONFIDENCE
    while (outside := outside + 2 * math.comb(count, cut + 1) / 2**count) <= 1 - CONFIDENCE:
        cut += 1
    return Spread(statistics.median(ordered), ordered[cut], ordered[-1 - cut], is_confident)


def ratios(rounds: Iterable[Round[T]], value: Callable[[T], float], other: str = ETCD) -> list[float]:
    """Returns the ratio of miniraft to the other system for each round that has both."""
    pairs = [
        (value(samples[MINIRAFT]), value(samples[other]))
        for samples in rounds
        if MINIRAFT in samples and other in samples
    ]
    return [ours / theirs for ours, theirs in pairs if ours > 0 and theirs > 0]


def speed(sample: Sample) -> float:
    """Requests per second."""
    return sample.per_second


def efficiency(sample: Sample) -> float:
    """Requests per second of CPU time; higher is better."""
    return 1 / sample.cpu_us if sample.cpu_us else 0.0
