"""Restores the dates, times and decimals that connectors write as numbers and bytes."""

from __future__ import annotations

from collections.abc import Callable
from datetime import datetime, timedelta
from functools import lru_cache, partial
from typing import Any

from moldau.serialization.changes.column_types import ColumnType, from_connect_json
from moldau.serialization.changes.column_values import decimal, temporal
from moldau.serialization.changes.payloads import CACHED_SCHEMAS, UNREADABLE
from moldau.serialization.changes.time_types import TIME_UNITS
from moldau.serialization.schemas import exact_json

Restore = Callable[[Any], Any]


@lru_cache(CACHED_SCHEMAS)
def wrapped_types(schema: bytes) -> ColumnType:
    """Return the column types from the `schema` part of a Kafka Connect JSON envelope."""
    return from_connect_json(exact_json.loads(schema))


@lru_cache(CACHED_SCHEMAS)
def restorer(column: ColumnType, is_avro: bool) -> Restore | None:
    """Return a function that converts a connector's numbers and bytes back to dates and decimals.

    Return None if the column has no such values.

    The function modifies dicts in place.
    """
    if column.name in TIME_UNITS and TIME_UNITS[column.name][0] is not timedelta:
        return partial(_time, *TIME_UNITS[column.name], column.is_local)
    if column.name == "VariableScaleDecimal" and is_avro:
        return lambda value: decimal(column, {**value, "value": value["value"].encode("latin-1")})
    if column.name in ("Decimal", "VariableScaleDecimal"):
        return None if is_avro else partial(decimal, column)
    if column.items is not None and (item := restorer(column.items, is_avro)):
        return lambda values: [restored(item, value) for value in values]
    # The header with a change event's types describes only `after`. Use the same types for `before`.
    types = {"before": column.of("after"), **column.fields}
    fields = {name: restore for name, inner in types.items() if inner.name and (restore := restorer(inner, is_avro))}
    return partial(_fields, fields) if fields else None


def restored(restore: Restore | None, value: Any) -> Any:
    """Apply `restore` to a value. If that fails, for example on a masked value, return the value unchanged."""
    try:
        return value if restore is None or value is None else restore(value)
    except UNREADABLE:
        return value


def _fields(fields: dict[str, Restore], row: Any) -> Any:
    """Apply each field's restore function to a row, in place."""
    for name in fields.keys() & row.keys():
        row[name] = restored(fields[name], row[name])
    return row


def _time(kind: type, unit_ns: int, is_local: bool, value: Any) -> Any:
    """Convert an integer date or time to ISO text, keeping nanoseconds. Return other values unchanged."""
    if type(value) is not int:
        return value
    nanos = value * unit_ns % 1000
    moment = temporal(kind, unit_ns, value - nanos)
    if kind is datetime and is_local:
        moment = moment.replace(tzinfo=None)
    return f"{moment.isoformat(timespec='microseconds')}{nanos:03}" if nanos else moment.isoformat()
