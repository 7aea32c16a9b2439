"""Holds helpers and base classes for transforms that work on a record's key or value."""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Iterable, Mapping
from functools import partial
from typing import Any

import msgspec

from moldau.connect.json_numbers import number_as_written
from moldau.connect.records import SameKeyRecords, Schema
from moldau.connect.settings import BadSettings, Setting
from moldau.connect.transforms.base import Record, Transform, TransformFailed
from moldau.connect.transforms.schemas import SchemaCache

_DECODER = msgspec.json.Decoder(float_hook=number_as_written)


def parsed(data: Any) -> Any:
    """Return a key or value, decoding it first if it is raw JSON."""
    return _DECODER.decode(data) if type(data) is msgspec.Raw else data


def fields_of(data: Any, schema: Schema | None = None) -> dict[str, Any]:
    """Return a key or value as a dict that must not be modified. Raise TransformFailed if it is not a struct."""
    if schema is not None and schema.type != "struct":
        raise TransformFailed(f"the transform needs a struct, but the schema has the type {schema.type}")
    if type(data) is dict or isinstance(data := parsed(data), dict):
        return data
    if data is None:
        raise TransformFailed("expected fields, but got null; the predicate RecordIsTombstone can exclude tombstones")
    raise TransformFailed(f"expected fields, but got a {type(data).__name__}; check the converter, or use HoistField")


def field_schema(schema: Schema, name: str) -> Schema:
    """Return the schema of a struct's field. Raise TransformFailed if there is no such field."""
    if name not in schema.fields:
        raise TransformFailed(f"there is no field {name}; the schema has {', '.join(schema.fields) or 'none'}")
    return schema.fields[name]


def struct_like(schema: Schema, fields: Iterable[tuple[str, Schema]], *, optional: bool = False) -> Schema:
    """Return a struct schema with these fields and the name, version, doc and parameters of `schema`.

    Raise TransformFailed if two fields have the same name.
    """
    by_name: dict[str, Schema] = {}
    for name, field in fields:
        if name in by_name:
            raise TransformFailed(f"the result would have the field {name} twice")
        by_name[name] = field
    return Schema(
        "struct", optional, schema.name, by_name, parameters=schema.parameters, doc=schema.doc, version=schema.version
    )


def require_items(settings: Mapping[str, Any], *names: str) -> None:
    """Raise BadSettings if any of the named settings is empty."""
    if empty := [name for name in names if not settings[name]]:
        raise BadSettings(dict.fromkeys(empty, "must not be empty"))


def is_captured(schema: Schema) -> bool:
    """Return whether a struct is a change data capture event or row. A null in such a struct means SQL's NULL."""
    return (schema.name or "").endswith((".Value", ".Envelope"))


def _defaults(of_captured: bool, schema: Schema) -> list[tuple[str, Any]]:
    """Return the names and defaults of a struct's fields.

    For a row from change data capture, return nothing unless `of_captured` is true.
    """
    if is_captured(schema) and not of_captured:
        return []
    return [(name, field.default) for name, field in schema.fields.items() if field.default is not None]


class StructReader:
    """Copies the fields of structs. If `replaces_nulls` is true, each null is replaced by the field's default.

    A row from change data capture keeps its nulls, unless `in_captured_rows` is true too.
    """

    def __init__(self, replaces_nulls: bool, *, in_captured_rows: bool = True) -> None:
        self._defaults = SchemaCache(partial(_defaults, in_captured_rows)) if replaces_nulls else None

    def read(self, data: Any, schema: Schema | None) -> dict[str, Any]:
        """Return a copy of a struct's fields, with defaults if enabled. Raise TransformFailed for any other type."""
        fields = fields_of(data, schema).copy()
        if self._defaults is not None and schema is not None:
            for name, default in self._defaults.get(schema):
                if fields.get(name) is None:
                    fields[name] = default
        return fields


class ReadsStructs(Transform):
    """A transform with the setting replace.null.with.default."""

    replaces_nulls = Setting(
        "replace.null.with.default",
        bool,
        True,
        doc="Whether a null field becomes the default of its schema. For captured rows, set it explicitly.",
    )

    def __init__(self, settings: Mapping[str, str], *, on_key: bool = False) -> None:
        """Set up how this transform replaces null fields with their schema's defaults."""
        super().__init__(settings, on_key=on_key)
        self._replaces_captured_nulls = self.replaces_nulls and "replace.null.with.default" in settings
        self.read_struct = StructReader(self.replaces_nulls, in_captured_rows=self._replaces_captured_nulls).read

    def replaces_nulls_in(self, struct: Schema) -> bool:
        """Return whether nulls in this struct are replaced by defaults.

        In rows from change data capture, they are replaced only if the user has enabled that explicitly.
        """
        return self._replaces_captured_nulls if is_captured(struct) else self.replaces_nulls


class DataTransform(Transform):
    """The base class of stateless transforms that change only the key or only the value."""

    skips_null = False  # whether a null and its schema stay as they are

    @abstractmethod
    def without_schema(self, data: Any) -> Any: ...

    @abstractmethod
    def with_schema(self, data: Any, schema: Schema) -> tuple[Any, Schema]: ...

    def apply(self, record: Record) -> Record:
        """Transform the record's key or value, together with its schema if it has one."""
        data, schema = (record.key, record.key_schema) if self.on_key else (record.value, record.value_schema)
        if data is None and self.skips_null:
            return record
        data, result = (self.without_schema(data), None) if schema is None else self.with_schema(data, schema)
        if self.on_key:
            record.key = data
            record.key_schema = result
        else:
            record.value = data
            record.value_schema = result
        return record

    def apply_same_key(self, records: SameKeyRecords) -> SameKeyRecords | None:
        """Transform a whole batch of schemaless records that share one key."""
        function = self.without_schema
        skips = self.skips_null
        if self.on_key:
            key = None if records.key is None and skips else function(records.key)
            return SameKeyRecords(records.topic, key, records.values)
        values = [None if value is None and skips else function(value) for value in records.values]
        return SameKeyRecords(records.topic, records.key, values)
