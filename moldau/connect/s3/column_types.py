"""For values without a schema, a Parquet column gets a type that keeps every value.

| Values | Result |
|---|---|
| A new field | A new column, null in the file's other rows. Beyond 1,000 columns, another file begins. |
| A field that is null in a whole file | A column of the type that the task last wrote for it, or else no column |
| Objects and arrays | Structs and lists |
| Integers and fractions in one field | Doubles, if that changes no number |
| Other conflicting types in one field | Separate files, so that each value keeps its type |
| Records whose field names differ only in case | Separate files, because query engines ignore the case |
| A number that neither int64 nor double can hold | Text, with all its digits |
| An array of mixed types, an object that is always empty | JSON text |
| A value that is not an object | The column `value` |

An array or object may have no value inside in a whole file, as with `[]` or `{"a": null}`. It gets the type that the
task last wrote for it. Without such a type, `parquet.empty.fields` decides:

- `keep` uses Parquet's null type inside. DuckDB combines that with any type if you set `union_by_name = true`, but
  other engines may read it as INT32.
- `omit` leaves out the column, so the field reads as null.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from datetime import datetime, time
from decimal import Decimal
from itertools import accumulate, chain
from typing import Any, NamedTuple

import msgspec
import pyarrow as pa

from moldau.connect.converters.inference import TYPE_OF_CLASS
from moldau.connect.s3.formats import Mixed, plain_json

_COLUMNS_MAX = 1000  # of a file, unless a single record has more
_DEPTH_MAX = 20
_EXACT_IN_DOUBLE = 1 << 53

_ARROW = {
    "null": pa.null(),
    "boolean": pa.bool_(),
    "int": pa.int64(),
    "long": pa.int64(),  # with values that a double would round
    "double": pa.float64(),
    "string": pa.string(),
    "bytes": pa.binary(),
    "timestamp": pa.timestamp("us", "UTC"),
    "date": pa.date32(),
    "time": pa.time64("us"),
}
_NAMES: dict[type, str] = {type(None): "null", **TYPE_OF_CLASS}
_WIDER = {frozenset({"int", "long"}): "long", frozenset({"int", "double"}): "double"}


class ColumnType(NamedTuple):
    """`name` is a key of `_ARROW`, digits, json, struct or list. A list has the one field `item`."""

    name: str
    fields: dict[str, ColumnType] = {}
    columns: int = 1


NULL, JSON = ColumnType("null"), ColumnType("json")
# A number that no type holds. It is a plain string, because DuckDB cannot combine a JSON column with text.
DIGITS = ColumnType("digits")


def inferred(values: Sequence[Any], depth: int = 0) -> ColumnType:
    """Raises Mixed, but not for a single value: what has no type is JSON text. Raises TypeError and ValueError."""
    found = NULL
    classes = set(map(type, values))
    for kind in classes:
        own = values if len(classes) == 1 else [each for each in values if type(each) is kind]
        try:
            one = _of_class(kind, own, depth)
        except Mixed:
            if len(values) > 1:
                raise
            one = JSON
        if one is JSON or one is DIGITS:
            plain_json(own)  # fails now, when the record can still be rejected
        found = joined(found, one)
    return found


def _of_class(kind: type, values: Sequence[Any], depth: int) -> ColumnType:
    if kind is int:
        largest = max(max(values), -min(values) - 1)
        if largest >> 63:
            return _alone(DIGITS, values) if any(each.bit_length() < 64 for each in values) else DIGITS
        return ColumnType("int" if largest < _EXACT_IN_DOUBLE else "long")
    if kind in (Decimal, msgspec.Raw):
        if all(map(_is_double, values)):
            return ColumnType("double")
        return _alone(DIGITS if kind is Decimal or bytes(values[0])[:1] in b"-0123456789" else JSON, values)
    if kind is str:
        "".join(values).encode()  # raises for a lone surrogate
    if kind in (datetime, time) and any((each.tzinfo is None) is (kind is datetime) for each in values):
        return _alone(JSON, values)
    if kind in _NAMES:
        return ColumnType(_NAMES[kind])
    if depth >= _DEPTH_MAX or kind not in (dict, list, tuple):
        return JSON
    if kind is not dict:
        return _nested("list", {"item": inferred(list(chain.from_iterable(values)), depth + 1)})
    names = dict.fromkeys(chain.from_iterable(values))
    if set(map(type, names)) - {str} or (len(names) > _COLUMNS_MAX and (depth or len(values) > 1)):
        raise Mixed
    "".join(names).encode()
    if (repeats := _case_repeats(names)) and repeats > max(map(_case_repeats, values)):
        raise Mixed
    return _nested("struct", {name: inferred([each.get(name) for each in values], depth + 1) for name in names})


def _alone(kind: ColumnType, values: Sequence[Any]) -> ColumnType:
    """Others among several values may have a better type."""
    if len(values) > 1:
        raise Mixed
    return kind


def _case_repeats(names: Collection[str]) -> int:
    """Query engines ignore the case of names, and reject or confuse two such columns of one file."""
    return len(names) - len(set(map(str.lower, names)))


def _is_double(number: Decimal | msgspec.Raw) -> bool:
    """Whether a double prints as the same number, as for 12.50."""
    try:
        exact = number if isinstance(number, Decimal) else Decimal(bytes(number).decode())
        return Decimal(repr(float(exact))) == exact
    except (ArithmeticError, ValueError):
        return False


def _nested(name: str, fields: dict[str, ColumnType]) -> ColumnType:
    return ColumnType(name, fields, max(1, sum(each.columns for each in fields.values())))


def joined(first: ColumnType, second: ColumnType) -> ColumnType:
    """The type for the values of both. Raises Mixed."""
    if first == second or second.name == "null":
        return first
    if first.name == "null":
        return second
    if first.name != second.name:
        if wider := _WIDER.get(frozenset({first.name, second.name})):
            return ColumnType(wider)
        raise Mixed
    fields = first.fields | {name: joined(first.fields.get(name, NULL), each) for name, each in second.fields.items()}
    if _case_repeats(fields) > max(_case_repeats(first.fields), _case_repeats(second.fields)):
        raise Mixed
    found = _nested(first.name, fields)
    if found.columns > max(_COLUMNS_MAX, first.columns):
        raise Mixed
    return found


def updated(known: ColumnType, new: ColumnType) -> ColumnType:
    """The latest type of each field. Beyond the limit of columns, only the fields of `new` stay."""
    if new.name == "null":
        return known
    if new.name != known.name or not (new.fields or known.fields):
        return new
    fields = known.fields | {name: updated(known.fields.get(name, NULL), kind) for name, kind in new.fields.items()}
    merged = _nested(new.name, fields)
    return merged if merged.columns <= _COLUMNS_MAX else new


def without_nulls(kind: ColumnType, known: ColumnType) -> ColumnType:
    """Give a field that is always null its `known` type, or else leave it out.

    Parquet stores the null type as INT32, which many readers cannot combine with the field's type in other files. It
    stays only where a list or an object would otherwise have no column at all.
    """
    if kind.name == "null":
        return kind if known.name == "null" else without_nulls(known, NULL)
    if not kind.fields:
        return kind
    known_fields = known.fields if known.name == kind.name else {}
    fields = {name: without_nulls(field, known_fields.get(name, NULL)) for name, field in kind.fields.items()}
    return _nested(kind.name, {name: field for name, field in fields.items() if field.name != "null"} or fields)


def valueless_paths(kind: ColumnType, prefix: str = "") -> list[str]:
    """The lists and objects that `without_nulls` had to leave with the null type inside."""
    paths = []
    for name, field in kind.fields.items():
        if field.name != "null":
            paths += valueless_paths(field, f"{prefix}{name}.") if _has_values(field) else [prefix + name]
    return paths


def without_valueless(kind: ColumnType) -> ColumnType:
    """Leave those out, unless no column would remain."""
    fields = {name: without_valueless(field) for name, field in kind.fields.items() if _has_values(field)}
    return _nested(kind.name, fields) if fields else kind


def _has_values(kind: ColumnType) -> bool:
    return any(map(_has_values, kind.fields.values())) if kind.fields else kind.name != "null"


def array(values: Sequence[Any], kind: ColumnType) -> pa.Array:
    if kind.name == "double" and {Decimal, msgspec.Raw} & set(map(type, values)):
        values = [
            each if each is None else float(bytes(each) if type(each) is msgspec.Raw else each) for each in values
        ]
    if kind.name in _ARROW:
        return pa.array(values, _ARROW[kind.name])
    if not kind.fields:  # Parquet has no struct without fields either
        texts = pa.array([None if each is None else plain_json(each).decode() for each in values], pa.string())
        is_json = kind != DIGITS and hasattr(pa, "json_")
        return pa.ExtensionArray.from_storage(pa.json_(), texts) if is_json else texts
    nulls = pa.array([each is None for each in values], pa.bool_())
    if kind.name == "list":
        lists = [each or () for each in values]
        offsets = pa.array([0, *accumulate(map(len, lists))], pa.int32())
        return pa.ListArray.from_arrays(
            offsets, array(list(chain.from_iterable(lists)), kind.fields["item"]), mask=nulls
        )
    return pa.StructArray.from_arrays(field_arrays(values, kind), list(kind.fields), mask=nulls)


def field_arrays(values: Sequence[Any], kind: ColumnType) -> list[pa.Array]:
    rows = [each or {} for each in values]
    return [array([row.get(name) for row in rows], each) for name, each in kind.fields.items()]
