"""Defines *shapes*, which are the column types of JSON-like values.

The module also widens a shape to fit new values, and converts shapes and values to Arrow.
"""

from __future__ import annotations

from collections.abc import Container, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from decimal import Decimal
from itertools import accumulate, chain, count
from types import NoneType
from typing import Any

import pyarrow as pa

from moldau.serialization.schemas.exact_json import ExactNumber
from moldau.sql.documents.scalars import (
    DOCUMENT,
    DOUBLE,
    DOUBLE_DIGITS,
    JSON,
    MISFIT,
    MIXED,
    UNKNOWN,
    Scalar,
    decimal_type,
    widened_scalar,
)

DEPTH_MAX = 12  # values that are nested more deeply get the type JSON
_FIELDS_MAX = 200  # an object with more fields becomes a MAP instead of a STRUCT
HOW_TO_DECLARE = (
    "with CREATE TABLE, and use a PRIMARY KEY instead of latest(). The console and the PostgreSQL port are read-only: "
    "declare the table in a SQL program, and query a materialized view of it"
)
_JSON_MARK = {"ARROW:extension:name": "arrow.json", "ARROW:extension:metadata": ""}


@dataclass(frozen=True)
class StructShape:
    fields: Mapping[str, Shape]

    @property
    def sql_names(self) -> dict[str, str]:
        taken = {""}
        return {field: take_name(field, self.fields, taken) for field in self.fields}


@dataclass(frozen=True)
class ListShape:
    item: Shape


@dataclass(frozen=True)
class MapShape:
    item: Shape
    key: pa.DataType = UNKNOWN.arrow  # the key type in SQL; decoded values always have string keys


Shape = Scalar | StructShape | ListShape | MapShape


def take_name(field: str, fields: Container[str], taken: set[str]) -> str:
    """Return a field's SQL name, and add it to `taken`. Append a number if the name is taken, ignoring case."""
    stem = field.replace("\0", "")
    numbered = (name for number in count(1) if (name := f"{stem}_{number}") not in fields)
    chosen = next(name for name in chain([stem], numbered) if name.lower() not in taken)
    taken.add(chosen.lower())
    return chosen


def widened(shape: Shape, values: Sequence[Any], depth: int = 0) -> Shape:
    """Return the column type `shape`, widened if necessary to hold the values."""
    classes = set(map(type, values)) - {NoneType}
    if not classes or shape in (JSON, DOCUMENT):
        return shape
    if shape == UNKNOWN and depth < DEPTH_MAX:
        if classes == {dict}:
            shape = StructShape({})
        elif classes == {list}:
            shape = ListShape(UNKNOWN)
    if isinstance(shape, Scalar):
        return widened_scalar(shape, values)
    if classes != {list if isinstance(shape, ListShape) else dict}:
        return JSON
    if isinstance(shape, MapShape) and shape.key != pa.string():
        try:
            _keys(shape, values)
        except MISFIT:
            shape = MapShape(shape.item)
    if not isinstance(shape, StructShape):
        return replace(shape, item=widened(shape.item, _items(shape, values), depth + 1))
    names = dict.fromkeys(chain(shape.fields, *filter(None, values)))
    if len(names) > max(_FIELDS_MAX, len(shape.fields)):
        return widened(MapShape(UNKNOWN), values, depth)
    return StructShape(
        {name: widened(shape.fields.get(name, UNKNOWN), field_values(values, name), depth + 1) for name in names}
    )


def is_document(shape: Shape) -> bool:
    """Return whether a shape is neither a scalar of SQL nor a list of scalars."""
    if isinstance(shape, ListShape):
        return not isinstance(shape.item, Scalar)
    return shape == JSON or not isinstance(shape, Scalar)


def with_declared(shape: Shape, declared: Shape) -> Shape:
    """Merge a type that a schema declares into an inferred type. If they conflict, keep `shape`."""
    match shape, declared:
        case StructShape(known), StructShape(fields):
            added = {name: with_declared(known.get(name, UNKNOWN), inner) for name, inner in fields.items()}
            return StructShape({**known, **added})
        case ListShape(item), ListShape(other):
            return ListShape(with_declared(item, other))
        case MapShape(item, key), MapShape(other):
            return MapShape(with_declared(item, other), key)
        case Scalar("DECIMAL", first), Scalar("DECIMAL", second):
            scale = max(first.scale, second.scale)
            return decimal_type(max(first.precision - first.scale, second.precision - second.scale) + scale, scale)
    return declared if shape == UNKNOWN else shape


def arrow_field(name: str, shape: Shape) -> pa.Field:
    match shape:
        case ListShape(item):
            return pa.field(name, pa.list_(arrow_field("item", item)))
        case MapShape(item, key):
            return pa.field(name, pa.map_(key, arrow_field("value", item)))
        case StructShape(fields) if fields:
            return pa.field(
                name, pa.struct([arrow_field(inner, fields[field]) for field, inner in shape.sql_names.items()])
            )
        case Scalar() if shape not in (JSON, DOCUMENT):
            return pa.field(name, shape.arrow)
    return pa.field(name, pa.string(), metadata=_JSON_MARK)


def arrow_array(shape: Shape, values: Sequence[Any]) -> pa.Array:
    """Convert values that fit the column type `shape` to an Arrow array."""
    if isinstance(shape, Scalar):
        return shape.array(values)
    if shape == StructShape({}):
        return JSON.array(values)
    kind = arrow_field("", shape).type
    validity = pa.array([value is not None for value in values], pa.bool_()).buffers()[1]
    if isinstance(shape, StructShape):
        fields = [arrow_array(inner, field_values(values, name)) for name, inner in shape.fields.items()]
        return pa.Array.from_buffers(kind, len(values), [validity], children=fields)
    offsets = pa.array(accumulate((len(value or ()) for value in values), initial=0), pa.int32()).buffers()[1]
    items = arrow_array(shape.item, _items(shape, values))
    if isinstance(shape, MapShape):
        items = pa.StructArray.from_arrays([_keys(shape, values), items], fields=[kind.key_field, kind.item_field])
    return pa.Array.from_buffers(kind, len(values), [validity, offsets], children=[items])


def caveats(path: str, shape: Shape, values: Sequence[Any]) -> Iterator[str]:
    """Yield a warning for each part of a column that does not hold its values exactly as written."""
    if isinstance(shape, StructShape):
        for name, inner in shape.fields.items():
            if not isinstance(inner, Scalar) or inner in (MIXED, DOUBLE):
                yield from caveats(f"{path}.{name}", inner, field_values(values, name))
    elif not isinstance(shape, Scalar):
        yield from caveats(path, shape.item, _items(shape, values))
    elif shape == MIXED and not set(map(type, values)) <= {str, NoneType}:
        yield f"{path} is text, because no other type holds all its values; TRY_CAST converts them"
    elif shape == DOUBLE and ExactNumber in map(type, values) and any(map(_is_rounded, values)):
        yield f"{path} has more digits than a DOUBLE holds; to keep them, declare it as DECIMAL {HOW_TO_DECLARE}"


def field_values(objects: Sequence[Any], name: str) -> list[Any]:
    return [value.get(name) if value else None for value in objects]


def _keys(shape: MapShape, values: Sequence[Any]) -> pa.Array:
    return pa.array(chain(*filter(None, values)), pa.string()).cast(shape.key)


def _items(shape: ListShape | MapShape, values: Sequence[Any]) -> list[Any]:
    """Return the items of all lists, or the values of all maps, as one flat list."""
    present = filter(None, values)
    return list(chain.from_iterable(present if isinstance(shape, ListShape) else map(dict.values, present)))


def _is_rounded(value: Any) -> bool:
    """Return whether a number loses digits as a double.

    A double that was printed with all 17 digits, such as 0.10000000000000001, loses nothing.
    """
    return type(value) is ExactNumber and Decimal(f"{value:.{DOUBLE_DIGITS}g}") != Decimal(value.digits)
