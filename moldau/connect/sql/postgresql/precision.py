"""Rejects converted values that PostgreSQL would silently round or truncate.

Values that are sent as text are checked by the server instead.
"""

from __future__ import annotations

import re
import struct
from collections.abc import Callable, Sequence
from datetime import datetime, time
from decimal import MAX_PREC, Context, Decimal
from typing import Any, NamedTuple

from moldau.connect.sql.values import abbreviate_value, is_nearest

_EXACT = Context(prec=MAX_PREC)
_REAL = struct.Struct("f")
_HEADER = 4  # PostgreSQL adds it to the modifiers of numeric and of texts
_NAME_BYTES = 63
_OCTAL_BYTE = re.compile(r"\\[23][0-7]{2}")  # how PostgreSQL prints a "char" that is not ASCII
_FRACTION = re.compile(r"[.]([0-9]+)")


class BaseType(NamedTuple):
    """A column's type with domains resolved. Of an array, `name` and `modifier` are those of its items."""

    name: str
    modifier: int  # -1: none
    is_array: bool
    declared: str  # in SQL, with the modifier
    unlimited: str  # in SQL, without it


def require_unchanged(type_: BaseType, values: Sequence[Any]) -> None:
    """Raises ValueError for a value that a column of this non-array type would change."""
    fits = _test(type_)
    if fits is not None:
        for value in values:
            if value is not None and not fits(value):
                raise changed(type_, value)


def changed(type_: BaseType, value: Any) -> ValueError:
    """The error for such a value."""
    return ValueError(f"{type_.declared} would round or truncate {abbreviate_value(value)}: use a wider column type")


def _test(type_: BaseType) -> Callable[[Any], bool] | None:
    name, modifier = type_.name, type_.modifier
    if name == "float4":
        return _fits_real
    if name == "name":
        return lambda value: len(value.encode()) <= _NAME_BYTES
    if name == "char":
        return lambda value: len(value.encode()) <= 1 or _OCTAL_BYTE.fullmatch(value) is not None
    if modifier < 0:
        return None
    if name == "numeric":
        scale = (((modifier - _HEADER) & 0x7FF) ^ 0x400) - 0x400  # 11 bits with a sign
        return lambda value: _fits_scale(Decimal(value), scale)
    if name == "varchar":  # spaces beyond the length are dropped, other characters are an error
        return lambda value: len(value) <= modifier - _HEADER
    if name in ("timestamp", "timestamptz", "time", "timetz") and modifier < 6:
        return lambda value: _fits_precision(value, modifier)
    return None


def _fits_precision(value: time | datetime | str, digits: int) -> bool:
    if isinstance(value, str):  # one that Python does not have
        return all(len(fraction.rstrip("0")) <= digits for fraction in _FRACTION.findall(value))
    return not value.microsecond % 10 ** (6 - digits)


def _fits_scale(value: Decimal, scale: int) -> bool:
    if not value.is_finite():
        return True
    shifted = value.scaleb(scale, _EXACT)
    return shifted == shifted.to_integral_value()


def _fits_real(value: float) -> bool:
    try:
        (stored,) = _REAL.unpack(_REAL.pack(value))
    except OverflowError:
        return False
    if stored == value or value != value:
        return True
    return is_nearest(stored, Decimal(repr(value)).normalize())
