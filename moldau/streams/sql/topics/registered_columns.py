"""Derives a table's columns from its topic's latest registered schema, if the table declares none.

A type without a SQL counterpart, such as a union or a recursive type, becomes JSON.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import closing
from typing import Any

import duckdb
from duckdb.sqltypes import VARCHAR, DuckDBPyType

from moldau.core.base.errors import ConfigError
from moldau.serialization.changes.column_types import ColumnType, from_avro, from_json_schema
from moldau.serialization.changes.wrappers import ENVELOPE_FIELDS
from moldau.serialization.errors import RegistryUnavailable
from moldau.serialization.schema_cache import CachedSchema, SchemaCache, wait_for_registry
from moldau.serialization.schemas.avro.types import AvroArray, AvroMap, AvroRecord, AvroType, AvroUnion
from moldau.serialization.settings import SerializerSettings, is_serializer_setting
from moldau.serialization.structs.connect_json import only_branch
from moldau.streams.dsl.topology import REGISTRY_FORMATS
from moldau.streams.dsl.values.field_types import DECIMAL_DIGITS
from moldau.streams.sql.syntax.errors import SqlError
from moldau.streams.sql.syntax.statements import ColumnDeclaration, CreateTable
from moldau.streams.sql.topics.errors import RegistryDown, SchemaUnavailable
from moldau.streams.sql.values.types import members

_WAIT_S = 3.0
_DEPTH_MAX = 12
_JSON = DuckDBPyType("JSON")
# SQL types by their names in Avro, JSON Schema, Protobuf, Kafka Connect and Debezium.
_TYPES = {
    name: kind
    for kind, names in {
        "BOOLEAN": "boolean bool BoolValue",
        "INTEGER": "int int8 int16 int32 Int32Value Year",
        "BIGINT": "long integer int64 uint32 uint64 Int64Value UInt32Value UInt64Value",
        "FLOAT": "float float32 FloatValue",
        "DOUBLE": "double number float64 DoubleValue",
        "VARCHAR": "string enum StringValue",
        "DECIMAL(38, 9)": "VariableScaleDecimal Decimal",  # a value with more digits is rejected when it is read
        "BLOB": "bytes fixed BytesValue",
        "UUID": "uuid Uuid",
        "DATE": "date Date",
        "TIME": "Time MicroTime NanoTime TimeOfDay",
        "TIMESTAMPTZ": "date-time Timestamp MicroTimestamp NanoTimestamp ZonedTimestamp",
        "INTERVAL": "MicroDuration NanoDuration Duration Interval",
        "JSON": "Json Struct Value ListValue",
    }.items()
    for name in names.split()
}
_LOCAL_TIMESTAMPS = tuple(f"io.debezium.time.{unit}Timestamp" for unit in ("", "Micro", "Nano"))
# The type names, indexed by the `cpp_type` of a Protobuf field descriptor.
_PROTOBUF_SCALARS = ("", "int32", "int64", "uint32", "uint64", "double", "float", "bool", "enum", "string")
_PROTOBUF_PACKAGES = ("google.protobuf", "google.type", "confluent.type")


class _NoSubject(RegistryUnavailable):
    """The registry has responded, and has no schema for the topic."""


def registered_columns(
    statement: CreateTable, options: Mapping[str, Any], registry: SchemaCache | Mapping[str, str]
) -> tuple[str, CachedSchema, list[ColumnDeclaration]]:
    """Read a topic's latest schema from the registry, and return its format, the schema and its columns.

    `registry` is a schema cache, or the settings to create one. Raise SqlError if there is no usable schema.
    """
    advice = f"declare the columns, as in CREATE TABLE {statement.name} (id BIGINT, name TEXT)"
    try:
        schema = _latest_schema(options["topic"], registry)
    except (ConfigError, RegistryUnavailable) as error:
        reason = f"the columns of {statement.name} cannot be read from the registry: {error}. Alternatively, {advice}"
        if isinstance(error, _NoSubject):
            raise SchemaUnavailable(reason, statement.start) from None
        raise (SqlError if isinstance(error, ConfigError) else RegistryDown)(reason, statement.start) from None
    row = schema_type(schema)
    if "changes" in options and members(row).keys() >= ENVELOPE_FIELDS:
        row = members(row)["after"]
    if row.id != "struct":
        raise SqlError(f"the schema of topic {options['topic']} has no fields: {advice}", statement.start)
    form = next(name for name, kind in REGISTRY_FORMATS.items() if kind == schema.kind)
    columns = [ColumnDeclaration(name, str(kind), False, statement.start) for name, kind in members(row).items()]
    return options.get("format", form), schema, columns


def _latest_schema(topic: str, registry: SchemaCache | Mapping[str, str]) -> CachedSchema:
    if isinstance(registry, Mapping):
        settings = {name: value for name, value in registry.items() if is_serializer_setting(name)}
        with closing(SchemaCache(SerializerSettings.parse(settings, registry))) as cache:
            return _latest_schema(topic, cache)
    subject = registry.settings.subject(topic, "", is_key=False)
    schema = wait_for_registry(lambda: registry.latest_if_any(subject, topic, fresh=True), timeout_s=_WAIT_S)
    if schema is None:
        raise _NoSubject(f"there is no subject {subject}; register a schema for it")
    return schema


def schema_type(schema: CachedSchema) -> DuckDBPyType:
    """Return the SQL type of a schema's values. For Protobuf, the schema's first message is used."""
    parsed: Any = schema.parsed
    if schema.kind == "AVRO":
        return _of_avro(parsed.type, ())
    if schema.kind == "JSON":
        return _of_json_schema(parsed.document.root, ())
    return _of_message(parsed.linked.paths.candidates([0])[0], ())


def _scalar(column: ColumnType, *other_names: object) -> DuckDBPyType:
    """Return the SQL type for a scalar.

    Try its logical type name first, and then `other_names`. If no name is known, return JSON.
    """
    if column.name == "Decimal" and column.scale is not None and 0 <= column.scale <= DECIMAL_DIGITS:
        return duckdb.decimal_type(DECIMAL_DIGITS, column.scale)
    return DuckDBPyType(next(filter(None, map(_TYPES.get, map(str, (column.name, *other_names)))), "JSON"))


def _struct(fields: dict[str, DuckDBPyType]) -> DuckDBPyType:
    """Return a STRUCT type with these fields, or JSON if there are none or two differ only in case."""
    return duckdb.struct_type(fields) if 0 < len(fields) == len(set(map(str.lower, fields))) else _JSON


def _is_too_deep(part: object, within: tuple[object, ...]) -> bool:
    """Return whether a schema type is recursive or nested too deeply, given the types that enclose it."""
    return len(within) >= _DEPTH_MAX or any(outer is part for outer in within)


def _of_avro(kind: AvroType, within: tuple[object, ...]) -> DuckDBPyType:
    """Return the SQL type for an Avro type. `within` holds the enclosing types."""
    column = from_avro(kind, 0)
    inner = (*within, kind)
    match kind:
        case _ if _is_too_deep(kind, within):
            return _JSON
        case AvroUnion():
            branches = [branch for branch in kind.branches if branch.kind != "null"]
            return _of_avro(branches[0], within) if len(branches) == 1 else _JSON
        case AvroArray():
            return duckdb.list_type(_of_avro(kind.items, inner))
        case AvroMap():
            return duckdb.map_type(VARCHAR, _of_avro(kind.values, inner))
        case AvroRecord() if column.name not in _TYPES:
            return _struct({field.name: _of_avro(field.type, inner) for field in kind.fields})
    if (kind.logical or "").startswith("local-") or kind.properties.get("connect.name") in _LOCAL_TIMESTAMPS:
        return DuckDBPyType("TIMESTAMP")
    return DuckDBPyType("UUID") if kind.logical == "uuid" else _scalar(column, kind.kind)


def _of_json_schema(node: Any, within: tuple[object, ...]) -> DuckDBPyType:
    """Return the SQL type for a node of a JSON Schema. `within` holds the enclosing schemas."""
    if (node := only_branch(node)) is None or _is_too_deep(node.schema, within):
        return _JSON
    content = node.schema
    column = from_json_schema(node, 0)
    inner = (*within, node.schema)
    if content.get("title") in _LOCAL_TIMESTAMPS:
        return DuckDBPyType("TIMESTAMP")
    stated = content.get("type", "object")
    names = [name for name in ([stated] if isinstance(stated, str) else stated) if name != "null"]
    if names == ["array"]:
        return duckdb.list_type(_of_json_schema(node.child(content.get("items")), inner))
    if names == ["object"] and column.name not in _TYPES:
        properties = content.get("properties", {})
        return _struct({name: _of_json_schema(node.child(member), inner) for name, member in properties.items()})
    if names == ["string"] and content.get("format") in ("date", "date-time", "uuid"):
        return DuckDBPyType(_TYPES[content["format"]])
    return _scalar(column, *names) if len(names) == 1 else _JSON


def _of_message(message: Any, within: tuple[object, ...]) -> DuckDBPyType:
    """Return the SQL type for a Protobuf message. `within` holds the enclosing messages."""
    if message.file.package in _PROTOBUF_PACKAGES and message.name in _TYPES:
        return DuckDBPyType(_TYPES[message.name])
    if _is_too_deep(message, within):
        return _JSON
    return _struct({field.name: _of_protobuf_field(field, (*within, message)) for field in message.fields})


def _of_protobuf_field(field: Any, within: tuple[object, ...]) -> DuckDBPyType:
    """Return the SQL type for a Protobuf field, including maps and repeated fields."""
    from moldau.serialization.schemas.protobuf.parser import is_repeated

    if (message := field.message_type) is None:
        kind = DuckDBPyType(_TYPES["bytes" if field.type == field.TYPE_BYTES else _PROTOBUF_SCALARS[field.cpp_type]])
    elif message.GetOptions().map_entry:
        return duckdb.map_type(*(_of_protobuf_field(part, within) for part in message.fields))
    else:
        kind = _of_message(message, within)
    return duckdb.list_type(kind) if is_repeated(field) else kind
