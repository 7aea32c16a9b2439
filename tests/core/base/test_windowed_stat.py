"""Averages and rates of the last minute."""

from __future__ import annotations

import pytest

from moldau.core.base.windowed_stat import WINDOW_MS, WindowedStat

START = 10 * WINDOW_MS


def test_an_empty_window_has_no_average_and_no_rate() -> None:
    recent = WindowedStat()
    assert recent.average(START) == recent.per_second(START) == 0


def test_the_average_covers_the_current_and_the_previous_window() -> None:
    recent = WindowedStat()
    recent.add(10, START)
    recent.add(20, START + WINDOW_MS - 1)
    assert recent.average(START + WINDOW_MS - 1) == 15
    recent.add(60, START + WINDOW_MS)
    assert recent.average(START + WINDOW_MS) == 30
    assert recent.average(START + 2 * WINDOW_MS) == 60
    assert recent.average(START + 3 * WINDOW_MS) == 0


def test_a_long_silence_forgets_everything() -> None:
    recent = WindowedStat()
    recent.add(10, START)
    assert recent.average(START + 2 * WINDOW_MS) == 0


def test_a_steady_stream_has_its_rate_at_any_time() -> None:
    recent = WindowedStat()
    for second in range(200):
        now_ms = START + 1000 * second
        recent.add(7, now_ms)
        if second >= 60:
            assert recent.per_second(now_ms + 999) == pytest.approx(7, rel=0.01)
