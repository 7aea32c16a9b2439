"""Infers one shared schema for the schemaless objects of a topic, such as parsed log lines.

Inference starts from the subject's latest schema version and only adds fields, so each version can read all earlier
records. A new field is optional, has the type of its first value, and gets a valid name: `http.status` becomes
`http_status`.

Values that do not fit the schema are written as text into the map `other_fields`, under their original names. The
number of fields is limited. Each version adds a field, so the number of versions is limited too.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from datetime import date, datetime, time
from decimal import Decimal
from typing import Any

from msgspec import structs

from moldau.connect.converters.inference import TYPE_OF_CLASS
from moldau.connect.converters.json_payloads import to_json
from moldau.connect.converters.logical_types import to_text
from moldau.connect.converters.registry.names import scrubbed
from moldau.connect.records import Schema

OTHER_FIELDS = "other_fields"
EMPTY = Schema("struct", fields={OTHER_FIELDS: Schema("map", True, keys=Schema("string"), items=Schema("string"))})

SCALARS: dict[type, Schema] = {
    **{kind: Schema(name) for kind, name in TYPE_OF_CLASS.items()},
    Decimal: Schema("decimal", scale=None),
    datetime: Schema("timestamp", micros=True),
    time: Schema("time", micros=True),
}
_CLASSES = {schema.type: kind for kind, schema in SCALARS.items()}
# Objects that are nested deeper are written as text, because registries and Protobuf parsers limit the depth.
_DEPTH_MAX = 8


class _Misfit(Exception):
    """A value is not of its field's type."""


def is_inferred(schema: Schema) -> bool:
    """Return whether the schema was inferred. Inferred schemas are recognized by their map `other_fields`."""
    return OTHER_FIELDS in schema.fields and schema.fields[OTHER_FIELDS].type == "map"


def fitted(schema: Schema, value: dict[str, Any]) -> dict[str, Any]:
    """Fit an object to an inferred schema, putting values that do not fit into `other_fields` as text.

    Raise ConversionFailed if such a value cannot be written as text.
    """
    fields = schema.fields
    row: dict[str, Any] = {}
    others: dict[str, str] = {}
    for name, item in value.items():
        if item is None:
            continue
        try:
            field = scrubbed(str(name))
            if field in row or field not in fields:
                raise _Misfit
            row[field] = _fitted(fields[field], item)
        except _Misfit:
            others[str(name)] = _text(item)
    if others:
        row[OTHER_FIELDS] = others
    return row


def _text(value: Any) -> str:
    text = to_text(value.isoformat() if type(value) is date else value)
    return text if isinstance(text, str) else to_json(value, True).decode()


def _fitted(schema: Schema, value: Any) -> Any:
    """Convert a value to the schema's type without loss, or raise _Misfit."""
    kind = type(value)
    if kind is _CLASSES.get(schema.type) and (kind is not int or -(2**63) <= value < 2**63):
        return value
    if kind is int and schema.type == "double" and abs(value) <= 2**53:
        return float(value)
    if kind in (int, float, bool) and schema.type == "string":
        return _text(value)
    if kind in (list, tuple) and schema.type == "array" and schema.items is not None:
        return [_fitted(schema.items, item) for item in value]
    if kind is dict and schema.type == "struct":
        present = [(scrubbed(str(name)), item) for name, item in value.items() if item is not None]
        row = {name: _fitted(schema.fields[name], item) for name, item in present if name in schema.fields}
        if len(row) == len(present):
            return row
    raise _Misfit


def widened(schema: Schema, values: Sequence[dict[str, Any]], fields_max: int) -> Schema:
    """Return the schema extended by the new fields in `values`, or `schema` itself if no field can be added."""
    room = fields_max + 1 - _count(schema)
    return _SchemaWidener(room).struct(schema, values, ()) if room > 0 else schema


def _count(schema: Schema) -> int:
    """Count the fields of a schema, including nested fields."""
    return sum(1 + _count(field.items or field) for field in schema.fields.values())


class _SchemaWidener:
    """Adds fields to an inferred schema, up to a limit."""

    def __init__(self, room: int) -> None:
        self._room = room  # how many fields may still be added

    def struct(self, schema: Schema, values: Iterable[dict[str, Any]], path: tuple[str, ...]) -> Schema:
        """Return the struct schema with an optional field for each new name in `values`, while there is room."""
        columns: dict[str, list[Any]] = {}
        for value in values:
            for name, item in value.items():
                if item is not None:
                    columns.setdefault(scrubbed(str(name)), []).append(item)
        fields = dict(schema.fields)
        taken = set(map(_folded, fields))
        for name, column in columns.items():
            if name in fields:
                fields[name] = self._wider(fields[name], column, (*path, name))
            elif self._room > 0 and _folded(name) not in taken:
                self._room -= 1
                if (new := self._new(column, (*path, name))) is None:
                    self._room += 1
                else:
                    fields[name] = structs.replace(new, optional=True)
                    taken.add(_folded(name))
        return schema if fields == schema.fields else structs.replace(schema, fields=fields)

    def _wider(self, schema: Schema, values: list[Any], path: tuple[str, ...]) -> Schema:
        """Return the schema of an existing field, extended by the nested fields that occur in `values`."""
        if schema.type == "struct":
            return self.struct(schema, (value for value in values if type(value) is dict), path)
        if schema.type == "array" and schema.items is not None:
            return structs.replace(schema, items=self._wider(schema.items, _items(values), path))
        return schema

    def _new(self, values: list[Any], path: tuple[str, ...]) -> Schema | None:
        """Infer the schema of a new field from its values. Return None if they show no usable type."""
        kind = type(values[0])
        if kind in SCALARS:
            return SCALARS[float if kind is int and float in map(type, values) else kind]
        if kind is dict and len(path) < _DEPTH_MAX:
            struct = self._wider(Schema("struct", name=f"Struct_{'__'.join(path)}"), values, path)
            return struct if struct.fields else None
        # Protobuf has no lists of lists, and no nulls in lists.
        items = [element for element in _items(values) if element is not None and type(element) not in (list, tuple)]
        item = self._new(items, path) if items else None
        return None if item is None else Schema("array", items=item)


def _items(values: list[Any]) -> list[Any]:
    return [item for value in values if type(value) in (list, tuple) for item in value]


def _folded(name: str) -> str:
    """Return a name in lower case without underscores, to detect clashes between field names.

    Protobuf rejects user_id next to userId, and SQL sinks reject ID next to id.
    """
    return name.replace("_", "").lower()
