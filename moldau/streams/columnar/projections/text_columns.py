"""Parses columns of text as decimals, dates or UUIDs.

Only the standard notations are accepted, for which msgspec and the readers of SQL values give the same result.
"""

from __future__ import annotations

import numpy as np
import polars as pl

from moldau.streams.columnar.binary_views import views_of
from moldau.streams.columnar.columns import DTYPES
from moldau.streams.columnar.grouping import ROWS_MIN
from moldau.streams.columnar.json_cells import UUID_TEXT
from moldau.streams.columnar.records import arrow_column, load_kernels
from moldau.streams.dsl.values.field_types import DECIMAL_DIGITS, FieldType


def from_text(texts: pl.Series, kind: FieldType) -> pl.Series | None:
    """Convert text to decimals, dates or UUIDs. Return None if any text is unusual or invalid."""
    if kind.family == "decimal":
        if (column := _short_decimals(texts, kind.scale)) is not None:
            return column
        fraction = rf"(\.[0-9]{{1,{kind.scale}}})?" if kind.scale else ""
        notation = rf"-?[0-9]{{1,{max(DECIMAL_DIGITS - kind.scale, 1)}}}{fraction}"
    else:
        notation = "[1-9][0-9]{3}-[0-9]{2}-[0-9]{2}" if kind is FieldType.DATE else UUID_TEXT
    if not texts.str.contains(f"^{notation}$").all():
        return None
    if kind is FieldType.DATE:
        column = texts.str.to_date("%Y-%m-%d", strict=False)
    else:
        column = texts.cast(DTYPES[kind], strict=False)
    return column if column.null_count() == texts.null_count() else None


def _short_decimals(texts: pl.Series, scale: int) -> pl.Series | None:
    """Convert a large column of decimals with a kernel. Return None if a text is unusual or has many digits."""
    if len(texts) < ROWS_MIN or (kernels := load_kernels("span_kernels")) is None:
        return None
    import pyarrow as pa

    views = views_of(texts.cast(pl.Binary))
    words = np.zeros((len(texts), 2), np.int64)
    if not kernels.parse_decimals(*views, scale, words):
        return None
    return arrow_column(pa.decimal128(DECIMAL_DIGITS, scale), views.sizes >= 0, words).alias(texts.name)
