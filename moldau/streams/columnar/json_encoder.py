"""Encodes JSON directly from columns, in the cases where the output is identical to msgspec's."""

from __future__ import annotations

import polars as pl

from moldau.streams.columnar.batch import ColumnBatch
from moldau.streams.columnar.frames import frame_of

_ROWS_MIN = 64  # For smaller batches, encoding the objects one by one is faster.
_EXPONENT_FROM = 1e15  # Larger floats may be formatted differently: polars writes 1e+16, and msgspec 1e16.


def json_values(batch: ColumnBatch) -> pl.Series | None:
    """Encode each value for a user's topic from the batch's columns. Return None if the objects must be encoded."""
    return json_column(batch) if len(batch) >= _ROWS_MIN and batch.value.json_names else None


def json_column(batch: ColumnBatch) -> pl.Series | None:
    """Encode each value for an internal topic from the batch's columns. Return None if the objects must be encoded."""
    if batch.has_rows or len(batch) < _ROWS_MIN or not (batch.value.is_struct and batch.value.is_json_object):
        return None
    columns = []
    for field in batch.value.fields:
        cells = batch.cells(field.name)
        # Give up on very large floats and on NaN, which polars would write differently.
        if cells is None or (cells.dtype == pl.Float64 and not (cells.abs() < _EXPONENT_FROM).all()):
            return None
        columns.append(cells.alias(field.encode_name))
    return frame_of(columns).to_struct().struct.json_encode().cast(pl.Binary) if columns else None
