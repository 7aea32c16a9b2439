"""Recognizes from their notation which JSON numbers are decimals rather than doubles.

A column is decimal if two conditions hold. All its numbers have the same number of digits after the point. And at least
one number is written differently from how a double is printed: for example 12.50, where a double would give 12.5.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import replace
from decimal import Decimal
from typing import Any

import msgspec

from moldau.serialization.schemas.exact_json import ExactNumber
from moldau.sql.documents.scalars import DIGITS_MAX, DOUBLE, Scalar, fixed_point_type
from moldau.sql.documents.shapes import ListShape, Shape, StructShape, field_values

# A number with an exponent stays a float, because decimals are never written with one.
_decode = msgspec.json.Decoder(float_hook=lambda text: float(text) if "e" in text.lower() else Decimal(text)).decode
_decode_as_written = msgspec.json.Decoder(float_hook=ExactNumber).decode


def has_doubles(shape: Shape) -> bool:
    if isinstance(shape, Scalar):
        return shape == DOUBLE
    return any(map(has_doubles, shape.fields.values() if isinstance(shape, StructShape) else [shape.item]))


def written_objects(texts: Iterable[str | None]) -> list[dict[str, Any]]:
    """Parse the texts and return those that are JSON objects. Numbers such as 1.50 become Decimals."""
    values = []
    for text in filter(None, texts):
        with suppress(msgspec.DecodeError, ValueError, ArithmeticError, RecursionError):
            values.append(_decode(text))
    return [value for value in values if type(value) is dict]


def with_written_digits(value: Any, text: str | None, field: str) -> Any:
    """Return a field's value with the digits that the record's `text` has, such as 1.50 for 1.5.

    The value stays as it is if decoding or masking has made it differ from the text.
    """
    if value is None or text is None:
        return value
    with suppress(msgspec.DecodeError, ValueError, RecursionError):
        row = _decode_as_written(text)
        if type(row) is dict and row.get(field) == value:
            return row[field]
    return value


def with_decimals(shape: Shape, values: Sequence[Any]) -> Shape:
    """Return `shape` with a decimal type in place of each DOUBLE whose values are written as decimals.

    The values must come from `written_objects`.
    """
    if isinstance(shape, Scalar):
        return _number_type([value for value in values if value is not None]) if shape == DOUBLE else shape
    if isinstance(shape, ListShape):
        return ListShape(with_decimals(shape.item, [item for items in values if type(items) is list for item in items]))
    objects = [value for value in values if type(value) is dict]
    if isinstance(shape, StructShape):
        fields = shape.fields.items()
        return StructShape({name: with_decimals(inner, field_values(objects, name)) for name, inner in fields})
    return replace(shape, item=with_decimals(shape.item, [item for items in objects for item in items.values()]))


def _number_type(numbers: Sequence[Any]) -> Scalar:
    """Return a decimal type if the numbers share one scale and do not look like doubles, or else DOUBLE."""
    if set(map(type, numbers)) != {Decimal} or not all(map(numbers[0].same_quantum, numbers)):
        return DOUBLE
    scale = -numbers[0].as_tuple().exponent
    if not 0 < scale <= DIGITS_MAX or any(number.adjusted() + scale >= DIGITS_MAX for number in numbers):
        return DOUBLE
    is_padded = scale > 1 and any(number.as_tuple().digits[-1] == 0 for number in numbers)
    is_decimal = is_padded or any(Decimal(repr(float(number))) != number for number in numbers)
    return fixed_point_type(scale) if is_decimal else DOUBLE
