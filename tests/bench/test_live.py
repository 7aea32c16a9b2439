"""The rows with live input: how delays are measured and results checked, and short runs."""

from __future__ import annotations

from contextlib import closing

import pytest

from bench.live.delays import DelayTracker, result_row
from bench.live.rows import live_rows
from bench.live.workloads import ResultRow
from bench.rows import Scale
from bench.sides import Side


def row(amount, view="total", n=1):
    return ResultRow(view, "", n, amount)


def test_a_result_ends_the_delays_of_all_measured_records_that_it_includes():
    tracker = DelayTracker()
    tracker.measure_from(2)
    for amount in 1, 2, 3, 4:
        tracker.sent([row(amount)], now_s=amount)
    tracker.received(row(3), now_s=10)
    assert tracker.delays_s == [8, 7]
    assert not tracker.is_complete()


def test_a_delay_lasts_until_every_view_has_a_correct_row():
    tracker = DelayTracker()
    tracker.sent([row(1), row(1, "by_region")], now_s=0)
    tracker.received(row(1, "by_region"), now_s=1)
    tracker.received(row(1, n=2), now_s=2)
    tracker.received(row(1), now_s=3)
    assert tracker.delays_s == [3]
    assert tracker.is_complete()


def test_a_record_that_is_counted_twice_makes_the_result_wrong():
    tracker = DelayTracker()
    tracker.sent([row(1)], now_s=0)
    tracker.received(row(1), now_s=1)
    tracker.received(row(2), now_s=2)
    assert not tracker.is_complete()
    assert tracker.differences() == [f"{row(2)} instead of {row(1)}"]


def test_a_retraction_of_pathway_is_not_a_result():
    assert result_row("total", b'{"n":1,"amount":5,"diff":1}') == row(5)
    assert result_row("total", b'{"n":1,"amount":5,"diff":-1}') is None


@pytest.mark.prove
@pytest.mark.parametrize("name", ["live-pathway-join-1", "live-kafka-streams", "live-capture"])
def test_a_row_gets_the_right_results_on_both_sides(tmp_path, name):
    scale = Scale(seconds=0.2, warm_up_seconds=0.1)
    with closing(next(each for each in live_rows() if each.name == name)) as live:
        for side in Side("moldau", tmp_path), Side("peer", tmp_path):
            live.warm_up(side, scale)
            values = live.measure(side, scale, 0).values
            assert all(values[figure] > 0 for figure in live.figures if figure.unit == "ms")
