"""Draws ratios as an SVG chart: a lane for each peer, and a mark for each figure on a logarithmic axis."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from html import escape
from typing import NamedTuple

_WIDTH, _LEFT, _RIGHT, _TOP = 760, 270, 740, 56
_LINE, _MARKS_PER_LINE = 22, 35
_TICKS = (0.1, 0.2, 0.5, 1, 2, 5, 10, 20, 50, 100)
_BLUE, _ORANGE = "#1f6feb", "#c2410c"


class Mark(NamedTuple):
    """`advantage` is above 1 where Moldau is better."""

    label: str
    advantage: float
    is_missed: bool


def chart(lanes: Mapping[str, Sequence[Mark]]) -> str:
    """The text of the SVG file. Marks beyond the axis are drawn at its ends."""
    bands, marks, top = [], [], _TOP
    for number, (title, lane) in enumerate(lanes.items()):
        height = _LINE * (1 + len(lane) // _MARKS_PER_LINE)
        if number % 2 == 0:
            bands.append(f'<rect y="{top}" width="{_WIDTH}" height="{height}" fill="#f3f4f6"/>')
        bands.append(_text(_LEFT - 12, top + height / 2 + 4, title, "end"))
        for at, mark in enumerate(lane):
            y = top + 4 + (height - 8) * (at + 0.5) / len(lane)
            marks.append(_mark(_x(mark.advantage), y, f"{mark.label}: {mark.advantage:.2f}", is_missed=mark.is_missed))
        top += height
    axis = [
        f'<path d="M{_x(tick):.0f} {_TOP}V{top}" stroke="{"#111827" if tick == 1 else "#d1d5db"}"/>'
        + _text(_x(tick), _TOP - 8, f"{tick}x", "middle")
        for tick in _TICKS
    ]
    lines = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {_WIDTH} {top + 8}" font-family="sans-serif"'
        ' font-size="12" fill="#111827">',
        '<rect width="100%" height="100%" fill="#fff"/>',
        _mark(20, 18, "", is_missed=False) + _text(30, 22, "a figure", "start"),
        _mark(104, 18, "", is_missed=True) + _text(114, 22, "misses its target", "start"),
        _text(_x(1) - 8, 22, "← the peer is better", "end") + _text(_x(1) + 8, 22, "Moldau is better →", "start"),
        *bands,
        *axis,
        *marks,
        "</svg>",
    ]
    return "\n".join(lines) + "\n"


def _x(advantage: float) -> float:
    lowest, highest = _TICKS[0], _TICKS[-1]
    return _LEFT + (_RIGHT - _LEFT) * math.log(min(max(advantage, lowest), highest) / lowest, highest / lowest)


def _text(x: float, y: float, text: str, anchor: str) -> str:
    return f'<text x="{x:.0f}" y="{y:.0f}" text-anchor="{anchor}">{escape(text)}</text>'


def _mark(x: float, y: float, label: str, *, is_missed: bool) -> str:
    title = f"<title>{escape(label)}</title>"
    if is_missed:
        return f'<path d="M{x:.0f} {y - 5:.0f}l5 5-5 5-5-5z" fill="{_ORANGE}">{title}</path>'
    return f'<circle cx="{x:.0f}" cy="{y:.0f}" r="3.5" fill="{_BLUE}" opacity=".65">{title}</circle>'
