"""Translates `to_char`, and `to_date` and `to_timestamp` with a pattern."""

from __future__ import annotations

from datetime import date, datetime
from decimal import Decimal
from zoneinfo import ZoneInfo

from moldau.sql.postgres.dialect.errors import unsupported
from moldau.sql.postgres.dialect.formats.number_patterns import number_pattern
from moldau.sql.postgres.dialect.formats.time_patterns import Part, parts_of, read_time
from moldau.sql.postgres.dialect.model import FLOAT4, FLOAT8, TIMESTAMP, TIMESTAMPTZ, Value
from moldau.sql.postgres.dialect.table import Call, checked, python_function, rewritten, rule
from moldau.sql.syntax import string_literal

# Each numeric field has an expression over the value `pg_time`, and a number of digits.
_MICROSECONDS = "microsecond(pg_time) % 1000000"
_FRACTIONS = {f"FF{digits}": (f"{_MICROSECONDS} // {10 ** (6 - digits)}", digits) for digits in range(1, 7)}
_FRACTIONS |= {"MS": _FRACTIONS["FF3"], "US": _FRACTIONS["FF6"]}
_CLOCK_NUMBERS = {
    "HH24": ("hour(pg_time)", 2),
    "MI": ("minute(pg_time)", 2),
    "SS": ("second(pg_time)", 2),
    **dict.fromkeys(("HH", "HH12"), ("coalesce(nullif(hour(pg_time) % 12, 0), 12)", 2)),
    **dict.fromkeys(("SSSS", "SSSSS"), ("hour(pg_time) * 3600 + minute(pg_time) * 60 + second(pg_time)", 1)),
    **_FRACTIONS,
}
_INTERVAL_NUMBERS = _CLOCK_NUMBERS | {
    "YYYY": ("year(pg_time)", 4),
    "YY": ("year(pg_time) % 100", 2),
    "MM": ("month(pg_time)", 2),
    "DD": ("day(pg_time)", 2),
}
_NUMBERS = _INTERVAL_NUMBERS | {
    "YYY": ("year(pg_time) % 1000", 3),
    "Y": ("year(pg_time) % 10", 1),
    "IYYY": ("isoyear(pg_time)", 4),
    "IYY": ("isoyear(pg_time) % 1000", 3),
    "IY": ("isoyear(pg_time) % 100", 2),
    "I": ("isoyear(pg_time) % 10", 1),
    "CC": ("century(pg_time)", 2),
    "Q": ("quarter(pg_time)", 1),
    "WW": ("(dayofyear(pg_time) + 6) // 7", 2),
    "W": ("(day(pg_time) + 6) // 7", 1),
    "IW": ("week(pg_time)", 2),
    "DDD": ("dayofyear(pg_time)", 3),
    "IDDD": ("week(pg_time) * 7 + isodow(pg_time) - 7", 3),
    "D": ("dayofweek(pg_time) + 1", 1),
    "ID": ("isodow(pg_time)", 1),
    "J": ("pg_time::DATE - DATE '2000-01-01' + 2451545", 1),
}
# A field of an interval is one character wider if this unit is negative.
_SIGNED_UNITS = {"YYYY": "year", "YY": "year", "MM": "month", "MI": "minute", "SS": "second"}
_SIGNED_UNITS |= dict.fromkeys(("HH", "HH12", "HH24"), "hour")
# Each named field has an expression, and the width to which it is padded.
_CLOCK_NAMES = {
    **dict.fromkeys(("AM", "PM"), ("if(hour(pg_time) % 24 < 12, 'AM', 'PM')", 0)),
    **dict.fromkeys(("A.M.", "P.M."), ("if(hour(pg_time) % 24 < 12, 'A.M.', 'P.M.')", 0)),
}
_NAMES = _CLOCK_NAMES | {
    "MONTH": ("monthname(pg_time)", 9),
    "MON": ("monthname(pg_time)[:3]", 0),
    "DAY": ("dayname(pg_time)", 9),
    "DY": ("dayname(pg_time)[:3]", 0),
    "RM": ("string_split('I II III IV V VI VII VIII IX X XI XII', ' ')[month(pg_time)]", 4),
    **dict.fromkeys(("AD", "BC"), ("'AD'", 0)),
    **dict.fromkeys(("A.D.", "B.C."), ("'A.D.'", 0)),
}
_ZONE_FIELDS = ("TZ", "TZH", "TZM", "OF")
_FLOAT_DIGITS = {FLOAT4: 6, FLOAT8: 15}


@rule("to_char(timestamp|timestamptz, text) -> text")
def _format_moment(call: Call) -> str:
    moment = call.arguments[0]
    parts = parts_of(call.constant(1, "YYYY"))
    text = _joined([_moment_part(part, call) for part in parts])
    if not any(part.field in _ZONE_FIELDS for part in parts):
        moment = call.context.cast(moment, TIMESTAMP)  # this converts to local time once, and not for each field
    text = checked("era(pg_time) = 0", "to_char is not supported for years before 1; use strftime", text)
    return _with_time(moment, f"CASE WHEN isfinite(pg_time) THEN {text} END")


@rule("to_char(interval, text) -> text")
def _format_interval(call: Call) -> str:
    text = _joined([_interval_part(part) for part in parts_of(call.constant(1, "HH24"))])
    return _with_time(call.arguments[0], f"CASE WHEN pg_time IS NOT NULL THEN {text} END")


@rule("to_char(int4|int8|numeric|float4|float8, text) -> text")
def _format_number(call: Call) -> str:
    number, pattern = call.arguments
    if number.type in _FLOAT_DIGITS:
        return f"py_format_number({number}::DOUBLE::VARCHAR, {pattern}, {_FLOAT_DIGITS[number.type]})"
    return f"py_format_number({number}::VARCHAR, {pattern}, 0)"


rewritten("to_date(text, text) -> date", "py_to_date({0}, {1})")


@rule("to_timestamp(text, text) -> timestamptz")
def _to_timestamp(call: Call) -> Value | str:
    text, pattern = call.arguments
    if any(part.field == "TZH" for part in parts_of(call.constant(1, "YYYY"))):
        return f"timezone('UTC', py_to_utc_time({text}, {pattern}))"
    return call.context.cast(Value(f"py_to_local_time({text}, {pattern})", TIMESTAMP), TIMESTAMPTZ)


@python_function("VARCHAR", "VARCHAR", "INTEGER", result="VARCHAR")
def py_format_number(number: str, pattern: str, float_digits: int) -> str:
    """Format a number. A float is rounded by its binary value, and not by its shortest text."""
    try:
        parsed = number_pattern(pattern)
    except ValueError as advice:
        raise ValueError(f"the pattern {pattern!r} is not supported for numbers; {advice}") from None
    return parsed.format(Decimal(float(number) if float_digits else number), float_digits)


@python_function("VARCHAR", "VARCHAR", result="DATE")
def py_to_date(text: str, pattern: str) -> date:
    """Read a date with a pattern."""
    return py_to_local_time(text, pattern).date()


@python_function("VARCHAR", "VARCHAR", result="TIMESTAMP")
def py_to_local_time(text: str, pattern: str) -> datetime:
    """Read a time with a pattern, and ignore its UTC offset."""
    return read_time(text, pattern)[0]


@python_function("VARCHAR", "VARCHAR", result="TIMESTAMP")
def py_to_utc_time(text: str, pattern: str) -> datetime:
    """Read a time that has a UTC offset, and convert it to UTC."""
    time, offset = read_time(text, pattern)
    if offset is None:
        raise ValueError(f"{text!r} has no UTC offset; remove TZH from the pattern")
    return time - offset


@python_function("DOUBLE", "VARCHAR", result="VARCHAR")
def py_zone_abbreviation(epoch_s: float, zone: str) -> str | None:
    """Return a name such as CEST, which DuckDB does not know."""
    return datetime.fromtimestamp(epoch_s, ZoneInfo(zone)).tzname()


def _with_time(time: Value, expression: str) -> str:
    """Return SQL that evaluates a time once, for an expression that refers to it as `pg_time`."""
    return f"list_transform([{time}], lambda pg_time: {expression})[1]"


def _joined(pieces: list[str]) -> str:
    return f"concat({', '.join(pieces)})" if pieces else "NULL"


def _moment_part(part: Part, call: Call) -> str:
    if part.field in _NUMBERS:
        return _number(part)
    if part.field in _NAMES:
        return _name(part)
    if part.field == "TZ":
        name = f"py_zone_abbreviation(epoch(pg_time), {string_literal(call.context.zone)})"
        return _in_case_of(part, name) if call.arguments[0].type == TIMESTAMPTZ else "''"
    if part.field in _ZONE_FIELDS:
        return _offset(part)
    return _literal(part, "a timestamp")


def _interval_part(part: Part) -> str:
    if part.field in _SIGNED_UNITS:
        return f"if({_SIGNED_UNITS[part.field]}(pg_time) < 0, {_number(part, extra_width=1)}, {_number(part)})"
    if part.field in _INTERVAL_NUMBERS:
        return _number(part)
    if part.field in _CLOCK_NAMES:
        return _name(part)
    return _literal(part, "an interval")


def _literal(part: Part, subject: str) -> str:
    if part.field:
        raise unsupported(f"to_char of {subject} with the field {part.text}", "put literal text in double quotes")
    return string_literal(part.text)


def _number(part: Part, extra_width: int = 0) -> str:
    number, digits = _NUMBERS[part.field]
    width = 1 if part.prefix == "FM" and part.field not in _FRACTIONS else digits + extra_width
    text = f"printf('%0{width}d', {number})"
    if part.suffix not in ("TH", "th"):
        return text
    suffix = f"coalesce(['st', 'nd', 'rd'][if(abs({number}) % 100 // 10 = 1, 4, abs({number}) % 10)], 'th')"
    return f"{text} || upper({suffix})" if part.suffix == "TH" else f"{text} || {suffix}"


def _name(part: Part) -> str:
    name, width = _NAMES[part.field]
    is_trimmed = part.prefix == "FM" or (part.prefix == "TM" and part.field != "RM")
    return _in_case_of(part, f"rpad({name}, {width}, ' ')" if width and not is_trimmed else name)


def _in_case_of(part: Part, name: str) -> str:
    if part.text.isupper():
        return f"upper({name})"
    return f"lower({name})" if part.text.islower() else name


def _offset(part: Part) -> str:
    seconds = "date_part('timezone', pg_time)"
    width = 1 if part.field == "OF" and part.prefix == "FM" else 2
    hours = f"printf('%s%0{width}d', if({seconds} < 0, '-', '+'), abs({seconds}) // 3600)"
    minutes = f"printf('%02d', abs({seconds}) % 3600 // 60)"
    if part.field == "OF":
        return f"{hours} || if({seconds} % 3600 = 0, '', ':' || {minutes})"
    return hours if part.field == "TZH" else minutes
