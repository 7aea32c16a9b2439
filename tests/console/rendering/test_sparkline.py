"""Small lines in tables."""

from __future__ import annotations

import math

from moldau.console.rendering.sparkline import HEIGHT, POINTS, WIDTH, polyline


def test_the_line_is_scaled_from_zero_to_the_peak() -> None:
    assert polyline([(0, 0.0), (50, 10.0), (100, 5.0)], 0, 100) == f"0.0,{HEIGHT - 1:.1f} 48.0,1.0 {WIDTH:.1f},11.0"


def test_a_line_needs_two_known_points() -> None:
    assert polyline([(0, 1.0), (1, math.nan)], 0, 10) == ""
    assert polyline([(0, 1.0), (1, 1.0)], 5, 10) == ""


def test_many_points_keep_their_peaks() -> None:
    line = polyline([(at, 9.0 if at == 500 else 1.0) for at in range(1000)], 0, 1000).split()
    assert len(line) <= POINTS + 1
    assert f"{WIDTH / 2:.1f},1.0" in line
