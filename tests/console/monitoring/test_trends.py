"""Numbers over a day, in bounded memory."""

from __future__ import annotations

import math

import pytest

from moldau.console.monitoring.trends import COARSE_POINTS, FINE_POINTS, TimeSeries, TrendDirection, Trends


def test_a_day_keeps_its_peaks_in_bounded_memory() -> None:
    series = TimeSeries(2)
    for step in range(2 * 8640):  # two days
        series.add(step * 10.0, 9000.0 if step == 10_000 else step % 7, math.nan)
    points = list(series.points())
    assert len(points) <= FINE_POINTS + COARSE_POINTS
    assert [time for time, *_ in points] == sorted(time for time, *_ in points)
    assert points[-1][0] - points[0][0] == pytest.approx(86_400, rel=0.01)
    assert max(value for _, value, _ in points) == 9000.0
    assert [time for time, *_ in points][-2:] == [172_780.0, 172_790.0]
    assert [time for time, *_ in series.points(172_780.0)] == [172_780.0, 172_790.0]


@pytest.mark.parametrize(
    ("per_second", "direction"),
    [(5.0, TrendDirection.GROWING), (-5.0, TrendDirection.FALLING), (0.01, TrendDirection.STEADY)],
)
def test_the_direction_of_a_trend_follows_its_slope(per_second: float, direction: TrendDirection) -> None:
    series = TimeSeries(1)
    assert series.direction() is None
    for step in range(20):
        series.add(step * 10.0, 2000.0 + per_second * step * 10)
    assert series.direction() is direction
    assert series.change() == pytest.approx(per_second, rel=0.01)


def test_one_late_commit_does_not_reverse_the_trend() -> None:
    series = TimeSeries(1)
    for step in range(30):
        series.add(step * 10.0, 1000.0 + 100 * step - (400 if step == 29 else 0))
    assert series.direction() is TrendDirection.GROWING


def test_series_that_ended_are_dropped_and_their_number_is_bounded() -> None:
    trends = Trends(1, names_max=2)
    trends.add(0.0, {"a": (1.0,), "b": (2.0,)})
    trends.add(10.0, {"a": (1.0,), "c": (9.0,), "d": (5.0,)})
    assert [len(list(trends.of(name).points())) for name in "abcd"] == [0, 0, 1, 1]
