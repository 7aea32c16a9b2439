"""Encodes JSON directly from columns, in the cases where the output is identical to msgspec's."""

from __future__ import annotations

import io

import polars as pl

from moldau.streams.columnar.batch import ColumnBatch
from moldau.streams.columnar.columns import DTYPES

_ROWS_MIN = 64  # For smaller batches, encoding the objects one by one is faster.
_EXPONENT_FROM = 1e15  # Larger floats may be formatted differently: polars writes 1e+16, and msgspec 1e16.


def json_values(batch: ColumnBatch) -> list[bytes] | None:
    """Encode each value as JSON from the batch's columns. Return None if the objects must be encoded instead."""
    if batch.has_rows or len(batch) < _ROWS_MIN or not batch.value.json_names:
        return None
    schema = batch.frame.schema
    if any(schema.get(name) != DTYPES[kind] for name, kind in batch.value.schema.items()):
        return None
    columns = [batch.frame[name] for name in batch.value.schema]
    # Give up on very large floats and on NaN, which polars would write differently.
    if not all((column.abs() < _EXPONENT_FROM).all() for column in columns if column.dtype == pl.Float64):
        return None
    lines = io.BytesIO()
    pl.DataFrame(dict(zip(batch.value.json_names, columns, strict=True))).write_ndjson(lines)
    return lines.getvalue().split(b"\n")[:-1]
