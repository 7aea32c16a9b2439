"""Parses the column values in the header `moldau.texts`.

If a change event cannot hold a value exactly, that header has the value as the database prints it.
"""

from __future__ import annotations

import re
from contextlib import suppress
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from typing import Any

from msgspec import inspect as mi

from moldau.serialization.changes.column_values import dump_json, load_json
from moldau.serialization.structs import shapes

# Matches an ISO 8601 duration without years or months.
_INTERVAL = re.compile(r"P(?:(-?\d+)D)?(?:T(?:(-?\d+)H)?(?:(-?\d+)M)?(?:(-?[\d.]+)S)?)?")
_ARRAY_TOKEN = re.compile(r'"((?:[^"\\]|\\.)*)"|[^{},]+|[{}]', re.DOTALL)
_ZERO_DATE = re.compile(r"0000-00-00[ T0:.+Z]*")
_AS_JSON = {"{": "[", "}": "]", "NULL": "null"}


def is_missing_date(text: str, wanted: mi.Type) -> bool:
    """Return whether `text` is MySQL's zero date ("no date") and `wanted` is a date or datetime."""
    return isinstance(shapes.bare(wanted), mi.DateType | mi.DateTimeType) and bool(_ZERO_DATE.fullmatch(text))


def text_value(text: str, wanted: mi.Type) -> Any:
    """Parse a value from the text that a database prints for it. Raise ValueError if the text does not fit.

    `wanted` is the type of the target field. The result need not have that type yet: the caller can encode it as JSON,
    and then decode the JSON as that type.
    """
    for kind in shapes.alternatives(wanted)[0]:
        with suppress(ArithmeticError, LookupError, ValueError):
            return _parsed(text, shapes.bare(kind))
    raise ValueError(f"its field cannot hold {text!r}; declare it as a str, or as TEXT in SQL")


def _parsed(text: str, kind: mi.Type) -> Any:
    """Parse a database's text as one non-union type. Raise ValueError if the type is not supported."""
    match kind:
        case mi.StrType() | mi.AnyType() | mi.FloatType():
            return text
        case mi.IntType():
            return int(text)
        case mi.DecimalType():
            return str(Decimal(text))
        case mi.DateType():
            return date.fromisoformat(text)
        case mi.DateTimeType():
            moment = datetime.fromisoformat(text)
            return moment if moment.tzinfo else moment.replace(tzinfo=UTC)
        case mi.TimeDeltaType() if interval := _INTERVAL.fullmatch(text):
            days, hours, minutes, seconds = interval.groups("0")
            micros = int(Decimal(seconds) * 10**6)
            return timedelta(int(days), hours=int(hours), minutes=int(minutes), microseconds=micros)
        # An array with explicit bounds, such as [0:1]={1,2}, is rejected, because a list would lose the bounds.
        case mi.CollectionType() if text.startswith("{"):
            return _array(load_json(_ARRAY_TOKEN.sub(_json_token, text)), kind)
    raise ValueError(text)


def _json_token(token: re.Match[str]) -> str:
    """Convert one token of a PostgreSQL array literal to JSON. Elements become strings or null."""
    text = token[0] if token[1] is None else re.sub(r"(?s)\\(.)", r"\1", token[1])
    return _AS_JSON.get(token[0]) or dump_json(text).decode()


def _array(value: Any, wanted: mi.Type) -> Any:
    """Parse the strings in a nested list as the item type of `wanted`, or raise ValueError."""
    kind = shapes.bare(shapes.alternatives(wanted)[0][0])
    if value is None:
        return None
    if isinstance(kind, mi.CollectionType) != isinstance(value, list) or isinstance(kind, mi.AnyType):
        raise ValueError(value)
    if isinstance(kind, mi.CollectionType):
        return [_array(item, kind.item_type) for item in value]
    if isinstance(kind, mi.BoolType):
        return {"t": True, "f": False}[value]
    return Decimal(value) if isinstance(kind, mi.FloatType) and Decimal(value).is_finite() else _parsed(value, kind)
