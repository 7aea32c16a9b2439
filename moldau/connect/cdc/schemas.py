"""Debezium's semantic types, and the schemas that all its connectors share."""

from __future__ import annotations

import base64
from collections.abc import Callable, Iterable, Mapping
from datetime import UTC, date, datetime, time
from decimal import Decimal
from typing import Any

from msgspec import structs

from moldau.connect.converters.logical_types import PRECISION, scale_of, unscaled
from moldau.connect.records import Schema, SchemaType

STRING = Schema("string")
BYTES = Schema("bytes")
BOOLEAN = Schema("boolean")
INT16 = Schema("int16")
INT32 = Schema("int32")
INT64 = Schema("int64")
FLOAT = Schema("float")
DOUBLE = Schema("double")


def optional(schema: Schema) -> Schema:
    return structs.replace(schema, optional=True)


def semantic(carrier: SchemaType, name: str, **parameters: str) -> Schema:
    """Return the schema of Debezium's semantic type `io.debezium.NAME`, whose base type is `carrier`."""
    return Schema(carrier, name=f"io.debezium.{name}", version=1, parameters=parameters)


def semantic_struct(name: str, doc: str, /, **fields: Schema) -> Schema:
    """Return the schema of one of Debezium's types whose values are structs."""
    return Schema("struct", name=f"io.debezium.{name}", version=1, doc=doc, fields=fields)


DATE = semantic("int32", "time.Date")
TIME = semantic("int32", "time.Time")
MICRO_TIME = semantic("int64", "time.MicroTime")
NANO_TIME = semantic("int64", "time.NanoTime")
TIMESTAMP = semantic("int64", "time.Timestamp")
MICRO_TIMESTAMP = semantic("int64", "time.MicroTimestamp")
NANO_TIMESTAMP = semantic("int64", "time.NanoTimestamp")
ZONED_TIME = semantic("string", "time.ZonedTime")
ZONED_TIMESTAMP = semantic("string", "time.ZonedTimestamp")
ISO_DATE = semantic("string", "time.IsoDate")
ISO_TIME = semantic("string", "time.IsoTime")
ISO_TIMESTAMP = semantic("string", "time.IsoTimestamp")
MICRO_DURATION = semantic("int64", "time.MicroDuration")
INTERVAL = semantic("string", "time.Interval")
YEAR = semantic("int32", "time.Year")
JSON = semantic("string", "data.Json")
XML = semantic("string", "data.Xml")
UUID = semantic("string", "data.Uuid")
VARIABLE_DECIMAL = semantic_struct("data.VariableScaleDecimal", "Variable scaled decimal", scale=INT32, value=BYTES)
_SRID = optional(INT32)
_EXTENSIONS = Schema("map", optional=True, keys=STRING, items=STRING)
GEOMETRY = structs.replace(
    semantic_struct("data.geometry.Geometry", "Geometry", wkb=BYTES, srid=_SRID, extensions=_EXTENSIONS), version=2
)
GEOGRAPHY = semantic_struct("data.geometry.Geography", "Geography", wkb=BYTES, srid=_SRID)
POINT = semantic_struct("data.geometry.Point", "Geometry (POINT)", x=DOUBLE, y=DOUBLE, wkb=optional(BYTES), srid=_SRID)


def bits(length: int) -> Schema:
    return semantic("bytes", "data.Bits", length=str(length))


def enum(allowed: Iterable[str]) -> Schema:
    return semantic("string", "data.Enum", allowed=",".join(allowed))


def enum_set(allowed: Iterable[str]) -> Schema:
    return semantic("string", "data.EnumSet", allowed=",".join(allowed))


def decimal(mode: str, precision: int | None, scale: int | None) -> tuple[Schema, Callable[[Decimal], Any]]:
    """Return a decimal's schema for a `decimal.handling.mode`, and the function that converts a finite number to it."""
    if mode == "double":
        return DOUBLE, float
    if mode == "string":
        return STRING, lambda value: format(value, "f")
    if scale is None:
        return VARIABLE_DECIMAL, _variable_decimal
    parameters = {} if precision is None else {PRECISION: str(precision)}
    return Schema("decimal", scale=scale, parameters=parameters), lambda value: value


def _variable_decimal(value: Decimal) -> dict[str, Any]:
    scale = scale_of(value)
    return {"scale": scale, "value": unscaled(value, scale)}


def binary(mode: str) -> tuple[Schema, Callable[[bytes], Any]]:
    """Return the schema of binary data for a `binary.handling.mode`, and the function that converts bytes to it."""
    if mode == "bytes":
        return BYTES, bytes
    if mode == "hex":
        return STRING, bytes.hex
    encode = base64.b64encode if mode == "base64" else base64.urlsafe_b64encode
    return STRING, lambda value: encode(value).decode()


_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_ZEROS: dict[str | None, Any] = {
    **dict.fromkeys(("int8", "int16", "int32", "int64"), 0),
    "float": 0.0,
    "double": 0.0,
    "boolean": False,
    "string": "",
    "bytes": b"",
    "array": [],
    "map": {},
    "date": date(1970, 1, 1),
    "time": time(),
    "timestamp": _EPOCH,
    ZONED_TIMESTAMP.name: "1970-01-01T00:00:00Z",
    ZONED_TIME.name: "00:00:00Z",
    ISO_DATE.name: "1970-01-01Z",
    ISO_TIME.name: "00:00:00Z",
    ISO_TIMESTAMP.name: "1970-01-01T00:00:00Z",
    VARIABLE_DECIMAL.name: {"scale": 0, "value": b"\0"},
}


def stand_in(schema: Schema) -> Any:
    """Return a substitute for a value that the database did not send.

    This is None for an optional field. For a required field, it is the field's default or a zero.
    """
    if schema.optional:
        return None
    if schema.default is not None:
        return schema.default
    if schema.type == "decimal":
        return Decimal(0).scaleb(-(schema.scale or 0))
    if schema.name in _ZEROS:
        return _ZEROS[schema.name]
    if schema.type == "struct":
        return {name: stand_in(field) for name, field in schema.fields.items()}
    return _ZEROS[schema.type]


def zero(schema: Schema) -> Any:
    """Return some valid value of this schema that is not null: usually the default or a zero."""
    if schema.name == UUID.name:
        return "00000000-0000-0000-0000-000000000000"
    if schema.type == "string" and "allowed" in schema.parameters:
        return schema.parameters["allowed"].partition(",")[0]
    return stand_in(structs.replace(schema, optional=False))


_SNAPSHOT = enum(
    ["true", "first", "first_in_data_collection", "last_in_data_collection", "last", "false", "incremental"]
)


def source_schema(connector: str, own: Mapping[str, Schema]) -> Schema:
    """Return the schema of a connector's `source` block: the common fields, followed by the fields in `own`."""
    common = {
        "version": STRING,
        "connector": STRING,
        "name": STRING,
        "ts_ms": INT64,
        "snapshot": structs.replace(_SNAPSHOT, optional=True, default="false"),
        "db": STRING,
        "sequence": optional(STRING),
        "ts_us": optional(INT64),
        "ts_ns": optional(INT64),
    }
    return Schema("struct", name=f"io.debezium.connector.{connector}.Source", version=1, fields={**common, **own})


def connector_struct(name: str, /, **fields: Schema) -> Schema:
    """Return the struct `io.debezium.connector.NAME` with these fields."""
    return Schema("struct", name=f"io.debezium.connector.{name}", version=1, fields=fields)


TRANSACTION_BLOCK = Schema(
    "struct", True, "event.block", {"id": STRING, "total_order": INT64, "data_collection_order": INT64}, version=1
)
