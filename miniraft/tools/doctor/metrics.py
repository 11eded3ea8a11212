"""Reads the few metrics that the checks need from Prometheus's text format."""

from __future__ import annotations

import math
import re
from contextlib import suppress
from typing import NamedTuple

_SAMPLE = re.compile(r"^((?:etcd|miniraft|process|grpc_server_msg)_\w+)(?:\{(.*)\})? (\S+)", re.MULTILINE)
_LABEL = re.compile(r'\b(\w+)="([^"]*)"')  # those that we read are ids, versions and numbers: no escapes


class Timings(NamedTuple):
    """How many operations were timed, and how many of them took longer than some limit."""

    total: int = 0
    slow: int = 0

    def since(self, earlier: Timings) -> Timings:
        """Returns the operations since an earlier reading; none if the member has restarted in between."""
        found = Timings(self.total - earlier.total, self.slow - earlier.slow)
        return found if 0 <= found.slow <= found.total else Timings()

    @property
    def are_mostly_slow(self) -> bool:
        """Whether the median is above the limit."""
        return 2 * self.slow > self.total


class Metrics:
    """One reading of a member's /metrics. False if it has none."""

    def __init__(self, text: str = "") -> None:
        self._samples: dict[str, list[tuple[dict[str, str], float]]] = {}
        for name, labels, value in _SAMPLE.findall(text):
            with suppress(ValueError):
                if math.isfinite(float(value)):
                    self._samples.setdefault(name, []).append((dict(_LABEL.findall(labels)), float(value)))

    def __bool__(self) -> bool:
        return bool(self._samples)

    def value(self, name: str, **labels: str) -> float | None:
        """Returns the value of the metric's first sample with these labels; None if there is none."""
        samples = self._samples.get(name, ())
        return next((value for own, value in samples if labels.items() <= own.items()), None)

    def label(self, name: str, label: str) -> str:
        """Returns the value of `label` in a metric's first non-zero sample, such as a version; or ""."""
        return next((own.get(label, "") for own, value in self._samples.get(name, ()) if value), "")

    def values_by(self, name: str, label: str, **labels: str) -> dict[str, float]:
        """Returns the values of a metric's samples that have `labels`, by their value of `label`."""
        samples = self._samples.get(name, ())
        return {own.get(label, ""): value for own, value in samples if labels.items() <= own.items()}

    def timings(self, name: str, limit_seconds: float, **labels: str) -> Timings:
        """Returns a histogram's total count, and the count above a limit.

        The limit must be a bucket's bound.
        """
        total = self.value(f"{name}_count", **labels)
        quick = self.value(f"{name}_bucket", le=str(limit_seconds), **labels)
        return Timings() if total is None or quick is None else Timings(int(total), int(total - quick))
