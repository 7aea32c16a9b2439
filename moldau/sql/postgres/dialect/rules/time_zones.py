"""Translates AT TIME ZONE, and the casts of dates and times."""

from __future__ import annotations

import re
from datetime import datetime, timedelta

from moldau.sql.postgres.dialect.context import unchanged
from moldau.sql.postgres.dialect.model import (
    DATE,
    INTERVAL,
    TEXT,
    TIMESTAMP,
    TIMESTAMPTZ,
    Type,
    Value,
    string,
    typed,
)
from moldau.sql.postgres.dialect.table import Call, Context, cast_rule, checked, fill, python_function, rule

# PostgreSQL reads these as fixed offsets, in hours. DuckDB would apply daylight saving time to some of them.
_ABBREVIATIONS = {
    **dict.fromkeys(("UTC", "GMT", "Z", "WET", "ETC/UTC"), 0),
    "CET": 1,
    "CEST": 2,
    "EET": 2,
    "EEST": 3,
    "JST": 9,
    "EDT": -4,
    "EST": -5,
    "CDT": -5,
    "CST": -6,
    "MDT": -6,
    "MST": -7,
    "PDT": -7,
    "PST": -8,
}
_POSIX_ZONE = re.compile(r"(?:UTC|GMT)?([+-]?)(\d\d?)(?::([0-5]\d))?")
_CLOCK = r"(?P<hour>\d\d?):(?P<minute>\d\d?)(?::(?P<second>\d\d?)(?P<fraction>\.\d+)?)?"
_ZONE = r" ?(?P<offset>[+-](?:0\d|1[0-5])(?::?[0-5]\d){0,2})| ?(?P<zone>[A-Za-z_/]+)"
_MOMENT = re.compile(rf"(?P<date>\d{{4}}([-/])\d\d?\2\d\d?(?![\d-])|\d{{8}})(?:[ T]{_CLOCK})?(?:{_ZONE})?", re.ASCII)
# Both databases read this form in the same way.
_PLAIN_MOMENT = r"[1-9]\d{3}-\d\d-\d\d([ T]([01]\d|2[0-3]):\d\d:\d\d(\.\d{1,6})?(Z|[+-]\d\d(:\d\d)?)?)?"
_RELATIVE_DAYS = {"yesterday": -1, "today": 0, "tomorrow": 1}


def fixed_offset_s(zone: str) -> int | None:
    """Return how far a zone is ahead of UTC, or None for a region. A number counts westward, as in POSIX."""
    if zone.upper() in _ABBREVIATIONS:
        return _ABBREVIATIONS[zone.upper()] * 3600
    if posix := _POSIX_ZONE.fullmatch(zone.upper()):
        return (int(posix[2]) * 3600 + int(posix[3] or 0) * 60) * (1 if posix[1] == "-" else -1)
    if "/" not in zone:
        raise ValueError(f"the time zone '{zone}' is not supported; use a name like 'Europe/Prague'")
    return None


@rule("timezone(text|interval, timestamptz) -> timestamp", "timezone(text|interval, timestamp) -> timestamptz")
def _at_time_zone(call: Call) -> str:
    zone, moment = call.arguments
    if zone.type == INTERVAL:
        has_days = "year({0}) <> 0 OR month({0}) <> 0 OR day({0}) <> 0"
        offset = fill(checked(has_days, "a time zone's interval must not include months or days", "{0}"), zone)
    elif zone.literal is None:
        message = "a time zone that is not constant must be UTC or a name like Europe/Prague"
        name = fill(checked("NOT contains({0}, '/') AND upper({0}) <> 'UTC'", message, "{0}"), zone)
        return f"timezone({name}, {moment})"
    elif (offset_s := fixed_offset_s(zone.literal)) is None:
        return unchanged(call)
    else:
        offset = f"to_seconds({offset_s})"
    return (
        f"timezone('UTC', {moment}) + {offset}"
        if moment.type == TIMESTAMPTZ
        else f"timezone('UTC', {moment} - {offset})"
    )


@cast_rule("date|timestamp|timestamptz", "date|timestamp|timestamptz")
@cast_rule("timestamp|timestamptz", "time")
def _between_moments(_context: Context, value: Value, _target: Type) -> str:
    return value.sql if value.type == TIMESTAMP else typed(value, TIMESTAMP).sql


@cast_rule("date|timestamp|timestamptz", "text")
def _to_text(_context: Context, value: Value, _target: Type) -> str:
    return rf"regexp_replace({typed(value, TEXT)}, ' \(BC\)(.*)', '\1 BC')"


@cast_rule("text", "date|timestamp|timestamptz")
def _from_text(context: Context, value: Value, target: Type) -> Value | str:
    if value.literal is None:
        return fill(
            f"if(regexp_full_match({{0}}, {{1}}), {{0}}, py_moment({{0}}, '{target.name}'))",
            value,
            string(_PLAIN_MOMENT),
        )
    word = value.literal.strip().lower()
    if word == "now":
        return context.cast(context.call("now"), target)
    if word in _RELATIVE_DAYS:
        return f"{context.cast(context.call('now'), DATE)} + {_RELATIVE_DAYS[word]}"
    return string(py_moment(value.literal, target.name)).sql


@cast_rule("text", "time")
def _time_from_text(_context: Context, value: Value, _target: Type) -> str:
    is_other = r"NOT regexp_full_match({0}, '\d\d?:\d\d(:\d\d(\.\d{{1,6}})?)?([+-][\d:]+)?')"
    return fill(checked(is_other, "this form of a time is not supported; write it like 14:30:00", "{0}"), value)


@python_function("VARCHAR", "VARCHAR", result="VARCHAR")
def py_moment(text: str, type_name: str) -> str:
    """Return a date or timestamp in a form that DuckDB reads as PostgreSQL reads the original."""
    if text.lower() in ("infinity", "-infinity", "epoch"):
        return text
    parts = _MOMENT.fullmatch(text.strip())
    if not parts:
        raise ValueError(f'invalid or unsupported {type_name} "{text}"; write it like 2026-03-01 14:30:00+01')
    offset = parts["offset"] or ""
    if zone := parts["zone"]:
        offset_s = fixed_offset_s(zone)
        offset = f" {zone}" if offset_s is None else f"{offset_s // 3600:+03}"
    moment = datetime.strptime(parts["date"], (parts[2] or "").join(("%Y", "%m", "%d")))
    hour, minute, second = (int(parts[field] or 0) for field in ("hour", "minute", "second"))
    moment = moment.replace(hour=hour, minute=minute, second=second)
    if type_name == "date":
        return moment.date().isoformat()
    moment += timedelta(microseconds=round(float(parts["fraction"] or 0) * 1e6))
    return moment.isoformat(" ") + (offset if type_name == "timestamptz" else "")
