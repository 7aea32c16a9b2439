"""Which results get a chart, and its lines or bars."""

from __future__ import annotations

import pytest

from moldau.console.sql.charts import bars_of, chart_of
from moldau.console.sql.messages import BarChart, Chart, ResultColumn

TIME = ResultColumn("minute", "TIMESTAMP WITH TIME ZONE", is_number=False)
PAGE = ResultColumn("page", "VARCHAR", is_number=False)
COUNT = ResultColumn("n", "BIGINT", is_number=True)
FIRST, SECOND = "1970-01-01 00:01:00+00", "1970-01-01 00:02:00"


def test_text_splits_lines_and_missing_values_are_gaps() -> None:
    rows = [[SECOND, "a", "5"], [FIRST, "a", "0"], [FIRST, None, "1"], ["infinity", "a", "9"], [FIRST, "b", "nan"]]
    lines = [("a", [0, 5]), ("NULL", [1, None]), ("b", [None, None])]
    assert chart_of([TIME, PAGE, COUNT], rows) == Chart([60, 120], lines)


def test_the_smallest_lines_are_left_out_and_counted() -> None:
    chart = chart_of([TIME, PAGE, COUNT], [[time, f"p{n}", str(n)] for time in (FIRST, SECOND) for n in range(10)])
    assert chart is not None
    assert ([title for title, _ in chart.lines], chart.omitted) == ([f"p{n}" for n in range(9, 1, -1)], 2)


@pytest.mark.parametrize("times", [[], [FIRST], [FIRST, SECOND, FIRST]])
def test_too_few_or_repeated_times_give_no_chart(times: list[str]) -> None:
    assert chart_of([TIME, COUNT], [[time, "1"] for time in times]) is None


def test_no_line_crosses_missing_buckets() -> None:
    rows = [[time, "", "5"] for time in (FIRST, SECOND, "1970-01-01 00:10:00")]
    assert chart_of([TIME, PAGE, COUNT], rows) == Chart([60, 120, 180, 600], [("''", [5, 5, None, 5])])


def test_the_first_categories_and_numbers_get_bars() -> None:
    rows = [[name, *"12345"] for name in (None, *map(str, range(40)))]
    assert bars_of([PAGE] + [COUNT] * 5, rows) == BarChart(["NULL", *map(str, range(29))], [1, 2, 3, 4], 1)


def test_repeated_categories_and_times_get_no_bars() -> None:
    assert bars_of([PAGE, COUNT], [["a", "1"], ["a", "2"]]) is None
    assert bars_of([TIME, PAGE, COUNT], [[FIRST, "a", "1"], [SECOND, "b", "2"]]) is None


def test_a_leading_integer_is_the_category_if_there_is_no_other() -> None:
    rows = [["200", "7"], ["404", "1"]]
    assert bars_of([COUNT, COUNT], rows) == BarChart(["200", "404"], [1], 0)
    assert bars_of([ResultColumn("mean", "DOUBLE", True), COUNT], rows) is None
    assert bars_of([COUNT], [["1"], ["2"]]) is None


def test_a_leading_integer_tells_rows_apart_that_would_repeat() -> None:
    rows = [[FIRST, "200", "7"], [FIRST, "404", "1"], [SECOND, "200", "9"]]
    assert chart_of([TIME, COUNT, COUNT], rows) == Chart([60, 120], [("200", [7, 9]), ("404", [1, None])])
    rows = [["200", "a", "7"], ["404", "a", "1"]]
    assert bars_of([COUNT, PAGE, COUNT], rows) == BarChart(["200 · a", "404 · a"], [2], 0)


def test_a_time_that_describes_a_category_does_not_prevent_bars() -> None:
    rows = [["a", "7", FIRST], ["b", "1", SECOND]]
    assert chart_of([PAGE, COUNT, TIME], rows) is None
    assert bars_of([PAGE, COUNT, TIME], rows) == BarChart(["a", "b"], [1], 0)
