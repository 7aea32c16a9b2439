"""Batches make columns of what expressions need, and find rows again after selections."""

from __future__ import annotations

import msgspec
import polars as pl
import pytest

from moldau.streams.columnar.batch import ROW, ColumnBatch
from moldau.streams.dsl.values.schema import value_type


class Row(msgspec.Struct):
    size: int
    name: str | None = None


def batch(*rows: Row) -> ColumnBatch:
    return ColumnBatch(pl.DataFrame({ROW: range(len(rows))}), value_type(Row), rows)


def test_columns_and_rows_agree_after_a_selection() -> None:
    whole = batch(Row(1, "a"), Row(2), Row(3, "c"))
    some = whole.having(whole.with_fields(["size"]).filter(pl.col("size") > 1))
    assert [row.size for row in some.selected()] == [2, 3]
    assert some.with_fields(["name", "size"])["name"].to_list() == [None, "c"]
    assert len(some) == 2


def test_an_integer_beyond_64_bits_is_an_overflow() -> None:
    with pytest.raises(OverflowError, match="'size' holds an integer beyond 64 bits"):
        batch(Row(1 << 63)).with_fields(["size"])


def test_rows_are_built_lazily_and_once() -> None:
    made = []

    def make() -> list[Row]:
        made.append(1)
        return [Row(7)]

    lazy = ColumnBatch(pl.DataFrame({ROW: [0], "size": [7]}), value_type(Row), make)
    lazy.with_fields(["size"])
    assert made == []
    assert lazy.selected() == lazy.selected() == [Row(7)]
    assert made == [1]
