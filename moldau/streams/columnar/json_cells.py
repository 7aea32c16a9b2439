"""Converts between the columns of expressions and JSON cells.

A "JSON cell" holds a field's value exactly as msgspec writes it: as a number, a boolean or a string. Decimals, dates,
datetimes and UUIDs are strings. Unlike the column of an expression, JSON cells keep a decimal's trailing zeros and a
datetime's offset. A row can therefore be encoded from its JSON cells without loss.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import msgspec
import polars as pl

from moldau.streams.columnar.binary_views import views_of
from moldau.streams.columnar.kernel_loading import load_kernels
from moldau.streams.dsl.values.field_annotations import without_none
from moldau.streams.dsl.values.field_types import DECIMAL_DIGITS, FieldType

ROWS_MIN = 256  # For smaller batches, Python objects are faster than JSON cells.
UUID_TEXT = "[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}"

_CLASSES: dict[str, type] = {"int": int, "float": float, "bool": bool, "enum[int]": int, "enum[str]": str}
_CLASSES |= dict.fromkeys(("str", "decimal", "date", "datetime", "uuid"), str)
# msgspec writes these texts back unchanged. It writes a decimal below 0.000001 with an exponent.
_CANONICAL = {"uuid": f"^{UUID_TEXT}$", "decimal": r"^-?([1-9][0-9]*(\.[0-9]+)?|0(\.0{0,5}(0|[1-9][0-9]*))?)$"}


def cell_class(kind: FieldType) -> type | None:
    """Return the class of a type's JSON cells. Return None for a type without JSON cells, such as a list."""
    return _CLASSES.get(kind.value) or _CLASSES.get(kind.family)


def cells_of(values: Sequence[Any], kind: FieldType) -> pl.Series:
    """Convert the Python values of a field to JSON cells."""
    return pl.Series(msgspec.to_builtins(values), dtype=cell_class(kind))  # type: ignore[arg-type]


def canonical_cells(cells: pl.Series, kind: FieldType, annotation: Any) -> pl.Series | None:
    """Rewrite a column that was read from JSON in msgspec's notation. Return None if a cell violates `annotation`."""
    if without_none(annotation) is cell_class(kind):
        return cells
    if _are_canonical(cells, kind.family):
        return cells
    try:
        return cells_of(msgspec.convert(cells.to_list(), list[annotation | None]), kind)
    except msgspec.ValidationError:
        return None


def _are_canonical(cells: pl.Series, family: str) -> bool:
    """Return whether msgspec is known to write all these texts back unchanged."""
    if family == "uuid" and len(cells) >= ROWS_MIN and (kernels := load_kernels("span_kernels")) is not None:
        return bool(kernels.are_uuids(*views_of(cells.cast(pl.Binary))))
    return family in _CANONICAL and cells.str.contains(_CANONICAL[family]).all()


def parsed_cells(cells: pl.Series, kind: FieldType) -> pl.Series | None:
    """Convert JSON cells to the column that expressions use. Return None if a cell may not fit exactly."""
    if kind.family == "decimal":
        fitting = rf"^-?[0-9]{{0,{DECIMAL_DIGITS - kind.scale}}}(\.[0-9]{{0,{kind.scale}}})?$"
        return cells.cast(pl.Decimal(DECIMAL_DIGITS, kind.scale)) if cells.str.contains(fitting).all() else None
    if kind not in (FieldType.DATE, FieldType.DATETIME):
        return cells
    import pyarrow as pa

    try:  # Arrow parses times ten times as fast as polars. It rejects a datetime without a time zone.
        return pl.Series(cells.to_arrow().cast(pa.date32() if kind is FieldType.DATE else pa.timestamp("us", "UTC")))
    except pa.ArrowInvalid:
        return None
