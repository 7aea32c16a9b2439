"""Parses columns of text as decimals, dates or UUIDs.

Only the standard notations are accepted, for which msgspec and the readers of SQL values give the same result.
"""

from __future__ import annotations

import polars as pl

from moldau.streams.columnar.columns import DTYPES
from moldau.streams.columnar.json_cells import UUID_TEXT
from moldau.streams.dsl.values.field_types import DECIMAL_DIGITS, FieldType


def from_text(texts: pl.Series, kind: FieldType) -> pl.Series | None:
    """Convert text to decimals, dates or UUIDs. Return None if any text is unusual or invalid."""
    if kind.family == "decimal":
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
