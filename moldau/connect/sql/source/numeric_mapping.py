"""Implements `numeric.mapping`, which reads decimal columns as integers or doubles.

Only `best_fit_eager_double` may round a value.
"""

from __future__ import annotations

from collections.abc import Sequence
from decimal import Decimal
from typing import Any

from moldau.connect.converters.logical_types import PRECISION
from moldau.connect.records import Schema

NONE = "none"
PRECISION_ONLY = "precision_only"
BEST_FIT = "best_fit"
EAGER_DOUBLE = "best_fit_eager_double"

# Keyed by the number of decimal digits that the type can always hold.
_INTEGERS = {2: Schema("int8", True), 4: Schema("int16", True), 9: Schema("int32", True), 18: Schema("int64", True)}
_DOUBLE = Schema("double", True)
_DOUBLE_DIGITS = 15


def mapped(
    mapping: str, schema: Schema | list[Schema], values: Sequence[Any]
) -> tuple[Schema | list[Schema], Sequence[Any]]:
    """Apply `numeric.mapping` to a column, and return its new schema and values.

    `schema` may be a list with one schema for each value. Values that are not decimals stay unchanged.
    """
    if isinstance(schema, list):
        kinds = [_narrowed(mapping, of_value) for of_value in schema]
        return kinds, list(map(_value, kinds, values))
    kind = _narrowed(mapping, schema)
    return kind, values if kind is schema else [_value(kind, value) for value in values]


def _narrowed(mapping: str, schema: Schema) -> Schema:
    """Apply the setting `numeric.mapping` to a decimal schema.

    The result is an integer schema, a double schema, or the unchanged schema.
    """
    if schema.type == "decimal" and mapping == EAGER_DOUBLE and schema.scale != 0:
        return _DOUBLE  # this mode allows rounding
    if schema.type != "decimal" or schema.scale is None or PRECISION not in schema.parameters:
        return schema
    digits = int(schema.parameters[PRECISION])
    if schema.scale == 0:
        return next((integer for most, integer in _INTEGERS.items() if digits <= most), schema)
    return _DOUBLE if mapping == BEST_FIT and digits <= _DOUBLE_DIGITS else schema


def _value(schema: Schema, value: Any) -> Any:
    """Convert a Decimal to the float or integer that its schema asks for. Return other values unchanged."""
    if schema.type == "decimal" or not isinstance(value, Decimal):
        return value
    if schema is _DOUBLE:
        return float(value)
    return int(value) if value.is_finite() and value == int(value) else value
