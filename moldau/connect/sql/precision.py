"""Checks that a column stores a value without silently rounding or truncating it, in any database.

Examples are 1.234 for `numeric(10,2)`, 16777217 for `real`, and milliseconds for `timestamp(0)`. Such values raise
ValueChanged, which the sink catches if rounding is allowed.
"""

from __future__ import annotations

import re
import struct
from collections.abc import Callable, Sequence
from datetime import datetime, time
from decimal import MAX_PREC, Context, Decimal
from typing import Any

import sqlalchemy as sa
from sqlalchemy.types import TypeEngine

from moldau.connect.sql.values import ColumnKind, ValueChanged, abbreviate_value, is_nearest, kind_of

_EXACT = Context(prec=MAX_PREC)
_REAL = struct.Struct("f")
_FRACTION = re.compile(r"[.]([0-9]+)")
_TIMES = (ColumnKind.TIME, ColumnKind.TIMESTAMP, ColumnKind.LOCAL_TIMESTAMP)


def changed_value(declared: str, value: Any) -> ValueError:
    return ValueChanged(f"{declared} would round or truncate {abbreviate_value(value)}: use a wider column type")


def require_fit(declared: str, fits: Callable[[Any], bool], values: Sequence[Any]) -> None:
    """Raise ValueChanged for the first non-null value that fails `fits`. `declared` names the column type."""
    for value in values:
        if value is not None and not fits(value):
            raise changed_value(declared, value)


def require_type_keeps(declared: str, type_: TypeEngine[Any], values: Sequence[Any]) -> None:
    """Raise ValueChanged if the type's precision, scale or length would change one of the values."""
    kind = kind_of(type_)
    if isinstance(type_, sa.REAL):
        require_fit(declared, fits_real, values)
    elif kind is ColumnKind.DECIMAL and getattr(type_, "precision", None) is not None:
        scale = getattr(type_, "scale", None) or 0
        require_fit(declared, lambda value: fits_scale(Decimal(value), scale), values)
    elif kind is ColumnKind.TEXT and (length := getattr(type_, "length", None)):
        # Check the length here, because databases silently drop trailing spaces that exceed it.
        require_fit(declared, lambda value: len(value) <= length, values)
    elif kind in _TIMES:
        if (digits := second_digits(type_)) < 6:
            require_fit(declared, lambda value: fits_precision(value, digits), values)
        if kind is ColumnKind.TIME and not getattr(type_, "timezone", False):
            require_fit(declared, lambda value: isinstance(value, str) or not value.utcoffset(), values)


def second_digits(type_: TypeEngine[Any]) -> int:
    """Return how many digits of a fraction of a second a time or timestamp column keeps."""
    # MySQL's types call the precision `fsp`, and default to whole seconds.
    digits = (type_.fsp or 0) if hasattr(type_, "fsp") else getattr(type_, "precision", None)
    return 6 if digits is None else digits


def fits_precision(value: time | datetime | str, digits: int) -> bool:
    """Return whether a time has at most `digits` fractional digits in its seconds."""
    if isinstance(value, str):  # a time that Python cannot represent
        return all(len(fraction.rstrip("0")) <= digits for fraction in _FRACTION.findall(value))
    return not value.microsecond % 10 ** (6 - digits)


def fits_scale(value: Decimal, scale: int) -> bool:
    if not value.is_finite():
        return True
    shifted = value.scaleb(scale, _EXACT)
    return shifted == shifted.to_integral_value()


def fits_real(value: float) -> bool:
    """Return whether a 32-bit float keeps all the digits of this number."""
    try:
        (stored,) = _REAL.unpack(_REAL.pack(value))
    except OverflowError:
        return False
    if stored == value or value != value:
        return True
    return is_nearest(stored, Decimal(repr(value)).normalize())
