"""The rows of views: their input, the check of their results, and a short run."""

from __future__ import annotations

from decimal import Decimal

import pytest

from bench.rows import Scale
from bench.sides import Side
from bench.views.rows import view_rows
from bench.views.running import Result
from bench.views.workload import generate
from bench.word_count import WordCount

ROWS = {row.name: row for row in (*view_rows(), WordCount())}


def test_a_result_of_moldau_is_wrong_with_an_extra_row_or_a_missing_cent():
    result = Result()
    expected = [{"amount": Decimal("5000000.01")}]
    result.add(b"a", b'{"amount":"5000000.00"}')
    assert not result.equals(expected)
    result.add(b"b", b'{"amount":"5000000.01"}')
    assert not result.equals(expected)
    result.add(b"a", None)
    assert result.equals(expected)


def test_pathway_may_retract_a_row_after_it_has_added_the_replacement():
    result = Result()
    for time, (n, difference) in enumerate([(1, 1), (2, 1), (1, -1)]):
        result.add(b"a", b'{"n":%d,"diff":%d,"time":%d}' % (n, difference, time))
    assert result.rows() == [{"n": 2}]


@pytest.mark.external
def test_the_top_rows_depend_on_the_last_order_of_each_phase():
    for phase, last in zip(generate("q3", 100, "peer").phases, (2999, 3099, 3114), strict=True):
        assert last in [row["l_orderkey"] for row in phase.expected]


@pytest.mark.parametrize(
    ("name", "side_name"),
    [
        pytest.param("view-trickle-python", "moldau", marks=pytest.mark.external),
        pytest.param("view-growth-python", "moldau", marks=pytest.mark.prove),
        *(
            pytest.param(name, side_name, marks=pytest.mark.prove)
            for name in ("views-wide", "views-min-max-distinct", "views-top-n", "views-tpch-q3", "streams-word-count")
            for side_name in ("moldau", "peer")
        ),
    ],
)
def test_a_row_gets_the_right_results_and_measures_all_its_figures(tmp_path, name, side_name):
    row = ROWS[name]
    side = Side(side_name, tmp_path)
    scale = Scale(seconds=0.1, bulk_bytes=10_000_000)
    row.warm_up(side, scale)
    values = row.measure(side, scale, 0).values
    assert set(values) == set(row.figures)
    assert all(value > 0 for value in values.values())
