"""Restores the types of a value that was read without a schema, using the schema from a header.

The value is checked too: a program between two topics may have changed it and kept the header with its old types.
"""

from __future__ import annotations

from collections.abc import Callable
from datetime import date, time
from decimal import Decimal
from functools import partial
from typing import Any

from moldau.connect.converters.inference import CLASSES_OF_TYPE
from moldau.connect.converters.json_payloads import from_payload
from moldau.connect.converters.logical_types import scaled, unscaled
from moldau.connect.json_numbers import NON_FINITE
from moldau.connect.records import Schema

Reader = Callable[[Any], Any]

# The errors that a reader raises for a value that does not match its schema.
MISMATCH = (ValueError, TypeError, LookupError, ArithmeticError, RecursionError)
_NULL = type(None)
# Maps each type to the class of values that need no conversion. Decimals are always converted, to restore their scale.
_CLASSES = {name: classes[0] for name, classes in CLASSES_OF_TYPE.items()}


def typed_reader(schema: Schema, *, logical_text: bool = False) -> Reader:
    """Return a function that converts a value, without changing its argument.

    The function raises a `MISMATCH` error if the value does not match the schema.

    Args:
        schema: The schema that the value was written with.
        logical_text: Whether decimals, dates and times are plain text, instead of having JsonConverter's forms.
    """
    convert = _conversion(schema, logical_text)
    ready = _ready_classes(schema)
    return lambda value: value if type(value) in ready else convert(value)


def _ready_classes(schema: Schema) -> tuple[type, ...]:
    """Return the classes of values that need no conversion for this schema."""
    return _CLASSES.get(schema.type, _NULL), _NULL


def _conversion(schema: Schema, logical_text: bool) -> Reader:
    """Return a function that converts a value of another type to the schema's type."""
    match schema.type:
        case "struct":
            fields = [(name, _ready_classes(f), _conversion(f, logical_text)) for name, f in schema.fields.items()]
            return partial(_struct, fields)
        case "array" | "map" if schema.items is None:
            return lambda value: value
        case "array" | "map":
            assert schema.items is not None
            item = typed_reader(schema.items, logical_text=logical_text)
            if schema.type == "array":
                return partial(_array, item)
            return partial(_map, int if schema.keys and schema.keys.type.startswith("int") else str, item)
        case "float" | "double":
            return lambda value: NON_FINITE[value] if type(value) is str else float(value)
        case "decimal":
            return partial(_decimal, Decimal if logical_text else from_payload(schema), schema.scale)
        case "date" | "time" if logical_text:
            return date.fromisoformat if schema.type == "date" else time.fromisoformat
        case "bytes" | "date" | "time" | "timestamp":
            return from_payload(schema)
    return _reject


def _reject(value: Any) -> None:
    raise TypeError(f"a {type(value).__name__} does not match its schema")


def _struct(fields: list[tuple[str, tuple[type, ...], Reader]], value: Any) -> dict[str, Any]:
    """Return a copy of a struct with its fields converted. The struct must have exactly the given fields."""
    if type(value) is not dict or len(value) != len(fields):
        _reject(value)
    row: dict[str, Any] = value.copy()
    for name, ready, convert in fields:
        if type(row[name]) not in ready:
            row[name] = convert(row[name])
    return row


def _array(read: Reader, value: Any) -> list[Any]:
    if type(value) is not list:
        _reject(value)
    return list(map(read, value))


def _map(read_key: Reader, read: Reader, value: Any) -> dict[Any, Any]:
    return {read_key(key): read(item) for key, item in dict(value).items()}


def _decimal(read: Reader, scale: int | None, value: Any) -> Decimal:
    number: Decimal = read(value)
    return number if scale is None else scaled(unscaled(number, scale), scale)
