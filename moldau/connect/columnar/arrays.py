"""Builds Arrow arrays from ordinary values, and finds their types in the same pass.

This is the fast path of `column_types`. Its types and values are those of `inferred` and `array` there.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from itertools import accumulate, chain, repeat
from types import NoneType
from typing import Any, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from moldau.connect.columnar import column_types
from moldau.connect.columnar.column_types import DEPTH_MAX, SCALARS, ColumnType, case_repeats, inferred, nested
from moldau.connect.columnar.values import UNWRITABLE, Mixed

# Objects with more columns are usually sparse, so their arrays would take much more memory than their values.
COLUMNS_MAX = 200
_SIMPLE = {str: "string", float: "double", bool: "boolean"}


class Column(NamedTuple):
    """An Arrow array with the inferred type of its values."""

    kind: ColumnType
    array: pa.Array


def plain_column(values: Sequence[Any], depth: int = 0) -> Column | None:
    """Return the values as a column. Return None if their types conflict, or if a value has no Arrow type."""
    try:
        return _column(values, depth)
    except UNWRITABLE:
        return None


def field_values(rows: Sequence[dict[str, Any]], name: str) -> list[Any]:
    """Return the value of one field in each row, or None where the field is missing."""
    return list(map(dict.get, rows, repeat(name)))


def field_names(rows: Sequence[Mapping[str, Any]]) -> list[str]:
    """Return the names of the rows' fields, in the order of their first appearance."""
    if rows and len(set().union(*rows)) == len(rows[0]):
        return list(rows[0])
    return list(dict.fromkeys(chain.from_iterable(rows)))


def _column(values: Sequence[Any], depth: int) -> Column:
    classes = set(map(type, values))
    has_nulls = NoneType in classes
    classes.discard(NoneType)
    only = classes.pop() if len(classes) == 1 else object
    if only is int or only in _SIMPLE:
        return scalar_column(pa.array(values, pa.int64() if only is int else SCALARS[_SIMPLE[only]]), only)
    if only in (dict, list) and depth < DEPTH_MAX:
        nulls = pa.array([value is None for value in values], pa.bool_()) if has_nulls else None
        filled = [value or only() for value in values] if has_nulls else values
        return _objects(filled, nulls, depth) if only is dict else _lists(filled, nulls, depth)
    kind = inferred(values, depth)
    if kind.name not in SCALARS:
        raise Mixed
    return Column(kind, column_types.array(values, kind))


def scalar_column(array: pa.Array, kind: type) -> Column:
    """Return the column for an array whose values had the class `kind`, which is int, str, float or bool."""
    if kind is int:
        return Column(inferred(list(pc.min_max(array).as_py().values())), array)
    return Column(ColumnType(_SIMPLE[kind]), array)


def _objects(rows: Sequence[Any], nulls: pa.Array | None, depth: int) -> Column:
    names = field_names(rows)
    if not names:
        return Column(nested("struct", {}), pa.array(rows, pa.struct([]), mask=nulls))
    return struct_column(names, (_column(field_values(rows, name), depth + 1) for name in names), nulls)


def struct_column(names: list[str], fields: Iterable[Column], nulls: pa.Array | None) -> Column:
    """Combine the columns of fields. Raise Mixed if they are too many, or if two names differ only in case."""
    if case_repeats(names) or len(names) > COLUMNS_MAX:
        raise Mixed
    kinds = {}
    arrays = []
    width = 0
    for name, field in zip(names, fields, strict=True):
        kinds[name] = field.kind
        arrays.append(field.array)
        width += field.kind.columns
        if width > COLUMNS_MAX:
            raise Mixed
    return Column(nested("struct", kinds), pa.StructArray.from_arrays(arrays, names, mask=nulls))


def _lists(lists: Sequence[Any], nulls: pa.Array | None, depth: int) -> Column:
    items = _column(list(chain.from_iterable(lists)), depth + 1)
    offsets = pa.array([0, *accumulate(map(len, lists))], pa.int32())
    return Column(nested("list", {"item": items.kind}), pa.ListArray.from_arrays(offsets, items.array, mask=nulls))


def widened(array: pa.Array, kind: ColumnType) -> pa.Array:
    """Convert an array of `plain_column` to the type of a file, which also holds other values."""
    if pa.types.is_null(array.type):
        return pa.nulls(len(array), column_types.array([], kind).type)
    if kind.name in SCALARS:
        return array if array.type == SCALARS[kind.name] else array.cast(SCALARS[kind.name])
    if not kind.fields:
        return column_types.array(array.to_pylist(), kind)
    if kind.name == "list":
        return pa.ListArray.from_arrays(array.offsets, widened(array.values, kind.fields["item"]), mask=array.is_null())
    present = {field.name: array.field(index) for index, field in enumerate(array.type)}
    missing = pa.nulls(len(array))
    fields = [widened(present.get(name, missing), field) for name, field in kind.fields.items()]
    return pa.StructArray.from_arrays(fields, list(kind.fields), mask=array.is_null())
