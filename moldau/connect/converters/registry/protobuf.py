"""Implements `ProtobufConverter`, and maps values between Protobuf's types and Connect's.

Protobuf has no null lists or maps, so they are written as empty. A record with a null inside a list is rejected.
Rows from change data capture lose nothing and are not rejected: the header `moldau.values` has their original values.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from decimal import Decimal
from functools import partial
from typing import Any

from moldau.connect.converters.base import FormatLimit
from moldau.connect.converters.logical_types import scaled, shortest_float, to_text, unscaled
from moldau.connect.converters.registry import protobuf_schemas
from moldau.connect.converters.registry.converter import ConnectReader, RegistryConverter
from moldau.connect.converters.registry.inferred_struct import is_inferred
from moldau.connect.converters.registry.names import SCRUBS, scrubbed
from moldau.connect.converters.registry.protobuf_schemas import (
    ProtobufMapping,
    ProtobufSchemaReader,
    ProtobufSchemaWriter,
)
from moldau.connect.converters.registry.readers import chained, read_fields, read_items, read_optional
from moldau.connect.converters.registry.value_mapper import Mapper, ValueMapper
from moldau.connect.records import Schema
from moldau.connect.settings import Setting
from moldau.serialization.schema_cache import CachedSchema
from moldau.serialization.schemas.protobuf import ProtobufSchema
from moldau.serialization.schemas.protobuf.parser import is_repeated
from moldau.serialization.schemas.values import nanos_of

logger = logging.getLogger("moldau.connect")


class ProtobufConverter(RegistryConverter):
    """Converts values to and from Protobuf in Confluent's wire format."""

    kind = "PROTOBUF"
    keeps_types = False  # Protobuf cannot store the schema names of scalar types, or defaults
    limits = FormatLimit.NULLS_IN_COLLECTIONS

    optionals = Setting(
        "optional.for.nullables",
        bool,
        True,
        doc="Whether optional scalars are `optional` fields. Without this or wrappers, a null is read as 0 or empty "
        "text. Confluent's default is `false`.",
    )
    wrappers = Setting(
        "wrapper.for.nullables",
        bool,
        False,
        doc="Whether optional scalars are written as wrappers, such as `Int32Value`. Reading always unwraps fields.",
    )
    unwraps = Setting(
        "wrapper.for.raw.primitives", bool, True, doc="Whether a record that is a wrapper is read as a single value."
    )
    enhanced = Setting("enhanced.protobuf.schema.support", bool, False, doc="Whether schema names keep their package.")
    scrubs = SCRUBS
    enum_numbers = Setting("int.for.enums", bool, False, doc="Whether enums are read as numbers.")
    flattens = Setting("flatten.unions", bool, False, doc="Whether the members of a oneof are read as plain fields.")
    numbers_unions = Setting(
        "generate.index.for.unions", bool, True, doc="Whether the field of a oneof has its index as a suffix."
    )

    @property
    def _mapping(self) -> ProtobufMapping:
        return ProtobufMapping(
            self.optionals,
            self.wrappers,
            self.enhanced,
            self.scrubs,
            self.enum_numbers,
            self.flattens,
            self.numbers_unions,
        )

    def schema_text(self, schema: Schema, latest: CachedSchema | None) -> str:
        return ProtobufSchemaWriter(self._mapping).write(schema, None if latest is None else _message(latest, ""))

    def mapper(self, schema: Schema) -> Mapper:
        convert = _ProtobufValueMapper(scrubs=self.scrubs, replaces_nulls=self.replaces_nulls).mapper(schema)
        return convert if schema.type == "struct" else lambda value: {"value": convert(value)}

    def connect_reader(self, written: CachedSchema, message_name: str) -> ConnectReader:
        """Return the Connect schema and the value conversion for a registered Protobuf message."""
        message = _message(written, message_name)
        if message is None:
            return ConnectReader(None, None)
        schemas = ProtobufSchemaReader(self._mapping)
        schema = schemas.message(message, {})
        convert = _ProtobufValueReader(schemas, self._mapping).message(message, schema)
        if message.full_name == protobuf_schemas.ROOT_VALUE:
            return ConnectReader(schema.fields["value"], chained(convert, lambda value: value["value"]))
        if protobuf_schemas.is_wrapper(message) and not self.unwraps:
            wrapper = Schema("struct", name=message.name, fields={"value": schema})
            return ConnectReader(wrapper, chained(convert, lambda value: {"value": value}))
        return ConnectReader(schema, convert)


def _message(written: CachedSchema, name: str) -> Any | None:
    """Return the descriptor of the named message, by default the first. Return None if the file has no message."""
    assert isinstance(written.parsed, ProtobufSchema)
    name = name or written.parsed.name
    return written.parsed.linked.pool.FindMessageTypeByName(name) if name else None


class _ProtobufValueMapper(ValueMapper):
    def union(self, schema: Schema) -> Callable[[str, Any], Any] | None:
        return (lambda name, value: {scrubbed(name): value}) if protobuf_schemas.is_union(schema) else None

    def struct(self, schema: Schema) -> Mapper | None:
        """Return a function that adapts a struct for Protobuf, or None if the struct has no unions or lists.

        The function moves the chosen member of each union into the struct itself. It also warns once for each list
        field that is null.
        """
        unions = [scrubbed(name) for name, field in schema.fields.items() if protobuf_schemas.is_union(field)]
        arrays = [scrubbed(name) for name, field in schema.fields.items() if field.type == "array"]
        if is_inferred(schema):
            arrays.clear()  # do not warn: in an inferred schema, null only means a missing field

        def finished(row: dict[str, Any]) -> dict[str, Any]:
            for name in unions:
                row |= row.pop(name) or {}
            for name in [name for name in arrays if row[name] is None]:
                arrays.remove(name)
                logger.warning(
                    "%s is null, but is written as empty, because Protobuf has no null for a repeated field", name
                )
            return row

        return finished if unions or arrays else None

    def scalar(self, schema: Schema) -> Mapper | None:
        """Return the function that checks a Connect scalar and converts it for Protobuf, if one is needed."""
        scale = schema.scale
        # Give the value the schema's scale, because Confluent's converter rejects any other scale.
        if schema.type == "decimal" and scale is not None:
            return lambda value: scaled(unscaled(Decimal(value), scale), scale)
        return super().scalar(schema)


class _ProtobufValueReader:
    """Builds functions that convert non-null Protobuf values to Connect's. None means that no conversion is needed."""

    def __init__(self, schemas: ProtobufSchemaReader, mapping: ProtobufMapping) -> None:
        self._schemas = schemas
        self._mapping = mapping
        self._messages: dict[str, Mapper | None] = {}

    def message(self, message: Any, schema: Schema) -> Mapper | None:
        """Return a converter from a Protobuf message type to Connect values. Return None if no conversion is needed."""
        name = message.full_name
        if protobuf_schemas.is_wrapper(message):
            return _scalar_reader(schema)
        if name in _WELL_KNOWN or schema.type != "struct" or name in protobuf_schemas.JSON_MESSAGES:
            return _WELL_KNOWN.get(name)
        if name not in self._messages:
            # This placeholder lets a recursive message refer to its own conversion, which is built below.
            self._messages[name] = lambda value: (self._messages[name] or dict)(value)
            schemas = self._schemas.fields(message)
            fields = [
                (field.name, read) for field in message.fields if (read := self._field(field, schemas[field.name]))
            ]
            unions = protobuf_schemas.union_fields(message, self._mapping)
            self._messages[name] = chained(
                partial(read_fields, fields) if fields else None, partial(_with_unions, unions) if unions else None
            )
        return self._messages[name]

    def _field(self, field: Any, schema: Schema) -> Mapper | None:
        """Return a converter for a field of a Protobuf message. Return None if no conversion is needed."""
        if not is_repeated(field) or schema.items is None:
            return self._item(field, schema)
        if schema.type == "array":
            item = self._item(field, schema.items)
            return item and partial(read_items, item)
        entry = self._field(field.message_type.fields[1], schema.items)
        return partial(_map_of, entry)

    def _item(self, field: Any, schema: Schema) -> Mapper | None:
        """Return a converter for one non-repeated value of a Protobuf field. Return None if no conversion is needed."""
        if field.message_type is not None:
            return self.message(field.message_type, schema)
        if field.enum_type is None:
            return _scalar_reader(schema)
        numbers = {symbol.name: symbol.number for symbol in field.enum_type.values}
        # An enum number that the schema does not define stays a number, or becomes text if enums are read as names.
        return (lambda value: numbers.get(value, value)) if self._mapping.enums_as_numbers else str


def _scalar_reader(schema: Schema) -> Mapper | None:
    if schema.type == "decimal":
        return Decimal
    return shortest_float if schema.type == "float" else None


def _map_of(read: Mapper | None, value: Any) -> dict[Any, Any]:
    pairs = value.items() if isinstance(value, dict) else ((entry["key"], entry["value"]) for entry in value)
    return {key: read_optional(read, item) for key, item in pairs}


def _with_unions(unions: dict[str, str], value: dict[str, Any]) -> dict[str, Any]:
    """Group the members of each oneof into a nested struct, which is None if no member is set."""
    grouped: dict[str, Any] = {}
    for name, item in value.items():
        if name in unions:
            grouped.setdefault(unions[name], {})[name] = item
        else:
            grouped[name] = item
    return grouped | {
        name: None for name in unions.values() if all(member is None for member in grouped[name].values())
    }


def _timestamp(value: Any) -> Any:
    """Return a timestamp as ISO text if it has nanoseconds, which Connect cannot hold. Otherwise return it as is."""
    return f"{to_text(value)[:-1]}{value.nanosecond:03}Z" if hasattr(value, "nanosecond") else value


def _duration(value: Any) -> dict[str, int]:
    total = nanos_of(value)
    seconds, nanos = divmod(abs(total), 1_000_000_000)
    return {"seconds": seconds, "nanos": nanos} if total >= 0 else {"seconds": -seconds, "nanos": -nanos}


_WELL_KNOWN: dict[str, Mapper] = {"google.protobuf.Timestamp": _timestamp, "google.protobuf.Duration": _duration}
