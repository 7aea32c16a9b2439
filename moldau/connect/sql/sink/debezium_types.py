"""Debezium's named types. Their numbers are not in the units that a plain number has for a column."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import Any

import sqlalchemy as sa
from sqlalchemy.dialects.postgresql import INTERVAL
from sqlalchemy.types import TypeEngine

from moldau.connect.converters.logical_types import scaled
from moldau.connect.records import Schema

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_DAY_US = 86_400_000_000
_INFINITIES = {9223372036825200000: "infinity", -9223372036832400000: "-infinity"}
_DECIMAL = "io.debezium.data.VariableScaleDecimal"
# What the number is, and its unit in nanoseconds.
_TIMES = {
    f"io.debezium.time.{name}": meaning
    for name, meaning in {
        "Date": ("timestamp", _DAY_US * 1000),
        "Time": ("time", 1_000_000),
        "MicroTime": ("time", 1000),
        "NanoTime": ("time", 1),
        "Timestamp": ("timestamp", 1_000_000),
        "MicroTimestamp": ("timestamp", 1000),
        "NanoTimestamp": ("timestamp", 1),
        "MicroDuration": ("duration", 1000),
        "NanoDuration": ("duration", 1),
    }.items()
}


def is_debezium_type(schema: Schema) -> bool:
    return (
        schema.name in _TIMES
        or schema.name == _DECIMAL
        or (schema.items is not None and is_debezium_type(schema.items))
    )


def for_column(schema: Schema, value: Any, column: TypeEngine[Any]) -> Any:
    """The value in a form that the column reads correctly. A column for numbers gets the number. Raises ValueError."""
    if isinstance(value, list) and schema.items is not None and isinstance(column, sa.ARRAY):
        return [for_column(schema.items, each, column.item_type) for each in value]
    if schema.name == _DECIMAL and isinstance(value, dict) and isinstance(column, sa.Numeric | sa.Float | sa.Integer):
        if not isinstance(value.get("value"), bytes) or not isinstance(value.get("scale"), int):
            raise ValueError(f"a {_DECIMAL} has a scale and a value")
        return scaled(value["value"], value["scale"])
    is_temporal = isinstance(column, sa.Date | sa.Time | sa.DateTime | INTERVAL)
    if schema.name not in _TIMES or type(value) is not int or not is_temporal:
        return value
    meaning, unit_ns = _TIMES[schema.name]
    if meaning == "timestamp" and value in _INFINITIES:
        return _INFINITIES[value]
    micros, nanos = divmod(value * unit_ns, 1000)
    if nanos:
        raise ValueError(f"the {schema.name} {value} has nanoseconds, and a column keeps only microseconds")
    if meaning != "timestamp" and isinstance(column, INTERVAL):
        return f"{micros} microseconds"
    if meaning == "time" and micros == _DAY_US:
        return "24:00:00"
    try:
        if meaning == "timestamp":
            return _EPOCH + timedelta(microseconds=micros)
        if meaning == "time" and 0 <= micros < _DAY_US:
            return (_EPOCH + timedelta(microseconds=micros)).time()
    except OverflowError:
        pass
    raise ValueError(f"the {schema.name} {value} is out of range for its column")
