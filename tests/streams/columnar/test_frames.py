"""The operations without a query give what polars gives, and leave their frame unchanged."""

import numpy as np
import polars as pl
import pytest

from moldau.streams.columnar.frames import constant_column, drop_columns, frame_of, set_columns, take_rows


def chunked_frame():
    half = pl.DataFrame({"n": [1, None], "text": ["a", "a text that is not short"], "items": [[1], []]})
    return pl.concat([half, half.reverse()], rechunk=False)


@pytest.mark.parametrize("indexes", [[], [0, 1, 2, 3], [0, 1, 1, 3], [3, 0]])
def test_rows_are_taken_by_index(indexes):
    frame = chunked_frame()
    indexes = np.array(indexes, np.int64)
    assert take_rows(frame, indexes).equals(frame[indexes])


def test_columns_are_replaced_added_and_dropped_in_a_copy():
    frame = chunked_frame()
    columns = [constant_column(name, "x", pl.String, frame.height) for name in ("new", "n")]
    assert set_columns(frame, columns).equals(frame.with_columns(new=pl.lit("x"), n=pl.lit("x")))
    assert drop_columns(frame, "n", "absent").equals(frame.drop("n"))
    assert frame.equals(chunked_frame())


@pytest.mark.parametrize(("width", "height"), [(0, 0), (1, 4), (3, 0), (3, 4)])
def test_a_frame_of_columns_equals_that_of_the_constructor(width, height):
    columns = chunked_frame().head(height).get_columns()[:width]
    assert frame_of(columns).equals(pl.DataFrame(columns))
