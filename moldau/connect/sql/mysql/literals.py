"""Checks and converts values for MySQL's columns, and formats them as SQL literals.

The checks are needed because the server silently changes some values even in a strict `sql_mode`.
"""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Sequence
from ctypes import c_float
from datetime import UTC, date, datetime, time
from decimal import Decimal
from typing import Any

from sqlalchemy.types import TypeEngine

from moldau.connect.sql.mysql.exact_json import ExactJson, with_exact_numbers
from moldau.connect.sql.precision import fits_scale, require_fit, require_type_keeps
from moldau.connect.sql.values import ColumnKind, abbreviate_value, convert, kind_of

_MEMBER = re.compile(r"'((?:[^']|'')*)'")
_FLOAT_SCALE = re.compile(r"(?:float|double)\([0-9]+,([0-9]+)\)")
_DECIMAL_DIGITS = 65
# These patterns match values that MySQL accepts but Python cannot parse: times beyond 24 hours or below zero, and dates
# with a zero year, month or day.
_LONG_TIME = re.compile(r"-?[0-9]{2,3}:[0-5][0-9]:[0-5][0-9](\.[0-9]{1,6})?")
_ZERO_DATE = re.compile(r"(0000-[0-9]{2}-[0-9]{2}|[0-9]{4}-(00-[0-9]{2}|[0-9]{2}-00))( [0-9:.]{8,15})?")
_OWN_TEXT = {
    ColumnKind.TIME: _LONG_TIME,
    ColumnKind.DATE: _ZERO_DATE,
    ColumnKind.TIMESTAMP: _ZERO_DATE,
    ColumnKind.LOCAL_TIMESTAMP: _ZERO_DATE,
}


def fitted(declared: str, type_: TypeEngine[Any], values: Sequence[Any]) -> Sequence[Any]:
    """Convert values for a column. Raise ValueError if the column would not store a value exactly.

    `declared` is the column's type as SHOW COLUMNS prints it.
    """
    name = declared.partition("(")[0]
    kind = kind_of(type_)
    if name in ("bit", "year"):
        as_number = _bits if name == "bit" else _year
        return [None if value is None else as_number(value) for value in values]
    if kind in _OWN_TEXT and str in map(type, values):
        values = [_temporal(kind, value) for value in values]
    else:
        values = convert(kind, values)
    require_type_keeps(declared, type_, values)
    if (fits := _test(declared, name, type_)) is not None:
        require_fit(declared, fits, values)
    if name == "json":  # only MySQL has this type; MariaDB stores the text
        return [with_exact_numbers(value) if type(value) is str else value for value in values]
    return values


def members_of(declared: str) -> list[str]:
    """Return the members of an ENUM or SET in their order."""
    return [member.replace("''", "'").replace("\\\\", "\\") for member in _MEMBER.findall(declared)]


def _test(declared: str, name: str, type_: TypeEngine[Any]) -> Callable[[Any], bool] | None:
    """Return a function that tests whether the column stores a value unchanged.

    Return None if the column is not an ENUM, SET, BINARY or FLOAT(M,D).
    """
    # Require an exact member. MySQL would silently map a different spelling or a number to a member.
    if name in ("enum", "set"):
        members = set(members_of(declared))
        return members.__contains__ if name == "enum" else lambda value: not value or members >= set(value.split(","))
    if name == "binary":  # MySQL would pad a shorter value with zeros
        return lambda value: len(value) == getattr(type_, "length", 1)
    if match := _FLOAT_SCALE.match(declared):
        scale = int(match[1])
        is_single = declared.startswith("float")
        return lambda value: fits_scale(Decimal(repr(value)), scale) or (is_single and _is_stored_form(value, scale))
    return None


def _is_stored_form(value: float, scale: int) -> bool:
    """Return whether a FLOAT(M,D) column stores exactly this number.

    For example, the column stores 19.99 as 19.989999771118164, and a CDC record carries that longer number.
    """
    return c_float(round(value, scale)).value == value


def _temporal(kind: ColumnKind, value: Any) -> Any:
    """Convert a date or time. Text that only MySQL can read, such as a zero date, is left unchanged."""
    return value if isinstance(value, str) and _OWN_TEXT[kind].fullmatch(value) else convert(kind, [value])[0]


def _bits(value: Any) -> int:
    """Convert bytes, binary digits or a number to the integer for a BIT column."""
    if isinstance(value, bytes):
        return int.from_bytes(value)
    number: int = int(value, 2) if isinstance(value, str) else convert(ColumnKind.INTEGER, [value])[0]
    if number < 0:
        raise ValueError(f"{number} is not a sequence of bits")
    return number


def _year(value: Any) -> int:
    """Convert a value for a YEAR column. Raise ValueError for a year from 1 to 99."""
    if type(value) is date and (value.month, value.day) == (1, 1):
        value = value.year
    year: int = 0 if value == "0000" else convert(ColumnKind.INTEGER, [value])[0]
    if 0 < year < 100:
        raise ValueError(f"a YEAR column would add a century to {year}")
    return year


def literal(value: Any) -> str:
    """Format a value as a MySQL literal. Raise ValueError for a number that MySQL cannot store.

    The session must use UTC and utf8mb4, and must not have NO_BACKSLASH_ESCAPES.
    """
    kind = type(value)
    if kind is str:
        return "'" + value.replace("\\", "\\\\").replace("'", "''") + "'"  # type: ignore[no-any-return]
    if kind is int:
        return str(value)
    if value is None:
        return "NULL"
    if isinstance(value, ExactJson):
        # MySQL reads a long literal without an exponent as a DECIMAL.
        decimals = (f"{literal(path)}, {number:f}" for path, number in value.decimals)
        return f"JSON_REPLACE(CAST({literal(str(value))} AS JSON), {', '.join(decimals)})"
    if isinstance(value, datetime):
        return f"'{value.astimezone(UTC).replace(tzinfo=None) if value.tzinfo else value}'"
    if isinstance(value, date | time):
        return f"'{value.replace(tzinfo=None) if isinstance(value, time) else value}'"
    if isinstance(value, bytes):
        return f"x'{value.hex()}'"
    if isinstance(value, float) and math.isfinite(value):
        # The suffix e0 makes the literal a DOUBLE. Without it, MySQL reads a DECIMAL, which has limited digits.
        return repr(value) if "e" in repr(value) else f"{value!r}e0"
    if isinstance(value, Decimal) and value.is_finite() and abs(value.adjusted()) <= _DECIMAL_DIGITS:
        return format(value, "f")
    raise ValueError(f"MySQL cannot store {abbreviate_value(value)} in a column for numbers")
