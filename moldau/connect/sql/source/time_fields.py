"""`timestamp.granularity` sets the form of times in records, and `db.timezone` the zone of columns without one.

| Granularity | Form |
|---|---|
| `connect_logical` | Milliseconds. Dropped microseconds cause a warning and count as `truncated_times`. |
| `micros_logical` | Microseconds, in the converter's types |
| `micros_iso_datetime_string` | ISO 8601 text in UTC |
| `nanos_iso_datetime_string` | Timestamps as text in `db.timezone` |
| `micros_long`, `nanos_long`, `micros_string`, `nanos_string` | Timestamps as numbers since 1970 |

A column without a zone is in `db.timezone`. With the default of UTC, it may also hold the local time of a PostgreSQL,
MySQL or MariaDB server. When daylight saving time ends, rows of the repeated hour are delayed until its second pass.
Their times do not show the pass, so with `db.timezone` they are read as the first, with a warning and the counter
`ambiguous_times`. Prefer a column with a zone, or UTC.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC, datetime, time, timedelta, tzinfo
from typing import Any

from moldau.connect.records import Schema

MILLISECONDS, MICROSECONDS, MICROSECONDS_TEXT = "connect_logical", "micros_logical", "micros_iso_datetime_string"
_NANOSECONDS_TEXT = "nanos_iso_datetime_string"
_SINCE_EPOCH = {"micros_long": 1, "micros_string": 1, "nanos_long": 1000, "nanos_string": 1000}  # per microsecond
GRANULARITIES = (MILLISECONDS, MICROSECONDS, MICROSECONDS_TEXT, _NANOSECONDS_TEXT, *_SINCE_EPOCH)

EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_MICROSECOND = timedelta(microseconds=1)
_TEXT, _LONG = Schema("string", optional=True), Schema("int64", optional=True)
_MICROS = {each.type: each for each in (Schema("time", True, micros=True), Schema("timestamp", True, micros=True))}

Schemas = Schema | list[Schema]  # of a column, or of each of its values


def read_in(zone: tzinfo, values: Sequence[Any]) -> list[Any]:
    """The instants for timestamps without a zone, which the dialects take as UTC."""
    return [_moved(each.replace(tzinfo=zone), UTC) if isinstance(each, datetime) else each for each in values]


def count_repeated(zone: tzinfo, values: Sequence[Any]) -> int:
    """How many timestamps without a zone are in the hour that comes twice. `read_in` takes them as the first."""
    times = (value.replace(tzinfo=zone) for value in values if isinstance(value, datetime))
    return sum((at.utcoffset() or timedelta()) > (at.replace(fold=1).utcoffset() or timedelta()) for at in times)


def _moved(at: datetime, zone: tzinfo) -> datetime:
    try:
        return at.astimezone(zone)
    except OverflowError:  # the first or last day of the calendar, which stands for "always"
        return at.replace(tzinfo=zone)


def local_limit(until: datetime, zone: tzinfo) -> datetime:
    """The local time that no clock shows again after `until`. It is earlier just before clocks are set back."""
    offsets = ((until + timedelta(hours=hours)).astimezone(zone).utcoffset() or timedelta() for hours in (0, 1))
    return (until.astimezone(UTC) + min(offsets)).replace(tzinfo=None)


def granular(
    granularity: str, zone: tzinfo, schema: Schemas, values: Sequence[Any]
) -> tuple[Schemas, Sequence[Any], int]:
    """The schema and values of a column of times or timestamps, and how many values lost their microseconds."""
    types = {each.type for each in schema} if isinstance(schema, list) else {schema.type}
    if not isinstance(schema, list) and not types & _MICROS.keys():
        return schema, values, 0
    if granularity == MICROSECONDS_TEXT:
        return _TEXT, [_iso_text(each) for each in values], 0
    if granularity == MICROSECONDS:
        return _replaced(schema, _MICROS), values, 0
    if granularity != MILLISECONDS and "timestamp" in types:
        values = [_exact(granularity, zone, each) if isinstance(each, datetime) else each for each in values]
        return _replaced(schema, {"timestamp": _LONG}) if granularity.endswith("long") else _TEXT, values, 0
    finer = sum(getattr(each, "microsecond", 0) % 1000 != 0 for each in values)
    return schema, list(map(_without_micros, values)) if finer else values, finer


def _exact(granularity: str, zone: tzinfo, at: datetime) -> int | str:
    if granularity == _NANOSECONDS_TEXT:  # as Confluent's source writes it: local time, without the zone
        return _moved(at, zone).replace(tzinfo=None).isoformat(timespec="microseconds") + "000"
    number = (at - EPOCH) // _MICROSECOND * _SINCE_EPOCH[granularity]
    return number if granularity.endswith("long") else str(number)


def _iso_text(value: Any) -> Any:
    if not isinstance(value, datetime | time):
        return value
    return value.isoformat(timespec="microseconds").replace("+00:00", "Z")


def _replaced(schema: Schemas, by_type: dict[Any, Schema]) -> Schemas:
    return [by_type.get(each.type, each) for each in schema] if isinstance(schema, list) else by_type[schema.type]


def _without_micros(value: Any) -> Any:
    return value.replace(microsecond=value.microsecond // 1000 * 1000) if hasattr(value, "microsecond") else value
