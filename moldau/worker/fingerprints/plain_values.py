"""Converts constant values to text that is the same in every process and Python version."""

from __future__ import annotations

import operator
import os
import re
import struct
import time
from collections import ChainMap, UserDict, UserList, UserString
from configparser import RawConfigParser, SectionProxy
from datetime import date, datetime, timedelta, tzinfo
from datetime import time as time_of_day
from decimal import Context, Decimal
from fractions import Fraction
from pathlib import Path, PurePath
from string import Template
from types import EllipsisType
from typing import Any
from uuid import UUID

# Used to recognize values that this process has read from the clock: they are all later than this time. The hour is a
# margin, because a program may read the clock before this module is imported.
_EARLIEST_START = time.time() - 3600
_SCALARS: tuple[Any, ...] = (int, float, complex, str, bytes, bytearray)


def plain_text(value: Any) -> str | None:
    """Return a stable text for a scalar, such as a number, string or time, or None for any other value."""
    if value is None or isinstance(value, bool | EllipsisType | range):
        return repr(value)
    for kind in _SCALARS:
        if isinstance(value, kind):
            return ascii(kind(value))
    if isinstance(value, datetime | time_of_day):
        return f"time({value.isoformat()},{plain_text(value.tzinfo)})"
    if isinstance(value, tzinfo):
        return f"zone({getattr(value, 'key', None) or getattr(value, 'zone', None) or value.utcoffset(None)})"
    if isinstance(value, date | timedelta | Decimal | Fraction | UUID) or type(value).__module__ == "ipaddress":
        return f"{type(value).__name__}({value})"
    return None


def arguments_of(value: Any) -> tuple[Any, ...] | None:
    """Return the defining values of a library constant, such as a regex.

    Return None for other objects, such as clients.
    """
    match value:
        case re.Pattern():
            return value.pattern, int(value.flags)
        case struct.Struct():
            return (value.format,)
        case Template():
            return (value.template,)
        case slice():
            return value.start, value.stop, value.step
        case operator.itemgetter() | operator.attrgetter() | operator.methodcaller():
            return tuple(value.__reduce__())
        case PurePath():  # an absolute path depends on where the program is deployed
            return None if isinstance(value, Path) and value.is_absolute() else (value.as_posix(),)
        case Context():  # omit a decimal context's flags, which any operation may change
            traps = sorted(signal.__name__ for signal, is_set in value.traps.items() if is_set)
            return value.prec, value.rounding, value.Emin, value.Emax, value.clamp, traps
    return _contents(value) or _third_party_arguments(value)


def _contents(value: Any) -> tuple[Any, ...] | None:
    """Return the contents of a known standard container, such as a `ChainMap` or a config parser, or else None.

    Other mappings are not read, because they may be caches, the environment or remote stores.
    """
    match value:
        case ChainMap():
            return tuple(value.maps)
        case RawConfigParser():
            return (dict(value),)
        case SectionProxy():  # omit environment variables, which are often passed as the parser's defaults
            options = value.parser.items(value.name, raw=True)
            defaults = value.parser.defaults()
            inherited = {name.lower() for name in os.environ}
            return ({name: text for name, text in options if name not in defaults or name.lower() not in inherited},)
        case UserDict() | UserList() | UserString() if type(value).__module__ == "collections":
            return (value.data,)
    return None


def _third_party_arguments(value: Any) -> tuple[Any, ...] | None:
    """Return the values that define a polars, pydantic, msgspec or numpy constant, or else None."""
    match type(value).__module__.partition(".")[0], type(value).__name__:
        case "polars", "Series":
            return _third_party_arguments(value.to_frame())
        case "polars", "DataFrame" if "Object" not in map(str, value.dtypes):
            # Sort the rows, because `group_by`, `unique` and `join` return them in a different order each time.
            return value.columns, "".join(sorted(map(ascii, value.iter_rows())))
        case "pydantic", "TypeAdapter":
            return getattr(value, "_type", None), getattr(value, "_config", None)
        case "msgspec", "Decoder":
            return value.type, value.strict, value.dec_hook
    if type(value).__module__ in ("numpy", "array") and hasattr(value, "tolist"):
        return (value.tolist(),)
    if type(value).__module__ == "pydantic.aliases":
        return tuple(getattr(value, "choices", None) or getattr(value, "path", None) or ())
    return None


def is_clock_reading(value: object) -> bool:
    """Return whether a value looks like a time that this process has read from the clock.

    Such a time is recent and has a fraction of a second, unlike a constant in the source.
    """
    if isinstance(value, datetime) and 2000 < value.year < 3000 and value.microsecond < 999_999:
        value = value.timestamp()
    return isinstance(value, float) and _EARLIEST_START < value <= time.time() and not value.is_integer()
