"""Rejects converted values that PostgreSQL would silently round or truncate.

Values that are sent as text are checked by the server instead.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from decimal import Decimal
from typing import Any, NamedTuple

from moldau.connect.sql.precision import fits_precision, fits_real, fits_scale, require_fit

_HEADER = 4  # PostgreSQL adds this number to the type modifier of numeric and varchar columns.
_NAME_BYTES = 63
_OCTAL_BYTE = re.compile(r"\\[23][0-7]{2}")  # how PostgreSQL prints a "char" that is not ASCII


class BaseType(NamedTuple):
    """A column's type with domains resolved. For an array, `name` and `modifier` describe the items."""

    name: str
    modifier: int  # encodes the length or precision; -1 if the type has none
    is_array: bool
    declared: str  # the type in SQL, such as numeric(10,2)
    unlimited: str  # the type in SQL without its length or precision, such as numeric


def require_unchanged(type_: BaseType, values: Sequence[Any]) -> None:
    """Raise ValueError if a column of this non-array type would change one of the values."""
    fits = _test(type_)
    if fits is not None:
        require_fit(type_.declared, fits, values)


def _test(type_: BaseType) -> Callable[[Any], bool] | None:
    """Return a test of whether the type stores a value unchanged, or None if no test is needed."""
    name = type_.name
    modifier = type_.modifier
    if name == "float4":
        return fits_real
    if name == "name":
        return lambda value: len(value.encode()) <= _NAME_BYTES
    if name == "char":
        return lambda value: len(value.encode()) <= 1 or _OCTAL_BYTE.fullmatch(value) is not None
    if modifier < 0:
        return None
    if name == "numeric":
        scale = (((modifier - _HEADER) & 0x7FF) ^ 0x400) - 0x400  # the scale is a signed 11-bit number
        return lambda value: fits_scale(Decimal(value), scale)
    if name == "varchar":  # Check the length here, because PostgreSQL silently drops trailing spaces that exceed it.
        return lambda value: len(value) <= modifier - _HEADER
    if name in ("timestamp", "timestamptz", "time", "timetz") and modifier < 6:
        return lambda value: fits_precision(value, modifier)
    return None
