"""Draws the ratios as SVG, and below them the slowest write of each second."""

from __future__ import annotations

import math
import textwrap
from html import escape
from typing import TYPE_CHECKING

from benchmarks.kubernetes.schedule import COMPACTION_AT, POD_LIST_AT
from benchmarks.plot import MARGIN, STYLE, WIDTH
from benchmarks.results import ETCD, MINIRAFT, spread
from benchmarks.table import pair_cell

if TYPE_CHECKING:
    from collections.abc import Iterator

    from benchmarks.kubernetes.report import Metric, Report

VALUES, LEFT, RIGHT = 290, 312, 540  # the right edge of the values, and the ends of the scale
ROW, GAP = 17, 8
CHART_LEFT, CHART_HEIGHT = 66, 130
LINE_CHARACTERS = 88

LINES = """
.group { font-weight: 600 }
.miniraft, .etcd { fill: none; stroke-width: 1.5; stroke-linejoin: round }
.miniraft { stroke: #1a9988 }
.etcd { stroke: #8c6bb1 }
.mark { stroke: #8c959f; stroke-dasharray: 3 3 }
"""


def plot(report: Report) -> str:
    """Returns the SVG. Raises ValueError if no round ran on both systems."""
    metrics = [metric for metric in report.metrics() if metric.ratios()]
    if not metrics:
        raise ValueError("there is nothing to draw: no round ran on both systems")
    body = [_text(MARGIN, 28, f"{MINIRAFT} compared with {ETCD} under Kubernetes's load", "title")]
    top = 32
    for line in textwrap.wrap(report.load, LINE_CHARACTERS):
        top += 16
        body.append(_text(MARGIN, top, line, "quiet"))
    top += 34
    body += _ratios(metrics, top)
    top += len(metrics) * ROW + len({metric.group for metric in metrics}) * (ROW + GAP) + 44
    body.append(_text(MARGIN, top, ";  ".join(f"{name}: {pair}" for name, pair in report.totals().items())))
    body += _timeline(report, top + 32)
    height = top + CHART_HEIGHT + 92
    return "\n".join(
        [
            f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {height}" role="img">',
            f"<title>{escape(report.about)}</title>",
            f"<style>{STYLE}{LINES}</style>",
            '<rect class="page" width="100%" height="100%" rx="6"/>',
            *body,
            "</svg>\n",
        ]
    )


def _text(x: float, y: float, text: str, style: str = "", anchor: str = "start") -> str:
    return (
        f'<text class="{style}" x="{x:g}" y="{y:g}" text-anchor="{anchor}">{escape(text, quote=False)}</text>'
    )


def _ratios(metrics: list[Metric], top: int) -> Iterator[str]:
    spreads = [spread(metric.ratios()) for metric in metrics]
    first = math.floor(math.log2(min(0.5, *(spread.low for spread in spreads))))
    last = math.ceil(math.log2(max(2.0, *(spread.high for spread in spreads))))

    def x(ratio: float) -> float:
        return round(LEFT + (math.log2(ratio) - first) / (last - first) * (RIGHT - LEFT), 1)

    bottom = top + len(metrics) * ROW + len({metric.group for metric in metrics}) * (ROW + GAP) + GAP
    yield _text(VALUES, top - 6, f"{MINIRAFT} / {ETCD}", "quiet", "end")
    yield _text(x(1) - 6, top - 6, "← worse", anchor="end")
    yield _text(x(1) + 6, top - 6, "better →")
    yield _text(WIDTH - MARGIN, top - 6, "ratio", "quiet", "end")
    for power in range(first, last + 1):
        yield f'<path class="{"grid" if power else "one"}" d="M{x(2.0**power)} {top}V{bottom}"/>'
        if power % math.ceil((last - first) / 7) == 0:
            label = f"{2**power}" if power >= 0 else f"1/{2**-power}"
            yield _text(x(2.0**power), bottom + 15, label, "quiet", "middle")
    group = ""
    for metric, ratio in zip(metrics, spreads, strict=True):
        if metric.group != group:
            group = metric.group
            yield _text(MARGIN, top + GAP + 13, group, "group")
            top += ROW + GAP
        middle, side = top + ROW / 2, "more" if ratio.median > 1 else "less"
        yield _text(MARGIN, top + 13, metric.name)
        yield _text(VALUES, top + 13, pair_cell(metric.rounds, metric.value), "quiet", "end")
        yield f'<path class="{side}" d="M{x(1)} {middle - 5}H{x(ratio.median)}v10H{x(1)}z"/>'
        yield f'<path class="range" d="M{x(ratio.low)} {middle}H{x(ratio.high)}"/>'
        yield _text(WIDTH - MARGIN, top + 13, f"{ratio.median:.2f}", anchor="end")
        top += ROW


def _timeline(report: Report, top: int) -> Iterator[str]:
    """Draws each second's slowest write of all rounds, on a logarithmic scale."""
    lines = {
        system: [
            max(second)
            for second in zip(*(runs[system].slowest_writes_ms for runs in report.paced), strict=True)
        ]
        for system in (ETCD, MINIRAFT)
    }
    seconds, right = len(lines[ETCD]), WIDTH - MARGIN
    decades = math.ceil(math.log10(max(1000, *lines[ETCD], *lines[MINIRAFT])))
    yield _text(MARGIN, top, "slowest write of each second, over all rounds", "group")
    for system, left in ((MINIRAFT, right - 140), (ETCD, right - 52)):
        yield f'<path class="{system}" d="M{left} {top - 4}h18"/>'
        yield _text(left + 23, top, system)
    top += 28
    bottom = top + CHART_HEIGHT

    def x(share: float) -> float:
        return round(CHART_LEFT + share * (right - CHART_LEFT), 1)

    def y(milliseconds: float) -> float:
        return round(bottom - math.log10(max(1.0, milliseconds)) / decades * CHART_HEIGHT, 1)

    for power in range(decades + 1):
        label = f"{10**power} ms" if power < 3 else f"{10 ** (power - 3)} s"
        yield f'<path class="grid" d="M{CHART_LEFT} {y(10**power)}H{right}"/>'
        yield _text(CHART_LEFT - 6, y(10**power) + 4, label, "quiet", "end")
    for share, label in ((COMPACTION_AT, "compaction"), (POD_LIST_AT, "list of pods")):
        yield f'<path class="mark" d="M{x(share)} {top - 16}V{bottom}"/>'
        yield _text(x(share) + 5, top - 6, label, "quiet")
    for share, anchor in ((0, "start"), (0.5, "middle"), (1, "end")):
        yield _text(x(share), bottom + 16, f"{share * seconds:g} s", "quiet", anchor)
    for system, values in lines.items():
        points = " ".join(f"{x((at + 0.5) / seconds)},{y(value)}" for at, value in enumerate(values) if value)
        yield f'<polyline class="{system}" points="{points}"/>'
