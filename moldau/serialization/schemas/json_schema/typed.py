"""Converts between Python values and JSON, with optional validation against a JSON Schema."""

from __future__ import annotations

from decimal import Decimal
from typing import Any, Final

import msgspec

from moldau.serialization.schemas import exact_json
from moldau.serialization.schemas.errors import SchemaError, excerpt
from moldau.serialization.schemas.json_schema.documents import SchemaDocument
from moldau.serialization.schemas.json_schema.validation import validation_error
from moldau.serialization.schemas.values import NanoDatetime, check_finite


def _number(digits: str) -> float | Decimal:
    """Parse a JSON number as a float, or as a Decimal if a float would lose digits."""
    number = exact_json.number(digits)
    return Decimal(digits) if isinstance(number, exact_json.ExactNumber) else number


def _text(value: Any) -> Any:
    """Encode the two types that msgspec does not know: ExactNumber and NanoDatetime."""
    if isinstance(value, exact_json.ExactNumber):
        return msgspec.Raw(value.digits)
    if not isinstance(value, NanoDatetime):
        raise TypeError(f"JSON cannot hold a {type(value).__name__}")
    text = value.isoformat(timespec="microseconds").replace("+00:00", "Z")
    return f"{text[:26]}{value.nanosecond:03}{text[26:]}"


_DECODER: Final = msgspec.json.Decoder(float_hook=_number)
_ENCODER: Final = msgspec.json.Encoder(decimal_format="number", enc_hook=_text)


def read(document: SchemaDocument | None, data: bytes, start: int) -> Any:
    """Decode the JSON that begins at `start`, and validate it if a schema `document` is given."""
    payload = data[start:]
    try:
        value = _DECODER.decode(payload)
    except (msgspec.DecodeError, ValueError, ArithmeticError, RecursionError) as error:
        raise SchemaError(f"the data is not valid JSON: {excerpt(str(error), 200)}") from None
    if document is not None:
        _validate(document, payload)
    return value


def write(document: SchemaDocument | None, value: Any) -> bytes:
    """Encode a value as JSON, and validate it if a schema `document` is given."""
    try:
        data = _ENCODER.encode(value)
        # Reject NaN and the infinities. The encoder writes them as null for a float, and as NaN or Infinity for a
        # Decimal.
        if b"null" in data or b"NaN" in data or b"Inf" in data:
            check_finite(value)
    except (msgspec.EncodeError, ValueError, TypeError, RecursionError) as error:
        raise SchemaError(f"not valid JSON: {excerpt(str(error), 200)}") from None
    if document is not None:
        _validate(document, data)
    return data


def _validate(document: SchemaDocument, data: bytes) -> None:
    try:
        problem = validation_error(document, exact_json.loads(data), len(data))
    except RecursionError:
        problem = "the value is nested too deeply"
    if problem is not None:
        raise SchemaError(problem)
