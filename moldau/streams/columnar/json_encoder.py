"""Writes JSON from columns, without a Python object per value, wherever that gives the bytes that msgspec would."""

from __future__ import annotations

import io

import polars as pl

from moldau.streams.columnar.batch import ColumnBatch
from moldau.streams.columnar.columns import DTYPES

_ROWS_MIN = 64  # fewer are encoded faster one by one
_EXPONENT_FROM = 1e15  # polars writes 1e+16, msgspec 1e16


def json_values(batch: ColumnBatch) -> list[bytes] | None:
    """The JSON of each value; None if they have to be encoded as objects."""
    if batch.has_rows or len(batch) < _ROWS_MIN or not batch.value.json_names:
        return None
    schema = batch.frame.schema
    if any(schema.get(name) != DTYPES[kind] for name, kind in batch.value.schema.items()):
        return None
    columns = [batch.frame[name] for name in batch.value.schema]
    if not all((each.abs() < _EXPONENT_FROM).all() for each in columns if each.dtype == pl.Float64):  # NaN too
        return None
    lines = io.BytesIO()
    pl.DataFrame(dict(zip(batch.value.json_names, columns, strict=True))).write_ndjson(lines)
    return lines.getvalue().split(b"\n")[:-1]
