"""Encodes and decodes the header `moldau.types`, which carries a record's schemas for formats that lose them.

    {"key": {"type": "struct", "name": "db.public.t.Key", "fields": {"id": "int32"}},
     "value": {"envelope": "db.public.t", "source": "postgresql", "row": {"id": "int32", "day": "Date?"}}}

A type is written as a name, followed by `?` if it is optional. If it needs more attributes, it is an object with the
name under `type`. `_NAMED` lists all names. Debezium's envelope has a special short form, because every change event
has that envelope. Stored records keep these names forever, so never change or remove one.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, NamedTuple, get_args

import msgspec
from msgspec import structs

from moldau.connect.converters.base import ConversionFailed
from moldau.connect.converters.json_envelope import with_json_default
from moldau.connect.converters.json_payloads import to_payload
from moldau.connect.records import Schema, SchemaType
from moldau.core.base.decoding import prepared
from moldau.serialization.changes.headers import TYPES_HEADER

# This header holds the capture connector's binary.handling.mode, if that mode writes bytes as text.
BINARY_HEADER = "moldau.binary"
# This header identifies a record from change data capture, even if the record has no types and no envelope.
CAPTURE_HEADER = "__debezium.context.connectorName"

_ATTRIBUTES = ("name", "version", "scale", "micros", "parameters")
# The schema parameter that lists an enum's labels. It is left out, because it can be far longer than a row.
_LABELS = "allowed"
# The schema name of a SET column. Its labels stay in the header, because the stored values depend on their order. A SET
# has at most 64 labels.
_SET = "io.debezium.data.EnumSet"


class RecordTypes(NamedTuple):
    """The key and value schemas in a header. A schema is None if the header does not have it."""

    key: Schema | None
    value: Schema | None


def pack_types(types: RecordTypes) -> bytes:
    """Return the header's value. Descriptions and the labels of enums are left out."""
    return msgspec.json.encode({side: _packed(schema) for side, schema in types._asdict().items() if schema})


def unpack_types(header: bytes) -> RecordTypes:
    """Return the schemas in a header's value. Raise ConversionFailed if it cannot be read."""
    try:
        parts = msgspec.json.decode(header, type=dict[str, Any])
        return RecordTypes(*(_unpacked(parts[side]) if side in parts else None for side in RecordTypes._fields))
    except (AttributeError, KeyError, TypeError, ValueError, RecursionError) as error:
        raise ConversionFailed(
            f"the header {TYPES_HEADER} is damaged or from a newer release ({type(error).__name__}: {error}); "
            "upgrade this worker, or set moldau.types.header=false to ignore the header"
        ) from None


def _packed(schema: Schema) -> Any:
    """Return a schema in the header's JSON form, using the short form for Debezium's envelope."""
    packed = _packed_type(schema)
    if (name := schema.name or "").endswith(".Envelope") and {"after", "source"} <= schema.fields.keys():
        row = _packed_fields(schema.fields["after"])
        source = _packed_type(schema.fields["source"])
        short = {"envelope": name.removesuffix(".Envelope"), "source": source, "row": row}
        if _packed_type(_unpacked(short)) == packed:  # false if a transform has changed the envelope
            return short
    return packed


def _packed_type(schema: Schema) -> Any:
    """Encode a schema as the name of a known type. Attributes that differ from that type are added."""
    label = _LABELS_BY_NAME.get(schema.name or "")
    if label is None or _NAMED[label].type != schema.type:
        label = schema.type
    base = _NAMED[label]
    if schema.name != _SET:
        schema = structs.replace(schema, parameters={k: v for k, v in schema.parameters.items() if k != _LABELS})
    overrides = {name: value for name in _ATTRIBUTES if (value := getattr(schema, name)) != getattr(base, name)}
    if list((fields := _packed_fields(schema)).items()) != list(_packed_fields(base).items()):
        overrides["fields"] = fields
    overrides |= {name: _packed_type(inner) for name in ("items", "keys") if (inner := getattr(schema, name))}
    if schema.default is not None:
        overrides["default"] = to_payload(schema.default, False, schema)
    label += "?" * schema.optional
    return {"type": label, **overrides} if overrides else label


def _packed_fields(schema: Schema) -> dict[str, Any]:
    return {name: _packed_type(field) for name, field in schema.fields.items()}


def _unpacked(packed: Any) -> Schema:
    """Return the schema that a type in the header's JSON form describes."""
    if isinstance(packed, str):
        return structs.replace(_NAMED[packed.removesuffix("?")], optional=packed.endswith("?"))
    if "envelope" in packed:
        row = Schema("struct", True, f"{packed['envelope']}.Value", _unpacked_fields(packed["row"]))
        fields = {"before": row, "after": row, "source": _unpacked(packed["source"]), **_AFTER_SOURCE}
        return Schema("struct", name=f"{packed['envelope']}.Envelope", fields=fields, version=2)
    overrides = {name: packed[name] for name in _ATTRIBUTES if name in packed}
    msgspec.convert({"type": "struct", **overrides}, prepared(Schema))  # raises if an attribute has the wrong type
    overrides |= {name: _unpacked(packed[name]) for name in ("items", "keys") if name in packed}
    if "fields" in packed:
        overrides["fields"] = _unpacked_fields(packed["fields"])
    return with_json_default(structs.replace(_unpacked(packed["type"]), **overrides), packed.get("default"))


def _unpacked_fields(packed: Mapping[str, Any]) -> dict[str, Schema]:
    return {name: _unpacked(field) for name, field in packed.items()}


_NAMED: dict[str, Schema] = {kind: Schema(kind) for kind in get_args(SchemaType)}


def _define(label: str, kind: SchemaType, name: str, fields: Mapping[str, Any]) -> None:
    """Add a type to `_NAMED`, so that a header can refer to it by the short name `label`."""
    _NAMED[label] = Schema(kind, name=name, fields=_unpacked_fields(fields), version=1)


_SEMANTIC: dict[SchemaType, str] = {
    "int32": "time.Date time.Time time.Year",
    "int64": "time.MicroTime time.NanoTime time.Timestamp time.MicroTimestamp time.NanoTimestamp time.MicroDuration",
    "string": "time.ZonedTime time.ZonedTimestamp time.Interval data.Json data.Xml data.Uuid data.Enum data.EnumSet",
    "bytes": "data.Bits",
}
for _kind, _names in _SEMANTIC.items():
    for _name in _names.split():
        _define(_name.partition(".")[2], _kind, f"io.debezium.{_name}", {})
_define("VariableScaleDecimal", "struct", "io.debezium.data.VariableScaleDecimal", {"scale": "int32", "value": "bytes"})

_SOURCE = {
    "version": "string",
    "connector": "string",
    "name": "string",
    "ts_ms": "int64",
    "snapshot": {"type": "Enum?", "default": "false"},
    "db": "string",
    "sequence": "string?",
    "ts_us": "int64?",
    "ts_ns": "int64?",
}
_POSTGRESQL = {
    "schema": "string",
    "table": "string",
    "txId": "int64?",
    "lsn": "int64?",
    "xmin": "int64?",
    "origin": "string?",
    "origin_lsn": "int64?",
}
_BINLOG = {
    "table": "string?",
    "server_id": "int64",
    "gtid": "string?",
    "file": "string",
    "pos": "int64",
    "row": "int32",
    "thread": "int64?",
    "query": "string?",
}
for _name, _own in (("postgresql", _POSTGRESQL), ("mysql", _BINLOG), ("mariadb", _BINLOG)):
    _define(_name, "struct", f"io.debezium.connector.{_name}.Source", _SOURCE | _own)
_define("block", "struct", "event.block", {"id": "string", "total_order": "int64", "data_collection_order": "int64"})

_AFTER_SOURCE = _unpacked_fields(
    {"transaction": "block?", "op": "string", "ts_ms": "int64?", "ts_us": "int64?", "ts_ns": "int64?"}
)
_LABELS_BY_NAME = {schema.name: label for label, schema in _NAMED.items() if schema.name}
