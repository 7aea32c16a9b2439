"""Draws ratios as an SVG chart: one bar for each, on a logarithmic axis."""

from __future__ import annotations

import math
from collections.abc import Sequence
from html import escape
from typing import NamedTuple

_WIDTH = 760
_LEFT = 270
_RIGHT = 730
_TOP = 56
_LINE = 20
_TICKS = (0.1, 0.2, 0.5, 1, 2, 5, 10, 20, 50, 100)
_BLUE = "#1f6feb"
_ORANGE = "#c2410c"


class Bar(NamedTuple):
    """One line of the chart. `advantage` is above 1 where Moldau is better."""

    label: str
    advantage: float
    is_missed: bool


def chart(bars: Sequence[Bar]) -> str:
    """Return the text of the SVG file. Bars that exceed the axis stop at its ends."""
    bottom = _TOP + _LINE * len(bars)
    lines = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {_WIDTH} {bottom + 8}" font-family="sans-serif"'
        ' font-size="12" fill="#111827">',
        '<rect width="100%" height="100%" fill="#fff"/>',
        _stroke(start=14, end=26, y=18, color=_BLUE) + _text(30, 22, "target met", "start"),
        _stroke(start=114, end=126, y=18, color=_ORANGE) + _text(130, 22, "target missed", "start"),
        _text(_x(1) - 8, 22, "← the peer is better", "end") + _text(_x(1) + 8, 22, "Moldau is better →", "start"),
    ]
    for tick in _TICKS:
        lines.append(f'<path d="M{_x(tick):.0f} {_TOP}V{bottom}" stroke="{"#111827" if tick == 1 else "#e5e7eb"}"/>')
        lines.append(_text(_x(tick), _TOP - 8, f"{tick}x", "middle"))
    for number, bar in enumerate(bars):
        y = _TOP + _LINE * (number + 0.5)
        end = _x(bar.advantage)
        lines.append(
            _text(_LEFT - 12, y + 4, bar.label, "end")
            + _stroke(_x(1), end, y, _ORANGE if bar.is_missed else _BLUE)
            + _text(max(end, _x(1)) + 5, y + 4, f"{bar.advantage:.3g}", "start")
        )
    return "\n".join([*lines, "</svg>", ""])


def _x(advantage: float) -> float:
    lowest, highest = _TICKS[0], _TICKS[-1]
    return _LEFT + (_RIGHT - _LEFT) * math.log(min(max(advantage, lowest), highest) / lowest, highest / lowest)


def _text(x: float, y: float, text: str, anchor: str) -> str:
    return f'<text x="{x:.0f}" y="{y:.0f}" text-anchor="{anchor}">{escape(text)}</text>'


def _stroke(start: float, end: float, y: float, color: str) -> str:
    return f'<line x1="{start:.0f}" x2="{end:.0f}" y1="{y:.0f}" y2="{y:.0f}" stroke="{color}" stroke-width="12"/>'
