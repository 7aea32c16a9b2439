"""Draws a time series as the points of an SVG polyline."""

from __future__ import annotations

import math
from collections.abc import Sequence

WIDTH, HEIGHT = 96, 22
POINTS = 48


def polyline(points: Sequence[tuple[float, float]], since: float, until: float) -> str:
    """Return the SVG polyline points for a series of (time, value), or an empty string if there are too few.

    The line fills WIDTH x HEIGHT, and its vertical axis runs from 0 to the largest value.
    """
    known = [(time, value) for time, value in points if time >= since and not math.isnan(value)]
    if len(known) < 2 or until <= since:
        return ""
    # Divide the time into buckets and keep only the peak of each, because the line is too small for more points.
    peaks: dict[int, tuple[float, float]] = {}
    for time, value in known:
        piece = int((time - since) / (until - since) * POINTS)
        if piece not in peaks or value >= peaks[piece][1]:
            peaks[piece] = time, value
    top = max(value for _, value in peaks.values()) or 1.0
    return " ".join(
        f"{(time - since) / (until - since) * WIDTH:.1f},{1 + (1 - value / top) * (HEIGHT - 2):.1f}"
        for _, (time, value) in sorted(peaks.items())
    )
