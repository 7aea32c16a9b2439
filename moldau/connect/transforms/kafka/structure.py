"""Transforms that change how fields are nested, and the schema's name."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator
from typing import Any

from msgspec import structs

from moldau.connect.converters.inference import infer_schema
from moldau.connect.part_copies import ENVELOPES, in_key
from moldau.connect.records import Schema
from moldau.connect.settings import BadSettings, Setting, checking
from moldau.connect.transforms.base import NamedField, Record, TransformFailed
from moldau.connect.transforms.data import (
    DataTransform,
    ReadsStructs,
    field_schema,
    fields_of,
    is_captured,
    require_items,
    struct_like,
)
from moldau.connect.transforms.java.values import or_default
from moldau.connect.transforms.kafka.log_objects import LogObjects, is_log_value
from moldau.connect.transforms.schemas import SchemaCache, SchemaFitter
from moldau.serialization.changes.snapshot_marks import Deletes

# Matches one name of a field path. A closing backtick must be unescaped, and followed by a dot or the end of the path.
_STEP = re.compile(r"(?:`(?P<quoted>.*?)(?<!\\)`|(?!`)(?P<plain>[^.]*))(?P<dot>\.|\Z)", re.DOTALL)


def field_path(text: str) -> list[str]:
    """Split a field path in Kafka's V2 syntax into names. Raise ValueError if a backtick is not closed."""
    steps = []
    at = 0
    while match := _STEP.match(text, at):
        steps.append(match["plain"] if match["quoted"] is None else match["quoted"].replace("\\`.", "`."))
        if not match["dot"]:
            return steps
        at = match.end()
    raise ValueError(f"the backtick at position {at} is not closed")


class ExtractField(ReadsStructs, DataTransform):
    """Replaces the key or value by one of its fields."""

    field = Setting("field", str, doc="The field to extract.")
    syntax = Setting(
        "field.syntax.version",
        str,
        "V1",
        allowed=["V1", "V2"],
        doc="V2: dots separate nested fields, and backticks enclose a name with dots.",
    )

    def prepare(self) -> None:
        with checking("field"):
            self._path = field_path(self.field) if self.syntax == "V2" else [self.field]
        self._flat_name = ".".join(self._path)
        self.named_fields = [NamedField(self._flat_name, is_nested=len(self._path) > 1, has_parts=True)]
        self._objects = LogObjects(self, [self._flat_name])
        self.part_copies = [in_key(self._flat_name)] if self.on_key else ()  # a key's fields repeat those of the value
        self.moves_fields = not self.on_key and not set(self._path) <= set(ENVELOPES)

    def deletes_after(self, forms: Deletes) -> Deletes:
        """Return how deletes are represented after the configured field is extracted.

        `forms` says whether deletes arrive as change events, as tombstones, or as both.
        """
        if self.on_key or self._path == ["payload"]:  # extracting `payload` only unwraps JSON that has a schema
            return forms
        return Deletes.TOMBSTONE if forms and self._path == ["after"] else forms & Deletes.TOMBSTONE

    def without_schema(self, data: Any) -> Any:
        """Extract the configured field from a schemaless key or value."""
        if data is not None and self._is_flattened(data := fields_of(data)):
            return self._objects.added_to(data, None)[0].get(self._flat_name)
        for name in self._path:
            if data is None:
                break
            data = fields_of(data).get(name)
        return data

    def with_schema(self, data: Any, schema: Schema) -> tuple[Any, Schema]:
        """Extract the configured field from a key or value, and return it with its schema."""
        if data is not None and self._is_flattened(schema.fields):
            fields, extended = self._objects.added_to(self.read_struct(data, schema), schema)
            return fields.get(self._flat_name), field_schema(extended or schema, self._flat_name)
        for depth, name in enumerate(self._path, 1):
            parent = schema
            schema = field_schema(schema, name)
            if data is not None:
                data = fields_of(data, parent).get(name)
                if data is None and (depth < len(self._path) or self.replaces_nulls_in(parent)):
                    data = schema.default
        return data, schema

    def _is_flattened(self, fields: Collection[str]) -> bool:
        """Return whether a path such as `user.id` may be the literal name of a log record's field.

        This is the case if the log record has no field `user`.
        """
        return self._path[0] not in fields and is_log_value(self, fields)


class HoistField(DataTransform):
    """Wraps the key or value in a struct with one field."""

    field = Setting("field", str, doc="The name of the field.")

    def prepare(self) -> None:
        self._name = self.field
        self.moves_fields = not self.on_key
        self._schemas = SchemaCache(lambda schema: Schema("struct", fields={self._name: schema}))

    def deletes_after(self, forms: Deletes) -> Deletes:
        return forms if self.on_key else Deletes.NONE

    def without_schema(self, data: Any) -> Any:
        return {self._name: data}

    def with_schema(self, data: Any, schema: Schema) -> tuple[Any, Schema]:
        """Wrap a key or value in a struct with one field, and return the struct with its schema."""
        if data is None and not schema.optional:
            raise TransformFailed("the key or value is null, although its schema is not optional")
        return {self._name: data}, self._schemas.get(schema)


class Flatten(DataTransform):
    """Replaces nested structs by their fields. Arrays stay as they are.

    A null becomes the schema's default, except in a captured row. Without a schema, one of two fields with the same
    resulting name is lost. Unlike in Java, a source's times and decimals need no schema.
    """

    delimiter = Setting("delimiter", str, ".", doc="What joins the names of nested fields.")
    skips_null = True

    def prepare(self) -> None:
        self._delimiter = self.delimiter
        self.moves_fields = not self.on_key and self.delimiter != "."  # a mask treats a dotted name as a path
        self._schemas = SchemaCache(self._derive)

    def deletes_after(self, forms: Deletes) -> Deletes:
        return forms if self.on_key else forms & Deletes.TOMBSTONE

    def without_schema(self, data: Any) -> Any:
        fields = fields_of(data)
        return self._flatten(fields, "", {}) if dict in map(type, fields.values()) else fields

    def with_schema(self, data: Any, schema: Schema) -> tuple[Any, Schema]:
        fields = fields_of(data, schema)
        flat = self._schemas.get(schema)
        return self._flatten_struct(fields, schema, "", dict.fromkeys(flat.fields)), flat

    def _flatten(self, fields: dict[str, Any], parent: str, flat: dict[str, Any]) -> dict[str, Any]:
        prefix = parent and parent + self._delimiter
        for name, value in fields.items():
            if type(value) is dict:
                self._flatten(value, prefix + name, flat)
            else:
                if (path := prefix + name) in flat:
                    self._report_loss("keeps only one of two fields that get the same name")
                flat[path] = value
        return flat

    def _flatten_struct(self, fields: dict[str, Any], of: Schema, parent: str, flat: dict[str, Any]) -> dict[str, Any]:
        prefix = parent and parent + self._delimiter
        for name, schema in of.fields.items():
            value = fields.get(name)
            if schema.type != "struct":
                flat[prefix + name] = schema.default if value is None and not is_captured(of) else value
            elif value is not None:
                self._flatten_struct(fields_of(value), schema, prefix + name, flat)
        return flat

    def _derive(self, schema: Schema) -> Schema:
        return struct_like(schema, self._leaves(schema, ""))

    def _leaves(self, struct: Schema, parent: str) -> Iterator[tuple[str, Schema]]:
        """Yield the flattened name and the schema of each field that is not itself a struct.

        A field is optional if any enclosing struct is optional. If a field has no default, its entry in the enclosing
        struct's default is used.
        """
        prefix = parent and parent + self._delimiter
        for name, field in struct.fields.items():
            default = field.default if field.default is not None else (struct.default or {}).get(name)
            schema = structs.replace(field, optional=field.optional or struct.optional, default=default)
            if schema.type == "map":
                raise TransformFailed(f"{prefix}{name} is a map, which cannot be flattened")
            yield from self._leaves(schema, prefix + name) if schema.type == "struct" else [(prefix + name, schema)]


class SetSchemaMetadata(ReadsStructs):
    """Sets the name or version of the schema.

    Unlike in Java, a missing schema is inferred in a source.
    """

    name = Setting("schema.name", str, None, doc="The schema's name.")
    version = Setting("schema.version", int, None, least=-(2**31), most=2**31 - 1, doc="The schema's version.")

    def prepare(self) -> None:
        changes = {"name": self.name, "version": self.version}
        changes = {attribute: value for attribute, value in changes.items() if value is not None}
        if not changes:
            raise BadSettings({"schema.name": "set schema.name, schema.version or both"})
        self._schemas = SchemaCache(lambda schema: structs.replace(schema, **changes))
        self._inferred = SchemaFitter()

    def apply(self, record: Record) -> Record:
        """Set the configured name and version on the schema of the record's key or value."""
        data, schema = (record.key, record.key_schema) if self.on_key else (record.value, record.value_schema)
        if schema is None:
            if data is None:
                return record
            if record.offset is not None:
                raise TransformFailed("the record has no schema; use a converter that reads one")
            schema = self._inferred.shared(infer_schema(data))  # in Kafka Connect, the source would supply a schema
        if schema.type != "struct":
            raise TransformFailed(f"the transform needs a struct, but the schema has the type {schema.type}")
        if data is not None:
            data = self.read_struct(data, schema)
        if self.on_key:
            record.key, record.key_schema = data, self._schemas.get(schema)
        else:
            record.value, record.value_schema = data, self._schemas.get(schema)
        return record


class ValueToKey(ReadsStructs):
    """Replaces the key by fields of the value.

    It fails on a tombstone.
    """

    fields = Setting("fields", list[str], doc="The fields of the new key.")

    def prepare(self) -> None:
        require_items(self.settings, "fields")
        self._names = self.fields
        self.named_fields = [NamedField(name, has_parts=True) for name in self._names]
        self._objects = LogObjects(self, self._names)
        self.part_copies = [in_key(name) for name in self._names]
        self._schemas = SchemaCache(
            lambda schema: Schema("struct", fields={name: field_schema(schema, name) for name in self._names})
        )

    def apply(self, record: Record) -> Record:
        """Replace the record's key with the configured fields of its value."""
        fields, schema = self._objects.added_to(fields_of(record.value, record.value_schema), record.value_schema)
        record.key = key = {name: fields.get(name) for name in self._names}
        record.key_schema = schema and self._schemas.get(schema)
        if schema is not None and None in key.values() and self.replaces_nulls_in(schema):
            record.key = {name: or_default(value, schema.fields[name]) for name, value in key.items()}
        return record
