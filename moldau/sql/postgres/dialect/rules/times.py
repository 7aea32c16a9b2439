"""Translates the arithmetic and the functions of dates and times."""

from __future__ import annotations

from moldau.sql.postgres.dialect.errors import invalid, unsupported
from moldau.sql.postgres.dialect.formats.interval_text import DAY_US, UNIT_MONTHS, UNIT_US, read_interval, unit_of
from moldau.sql.postgres.dialect.model import (
    DATE,
    INT4,
    INTERVAL,
    TIME,
    TIMESTAMP,
    TIMESTAMPTZ,
    Value,
    numeric,
    typed,
)
from moldau.sql.postgres.dialect.rules.intervals import interval_parts
from moldau.sql.postgres.dialect.table import Call, checked, fill, rewritten, rule, same

_DATE_FIELDS = ("day", "month", "quarter", "week", "dow", "isodow", "doy")
_YEAR_FIELDS = ("year", "isoyear", "decade", "century", "millennium")
_ZONE_FIELDS = ("timezone", "timezone_hour", "timezone_minute")
_FIELDS = {
    "date": ("epoch", *_DATE_FIELDS, *_YEAR_FIELDS),
    "time": ("epoch", *UNIT_US),
    "timestamp": ("epoch", *UNIT_US, *_DATE_FIELDS, *_YEAR_FIELDS),
    "timestamptz": ("epoch", *UNIT_US, *_DATE_FIELDS, *_YEAR_FIELDS, *_ZONE_FIELDS),
    "interval": ("epoch", *UNIT_US, "day", "month", "year", "decade", "century", "millennium"),
}
_FRACTION_DIGITS = {"epoch": 6, "second": 6, "millisecond": 3}
_BEFORE_YEAR_1 = "infinity and years before 1 are not supported here"

same("+(date, int4) -> date", "+(int4, date) -> date", "-(date, int4) -> date")
same("+(date, time) -> timestamp", "+(time, date) -> timestamp", "+(interval, date|timestamp) -> timestamp")
same("+(date|timestamp, interval) -> timestamp", "-(date|timestamp, interval) -> timestamp")
same("+(time, interval) -> time", "+(interval, time) -> time", "-(time, interval) -> time")
same("-(timestamp, timestamp) -> interval", "isfinite(date|timestamp|timestamptz) -> bool")
rewritten("-(date, date) -> int4", checked("isinf({0}) OR isinf({1})", "cannot subtract infinite dates", "{0} - {1}"))
rewritten("-(timestamptz, timestamptz) -> interval", "timezone('UTC', {0}) - timezone('UTC', {1})")
rewritten("-(time, time) -> interval", "to_microseconds(epoch_us({0}) - epoch_us({1}))")
rewritten("make_date(int4, int4, int4) -> date", checked("{0} < 1", _BEFORE_YEAR_1, "make_date({0}, {1}, {2})"))
same("make_time(int4, int4, float8) -> time")
for _name in ("timestamp", "timestamptz"):
    rewritten(
        f"make_{_name}(int4, int4, int4, int4, int4, float8) -> {_name}",
        checked("{0} < 1", _BEFORE_YEAR_1, "make_timestamp({0}, {1}, {2}, {3}, {4}, {5})"),
    )
for _name in ("now", "transaction_timestamp", "statement_timestamp"):
    rewritten(f"{_name}() -> timestamptz", "now()")
# PostgreSQL rounds to microseconds after it has moved the origin to the year 2000.
rewritten(
    "to_timestamp(float8) -> timestamptz", "make_timestamptz(CAST(({0} - 946684800) * 1e6 AS BIGINT) + 946684800000000)"
)


@rule("+(timestamptz, interval) -> timestamptz", "+(interval, timestamptz) -> timestamptz")
@rule("-(timestamptz, interval) -> timestamptz")
def _shift(call: Call) -> str:
    """Add the months and then the days in local time, and finally the elapsed time."""
    moment, interval = call.arguments if call.arguments[1].type == INTERVAL else call.arguments[::-1]
    months, days, microseconds = interval_parts("{1}")
    amounts = read_interval(interval.literal) if interval.literal else (None, None, None)
    sql = moment.sql
    for unit, part, amount in zip(("months", "days"), (months, days), amounts, strict=False):
        shifted = f"CAST(CAST({{0}} AS TIMESTAMP) {call.name} to_{unit}({amount or typed(part, INT4)}) AS TIMESTAMPTZ)"
        if amount != 0:
            sql = fill(shifted if amount else f"if({part} = 0, {{0}}, {shifted})", sql, interval)
    if amounts[2] == 0:
        return sql
    return fill(f"{{0}} {call.name} to_microseconds({amounts[2] or microseconds})", sql, interval)


@rule("date_trunc(text, timestamp) -> timestamp", "date_trunc(text, timestamptz) -> timestamptz")
@rule("date_trunc(text, timestamptz, text) -> timestamptz")
def _truncate(call: Call) -> str:
    """Truncate the local time. A unit below a day keeps the UTC offset, even in an hour that is repeated."""
    unit = unit_of(call.constant(0, "day"))
    _, moment, *zone = call.arguments
    context = call.context
    local = context.call("timezone", *zone, moment) if zone else context.cast(moment, TIMESTAMP)
    if unit in UNIT_US and moment.type == TIMESTAMPTZ:
        start = f"make_timestamptz(epoch_us({{0}}) - epoch_us(CAST({{1}} AS TIME)) % {UNIT_US[unit]})"
        return fill(f"if(isinf({{0}}), {{0}}, {start})", moment, local)
    if unit in UNIT_US:
        return f"date_trunc('{unit}', {moment})"
    if unit not in ("day", "week", *UNIT_MONTHS):
        raise invalid(f'unit "{unit}" is not valid for date_trunc')
    start = f"date_trunc('{unit}', {local})"
    if unit in ("decade", "century", "millennium"):
        shift = f"to_years({int(unit != 'decade')})"  # a century starts with its year 1
        start = fill(
            checked("year({0}) < 1", _BEFORE_YEAR_1, f"date_trunc('{unit}', {{0}} - {shift}) + {shift}"), local
        )
    return context.call("timezone", *zone, typed(start, TIMESTAMP)).sql if zone else start


@rule("date_bin(interval, timestamp, timestamp) -> timestamp")
@rule("date_bin(interval, timestamptz, timestamptz) -> timestamptz")
def _bin(call: Call) -> str:
    rest = "((epoch_us({1}) - epoch_us({2})) % epoch_us({0}) + epoch_us({0})) % epoch_us({0})"
    is_invalid = "year({0}) <> 0 OR month({0}) <> 0 OR epoch_us({0}) <= 0 OR isinf({1}) OR isinf({2})"
    message = "date_bin needs finite times, and a positive interval without months or years; use date_trunc for those"
    return fill(checked(is_invalid, message, f"{{1}} - to_microseconds({rest})"), *call.arguments)


@rule(f"extract(text, {'|'.join(_FIELDS)}) -> numeric")
def _extract(call: Call) -> Value:
    field = unit_of(call.constant(0, "epoch"))
    value = call.arguments[1]
    count = _field(field, value)
    if value.type == DATE and field == "epoch":
        return typed(f"{count} // 1000000", numeric(18, 0))
    if digits := _FRACTION_DIGITS.get(field):
        return typed(f"CAST({count} AS DECIMAL(18,0)) * {10**-digits:.{digits}f}", numeric(18, digits))
    return typed(count, numeric(10, 0))


@rule(f"date_part(text, {'|'.join(_FIELDS)}) -> float8")
def _date_part(call: Call) -> str:
    field = unit_of(call.constant(0, "epoch"))
    value = call.arguments[1]
    count = _field(field, typed(value, TIMESTAMP) if value.type == DATE else value)
    if field in ("second", "millisecond"):  # PostgreSQL adds the fraction to the whole seconds, which rounds twice
        divisor = 10 ** _FRACTION_DIGITS[field]
        return fill(f"{{0}} // 1000000 * {1_000_000 // divisor} + {{0}} % 1000000 // {divisor}e0", count)
    return f"{count} // 1e6" if field == "epoch" else count


def _field(field: str, value: Value) -> str:
    """Return SQL for a field as an integer. A field with a fraction is counted in microseconds."""
    if field not in _FIELDS[value.type.name]:
        raise unsupported(f'the field "{field}" of a {value.type.name}', f"use {', '.join(_FIELDS[value.type.name])}")
    template = f"date_part('{'microsecond' if field in _FRACTION_DIGITS else field}', {{0}})"
    if field == "epoch":
        template = "epoch_us({0})"
    if field == "epoch" and value.type == INTERVAL:  # a year has 365.25 days, and not 360
        template = f"(epoch_us({{0}}) + year({{0}}) * {DAY_US * 21 // 4})"
    elif field == "epoch" and value.type != TIME:
        template = "coalesce(epoch_us({0}), CAST(CAST({0} AS VARCHAR) AS BIGINT))"  # the cast fails for infinity
    elif field in _YEAR_FIELDS and value.type != INTERVAL:
        template = checked(
            f"isinf({{0}}) OR {{0}} < CAST('0001-01-01' AS {value.type.duckdb})", _BEFORE_YEAR_1, template
        )
    return fill(template, value)
