"""Infers Connect schemas for values that have no schema."""

from __future__ import annotations

from collections.abc import Iterable
from datetime import date, datetime, time
from decimal import Decimal
from typing import Any

import msgspec

from moldau.connect.converters.base import ConversionFailed
from moldau.connect.converters.logical_types import scale_of
from moldau.connect.records import Schema, SchemaType

# A subclass comes before its base: a bool is an int, and a datetime is a date.
TYPE_OF_CLASS: dict[type, SchemaType] = {
    bool: "boolean",
    int: "int64",
    float: "double",
    str: "string",
    bytes: "bytes",
    datetime: "timestamp",
    date: "date",
    time: "time",
}
# Maps each scalar type to the Python classes that its values may have. The usual class comes first. Decimals are not
# listed, because their handling depends on their scale.
CLASSES_OF_TYPE: dict[str, tuple[type, ...]] = {
    **{name: (kind,) for kind, name in TYPE_OF_CLASS.items()},
    **dict.fromkeys(("int8", "int16", "int32"), (int,)),
    **dict.fromkeys(("float", "double"), (float, int)),
}


def infer_schema(value: Any) -> Schema:
    """Infer a value's schema. Everything is optional, because the next record may lack it."""
    if isinstance(value, dict):
        return Schema("struct", optional=True, fields={name: infer_schema(field) for name, field in value.items()})
    if isinstance(value, list | tuple):
        return Schema("array", optional=True, items=_common_schema(value))
    if isinstance(value, Decimal):
        return Schema("decimal", optional=True, scale=scale_of(value))
    if value is None:
        return Schema("string", optional=True)
    for kind, name in TYPE_OF_CLASS.items():
        if isinstance(value, kind):
            return Schema(name, optional=True)
    if isinstance(value, msgspec.Raw):
        return infer_schema(msgspec.json.decode(value))
    raise ConversionFailed(f"a {type(value).__name__} has no type in Kafka Connect")


def _common_schema(values: Iterable[Any]) -> Schema:
    """Infer a schema that fits all items of an array, falling back to the schema of the first item."""
    items = [item for item in values if item is not None]
    classes = set(map(type, items))
    if classes == {dict}:
        columns: dict[Any, list[Any]] = {}
        for item in items:
            for name, value in item.items():
                columns.setdefault(name, []).append(value)
        fields = {name: _common_schema(column) for name, column in columns.items()}
        return Schema("struct", optional=True, fields=fields)
    if classes and classes <= {list, tuple}:
        return infer_schema([inner for item in items for inner in item])
    if classes == {Decimal}:
        return infer_schema(max(items, key=scale_of))
    if classes == {int, float}:
        return Schema("double", optional=True)
    return infer_schema(items[0] if items else None)
