"""`ProtobufConverter` maps a few values specially, because Protobuf's types differ from Connect's.

- A null in a list makes a bad record. A null list or map is written as an empty one, for a list with a warning.
  Captured rows keep these values in a header.
- `uint64` is read as a decimal, and a `Timestamp` with nanoseconds as ISO 8601 text.
- A field keeps its number when other fields are added or dropped, and a dropped number is reserved.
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
    """Protobuf in Confluent's wire format."""

    kind = "PROTOBUF"
    keeps_types = False  # it has no place for the names of scalar types, nor for defaults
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
        doc="Whether optional scalars are wrappers, such as `Int32Value`. A wrapper field is always read as its value.",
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
            *(self.optionals, self.wrappers, self.enhanced, self.scrubs),
            *(self.enum_numbers, self.flattens, self.numbers_unions),
        )

    def schema_text(self, schema: Schema, latest: CachedSchema | None) -> str:
        return ProtobufSchemaWriter(self._mapping).write(schema, None if latest is None else _message(latest, ""))

    def mapper(self, schema: Schema) -> Mapper:
        convert = _ProtobufValueMapper(scrubs=self.scrubs, replaces_nulls=self.replaces_nulls).mapper(schema)
        return convert if schema.type == "struct" else lambda value: {"value": convert(value)}

    def connect_reader(self, written: CachedSchema, message_name: str) -> ConnectReader:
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
    """The descriptor of a message, by default the first one; None if the file has none."""
    assert isinstance(written.parsed, ProtobufSchema)
    name = name or written.parsed.name
    return written.parsed.linked.pool.FindMessageTypeByName(name) if name else None


class _ProtobufValueMapper(ValueMapper):
    def union(self, schema: Schema) -> Callable[[str, Any], Any] | None:
        return (lambda name, value: {scrubbed(name): value}) if protobuf_schemas.is_union(schema) else None

    def struct(self, schema: Schema) -> Mapper | None:
        unions = [scrubbed(name) for name, each in schema.fields.items() if protobuf_schemas.is_union(each)]
        arrays = [scrubbed(name) for name, each in schema.fields.items() if each.type == "array"]
        if is_inferred(schema):
            arrays.clear()  # there, null stands for a missing field

        def finished(row: dict[str, Any]) -> dict[str, Any]:
            for name in unions:
                row |= row.pop(name) or {}
            for name in [name for name in arrays if row[name] is None]:
                arrays.remove(name)
                logger.warning(
                    "%s is null, and Protobuf has no null for a repeated field: it is written as empty", name
                )
            return row

        return finished if unions or arrays else None

    def scalar(self, schema: Schema) -> Mapper | None:
        scale = schema.scale
        if schema.type == "decimal" and scale is not None:  # Confluent's converter rejects a value with another scale
            return lambda value: scaled(unscaled(Decimal(value), scale), scale)
        return super().scalar(schema)


class _ProtobufValueReader:
    """Builds functions for values that are not null. None stands for a type whose values are already Connect's."""

    def __init__(self, schemas: ProtobufSchemaReader, mapping: ProtobufMapping) -> None:
        self._schemas = schemas
        self._mapping = mapping
        self._messages: dict[str, Mapper | None] = {}

    def message(self, message: Any, schema: Schema) -> Mapper | None:
        name = message.full_name
        if protobuf_schemas.is_wrapper(message):
            return _scalar_reader(schema)
        if name in _WELL_KNOWN or schema.type != "struct" or name in protobuf_schemas.JSON_MESSAGES:
            return _WELL_KNOWN.get(name)
        if name not in self._messages:
            self._messages[name] = lambda value: (self._messages[name] or dict)(value)  # for its use inside itself
            schemas = self._schemas.fields(message)
            fields = [(each.name, read) for each in message.fields if (read := self._field(each, schemas[each.name]))]
            unions = protobuf_schemas.union_fields(message, self._mapping)
            self._messages[name] = chained(
                partial(read_fields, fields) if fields else None, partial(_with_unions, unions) if unions else None
            )
        return self._messages[name]

    def _field(self, field: Any, schema: Schema) -> Mapper | None:
        if not is_repeated(field) or schema.items is None:
            return self._item(field, schema)
        if schema.type == "array":
            item = self._item(field, schema.items)
            return item and partial(read_items, item)
        entry = self._field(field.message_type.fields[1], schema.items)
        return partial(_map_of, entry)

    def _item(self, field: Any, schema: Schema) -> Mapper | None:
        if field.message_type is not None:
            return self.message(field.message_type, schema)
        if field.enum_type is None:
            return _scalar_reader(schema)
        numbers = {each.name: each.number for each in field.enum_type.values}
        # A number that the schema does not have is kept.
        return (lambda value: numbers.get(value, value)) if self._mapping.enums_as_numbers else str


def _scalar_reader(schema: Schema) -> Mapper | None:
    return Decimal if schema.type == "decimal" else shortest_float if schema.type == "float" else None


def _map_of(read: Mapper | None, value: Any) -> dict[Any, Any]:
    pairs = value.items() if isinstance(value, dict) else ((entry["key"], entry["value"]) for entry in value)
    return {key: read_optional(read, each) for key, each in pairs}


def _with_unions(unions: dict[str, str], value: dict[str, Any]) -> dict[str, Any]:
    found: dict[str, Any] = {}
    for name, each in value.items():
        if name in unions:
            found.setdefault(unions[name], {})[name] = each
        else:
            found[name] = each
    return found | {name: None for name in unions.values() if all(each is None for each in found[name].values())}


def _timestamp(value: Any) -> Any:
    """Connect's values have no nanoseconds, so such a time is text."""
    return f"{to_text(value)[:-1]}{value.nanosecond:03}Z" if hasattr(value, "nanosecond") else value


def _duration(value: Any) -> dict[str, int]:
    total = nanos_of(value)
    seconds, nanos = divmod(abs(total), 1_000_000_000)
    return {"seconds": seconds, "nanos": nanos} if total >= 0 else {"seconds": -seconds, "nanos": -nanos}


_WELL_KNOWN: dict[str, Mapper] = {"google.protobuf.Timestamp": _timestamp, "google.protobuf.Duration": _duration}
