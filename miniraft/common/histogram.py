"""Histograms: updated where events occur, read when metrics are scraped."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from math import inf
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Sequence


def exponential(start: float, factor: float, count: int) -> tuple[float, ...]:
    """Returns `count` bucket bounds, each `factor` times the previous one."""
    return tuple(start * factor**exponent for exponent in range(count))


class Histogram:
    """Counts observations per bucket and keeps their sum.

    Only one thread may observe. Others may read concurrently and can miss the latest observation.
    """

    __slots__ = ("bounds", "counts", "sum")

    def __init__(self, bounds: Sequence[float]) -> None:
        """Creates an empty histogram. `bounds` are the ascending, inclusive upper bounds of the buckets."""
        self.bounds = bounds
        self.counts = [0] * (len(bounds) + 1)  # the last bucket has no upper bound
        self.sum = 0.0

    def observe(self, value: float) -> None:
        """Records one value."""
        self.counts[bisect_left(self.bounds, value)] += 1
        self.sum += value

    def add(self, other: Histogram) -> None:
        """Adds the observations of another histogram with the same bounds."""
        self.counts = [own + more for own, more in zip(self.counts, other.counts, strict=True)]
        self.sum += other.sum

    @property
    def count(self) -> int:
        """The number of observations."""
        return sum(self.counts)


class BatchedHistogram:
    """A histogram for per-request values: `observe` only appends to a list, which more than halves the cost.

    The owner must call `settle` regularly to count the values and bound the memory. Not thread-safe.
    """

    __slots__ = ("_histogram", "_values", "observe")

    def __init__(self, bounds: Sequence[float]) -> None:
        self._histogram = Histogram(bounds)
        self._values: list[float] = []
        self.observe = self._values.append

    def settle(self) -> Histogram:
        """Sorts the new values into their buckets; returns the histogram of all."""
        histogram, values = self._histogram, self._values
        values.sort()
        histogram.sum += sum(values)
        for bucket, bound in enumerate((*histogram.bounds, inf)):
            if not values:
                break
            count = bisect_right(values, bound)
            histogram.counts[bucket] += count
            del values[:count]
        return histogram
