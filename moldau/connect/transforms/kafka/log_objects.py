"""Lets Kafka's transforms treat the flattened fields of a log record, such as `user.id`, as one object.

Other records get the same result as in Java.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Any

from msgspec import structs

from moldau.connect.log_records import may_hold_line
from moldau.connect.records import Schema
from moldau.connect.transforms.base import Transform
from moldau.connect.transforms.logs.paths import part_names
from moldau.connect.transforms.schemas import SchemaCache


def is_log_value(transform: Transform, fields: Collection[str]) -> bool:
    """Return whether the transform works on the value of a log record."""
    return not transform.on_key and (transform.gets_log_records or may_hold_line(fields))


def fields_named(transform: Transform, fields: Collection[str], name: str) -> list[str]:
    """Expand a name such as `user` to a log record's flattened fields, such as `user.id` and `user.name`.

    Return `[name]` if a field has exactly this name, or if there is nothing to expand.
    """
    return [name] if name in fields or not is_log_value(transform, fields) else part_names(fields, name) or [name]


class LogObjects:
    """Rebuilds the objects that a transform refers to: for example, the struct `user` from the field `user.id`."""

    def __init__(self, transform: Transform, names: Iterable[str]) -> None:
        self._transform = transform
        self._names = frozenset(names)
        self._schemas = SchemaCache(self._derive)

    def added_to(self, fields: dict[str, Any], schema: Schema | None) -> tuple[dict[str, Any], Schema | None]:
        """Return the fields and their schema, with the rebuilt objects added as structs."""
        if fields.keys() >= self._names or not is_log_value(self._transform, fields):
            return fields, schema
        return fields | self._objects(fields), schema and self._schemas.get(schema)

    def _objects(self, fields: dict[str, Any]) -> dict[str, Any]:
        """Rebuild nested objects from their flattened fields.

        An object is rebuilt if the transform refers to it and it exists only in flattened form.
        """
        return {
            name: {part[len(name) + 1 :]: fields[part] for part in parts}
            for name in self._names.difference(fields)
            if (parts := part_names(fields, name))
        }

    def _derive(self, schema: Schema) -> Schema:
        """Return the schema with a struct added for each rebuilt object."""
        fields = dict(schema.fields)
        objects = {name: Schema("struct", True, fields=parts) for name, parts in self._objects(fields).items()}
        return structs.replace(schema, fields=fields | objects)
