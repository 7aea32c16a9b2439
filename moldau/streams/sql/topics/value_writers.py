"""Converts SQL values from the DSL's representation to what JSON, other formats or Python code need."""

from __future__ import annotations

import re
import typing
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from datetime import UTC, datetime, time
from decimal import Decimal
from enum import Enum
from functools import partial
from typing import Annotated, Any

import msgspec
import numpy as np
from duckdb.sqltypes import DuckDBPyType

from moldau.serialization.changes.column_values import dump_json, load_json
from moldau.serialization.json_strings import path_of
from moldau.streams.columnar.serde import named_floats
from moldau.streams.dsl.values.schema import ValueType, struct_type, value_type
from moldau.streams.dsl.values.value_classes import ValueField
from moldau.streams.sql.topics.value_readers import is_json
from moldau.streams.sql.values.types import (
    LISTS,
    LOCAL_TIMESTAMPS,
    STRUCTS,
    TIMESTAMPTZ,
    field_type,
    members,
    precision_and_scale,
)

_ESCAPED = re.compile(r'["\\\x00-\x1f]')  # the characters that msgspec rejects in a field's encoded name


class Target(Enum):
    """The kind of output for which values are converted."""

    JSON = 0
    TYPED = 1  # MessagePack, Avro and JSON Schema
    PROTOBUF = 2
    PYTHON = 3


@dataclass(frozen=True, slots=True)
class ValueWriter:
    """Converts the values of one SQL type for output.

    `annotation` is the type of the converted values. `convert` is None if the values need no conversion.
    """

    annotation: Any
    convert: Callable[[Any], Any] | None = None
    takes_null: bool = True

    @property
    def item_annotation(self) -> Any:
        return self.annotation | None if self.takes_null else self.annotation

    def __call__(self, value: Any) -> Any:
        if value is None and not self.takes_null:
            raise ValueError("Protobuf has no NULL for a list, a map or their items: replace it with coalesce()")
        return value if value is None or self.convert is None else self.convert(value)


def row_type(name: str, annotations: Mapping[str, Any], *, has_defaults: bool = False) -> ValueType:
    """Return a Struct with a nullable field for each column, in their order."""
    attributes = _attributes(annotations)
    fields = [
        ValueField(attribute, attribute if _ESCAPED.search(column) else column, annotation | None, None)
        for attribute, (column, annotation) in zip(attributes, annotations.items(), strict=True)
    ]
    if not has_defaults:
        return struct_type(name, fields)
    names = {field.name: field.encode_name for field in fields}
    return value_type(msgspec.defstruct(name, [(field.name, field.type, None) for field in fields], rename=names))


def _attributes(columns: Iterable[str]) -> list[str]:
    """Return a Python attribute name for each column. An unusable name becomes `ColumnN`."""
    names = list(columns)
    for place, column in enumerate(names):
        if not column.isidentifier() or column.startswith("__"):
            name = f"Column{place + 1}"
            while name in names:
                name += "_"
            names[place] = name
    return names


def value_writer(kind: DuckDBPyType, target: Target) -> ValueWriter:
    """Return the writer that converts values of a SQL type for `target`."""
    inner = {name: value_writer(member, target) for name, member in members(kind).items()}
    if target is Target.PROTOBUF and kind.id in (*LISTS, "map"):
        items = {name: replace(write, takes_null=False) for name, write in inner.items()}
        return replace(_writer(kind, items, target), takes_null=False)
    return _writer(kind, inner, target)


def json_paths(kind: DuckDBPyType, path: str) -> Iterator[str]:
    """Yield the paths of the JSON-typed parts of the value at `path`, for the header `moldau.json.strings`."""
    inner = members(kind)
    if is_json(kind):
        yield path
    elif kind.id in LISTS:
        yield from json_paths(inner["child"], path)
    elif kind.id == "map" and _is_object_key(inner["key"]):
        yield from json_paths(inner["value"], f"{path}/*")
    else:
        for name, member in inner.items():
            yield from json_paths(member, path + path_of(name))


def _is_object_key(key_type: DuckDBPyType) -> bool:
    """Return whether a MAP with keys of this type can be written as a JSON object."""
    return not members(key_type) and not is_json(key_type)


def _writer(kind: DuckDBPyType, inner: Mapping[str, ValueWriter], target: Target) -> ValueWriter:
    """Return the writer for a SQL type, given the writers for its members in `inner`."""
    if kind.id in LISTS:
        return _list_writer(inner["child"])
    if kind.id in STRUCTS:
        return _struct_writer(inner, target)
    if kind.id == "map":
        if _is_object_key(key_type := members(kind)["key"]):
            return _map_writer(key_type, inner["value"])
        return _list_writer(_struct_writer(inner, target))
    if kind.id in ("enum", "interval"):
        return ValueWriter(str, lambda carried: carried.partition(" ")[2])
    special = {Target.JSON: _json_writer, Target.PYTHON: _python_writer}.get(target, _typed_writer)(kind)
    return special or ValueWriter(field_type(kind).python)


def _list_writer(write: ValueWriter) -> ValueWriter:
    annotation: Any = list[write.item_annotation]  # type: ignore[name-defined]
    is_unchanged = write.convert is None and write.takes_null
    return ValueWriter(annotation, None if is_unchanged else lambda items: list(map(write, items)))


def _struct_writer(writers: Mapping[str, ValueWriter], target: Target) -> ValueWriter:
    """Return the writer for a SQL STRUCT, which produces a Struct for typed formats and otherwise a dict."""
    annotations = {name: write.annotation | None for name, write in writers.items()}
    if target in (Target.TYPED, Target.PROTOBUF):
        struct = row_type("Fields", annotations).type
        return ValueWriter(struct, lambda fields: struct(*(write(fields[name]) for name, write in writers.items())))
    annotation = typing.cast(Any, typing.TypedDict)("Struct", annotations)
    if not any(write.convert for write in writers.values()):
        return ValueWriter(annotation)
    return ValueWriter(annotation, lambda fields: {name: write(fields[name]) for name, write in writers.items()})


def _map_writer(key_type: DuckDBPyType, write: ValueWriter) -> ValueWriter:
    """Return a writer that converts the entries of a SQL MAP to a dict with string keys."""
    name = partial(_key_text, value_writer(key_type, Target.JSON))
    annotation: Any = dict[str, write.item_annotation]  # type: ignore[name-defined]
    return ValueWriter(annotation, lambda entries: {name(entry["key"]): write(entry["value"]) for entry in entries})


def _key_text(write: ValueWriter, key: Any) -> str:
    """Return a map's key as the name of a JSON object's field."""
    text = dump_json(write(key))
    return str(load_json(text)) if text.startswith(b'"') else text.decode()


def _json_writer(kind: DuckDBPyType) -> ValueWriter | None:
    """Return the writer that prepares a scalar SQL value for JSON encoding."""
    conversions: dict[str, Callable[[Any], Any]] = {
        "double": named_floats,
        "float": lambda number: named_floats(float(str(np.float32(number)))),
        "decimal": lambda number: msgspec.Raw(f"{number:f}"),
        TIMESTAMPTZ: _in_utc,
        **dict.fromkeys(LOCAL_TIMESTAMPS, _without_zone),
    }
    return ValueWriter(Any, load_json if is_json(kind) else conversions.get(kind.id))


def _typed_writer(kind: DuckDBPyType) -> ValueWriter | None:
    """Return the writer for a DECIMAL or TIME in a typed format such as Avro, or None for other types."""
    if kind.id == "decimal":
        precision, scale = precision_and_scale(kind)
        return ValueWriter(Annotated[Decimal, msgspec.Meta(extra={"precision": precision, "scale": scale})])
    return ValueWriter(time, time.fromisoformat) if kind.id == "time" else None


def _python_writer(kind: DuckDBPyType) -> ValueWriter | None:
    """Return a writer that parses a JSON column for Python code, or None for other types."""
    return ValueWriter(Any, msgspec.json.decode) if is_json(kind) else None


def _in_utc(moment: datetime) -> datetime:
    if moment.utcoffset() is None:
        raise ValueError(f"the timestamp {moment} has no time zone")
    return moment.astimezone(UTC)


def _without_zone(moment: datetime) -> datetime:
    return _in_utc(moment).replace(tzinfo=None)
