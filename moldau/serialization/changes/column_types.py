"""Extracts column types, with their units and scales, from the schema or the headers of a record.

The functions raise AttributeError, LookupError, TypeError and ValueError for a schema that is not valid.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from functools import cache, lru_cache
from typing import Any

from moldau.serialization.schemas.avro.types import AvroArray, AvroMap, AvroRecord, AvroType, AvroUnion
from moldau.serialization.structs.connect_json import only_branch

_PACKAGES = ("io.debezium.time", "io.debezium.data", "org.apache.kafka.connect.data", "moldau.connect")
# How many levels of a schema are converted: an envelope, its row, an array and its items. The limit also stops
# recursive schemas.
_DEPTH = 4
_HEADER_NAMES = {"date": "Date", "time": "Time", "timestamp": "Timestamp", "decimal": "Decimal"}
_AVRO_NAMES = {
    "date": "Date",
    "decimal": "Decimal",
    "time-millis": "Time",
    "time-micros": "MicroTime",
    "timestamp-millis": "Timestamp",
    "timestamp-micros": "MicroTimestamp",
    "timestamp-nanos": "NanoTimestamp",
}


@dataclass(frozen=True, eq=False)
class ColumnType:
    """The type of a captured column, which tells how to interpret its numbers or bytes.

    `name` is a semantic type without its package, such as MicroTimestamp, or a plain type, such as string.

    The package is not needed, because Debezium and Kafka Connect use the same unit for types of the same name. If a
    Decimal has no `scale`, its values are text.
    """

    name: str = ""
    scale: int | None = None
    fields: Mapping[str, ColumnType] = field(default_factory=dict)
    items: ColumnType | None = None
    # True for timestamps without a time zone, such as Debezium's. Kafka Connect's timestamps are in UTC.
    is_local: bool = False
    avro: AvroType | None = None  # the schema of a whole key or value in Avro

    def of(self, name: str) -> ColumnType:
        """Return the type of a field."""
        return self.fields.get(name, UNKNOWN_TYPE)


UNKNOWN_TYPE = ColumnType()
# Stands for a MessagePack value of unknown type. MessagePack needs its own marker, because it stores decimals as text
# and not as Base64.
MSGPACK_TYPE = ColumnType()


def effective_type(own: ColumnType, of_header: ColumnType) -> ColumnType:
    """Return the type from a key's or value's own schema, or the header's type if there is no schema."""
    if own is UNKNOWN_TYPE:
        return of_header
    return _without_scales(of_header) if own is MSGPACK_TYPE else own


@lru_cache
def _without_scales(column: ColumnType) -> ColumnType:
    """Return a copy of a type without scales, so that its decimals are read as text."""

    def copy(column: ColumnType) -> ColumnType:
        fields = {name: copy(inner) for name, inner in column.fields.items()}
        return ColumnType(column.name, None, fields, column.items and copy(column.items), column.is_local)

    return copy(column)


def from_connect_json(schema: Any) -> ColumnType:
    """Read the schema that JsonConverter writes into each record."""
    if schema is None:
        return UNKNOWN_TYPE
    return ColumnType(
        _semantic(schema.get("name")) or schema["type"],
        _scale(schema.get("parameters")),
        {column["field"]: from_connect_json(column) for column in schema.get("fields") or ()},
        from_connect_json(schema.get("items")),
        _is_local(schema.get("name")),
    )


def from_types_header(packed: Any) -> ColumnType:
    """Read the key's or the value's part of the header `moldau.types`."""
    if packed is None:
        return UNKNOWN_TYPE
    if isinstance(packed, str):
        packed = {"type": packed}
    if "envelope" in packed:
        return ColumnType("struct", fields={"after": from_types_header({"type": "struct", "fields": packed["row"]})})
    label = packed["type"].removesuffix("?")
    return ColumnType(
        _semantic(packed.get("name")) or _HEADER_NAMES.get(label, label),
        packed.get("scale", 0),
        {name: from_types_header(column) for name, column in packed.get("fields", {}).items()},
        from_types_header(packed.get("items")),
        # In the header, a label that ends in "Timestamp" is the short name of a Debezium type.
        _is_local(packed.get("name")) or label.endswith("Timestamp"),
    )


def from_avro(schema: AvroType, depth: int = _DEPTH) -> ColumnType:
    """Convert an Avro schema to a column type, down to `depth` levels.

    Results are cached by type and depth. Otherwise a named type that is used in many places could take exponential
    time.
    """

    @cache
    def convert(part: AvroType, depth: int) -> ColumnType:
        if isinstance(part, AvroUnion):
            branches = [branch for branch in part.branches if branch.kind != "null"]
            return convert(branches[0], depth) if len(branches) == 1 else UNKNOWN_TYPE
        properties = part.properties
        logical = _AVRO_NAMES.get((part.logical or "").removeprefix("local-"))
        columns = part.fields if depth and isinstance(part, AvroRecord) else ()
        items = None
        if isinstance(part, AvroArray):
            items = part.items
        elif isinstance(part, AvroMap):
            items = part.values
        return ColumnType(
            logical or _semantic(properties.get("connect.name", part.label)) or part.kind,
            properties.get("scale", 0) if logical else _scale(properties.get("connect.parameters")),
            {column.name: convert(column.type, depth - 1) for column in columns},
            convert(items, depth - 1) if depth and items is not None else None,
            _is_local(properties.get("connect.name")),
        )

    return whole if (whole := convert(schema, depth)) is UNKNOWN_TYPE else replace(whole, avro=schema)


def from_json_schema(node: Any, depth: int = _DEPTH) -> ColumnType:
    """Convert a node of a JSON Schema to a column type, down to `depth` levels."""
    if depth < 0 or (node := only_branch(node)) is None:
        return UNKNOWN_TYPE
    content = node.schema
    columns = content.get("properties", {})
    return ColumnType(
        _semantic(content.get("title")) or str(content.get("connect.type") or content.get("type", "")),
        _scale(content.get("connect.parameters")),
        {name: from_json_schema(node.child(column), depth - 1) for name, column in columns.items()},
        from_json_schema(node.child(content.get("items")), depth - 1),
        _is_local(content.get("title")),
    )


def _semantic(name: object) -> str:
    """Return a semantic type's name without its package, or "" if the package is unknown."""
    package, _, short = str(name).rpartition(".")
    return short if package in _PACKAGES else ""


def _is_local(name: object) -> bool:
    """Return whether `name` is one of Debezium's time types, which are treated as having no time zone."""
    return str(name).startswith("io.debezium.time.")


def _scale(parameters: Any) -> int:
    return int((parameters or {}).get("scale", 0))
