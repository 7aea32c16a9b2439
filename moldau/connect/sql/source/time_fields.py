"""Applies `timestamp.granularity` and `db.timezone` to the times that the SQL source reads.

The granularity decides whether a time becomes a logical type, a number or text. Values in a column without a zone are
interpreted in `db.timezone`.

When daylight saving time ends, one local hour occurs twice, such as 02:00 to 03:00. The source waits for the second
of these hours before it reads rows with such times. It cannot tell in which hour a row was written, and assumes the
first.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC, datetime, time, timedelta, tzinfo
from typing import Any

from moldau.connect.records import Schema

MILLISECONDS = "connect_logical"
MICROSECONDS = "micros_logical"
MICROSECONDS_TEXT = "micros_iso_datetime_string"
_NANOSECONDS_TEXT = "nanos_iso_datetime_string"
# The granularities that represent a time as a number since 1970. Each maps to its units per microsecond.
_SINCE_EPOCH = {"micros_long": 1, "micros_string": 1, "nanos_long": 1000, "nanos_string": 1000}
GRANULARITIES = (MILLISECONDS, MICROSECONDS, MICROSECONDS_TEXT, _NANOSECONDS_TEXT, *_SINCE_EPOCH)

EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_MICROSECOND = timedelta(microseconds=1)
_TEXT = Schema("string", optional=True)
_LONG = Schema("int64", optional=True)
_MICROS = {
    schema.type: schema for schema in (Schema("time", True, micros=True), Schema("timestamp", True, micros=True))
}

Schemas = Schema | list[Schema]  # one schema for a whole column, or one for each of its values


def read_in(zone: tzinfo, values: Sequence[Any]) -> list[Any]:
    """Reinterpret timestamps as local times in `zone`, and convert them to UTC."""
    return [_moved(value.replace(tzinfo=zone), UTC) if isinstance(value, datetime) else value for value in values]


def count_repeated(zone: tzinfo, values: Sequence[Any]) -> int:
    """Count the local timestamps that are ambiguous, because their hour repeats when summer time ends."""
    times = (value.replace(tzinfo=zone) for value in values if isinstance(value, datetime))
    return sum((at.utcoffset() or timedelta()) > (at.replace(fold=1).utcoffset() or timedelta()) for at in times)


def _moved(at: datetime, zone: tzinfo) -> datetime:
    """Convert a time to another zone. If that would overflow the calendar, only replace its zone."""
    try:
        return at.astimezone(zone)
    # Dates such as 0001-01-01 and 9999-12-31 are usually placeholders, so their exact time does not matter.
    except OverflowError:
        return at.replace(tzinfo=zone)


def local_limit(until: datetime, zone: tzinfo) -> datetime:
    """Convert the instant `until` to the latest local time up to which rows are safe to read.

    This is normally the local time of `until`. In the hour before clocks are set back, the limit is an hour earlier.
    That hour's local times will occur again, so more rows with these times can still be written.
    """
    offsets = ((until + timedelta(hours=hours)).astimezone(zone).utcoffset() or timedelta() for hours in (0, 1))
    return (until.astimezone(UTC) + min(offsets)).replace(tzinfo=None)


def granular(
    granularity: str, zone: tzinfo, schema: Schemas, values: Sequence[Any]
) -> tuple[Schemas, Sequence[Any], int]:
    """Apply `timestamp.granularity` to a column of times or timestamps.

    Return the schema, the values, and the number of values that lost their microseconds.
    """
    types = {of_value.type for of_value in schema} if isinstance(schema, list) else {schema.type}
    if not isinstance(schema, list) and not types & _MICROS.keys():
        return schema, values, 0
    if granularity == MICROSECONDS_TEXT:
        return _TEXT, [_iso_text(value) for value in values], 0
    if granularity == MICROSECONDS:
        return _replaced(schema, _MICROS), values, 0
    if granularity != MILLISECONDS and "timestamp" in types:
        values = [_exact(granularity, zone, value) if isinstance(value, datetime) else value for value in values]
        return _replaced(schema, {"timestamp": _LONG}) if granularity.endswith("long") else _TEXT, values, 0
    finer = sum(getattr(value, "microsecond", 0) % 1000 != 0 for value in values)
    return schema, list(map(_without_micros, values)) if finer else values, finer


def _exact(granularity: str, zone: tzinfo, at: datetime) -> int | str:
    """Return a timestamp as the number or text that a microsecond or nanosecond granularity asks for."""
    if granularity == _NANOSECONDS_TEXT:  # as Confluent's source writes it: local time, without the zone
        return _moved(at, zone).replace(tzinfo=None).isoformat(timespec="microseconds") + "000"
    number = (at - EPOCH) // _MICROSECOND * _SINCE_EPOCH[granularity]
    return number if granularity.endswith("long") else str(number)


def _iso_text(value: Any) -> Any:
    if not isinstance(value, datetime | time):
        return value
    return value.isoformat(timespec="microseconds").replace("+00:00", "Z")


def _replaced(schema: Schemas, by_type: dict[Any, Schema]) -> Schemas:
    """Replace a schema, or each schema in a list, with the entry for its type in `by_type`."""
    return [by_type.get(old.type, old) for old in schema] if isinstance(schema, list) else by_type[schema.type]


def _without_micros(value: Any) -> Any:
    return value.replace(microsecond=value.microsecond // 1000 * 1000) if hasattr(value, "microsecond") else value
