"""Translates `pg_size_pretty`, which prints a number of bytes with a unit."""

from __future__ import annotations

from decimal import Decimal

from moldau.sql.postgres.dialect.model import TEXT
from moldau.sql.postgres.dialect.table import Call, python_function, rule

_UNITS = ("kB", "MB", "GB", "TB", "PB")
_COUNT_MAX = 10 * 1024  # from this count on, the next unit is used


@rule("pg_size_pretty(int8|numeric) -> text")
def _size(call: Call) -> str:
    return f"py_size_pretty({call.context.cast(call.arguments[0], TEXT)})"


@python_function("VARCHAR", result="VARCHAR")
def py_size_pretty(text: str) -> str:
    """Return a number of bytes in the first unit that gives a small count. Halves are rounded away from zero."""
    size = abs(int(Decimal(text)))
    if size < _COUNT_MAX:
        return f"{text} bytes"
    counts = {unit: (2 * size // 1024**power + 1) // 2 for power, unit in enumerate(_UNITS, 1)}
    unit = next((unit for unit in _UNITS if counts[unit] < _COUNT_MAX), _UNITS[-1])
    sign = "-" if text.startswith("-") else ""
    return f"{sign}{counts[unit]} {unit}"
