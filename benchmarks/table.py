"""Formats the results as Markdown, with notes on their reliability."""

from __future__ import annotations

import statistics
from functools import partial
from typing import TYPE_CHECKING

from benchmarks.loads import Generated, all_loads
from benchmarks.results import CONFIDENCE, ETCD, MINIRAFT, efficiency, ratios, speed, spread

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Sequence

    from benchmarks.measure import Sample
    from benchmarks.results import Results, Round, T

MAX_OTHER_LOAD = 0.1  # share of the machine; above it, requests per second are not reliable
CLIENT_BOUND = 0.9  # share of a CPU; above it, the load generator may be the bottleneck


def markdown(results: Results) -> str:
    """Returns all tables, with notes."""
    parts, others = [[results.about]], results.others or [ETCD]
    for other in others:
        title = [f"Compared with {other}:"] if len(others) > 1 else []
        parts += [title, _loads(results, other), _costs(results, other)]
    parts.append(list(_notes(results, others)))
    return "\n\n".join("\n".join(lines) for lines in parts if any(lines)) + "\n"


def _loads(results: Results, other: str) -> list[str]:
    if not results.loads:
        return []
    heads = ["load", "requests/s", "ratio", "CPU µs", "ratio", "p50 ms", "p99 ms", "errors"]
    pair = partial(pair_cell, other=other)
    rows = [
        [
            name,
            pair(rounds, speed),
            ratio_cell(ratios(rounds, speed, other)),
            pair(rounds, lambda sample: sample.cpu_us),
            ratio_cell(ratios(rounds, efficiency, other)),
            pair(rounds, lambda sample: sample.p50_ms),
            pair(rounds, lambda sample: sample.p99_ms),
            pair(rounds, lambda sample: sample.errors, sum),
        ]
        for name, rounds in results.loads.items()
    ]
    return table_lines(heads, rows)


def _costs(results: Results, other: str) -> list[str]:
    rows = [
        [
            name,
            pair_cell(rounds, float, other=other),
            ratio_cell([1 / ratio for ratio in ratios(rounds, float, other)]),
        ]
        for name, rounds in results.costs.items()
    ]
    return table_lines(["", f"{MINIRAFT} / {other}", "ratio"], rows) if rows else []


def table_lines(heads: list[str], rows: Iterable[list[str]]) -> list[str]:
    """Returns the lines of a Markdown table."""
    return [f"| {' | '.join(cells)} |" for cells in (heads, ["---"] * len(heads), *rows)]


def pair_cell(
    rounds: Iterable[Round[T]],
    value: Callable[[T], float],
    summary: Callable[[Iterable[float]], float] = statistics.median,
    other: str = ETCD,
) -> str:
    """Returns a table cell "miniraft / other" with each system's `summary` of `value` over the rounds."""
    values = (
        [value(samples[system]) for samples in rounds if system in samples] for system in (MINIRAFT, other)
    )
    return " / ".join(short(summary(some)) for some in values if some)


def short(value: float) -> str:
    """Formats a number with about three digits, without an exponent."""
    return f"{value:,.0f}" if value >= 100 else f"{value:.3g}"


def ratio_cell(values: Sequence[float]) -> str:
    """Returns the median of the rounds' ratios, with its range."""
    if len(values) < 2:
        return "".join(f"{value:.2f}" for value in values)
    found = spread(values)
    median = f"**{found.median:.2f}**" if found.is_significant else f"{found.median:.2f}"
    return f"{median} ({found.low:.2f}–{found.high:.2f})"


def _notes(results: Results, others: Sequence[str]) -> Iterator[str]:
    rounds = max([*map(len, results.loads.values()), *map(len, results.costs.values())], default=0)
    yield f"- Pairs are {MINIRAFT} / {' or '.join(others)}. A ratio above 1 means that {MINIRAFT} is better."
    if rounds > 1:
        yield (
            "- Values are medians. Ratios are calculated within each round, and shown with their "
            f"{CONFIDENCE:.0%} confidence interval, which requires five rounds. Bold ratios are significant."
        )
    else:
        yield "- One round gives only a rough idea."
    samples = {
        name: [sample for samples in rounds for sample in samples.values()]
        for name, rounds in results.loads.items()
    }
    other_load = [sample.other_load for some in samples.values() for sample in some]
    if not other_load:
        return
    usual = statistics.median(other_load)
    yield (
        f"- Other programs took {usual:.0%} of the machine (median; maximum {max(other_load):.0%})."
        + (" That is a lot: trust CPU time, not requests per second." if usual > MAX_OTHER_LOAD else "")
    )
    if bound := [
        name for name, some in samples.items() if any(sample.client_busy > CLIENT_BOUND for sample in some)
    ]:
        yield f"- The load generator was the bottleneck, not the servers: {'; '.join(bound)}."
    limits = [
        f"{load.name}: {short(statistics.median(map(_client_limit, samples[load.name])))}"
        for load in all_loads()
        if isinstance(load, Generated) and samples.get(load.name)
    ]
    if limits:
        yield f"- Limits of our load generators, in requests per second: {'; '.join(limits)}."


def _client_limit(sample: Sample) -> float:
    """Estimates the rate of the load generator with a CPU of its own and an infinitely fast server."""
    return sample.per_second / sample.client_busy if sample.client_busy else 0.0
