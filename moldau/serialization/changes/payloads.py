"""Reads a key or value of any format as builtin Python values. Also returns the types from its schema."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import lru_cache
from typing import TYPE_CHECKING, Any

import msgspec

from moldau.serialization.changes import column_types
from moldau.serialization.changes.column_types import MSGPACK_TYPE, UNKNOWN_TYPE, ColumnType
from moldau.serialization.changes.column_values import load_json
from moldau.serialization.changes.time_types import TIME_UNITS
from moldau.serialization.schemas.values import ReadOptions, TypedReader
from moldau.serialization.wire_format import prefix_size

if TYPE_CHECKING:
    from moldau.serialization.schema_cache import CachedSchema
    from moldau.serialization.structs.registry import StructRegistry

Payload = tuple[Any, ColumnType]
PayloadReader = Callable[[bytes], Payload]

# The exceptions that reading a malformed record can raise.
UNREADABLE = (ArithmeticError, AttributeError, LookupError, RecursionError, TypeError, ValueError, msgspec.DecodeError)
CACHED_SCHEMAS = 256


class _WithSchema(msgspec.Struct, forbid_unknown_fields=True):
    schema: msgspec.Raw
    payload: msgspec.Raw


_decode_with_schema = msgspec.json.Decoder(_WithSchema).decode


def json_payload(data: bytes) -> Payload:
    """Read what JsonConverter writes, with or without schemas."""
    if b'"payload"' in data:
        with suppress(msgspec.ValidationError):
            record = _decode_with_schema(data)
            return load_json(record.payload), _connect_types(bytes(record.schema))
    return load_json(data), UNKNOWN_TYPE


def msgpack_payload(data: bytes) -> Payload:
    return msgspec.msgpack.decode(data), MSGPACK_TYPE


def registry_payload(registry: StructRegistry, data: bytes, reader: CachedSchema | None = None) -> Payload:
    """Return the value and column types of data whose schema was already fetched from the registry.

    If `reader` is compatible with the writer's schema, the value has the reader's field names and defaults.
    """
    writer = registry.schema_of(data)
    read, types = _registry_reader(writer) if reader is None else _resolving_reader(writer, reader)
    return read(data, prefix_size(data)), types


@lru_cache(CACHED_SCHEMAS)
def _connect_types(schema: bytes) -> ColumnType:
    return column_types.from_connect_json(msgspec.json.decode(schema, type=dict | None))


@lru_cache(CACHED_SCHEMAS)
def _registry_reader(schema: CachedSchema) -> tuple[TypedReader, ColumnType]:
    """Return the decoding function and the column types for a registered schema."""
    parsed: Any = schema.parsed
    if schema.kind == "JSON":
        return lambda data, start: load_json(data[start:]), column_types.from_json_schema(parsed.document.root)
    # Convert logical types later. A date that Python cannot hold then causes an error only if its column is used.
    read = parsed.typed_reader(ReadOptions(logical_types=False))
    return read, column_types.from_avro(parsed.type) if schema.kind == "AVRO" else UNKNOWN_TYPE


@lru_cache(CACHED_SCHEMAS)
def _resolving_reader(writer: CachedSchema, reader: CachedSchema) -> tuple[TypedReader, ColumnType]:
    """Return the decoding function and column types for reading `writer`'s data with `reader`'s schema.

    Use the writer's schema alone if the two are incompatible or are JSON Schemas.
    """
    if writer.kind != reader.kind or writer.kind == "JSON" or reader.parsed.incompatibilities(writer.parsed):
        return _registry_reader(writer)
    if writer.kind == "PROTOBUF":
        return _registry_reader(reader)
    read = writer.parsed.typed_reader(ReadOptions(schema=reader.parsed, logical_types=False))
    return read, _with_units(_registry_reader(reader)[1], _registry_reader(writer)[1])


def _with_units(wanted: ColumnType, written: ColumnType) -> ColumnType:
    """Return the reader's column type, with the time units and decimal scales of the writer's type.

    This is needed because Avro's schema resolution does not convert values to the reader's unit or scale.
    """
    if written.name == "Decimal" or written.name in TIME_UNITS:
        return written
    fields = {name: _with_units(column, written.of(name)) for name, column in wanted.fields.items()}
    items = wanted.items and _with_units(wanted.items, written.items or UNKNOWN_TYPE)
    return ColumnType(wanted.name, wanted.scale, fields, items)
