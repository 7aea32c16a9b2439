"""Parts of groups merge to the same result, however the rows are cut into batches."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import msgspec
import numpy as np
import polars as pl
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from moldau.streams import App, col, count, max, mean, min, sum
from moldau.streams.aggregation.partial.partial_aggregates import Aggregator
from moldau.streams.columnar.batch import KEY, ORIGIN, ROW, STREAM_TIME, TIME, ColumnBatch
from moldau.streams.dsl.values.schema import value_type
from tests.support.scale import examples


class Row(msgspec.Struct):
    group: str
    size: int | None


ROWS = st.lists(st.builds(Row, st.sampled_from("ab"), st.none() | st.integers(-9, 9)), min_size=1, max_size=12)


def aggregator(build: Callable[[Any], object]) -> Aggregator:
    app = App("test")
    build(app.stream("rows", value=Row).group_by("group"))
    return Aggregator(app.plan().tables["t"].what)


def batch(rows: list[Row]) -> ColumnBatch:
    times = np.zeros(len(rows), np.int64)
    own = {KEY: pl.Series([None] * len(rows), dtype=pl.Binary), TIME: times, STREAM_TIME: times, ROW: range(len(rows))}
    return ColumnBatch(pl.DataFrame({**own, ORIGIN: own[ROW]}), value_type(Row), rows)


def result(found: Aggregator, cuts: list[list[Row]]) -> list[tuple[Any, ...]]:
    return found.finish(found.merge([found.partial(batch(rows)).frame.select(found.columns) for rows in cuts])).rows()


@pytest.mark.slow
@settings(max_examples=examples(10), deadline=None)
@given(ROWS, st.integers(1, 12))
def test_the_result_is_the_same_for_any_split_into_parts(rows: list[Row], cut: int) -> None:
    found = aggregator(
        lambda groups: groups.aggregate(
            "t", n=count(), known=count("size"), total=sum("size"), low=min("size"), high=max("size"), mid=mean("size")
        )
    )
    assert result(found, [rows]) == result(found, [part for part in (rows[:cut], rows[cut:]) if part])
    for group, n, known, total, low, high, mid in result(found, [rows]):
        sizes = sorted(row.size for row in rows if row.group == group and row.size is not None)
        assert (n, known) == (len([row for row in rows if row.group == group]), len(sizes))
        assert (low, high) == ((sizes[0], sizes[-1]) if sizes else (None, None))
        assert mid == (pytest.approx(total / known) if sizes else None)


def test_a_sum_beyond_64_bits_is_an_error_in_parts_and_in_merges() -> None:
    found = aggregator(lambda groups: groups.aggregate("t", total=sum(col("size"))))
    half = [Row("a", 1 << 62)]
    with pytest.raises(pl.exceptions.InvalidOperationError):
        result(found, [half * 2])
    with pytest.raises(pl.exceptions.InvalidOperationError):
        result(found, [half, half])


def test_a_custom_reduce_combines_parts_in_order() -> None:
    found = aggregator(lambda groups: groups.reduce("t", lambda a, b: Row(a.group, a.size * 10 + b.size)))
    rows = [Row("a", 1), Row("b", 2), Row("a", 3), Row("a", 4)]
    assert [row[-1] for row in result(found, [rows[:2], rows[2:]])] == [
        b'{"group":"a","size":44}',  # 1 and (3, 4): parts are reduced first
        b'{"group":"b","size":2}',
    ]


def test_shapes_differ_where_stored_parts_do() -> None:
    shapes = {
        aggregator(lambda groups: groups.aggregate("t", n=count())).shape,
        aggregator(lambda groups: groups.aggregate("t", n=count("size"))).shape,
        aggregator(lambda groups: groups.aggregate("t", m=count())).shape,
        aggregator(lambda groups: groups.reduce("t", lambda a, b: a)).shape,
    }
    assert len(shapes) == 4
