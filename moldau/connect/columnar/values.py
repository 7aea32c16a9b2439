"""Holds the errors and the JSON form of values that fit no column. It does not need pyarrow."""

from __future__ import annotations

from typing import Any

import msgspec

from moldau.connect.json_numbers import with_non_finite_as_text

# The errors for a value that cannot be written. A value that is nested too deeply raises RecursionError.
UNWRITABLE = (ValueError, TypeError, ArithmeticError, RecursionError)

UNFIT = "moldau_unfit"  # the column that keeps the values that fit no other column, as a JSON object

_ENCODER = msgspec.json.Encoder(decimal_format="number")


class Mixed(ValueError):
    """These values cannot be in the same file."""


def plain_json(value: Any) -> bytes:
    """Encode a value without a schema as JSON, with decimals as numbers, ISO 8601 times and base64 bytes."""
    content = _ENCODER.encode(value)
    return _ENCODER.encode(with_non_finite_as_text(value)) if b"null" in content else content


def unfit_json(values: dict[str, Any]) -> bytes:
    """Encode values as JSON. If that fails, as for a lone surrogate, store them in Python's notation."""
    try:
        return plain_json(values)
    except UNWRITABLE:
        return plain_json({ascii(name).strip("'"): ascii(value) for name, value in values.items()})
