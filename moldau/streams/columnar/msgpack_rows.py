"""Encodes rows as msgpack arrays directly from columns. The bytes are identical to msgspec's."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np
import polars as pl

from moldau.streams.columnar.binary import are_null, source_of, zipped
from moldau.streams.columnar.binary_views import Views
from moldau.streams.columnar.records import Numbers, ValueSpans

_FIXED_ARRAY = 0x90
_FIXED_ITEMS_MAX = 15
_FIXED_TEXT = 0xA0
_NIL = 0xC0
# msgpack writes a number in its shortest form: a tag, and then some of the number's bytes. A form is a row of its least
# number, its tag and its size. The size 1 means that the tag is added to the number.
_INTEGERS = np.array(
    [
        (-(1 << 63), 0xD3, 9),
        (-(1 << 31), 0xD2, 5),
        (-(1 << 15), 0xD1, 3),
        (-(1 << 7), 0xD0, 2),
        (-32, 0, 1),
        (1 << 7, 0xCC, 2),
        (1 << 8, 0xCD, 3),
        (1 << 16, 0xCE, 5),
        (1 << 32, 0xCF, 9),
    ]
)
_TEXT_SIZES = np.array([(0, _FIXED_TEXT, 1), (32, 0xD9, 2), (1 << 8, 0xDA, 3), (1 << 16, 0xDB, 5)])
_BINARY_SIZES = np.array([(0, 0xC4, 2), (1 << 8, 0xC5, 3), (1 << 16, 0xC6, 5)])
_FLOATS = np.array([(-(1 << 63), 0xCB, 9)])
_SLOT = np.dtype([("tag", "u1"), ("number", ">i8")])
_TYPES = (pl.Int64, pl.Float64, pl.String, pl.Binary)


def msgpack_rows(columns: Sequence[pl.Series]) -> ValueSpans | None:
    """Encode each row as an array. Return None if there are too many columns, or if one has an unsupported type."""
    if not 0 < len(columns) <= _FIXED_ITEMS_MAX or not all(column.dtype in _TYPES for column in columns):
        return None
    count = len(columns[0])
    head = np.array([_FIXED_ARRAY + len(columns)], np.uint8)
    parts: list[ValueSpans | Views] = [ValueSpans(head, np.zeros(count, np.int64), np.ones(count, np.int64))]
    for column in columns:
        if column.dtype.is_numeric():
            numbers = (column.fill_null(0) if column.null_count() else column).to_numpy().view(np.int64)
            parts.append(_tagged(numbers, _INTEGERS if column.dtype == pl.Int64 else _FLOATS, column))
        else:
            values = source_of(column.cast(pl.Binary))
            forms = _TEXT_SIZES if column.dtype == pl.String else _BINARY_SIZES
            parts += [_tagged(np.maximum(values.sizes, 0), forms, column), values]
    return zipped(*parts)


def _tagged(numbers: Numbers, forms: Numbers, column: pl.Series) -> ValueSpans:
    """Write each number in its shortest form, or write nil where `column` is null."""
    limits, form_tags, form_sizes = forms.T
    chosen = np.zeros(len(numbers), np.int8)
    for limit in limits[1:]:
        chosen += numbers >= limit
    tags = form_tags[chosen]
    sizes = form_sizes[chosen]
    tags += numbers * (sizes == 1)
    if column.null_count():
        is_null = are_null(column)
        tags[is_null] = _NIL
        sizes[is_null] = 1
    slots = np.empty(len(numbers), _SLOT)
    slots["number"] = numbers
    data = slots.view(np.uint8)
    begins = np.arange(_SLOT.itemsize, len(data) + 1, _SLOT.itemsize) - sizes
    data[begins] = tags.astype(np.uint8)  # The tag overwrites the last of the bytes that the form leaves out.
    return ValueSpans(data, begins, sizes)
