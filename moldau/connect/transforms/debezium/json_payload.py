"""Expands the JSON text of an outbox event into a struct, with the schema that Debezium infers."""

from __future__ import annotations

from functools import reduce
from typing import Any, NamedTuple

import msgspec
from msgspec import structs

from moldau.connect.records import Schema, SchemaType
from moldau.connect.transforms.java.values import wrapped

_SCALARS: dict[type, SchemaType] = {str: "string", bool: "boolean", float: "double"}
_NULL = Schema("bytes", optional=True)
_EMPTY_ARRAY = Schema("array", optional=True, items=Schema("string", optional=True))


class PayloadExpander(NamedTuple):
    """Parses a JSON payload and infers its schema.

    Nulls and empty arrays have no type, so such fields are left out by default. `keeps_nulls` and `keeps_empty_arrays`
    keep them.
    """

    keeps_nulls: bool
    keeps_empty_arrays: bool

    def expand(self, text: str, name: str) -> tuple[Any, Schema]:
        """Parse a JSON object, and return it with an inferred schema called `name`.

        Raise ValueError or RecursionError on failure. The message does not quote the text.
        """
        if not text.startswith("{"):
            raise ValueError("it is not a JSON object")
        document = msgspec.json.decode(text)
        schema = self._schema(document, name)
        assert schema is not None
        return _shaped(document, schema), schema

    def _schema(self, value: Any, name: str | None) -> Schema | None:
        """Infer the schema of a JSON value. Return None for a null or an empty array that is to be left out."""
        if value is None:
            return _NULL if self.keeps_nulls else None
        if isinstance(value, dict):
            fields = {key: self._schema(item, f"{name}.{key}" if name else key) for key, item in value.items()}
            return Schema("struct", True, name, {key: field for key, field in fields.items() if field is not None})
        if isinstance(value, list):
            if not value:
                return _EMPTY_ARRAY if self.keeps_empty_arrays else None
            items = reduce(_merged, [self._schema(item, name if isinstance(item, dict) else None) for item in value])
            if items is None:
                raise ValueError("the elements of an array have no type")
            return Schema("array", optional=True, items=items)
        if type(value) is int:
            if wrapped(value, 64) != value:
                raise ValueError("an integer has more than 64 bits")
            return Schema("int32" if wrapped(value, 32) == value else "int64", optional=True)
        return Schema(_SCALARS[type(value)], optional=True)


def _merged(one: Schema | None, other: Schema | None) -> Schema | None:
    """Return a schema that fits the array elements of both schemas. Raise ValueError if their types differ."""
    if one is None or other is None or one == other:
        return one or other
    if one is _NULL or other is _NULL:
        return other if one is _NULL else one
    if one.type != other.type:
        raise ValueError(f"an array mixes the types {one.type} and {other.type}")
    if one is _EMPTY_ARRAY or other is _EMPTY_ARRAY:
        return other if one is _EMPTY_ARRAY else one
    if one.type == "array":
        return structs.replace(one, items=_merged(one.items, other.items))
    fields = {name: _merged(one.fields.get(name), other.fields.get(name)) for name in {**one.fields, **other.fields}}
    return structs.replace(one, fields=fields)


def _shaped(value: Any, schema: Schema) -> Any:
    """Return the value with exactly the fields of its schema, using None for missing fields."""
    if isinstance(value, dict):
        return {name: _shaped(value.get(name), field) for name, field in schema.fields.items()}
    if isinstance(value, list):
        if schema.items is None:
            raise ValueError(f"an array mixes the types array and {schema.type}")
        return [_shaped(item, schema.items) for item in value]
    return value
