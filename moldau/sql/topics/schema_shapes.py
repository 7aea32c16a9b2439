"""Derives SQL column types from registered Avro, Protobuf and JSON schemas.

Where a schema gives no single column type, as for a union or a recursive type, the type is inferred from the values.
"""

from __future__ import annotations

from typing import Any

from moldau.serialization.schemas.avro.types import AvroArray, AvroMap, AvroRecord, AvroType, AvroUnion
from moldau.serialization.structs.connect_json import only_branch
from moldau.sql.documents import scalars
from moldau.sql.documents.scalars import UNKNOWN
from moldau.sql.documents.shapes import ListShape, MapShape, Shape, StructShape, arrow_field

_DEPTH_MAX = 8
_PLAIN = {
    "boolean": scalars.BOOLEAN,
    **dict.fromkeys(("int", "long", "integer"), scalars.BIGINT),
    "float": scalars.FLOAT,
    **dict.fromkeys(("double", "number"), scalars.DOUBLE),
    **dict.fromkeys(("string", "enum"), scalars.VARCHAR),
    **dict.fromkeys(("bytes", "fixed"), scalars.LATIN_1),
}
_LOGICAL = {
    "date": scalars.DATE,
    "date-time": scalars.DATE_TIME,
    "uuid": scalars.VARCHAR,
    **dict.fromkeys(("time-millis", "time-micros"), scalars.TIME),
    **dict.fromkeys(("timestamp-millis", "timestamp-micros", "timestamp-nanos"), scalars.TIMESTAMPTZ),
    **dict.fromkeys(("local-timestamp-millis", "local-timestamp-micros", "local-timestamp-nanos"), scalars.TIMESTAMP),
}
_WELL_KNOWN = {
    "google.protobuf.Timestamp": scalars.TIMESTAMPTZ,
    "google.protobuf.Duration": scalars.INTERVAL,
    "google.protobuf.BoolValue": scalars.BOOLEAN,
    "google.protobuf.StringValue": scalars.VARCHAR,
    "google.protobuf.BytesValue": scalars.BASE_64,
    **dict.fromkeys(("google.protobuf.FloatValue", "google.protobuf.DoubleValue"), scalars.DOUBLE),
    **dict.fromkeys(("google.protobuf.Int32Value", "google.protobuf.UInt32Value"), scalars.BIGINT),
    # These 64-bit integers are strings in JSON, which the decimal type accepts.
    **dict.fromkeys(("google.protobuf.Int64Value", "google.protobuf.UInt64Value"), scalars.decimal_type(20, 0)),
    # `protobuf_upgrades` converts these messages to single values. A decimal's scale is inferred from the values.
    "google.type.Date": scalars.DATE,
    "google.type.TimeOfDay": scalars.TIME,
    "confluent.type.Decimal": scalars.decimal_type(scalars.DIGITS_MAX, 0),
}
# Values whose type names have these prefixes are converted by the module `captured`. Their column types are therefore
# inferred from the converted values, and not taken from the schema.
_CONVERTED = ("io.debezium.time.", "io.debezium.data.VariableScale", "org.apache.kafka.connect.data.")


def declared_shape(schema: Any) -> Shape:
    """Return the column types that a ParsedSchema declares."""
    if schema.kind == "AVRO":
        return _avro(schema.type, ())
    if schema.kind == "JSON":
        return _json(schema.document.root, ())
    return message_shape(schema.linked.paths.candidates([0])[0]) if schema.name else UNKNOWN


def _avro(kind: AvroType, outer: tuple[AvroType, ...]) -> Shape:
    """Return the column type for an Avro type. `outer` has the enclosing types, to stop recursion."""
    if kind.logical == "decimal":
        return scalars.decimal_type(kind.properties["precision"], kind.properties.get("scale", 0))
    if kind.logical in _LOGICAL:
        return _LOGICAL[kind.logical]
    is_converted = str(kind.properties.get("connect.name", kind.label)).startswith(_CONVERTED)
    if is_converted or kind in outer or len(outer) > _DEPTH_MAX:
        return UNKNOWN
    match kind:
        case AvroRecord():
            return StructShape({field.name: _avro(field.type, (*outer, kind)) for field in kind.fields})
        case AvroArray():
            return ListShape(_avro(kind.items, (*outer, kind)))
        case AvroMap():
            return MapShape(_avro(kind.values, (*outer, kind))) if outer else UNKNOWN
        case AvroUnion():
            branches = [branch for branch in kind.branches if branch.kind != "null"]
            return _avro(branches[0], outer) if len(branches) == 1 else UNKNOWN
    return _PLAIN.get(kind.kind, UNKNOWN)


def _json(node: Any, outer: tuple[int, ...]) -> Shape:
    """Return the column type for a JSON Schema node. `outer` identifies the enclosing schemas."""
    if (node := only_branch(node)) is None or id(node.schema) in outer or len(outer) > _DEPTH_MAX:
        return UNKNOWN
    content = node.schema
    outer = (*outer, id(node.schema))
    if str(content.get("title")).startswith(_CONVERTED):
        return UNKNOWN
    if properties := content.get("properties"):
        return StructShape({name: _json(node.child(inner), outer) for name, inner in properties.items()})
    types = content.get("type")
    match [name for name in (types if isinstance(types, list) else [types]) if name != "null"]:
        case ["array"]:
            return ListShape(_json(node.child(content.get("items")), outer))
        case ["string"]:
            return _LOGICAL.get(content.get("format"), scalars.VARCHAR)
        case [str(name)]:
            return _PLAIN.get(name, UNKNOWN)
    return UNKNOWN


def message_shape(message: Any, outer: tuple[str, ...] = ()) -> Shape:
    """Return the column type for a Protobuf message descriptor."""
    if (name := message.full_name) in _WELL_KNOWN:
        return _WELL_KNOWN[name]
    if name.startswith("google.protobuf.") or name in outer or len(outer) > _DEPTH_MAX:
        return UNKNOWN
    return StructShape({field.name: _field(field, (*outer, name)) for field in message.fields})


def _field(field: Any, outer: tuple[str, ...]) -> Shape:
    """Return the column type for a Protobuf field descriptor."""
    message = field.message_type
    if message is not None and message.GetOptions().map_entry:
        key, value = (_field(message.fields_by_name[name], outer) for name in ("key", "value"))
        return MapShape(value, arrow_field("key", key).type)
    plain = {
        field.TYPE_BOOL: scalars.BOOLEAN,
        field.TYPE_BYTES: scalars.BASE_64,
        **dict.fromkeys((field.TYPE_FLOAT, field.TYPE_DOUBLE), scalars.DOUBLE),
        **dict.fromkeys((field.TYPE_STRING, field.TYPE_ENUM), scalars.VARCHAR),
    }
    item = plain.get(field.type, scalars.BIGINT) if message is None else message_shape(message, outer)
    is_repeated = field.is_repeated if hasattr(field, "is_repeated") else field.label == field.LABEL_REPEATED
    return ListShape(item) if is_repeated else item
