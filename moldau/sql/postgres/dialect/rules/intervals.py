"""Translates the operators, functions and casts of intervals. Python gets an interval as its three parts."""

from __future__ import annotations

import calendar
import math
from datetime import datetime

from moldau.sql.postgres.dialect.errors import invalid
from moldau.sql.postgres.dialect.formats.interval_text import (
    DAY_US,
    MONTH_DAYS,
    SECOND_US,
    UNIT_MONTHS,
    UNIT_US,
    divided,
    read_interval,
    unit_of,
    write_interval,
)
from moldau.sql.postgres.dialect.model import (
    DATE,
    INT4,
    INT8,
    INTERVAL,
    Type,
    Value,
    string,
    typed,
)
from moldau.sql.postgres.dialect.table import Call, Context, cast_rule, fill, python_function, rewritten, rule, same

same("+(interval, interval) -> interval", "-(interval, interval) -> interval", "-(interval) -> interval")
rewritten(
    "make_interval(int4, int4, int4, int4, int4, int4, float8) -> interval",
    "to_years({0}) + to_months({1}) + to_weeks({2}) + to_days({3}) + to_hours({4}) + to_minutes({5}) "
    "+ to_microseconds(CAST({6} * 1e6 AS BIGINT))",
)


def interval_parts(value: Value | str) -> tuple[str, str, str]:
    """Return SQL for the months, days and microseconds of an interval."""
    microseconds = f"((hour({value}) * 60 + minute({value})) * 60000000 + microsecond({value}))"
    return f"(year({value}) * 12 + month({value}))", f"day({value})", microseconds


def interval_of(months: str, days: str, microseconds: str) -> Value:
    """Return the interval with these parts."""
    calendar_parts = f"to_months({typed(months, INT4)}) + to_days({typed(days, INT4)})"
    return Value(f"({calendar_parts} + to_microseconds({typed(microseconds, INT8)}))", INTERVAL)


@rule("*(interval, float8) -> interval", "*(float8, interval) -> interval", "/(interval, float8) -> interval")
def _scale(call: Call) -> str:
    interval, factor = call.arguments if call.arguments[0].type == INTERVAL else call.arguments[::-1]
    scaled = f"CAST(py_scale_interval({_listed('{0}')}, {{1}}, {call.name == '/'}) AS INTERVAL)"
    return fill(
        scaled
        if call.name == "/"
        else f"if({{1}} = TRY_CAST({{1}} AS INTEGER), {{0}} * CAST({{1}} AS BIGINT), {scaled})",
        interval,
        factor,
    )


@rule(*(f"justify_{unit}(interval) -> interval" for unit in ("hours", "days", "interval")))
def _justify(call: Call) -> str:
    return fill(f"py_justify({_listed('{0}')}, '{call.name}')", *call.arguments)


@rule("date_trunc(text, interval) -> interval")
def _truncate(call: Call) -> str:
    unit = unit_of(call.constant(0, "day"))
    months, days, microseconds = interval_parts("{0}")
    if unit in UNIT_US:
        result = interval_of(months, days, f"{microseconds} // {UNIT_US[unit]} * {UNIT_US[unit]}")
    elif unit in UNIT_MONTHS:
        result = interval_of(f"{months} // {UNIT_MONTHS[unit]} * {UNIT_MONTHS[unit]}", "0", "0")
    elif unit == "day":
        result = interval_of(months, days, "0")
    else:
        raise invalid(f'unit "{unit}" is not valid for an interval')
    return fill(result.sql, call.arguments[1])


@rule("age(timestamp|timestamptz, $1) -> interval", "age(timestamp|timestamptz) -> interval")
def _age(call: Call) -> str:
    context = call.context
    today = context.cast(context.cast(context.call("now"), DATE), call.arguments[0].type)
    end, start = (today, *call.arguments)[-2:]
    return fill("py_age({0}::TIMESTAMP::VARCHAR, {1}::TIMESTAMP::VARCHAR, {0} < {1})", end, start)


@cast_rule("text", "interval")
def _from_text(_context: Context, value: Value, _target: Type) -> str:
    return f"py_interval({value})" if value.literal is None else string(py_interval(value.literal)).sql


@cast_rule("interval", "text")
def _to_text(_context: Context, value: Value, _target: Type) -> str:
    return fill(f"py_interval_text({_listed('{0}')})", value)


@cast_rule("time", "interval")
def _from_time(_context: Context, value: Value, _target: Type) -> str:
    return f"to_microseconds(epoch_us({value}))"


@python_function("VARCHAR", result="VARCHAR")
def py_interval(text: str) -> str:
    """Convert PostgreSQL's text of an interval to DuckDB's."""
    return _duckdb_text(*read_interval(text))


@python_function("BIGINT", "BIGINT", "BIGINT", result="VARCHAR")
def py_interval_text(months: int, days: int, microseconds: int) -> str:
    """Return PostgreSQL's text of an interval."""
    return write_interval(months, days, microseconds)


@python_function("BIGINT", "BIGINT", "BIGINT", "DOUBLE", "BOOLEAN", result="VARCHAR")
def py_scale_interval(months: int, days: int, microseconds: int, factor: float, divides: bool) -> str:
    """Multiply or divide an interval. Fractions go to the next smaller part, rounded to six places on each step."""
    exact_months, exact_days, exact_us = (
        part / factor if divides else part * factor for part in (months, days, microseconds)
    )
    extra_days = round(math.fmod(exact_months, 1) * MONTH_DAYS * 1e6) / 1e6
    extra_us = round((math.fmod(exact_days, 1) + extra_days - int(extra_days)) * 86_400 * 1e6)
    carried_days, extra_us = divided(extra_us, DAY_US)
    return _duckdb_text(int(exact_months), int(exact_days) + int(extra_days) + carried_days, round(exact_us + extra_us))


@python_function("BIGINT", "BIGINT", "BIGINT", "VARCHAR", result="VARCHAR")
def py_justify(months: int, days: int, microseconds: int, function: str) -> str:
    """Count 24 hours as a day, or 30 days as a month, or both."""
    if function != "justify_hours":
        days += months * MONTH_DAYS
    if function != "justify_days":
        days, microseconds = divided(days * DAY_US + microseconds, DAY_US)
    if function != "justify_hours":
        months, days = divided(days, MONTH_DAYS)
    return _duckdb_text(months, days, microseconds)


@python_function("VARCHAR", "VARCHAR", "BOOLEAN", result="VARCHAR")
def py_age(end_text: str, start_text: str, is_negative: bool) -> str:
    """Subtract local times field by field. A borrowed month has the length of the earlier time's month."""
    sign = -1 if is_negative else 1
    end, start = map(datetime.fromisoformat, (end_text, start_text)[::sign])
    clock = end - datetime.combine(end, start.time())
    days = end.day - start.day + clock.days
    months = (end.year - start.year) * 12 + end.month - start.month
    if days < 0:
        days += calendar.monthrange(start.year, start.month)[1]
        months -= 1
    return _duckdb_text(sign * months, sign * days, sign * (clock.seconds * SECOND_US + clock.microseconds))


def _listed(value: str) -> str:
    return ", ".join(interval_parts(value))


def _duckdb_text(months: int, days: int, microseconds: int) -> str:
    return f"{months} months {days} days {microseconds} microseconds"
