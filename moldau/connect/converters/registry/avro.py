"""Implements `AvroConverter`, and maps values between Avro's types and Connect's.

Connect has no local or nanosecond timestamps. Local timestamps are read as UTC, and `timestamp-nanos` as an integer.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from datetime import UTC
from functools import partial
from typing import Any

from moldau.connect.converters.json_payloads import from_payload
from moldau.connect.converters.logical_types import scaled, shortest_float
from moldau.connect.converters.registry import avro_schemas
from moldau.connect.converters.registry.avro_schemas import AvroSchemaReader, AvroSchemaWriter
from moldau.connect.converters.registry.converter import ConnectReader, RegistryConverter
from moldau.connect.converters.registry.names import SCRUBS, type_name
from moldau.connect.converters.registry.readers import read_fields, read_items
from moldau.connect.converters.registry.value_mapper import Mapper, ValueMapper, has_string_keys
from moldau.connect.records import Schema
from moldau.connect.settings import Setting
from moldau.serialization.schema_cache import CachedSchema
from moldau.serialization.schemas.avro import AvroSchema
from moldau.serialization.schemas.avro.types import AvroArray, AvroMap, AvroRecord, AvroType, AvroUnion
from moldau.serialization.schemas.values import UnionValue, nanos_of


class AvroConverter(RegistryConverter):
    """Converts values to and from Avro in Confluent's wire format."""

    kind = "AVRO"
    follows_latest = False

    meta_data = Setting(
        "connect.meta.data",
        bool,
        True,
        doc="Whether schemas get `connect.name`, `connect.version`, `connect.doc` and `connect.parameters`.",
    )
    enhanced = Setting(
        "enhanced.avro.schema.support", bool, False, doc="Whether to write enums and to use full names in unions."
    )
    scrubs = SCRUBS

    def __init__(self, settings: Mapping[str, str]) -> None:
        super().__init__(settings)
        self.keeps_types = self.meta_data

    def schema_text(self, schema: Schema, latest: CachedSchema | None) -> str:
        """Convert a Connect schema to the Avro schema text to register."""
        del latest
        writer = AvroSchemaWriter(meta_data=self.meta_data, enhanced=self.enhanced, scrubs=self.scrubs)
        return json.dumps(writer.write(schema))

    def mapper(self, schema: Schema) -> Mapper:
        return _AvroValueMapper(scrubs=self.scrubs, replaces_nulls=self.replaces_nulls).mapper(schema)

    def connect_reader(self, written: CachedSchema, message_name: str) -> ConnectReader:
        """Return the Connect schema and the value conversion for a registered Avro schema."""
        del message_name
        assert isinstance(written.parsed, AvroSchema)
        schemas = AvroSchemaReader(enhanced=self.enhanced)
        convert = _AvroValueReader(schemas, self.enhanced).reader(written.parsed.type)
        return ConnectReader(schemas.read(written.parsed.type), convert)


class _AvroValueMapper(ValueMapper):
    def union(self, schema: Schema) -> Callable[[str, Any], Any] | None:
        """Return a writer for the chosen branch of a union. Return None if the schema is not a union."""
        if schema.name != avro_schemas.UNION:
            return None
        # The serializer normally picks the branch by the value's type. A record branch must be named explicitly,
        # because two records may have the same fields.
        records = {
            name: type_name(branch.name) for name, branch in schema.fields.items() if branch.fields and branch.name
        }
        return lambda name, value: UnionValue(records[name], value) if name in records else value

    def map_of(self, schema: Schema, pairs: list[tuple[Any, Any]]) -> Any:
        return dict(pairs) if has_string_keys(schema) else [{"key": key, "value": value} for key, value in pairs]


class _AvroValueReader:
    """Builds functions that convert non-null Avro values to Connect's. None means that no conversion is needed."""

    def __init__(self, schemas: AvroSchemaReader, enhanced: bool) -> None:
        self._schemas = schemas
        self._enhanced = enhanced
        self._records: dict[str, Mapper | None] = {}

    def reader(self, type_: AvroType) -> Mapper | None:
        """Return a converter from an Avro type to Connect values. Return None if the values need no conversion."""
        if (entry := avro_schemas.map_entry(type_)) is not None:
            return partial(_map_of_entries, self._record(entry) or dict)
        match type_:
            case AvroRecord():
                return self._record(type_)
            case AvroUnion():
                return self._union(type_)
            case AvroArray() | AvroMap():
                item = self.reader(type_.items if isinstance(type_, AvroArray) else type_.values)
                return item and partial(read_items, item)
        return _scalar_reader(type_, self._schemas.read(type_))

    def _record(self, record: AvroRecord) -> Mapper | None:
        """Return the cached converter for an Avro record. Return None if its fields need no conversion."""
        name = record.name.full
        if name not in self._records:
            # This placeholder lets a recursive type refer to its own conversion, which is built below.
            self._records[name] = lambda value: (self._records[name] or dict)(value)
            fields = [(field.name, read) for field in record.fields if (read := self.reader(field.type))]
            self._records[name] = partial(read_fields, fields) if fields else None
        return self._records[name]

    def _union(self, union: AvroUnion) -> Mapper | None:
        """Return the conversion for an Avro union. Several non-null branches become a struct with a field for each."""
        branches = avro_schemas.branches_of(union)
        if len(branches) <= 1:
            return self.reader(branches[0]) if branches else None
        readers = {
            branch.label: (avro_schemas.branch_name(branch, self._enhanced), self.reader(branch)) for branch in branches
        }
        empty = dict.fromkeys(name for name, _ in readers.values())

        def read(chosen: UnionValue) -> dict[str, Any]:
            name, convert = readers[chosen.branch]
            return empty | {name: chosen.value if convert is None else convert(chosen.value)}

        return read


def _map_of_entries(read: Mapper, entries: list[dict[str, Any]]) -> dict[Any, Any]:
    try:
        return {entry["key"]: entry["value"] for entry in map(read, entries)}
    except TypeError:
        raise ValueError("records and lists are not supported as the keys of a map") from None


def _scalar_reader(type_: AvroType, schema: Schema) -> Mapper | None:
    """Return a converter from an Avro scalar to a Connect value. Return None if no conversion is needed."""
    logical = type_.logical or ""
    if logical.endswith("-nanos"):
        return nanos_of
    if logical.startswith("local-"):
        return lambda value: value.replace(tzinfo=UTC)
    if logical:
        return str if logical == "uuid" else None
    # The types below have no Avro logical type. They were recognized by their `connect.name` property.
    if schema.type == "decimal" and type_.kind == "bytes":
        return partial(scaled, scale=schema.scale or 0)
    if schema.type in ("decimal", "date", "time", "timestamp"):
        return from_payload(schema)
    return shortest_float if schema.type == "float" else None
