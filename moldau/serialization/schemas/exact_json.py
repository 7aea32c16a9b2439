"""Reads and writes the JSON of records without losing digits. Schema texts use `json_text`."""

from __future__ import annotations

import json
from decimal import Decimal
from typing import Any, Self

import msgspec

# A decoded Protobuf message uses these keys for data that its schema does not describe.
OPAQUE_BYTES = "@bytes"
UNKNOWN_FIELDS = "@unknown_fields"


class ExactNumber(float):
    """A JSON number that would lose digits as a float.

    In arithmetic it acts as the nearest float. When it is written as JSON, its original digits are used.
    """

    digits: str

    def __new__(cls, digits: str) -> Self:
        number = super().__new__(cls, digits)
        number.digits = digits
        return number

    def __str__(self) -> str:
        return self.digits


def number(digits: str) -> float:
    """Parse a JSON number as a float, or as an `ExactNumber` if a float would lose digits."""
    nearest = float(digits)
    try:
        is_exact = repr(nearest) == digits or Decimal(repr(nearest)) == Decimal(digits)
    except ArithmeticError:  # an exponent too large for Decimal
        is_exact = False
    return nearest if is_exact else ExactNumber(digits)


def _digits(value: Any) -> msgspec.Raw:
    if not isinstance(value, ExactNumber):
        raise TypeError(f"JSON cannot hold a {type(value).__name__}")
    return msgspec.Raw(value.digits)


_DECODER = msgspec.json.Decoder(float_hook=number)
_ENCODER = msgspec.json.Encoder(enc_hook=_digits)


def loads(data: bytes | str) -> Any:
    """Decode JSON without losing digits. Raise the same errors as `msgspec.json.decode`."""
    return _DECODER.decode(data)


def dumps(value: Any) -> bytes:
    """Encode a value as compact JSON, keeping all digits of an `ExactNumber`."""
    try:
        return _ENCODER.encode(value)
    except UnicodeEncodeError:  # The text has a lone surrogate, which UTF-8 cannot encode. Write it as a JSON escape.
        return dumps_spaced(value, ensure_ascii=True).encode()


def dumps_spaced(value: Any, *, ensure_ascii: bool = False) -> str:
    """Encode a value with the spacing of `json.dumps`, keeping all digits of an `ExactNumber`.

    Raise ValueError for NaN, and TypeError for a type that JSON cannot hold.
    """
    if isinstance(value, ExactNumber):
        return value.digits
    if isinstance(value, dict):
        pairs = (
            f"{dumps_spaced(str(key), ensure_ascii=ensure_ascii)}: {dumps_spaced(item, ensure_ascii=ensure_ascii)}"
            for key, item in value.items()
        )
        return f"{{{', '.join(pairs)}}}"
    if isinstance(value, list | tuple):
        return f"[{', '.join(dumps_spaced(item, ensure_ascii=ensure_ascii) for item in value)}]"
    return json.dumps(value, ensure_ascii=ensure_ascii, allow_nan=False)
