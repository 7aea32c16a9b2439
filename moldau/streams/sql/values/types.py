"""Maps SQL types to the DSL types that represent ("carry") them in steps, state and internal topics.

    integers of any width    int; a value beyond 64 bits fails
    FLOAT, DOUBLE            float; a FLOAT is widened exactly
    DECIMAL(p, s)            Decimal with s places
    TIMESTAMP of any kind    datetime in UTC; a fraction of a microsecond fails
    JSON, TIME               str: DuckDB's text
    ENUM, INTERVAL           str: digits that sort as the value does, a space, and DuckDB's text
    list, array              list
    STRUCT, TUPLE            TypedDict
    MAP                      list of TypedDicts with `key` and `value`

These values compare and sort as in SQL, with two exceptions. Equal intervals can have different texts, and SQL sorts a
NULL inside a nested value last. `Scalars.equality_key` and `Scalars.sort_key` handle these cases.
"""

from __future__ import annotations

import typing
from collections.abc import Iterator
from datetime import timedelta
from functools import cache
from types import UnionType
from typing import Any

import duckdb
from duckdb import sqltypes
from duckdb.sqltypes import DuckDBPyType

from moldau.streams.dsl.values import field_types
from moldau.streams.dsl.values.field_types import DECIMAL_DIGITS, FieldType, decimal_type
from moldau.streams.dsl.values.value_classes import fields_of_class
from moldau.streams.sql.syntax.errors import SqlError

SIGNED_INTEGERS = ("tinyint", "smallint", "integer", "bigint", "hugeint")  # from narrowest to widest
INTEGERS = (*SIGNED_INTEGERS, *(f"u{name}" for name in SIGNED_INTEGERS), "bignum")
LOCAL_TIMESTAMPS = ("timestamp", "timestamp_s", "timestamp_ms", "timestamp_ns")
TIMESTAMPTZ = "timestamp with time zone"
LISTS = ("list", "array")
STRUCTS = ("struct", "tuple")

_SQL_TYPES = {
    FieldType.INT: sqltypes.BIGINT,
    FieldType.FLOAT: sqltypes.DOUBLE,
    FieldType.STR: sqltypes.VARCHAR,
    FieldType.BOOL: sqltypes.BOOLEAN,
    FieldType.BYTES: sqltypes.BLOB,
    FieldType.DATETIME: sqltypes.TIMESTAMP_TZ,
    FieldType.DATE: sqltypes.DATE,
    FieldType.UUID: sqltypes.UUID,
}
# SQL types for annotations that have no DSL type. Without an entry, they would become JSON and be compared as text.
_OTHER_TYPES: dict[frozenset[Any], str] = {frozenset({int, float}): "DOUBLE", frozenset({timedelta}): "INTERVAL"}
_FIELD_TYPES: dict[str, FieldType] = {
    **{kind.id: carrier for carrier, kind in _SQL_TYPES.items()},
    **dict.fromkeys((*INTEGERS, "null"), FieldType.INT),
    **dict.fromkeys(LOCAL_TIMESTAMPS, FieldType.DATETIME),
    **dict.fromkeys(("time", "time_ns", "enum", "interval"), FieldType.STR),
    "float": FieldType.FLOAT,
}


def field_type(kind: DuckDBPyType) -> FieldType:
    """Return the DSL type that represents a SQL type. Raise SqlError if there is none."""
    if kind.id in _FIELD_TYPES:
        return _FIELD_TYPES[kind.id]
    if kind.id == "decimal":
        return decimal_type(precision_and_scale(kind)[1], is_padded=True)
    inner = tuple((name, field_type(member)) for name, member in members(kind).items())
    if not inner:
        raise SqlError(f"a column of a continuous query cannot have the type {kind}: cast it, for example to TEXT")
    if kind.id in STRUCTS:
        return _struct_type(inner)
    item = _struct_type(inner) if kind.id == "map" else inner[0][1]
    return field_types.field_type(list[item.python | None])  # type: ignore[name-defined]


@cache
def _struct_type(fields: tuple[tuple[str, FieldType], ...]) -> FieldType:
    annotations = {name: kind.python | None for name, kind in fields}
    return field_types.field_type(typing.TypedDict("Struct", annotations))  # type: ignore[operator]


def sql_type(kind: FieldType, annotation: Any = None) -> DuckDBPyType:
    """Return the SQL type for a field of a Python program.

    If DSL expressions do not support the field's type, the SQL type is chosen from `annotation`, and defaults to JSON.
    """
    if kind in _SQL_TYPES:
        return _SQL_TYPES[kind]
    if kind.family == "decimal":
        return duckdb.decimal_type(DECIMAL_DIGITS, kind.scale)
    if kind.fields:
        hints = {member.name: member.type for member in fields_of_class(kind.python) or ()}
        return duckdb.struct_type({name: sql_type(member, hints.get(name)) for name, member in kind.fields})
    if kind.item is None:
        return DuckDBPyType(_OTHER_TYPES.get(_classes(annotation), "JSON"))
    arguments = [argument for argument in typing.get_args(kind.python) if argument is not ...]
    item = sql_type(kind.item, arguments[-1] if arguments else None)
    if kind.family == "map":
        return duckdb.map_type(sqltypes.VARCHAR, item)
    return item if kind.family == "enum" else duckdb.list_type(item)


def _classes(annotation: Any) -> frozenset[Any]:
    """Return the alternatives of a union, except None."""
    origin = typing.get_origin(annotation)
    arguments = typing.get_args(annotation)
    if origin is typing.Annotated:
        return _classes(arguments[0])
    if origin in (typing.Union, UnionType):
        return frozenset[Any]().union(*map(_classes, arguments)) - {type(None)}
    return frozenset({origin or annotation})


def members(kind: DuckDBPyType) -> dict[str, DuckDBPyType]:
    """Return a struct's fields, a map's `key` and `value`, or a list's `child`. Other types have none."""
    children = kind.children if kind.id in (*LISTS, *STRUCTS, "map") else []
    return {
        name or f"element{number}": child
        for number, (name, child) in enumerate(children, 1)
        if isinstance(child, DuckDBPyType)
    }


def type_ids(kind: DuckDBPyType) -> Iterator[str]:
    """Yield the id of a type, and the ids of its members at any depth."""
    yield kind.id
    for member in members(kind).values():
        yield from type_ids(member)


def precision_and_scale(kind: DuckDBPyType) -> tuple[int, int]:
    parameters: dict[str, Any] = dict(kind.children)
    return parameters["precision"], parameters["scale"]
