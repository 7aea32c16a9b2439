"""Kafka Connect's logical types: their names, the primitive types that carry them, and the binary form of decimals.

Kafka Connect has no type for a decimal without a fixed scale, or for times with microseconds. If the format has no such
type either, these values are written as strings with a Moldau-specific schema name. Other readers get exact text, and
Moldau's converters restore the type.
"""

from __future__ import annotations

import math
import struct
from datetime import UTC, datetime, time
from decimal import MAX_EMAX, MAX_PREC, MIN_EMIN, Context, Decimal, Inexact
from typing import Any, NamedTuple

from msgspec import structs

from moldau.connect.records import Schema, SchemaType
from moldau.serialization.formats import FORMATS

PRECISION = "connect.decimal.precision"  # the name of the schema parameter for a decimal's precision

_EXACT = Context(prec=MAX_PREC, Emax=MAX_EMAX, Emin=MIN_EMIN, traps=[Inexact])
_FLOAT = FORMATS["float"]
_FLOAT32 = struct.Struct("<f")
# Limits the digits of a decimal, because expanding 1e999999999 would exhaust memory. PostgreSQL's limit is lower.
_DIGITS_MAX = 200_000


class _Logical(NamedTuple):
    primitive: SchemaType
    name: str


_DATA = "org.apache.kafka.connect.data."
_KAFKA: dict[SchemaType, _Logical] = {
    "decimal": _Logical("bytes", f"{_DATA}Decimal"),
    "date": _Logical("int32", f"{_DATA}Date"),
    "time": _Logical("int32", f"{_DATA}Time"),
    "timestamp": _Logical("int64", f"{_DATA}Timestamp"),
}
_TEXT: dict[SchemaType, str] = {
    "decimal": "moldau.connect.VariableScaleDecimal",
    "time": "moldau.connect.MicroTime",
    "timestamp": "moldau.connect.MicroTimestamp",
}
_BY_KAFKA_NAME = {logical.name: kind for kind, logical in _KAFKA.items()}
_BY_TEXT_NAME = {name: kind for kind, name in _TEXT.items()}


def needs_text(schema: Schema) -> bool:
    """Return whether the schema's values must be written as text, because no Kafka Connect type holds them."""
    return schema.scale is None if schema.type == "decimal" else schema.micros and schema.type in _TEXT


def to_primitive(schema: Schema) -> Schema:
    """Return a logical type in Kafka Connect's form, a named primitive type. Other schemas are unchanged."""
    if needs_text(schema):
        return structs.replace(schema, type="string", name=_TEXT[schema.type])
    if schema.type not in _KAFKA:
        return schema
    primitive, name = _KAFKA[schema.type]
    scale = {"scale": str(schema.scale)} if schema.type == "decimal" else {}
    return structs.replace(schema, type=primitive, name=name, version=1, parameters={**scale, **schema.parameters})


def from_primitive(schema: Schema) -> Schema:
    """Return the logical type that a named primitive type stands for. Raise ValueError if its scale is invalid."""
    if kind := _BY_TEXT_NAME.get(schema.name or ""):
        is_decimal = kind == "decimal"
        return structs.replace(schema, type=kind, name=None, scale=None if is_decimal else 0, micros=not is_decimal)
    if kind := _BY_KAFKA_NAME.get(schema.name or ""):
        parameters = dict(schema.parameters)
        scale = int(parameters.pop("scale", 0))
        return structs.replace(schema, type=kind, name=None, version=None, parameters=parameters, scale=scale)
    return schema


def with_metadata(schema: Schema, name: Any, doc: Any, version: Any, parameters: Any) -> Schema:
    """Return the schema with the Connect metadata from a registered schema. Values of a wrong type are ignored."""
    described = structs.replace(
        schema,
        name=name if isinstance(name, str) else schema.name,
        doc=doc if isinstance(doc, str) else schema.doc,
        version=version if isinstance(version, int) else schema.version,
        parameters={**schema.parameters, **(parameters if isinstance(parameters, dict) else {})},
    )
    return from_primitive(described)


def to_text(value: Any) -> Any:
    """Return a decimal, time or timestamp as text. Other values, such as PostgreSQL's "infinity", are unchanged."""
    if isinstance(value, Decimal):
        return format(value, "f") if abs(value.adjusted()) < _DIGITS_MAX else str(value)
    if isinstance(value, datetime):
        if value.tzinfo is None:
            raise ValueError("a datetime without a time zone is not supported")
        return value.astimezone(UTC).isoformat(timespec="microseconds").replace("+00:00", "Z")
    return value.isoformat(timespec="microseconds") if isinstance(value, time) else value


def shortest_float(value: float) -> float:
    """Return the shortest decimal form of a 32-bit float: 0.1, not 0.10000000149011612."""
    if not math.isfinite(value):
        return value
    shortest: float = _FLOAT.to_json(_FLOAT.encode(value))
    return shortest


def mysql_float(value: float) -> float:
    """Round a 32-bit float to six digits, as MySQL prints it. Use more digits if six would change the value."""
    stored = _FLOAT32.pack(value)
    for digits in (6, 7, 8):
        short = float(f"{value:.{digits}g}")
        if abs(short) < 3.4028235677e38 and _FLOAT32.pack(short) == stored:
            return short
    return float(f"{value:.9g}")


def clock_text(micros: int) -> str:
    """Format a time as [-]HH:MM:SS.ffffff. Like MySQL's TIME, it may be negative or longer than a day."""
    seconds, fraction = divmod(abs(micros), 1_000_000)
    return f"{'-' * (micros < 0)}{seconds // 3600:02}:{seconds // 60 % 60:02}:{seconds % 60:02}.{fraction:06}"


def scale_of(value: Decimal) -> int:
    """Return the number of digits after the point. Raise ValueError if the value is not finite."""
    exponent = value.as_tuple().exponent
    if not isinstance(exponent, int):
        raise ValueError(f"{value} is not a finite number")
    return -exponent


def unscaled(value: Decimal, scale: int) -> bytes:
    """Encode a decimal in Kafka Connect's binary form. Raise ValueError if it is out of range or would be rounded."""
    if not value.is_finite() or value.adjusted() + scale > _DIGITS_MAX:
        raise ValueError(f"{value} is out of range for a decimal")
    shifted = value.scaleb(scale, _EXACT)
    number = int(shifted)
    if number != shifted:
        raise ValueError(f"{value} has more digits than the scale {scale} of its schema allows")
    return number.to_bytes((number + (number < 0)).bit_length() // 8 + 1, "big", signed=True)


def scaled(content: bytes, scale: int) -> Decimal:
    """Decode a decimal from Kafka Connect's binary form."""
    return Decimal(int.from_bytes(content, "big", signed=True)).scaleb(-scale, _EXACT)
