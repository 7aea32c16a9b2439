"""The objects of a topic that come without a schema, such as parsed log lines, share one inferred schema.

That schema continues from the subject's latest version, and only grows. Each version can therefore read all earlier
records. Plain text and numbers get the schema of their type instead.

- A new field is added as optional, with the type of its first value. Names are scrubbed: `http.status` becomes
  `http_status`.
- An integer fits a floating-point field, and a number or boolean fits a string field as its text.
- Any other value of the wrong type is written as text into the map `other_fields`, under its original name. So is a
  field whose name differs from another only in case or underscores, and each new field once the schema has
  `moldau.inferred.fields.max` fields. That limit also bounds the number of versions.

To choose the schema yourself, register it, and set `auto.register.schemas=false` and `use.latest.version=true`. A field
that your schema lacks then makes a bad record. Log records are an exception, because they gain fields in new releases.
There the field is left out with a warning, and counted as `omitted_log_fields`. The same happens to a `level` or `time`
that is text where the schema has a number.

With `auto.register.schemas=false` alone, an inferred schema stays as it is, and new fields go into `other_fields`.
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
_DEPTH_MAX = 8  # deeper objects are text: registries and Protobuf's parsers limit the depth


class _Misfit(Exception):
    """A value is not of its field's type."""


def is_inferred(schema: Schema) -> bool:
    """Whether this is a schema that `widened` returned."""
    return OTHER_FIELDS in schema.fields and schema.fields[OTHER_FIELDS].type == "map"


def fitted(schema: Schema, value: dict[str, Any]) -> dict[str, Any]:
    """An object as a value of the schema. Raises ConversionFailed."""
    fields = schema.fields
    row: dict[str, Any] = {}
    others: dict[str, str] = {}
    for name, each in value.items():
        if each is None:
            continue
        try:
            field = scrubbed(str(name))
            if field in row or field not in fields:
                raise _Misfit
            row[field] = _fitted(fields[field], each)
        except _Misfit:
            others[str(name)] = _text(each)
    if others:
        row[OTHER_FIELDS] = others
    return row


def _text(value: Any) -> str:
    text = to_text(value.isoformat() if type(value) is date else value)
    return text if isinstance(text, str) else to_json(value, True).decode()


def _fitted(schema: Schema, value: Any) -> Any:
    kind = type(value)
    if kind is _CLASSES.get(schema.type) and (kind is not int or -(2**63) <= value < 2**63):
        return value
    if kind is int and schema.type == "double" and abs(value) <= 2**53:
        return float(value)
    if kind in (int, float, bool) and schema.type == "string":
        return _text(value)
    if kind in (list, tuple) and schema.type == "array" and schema.items is not None:
        return [_fitted(schema.items, each) for each in value]
    if kind is dict and schema.type == "struct":
        present = [(scrubbed(str(name)), each) for name, each in value.items() if each is not None]
        row = {name: _fitted(schema.fields[name], each) for name, each in present if name in schema.fields}
        if len(row) == len(present):
            return row
    raise _Misfit


def widened(schema: Schema, values: Sequence[dict[str, Any]], fields_max: int) -> Schema:
    """The schema with the fields of these objects; the same object if none can be added."""
    room = fields_max + 1 - _count(schema)
    return _SchemaWidener(room).struct(schema, values, ()) if room > 0 else schema


def _count(schema: Schema) -> int:
    return sum(1 + _count(each.items or each) for each in schema.fields.values())


class _SchemaWidener:
    def __init__(self, room: int) -> None:
        self._room = room  # how many fields may still be added

    def struct(self, schema: Schema, values: Iterable[dict[str, Any]], path: tuple[str, ...]) -> Schema:
        columns: dict[str, list[Any]] = {}
        for value in values:
            for name, each in value.items():
                if each is not None:
                    columns.setdefault(scrubbed(str(name)), []).append(each)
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
        if schema.type == "struct":
            return self.struct(schema, (each for each in values if type(each) is dict), path)
        if schema.type == "array" and schema.items is not None:
            return structs.replace(schema, items=self._wider(schema.items, _items(values), path))
        return schema

    def _new(self, values: list[Any], path: tuple[str, ...]) -> Schema | None:
        """The type of the first value; None if the values do not show one."""
        kind = type(values[0])
        if kind in SCALARS:
            return SCALARS[float if kind is int and float in map(type, values) else kind]
        if kind is dict and len(path) < _DEPTH_MAX:
            found = self._wider(Schema("struct", name=f"Struct_{'__'.join(path)}"), values, path)
            return found if found.fields else None
        # Protobuf has no lists of lists, and no nulls in lists.
        items = [each for each in _items(values) if each is not None and type(each) not in (list, tuple)]
        item = self._new(items, path) if items else None
        return None if item is None else Schema("array", items=item)


def _items(values: list[Any]) -> list[Any]:
    return [item for value in values if type(value) in (list, tuple) for item in value]


def _folded(name: str) -> str:
    """Protobuf rejects user_id next to userId, and SQL sinks reject ID next to id."""
    return name.replace("_", "").lower()
