"""Draws the ratios as SVG, with one row per load, on a logarithmic scale, where etcd is 1.

The image is 600 pixels wide and has its own background, so that it is readable on any page.
"""

from __future__ import annotations

import math
from html import escape
from typing import TYPE_CHECKING, NamedTuple

from benchmarks.results import ETCD, MINIRAFT, efficiency, ratios, speed, spread

if TYPE_CHECKING:
    from collections.abc import Iterator

    from benchmarks.results import Results, Spread

WIDTH, MARGIN = 600, 16
LEFT, RIGHT = 222, 540  # of the scale; names are on its left, numbers on its right
TOP = 92
ROW, GAP = 17, 7  # heights of a row, and of the space between groups

STYLE = """
text { font: 12px system-ui, "Segoe UI", Roboto, "Helvetica Neue", Arial, sans-serif; fill: #1f2328 }
.title { font-size: 15px; font-weight: 600 }
.quiet { fill: #59636e }
.page { fill: #ffffff }
.grid { stroke: #d1d9e0 }
.one { stroke: #1f2328; stroke-width: 1.5 }
.more { fill: #1a9988 }
.less { fill: #e08b3e }
.range { stroke: #1f2328; stroke-opacity: .55 }
.efficiency { fill: #ffffff; stroke: #1f2328; stroke-width: 1.5 }
@media (prefers-color-scheme: dark) {
  text { fill: #f0f6fc }
  .quiet { fill: #9198a1 }
  .page { fill: #0d1117 }
  .grid { stroke: #2f353d }
  .one { stroke: #f0f6fc }
  .more { fill: #2bb5a2 }
  .less { fill: #d9822b }
  .range { stroke: #f0f6fc }
  .efficiency { fill: #0d1117; stroke: #f0f6fc }
}
"""


def plot(results: Results) -> str:
    """Draws the ratios to the first of `results.others`. Raises ValueError if no load ran on both."""
    other = next(iter(results.others), ETCD)
    rows = [
        Row(name, spread(speeds), spread(ratios(rounds, efficiency, other) or speeds))
        for name, rounds in results.loads.items()
        if (speeds := ratios(rounds, speed, other))
    ]
    if not rows:
        raise ValueError("there is nothing to draw: no load ran on both systems")
    scale = Scale(
        min(0.5, *(min(row.speed.low, row.efficiency.median) for row in rows)),
        max(2.0, *(max(row.speed.high, row.efficiency.median) for row in rows)),
    )
    body, bottom = [], TOP
    for above, row in zip([None, *rows], rows, strict=False):
        if above is None or above.group != row.group:
            bottom += GAP * (above is None or bool(above.size or row.size))
            body.append(f'<text x="{MARGIN}" y="{bottom + 13}">{escape(row.group)}</text>')
        body += _draw(row, bottom, scale)
        bottom += ROW
    bottom += GAP
    return "\n".join(
        [
            f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {bottom + 28}" role="img">',
            f"<title>{escape(results.about)}</title>",
            f"<style>{STYLE}</style>",
            '<rect class="page" width="100%" height="100%" rx="6"/>',
            *_head(scale, other),
            *_grid(scale, bottom),
            *body,
            "</svg>\n",
        ]
    )


class Row(NamedTuple):
    """One load."""

    name: str
    speed: Spread
    efficiency: Spread

    @property
    def group(self) -> str:
        """The kind of request."""
        return self.name.partition(", ")[0]

    @property
    def size(self) -> str:
        """The number of clients and other details."""
        return self.name[len(self.group) + 2 :]


class Scale:
    """Maps ratios logarithmically to the range from LEFT to RIGHT."""

    def __init__(self, low: float, high: float) -> None:
        self.first, self.last = math.floor(math.log2(low)), math.ceil(math.log2(high))

    def __call__(self, ratio: float) -> float:
        """Returns the x coordinate of a ratio."""
        return round(LEFT + (math.log2(ratio) - self.first) / (self.last - self.first) * (RIGHT - LEFT), 1)


def _draw(row: Row, top: float, scale: Scale) -> Iterator[str]:
    middle, parity, end = top + ROW / 2, scale(1), scale(row.speed.median)
    side = "more" if end > parity else "less"
    yield f'<text class="quiet" x="{LEFT - 12}" y="{top + 13}" text-anchor="end">{escape(row.size)}</text>'
    yield f'<path class="{side}" d="M{parity} {middle - 5}H{end}v10H{parity}z"/>'
    yield f'<path class="range" d="M{scale(row.speed.low)} {middle}H{scale(row.speed.high)}"/>'
    yield f'<circle class="efficiency" cx="{scale(row.efficiency.median)}" cy="{middle}" r="3.5"/>'
    yield f'<text x="{WIDTH - MARGIN}" y="{top + 13}" text-anchor="end">{row.speed.median:.2f}</text>'


def _head(scale: Scale, other: str) -> Iterator[str]:
    yield f'<text class="title" x="{MARGIN}" y="28">{MINIRAFT} compared with {escape(other)}</text>'
    for x, side in ((MARGIN, "less"), (MARGIN + 11, "more")):
        yield f'<path class="{side}" d="M{x} 42h11v10h-11z"/>'
    yield f'<text class="quiet" x="{MARGIN + 28}" y="51">requests per second, and their range</text>'
    yield f'<path class="range" d="M{MARGIN} 47h22"/>'
    yield '<circle class="efficiency" cx="290" cy="47" r="3.5"/>'
    yield '<text class="quiet" x="300" y="51">requests per second of CPU time</text>'
    middle = f'x="{scale(1)}" y="{TOP - 6}"'
    yield f'<text {middle} text-anchor="middle">← slower &#160; {escape(other)} = 1 &#160; faster →</text>'


def _grid(scale: Scale, bottom: float) -> Iterator[str]:
    for power in range(scale.first, scale.last + 1):
        x = scale(2.0**power)
        yield f'<path class="{"grid" if power else "one"}" d="M{x} {TOP}V{bottom}"/>'
        text = f"{2**power}" if power >= 0 else f"1/{2**-power}"
        yield f'<text class="quiet" x="{x}" y="{bottom + 16}" text-anchor="middle">{text}</text>'
