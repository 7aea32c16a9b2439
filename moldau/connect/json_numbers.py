"""Handles two kinds of JSON numbers: those too precise for a float, and the nonstandard NaN and infinity."""

from __future__ import annotations

import math
import re
from decimal import Decimal, InvalidOperation
from typing import Any

import msgspec

NON_FINITE = {"NaN": math.nan, "Infinity": math.inf, "-Infinity": -math.inf}  # as Kafka Connect writes them

_DIGITS_AS_ZERO = bytes.maketrans(b"123456789.E+", b"0000000000e-")
# Used to choose the cheaper check: one `exact_number` call takes as long as scanning this many bytes with
# `may_need_decimals`.
_SCANNED_BYTES_PER_CALL = 80
_TRAILING_ZERO = re.compile(rb"\.[0-9]+0(?![^,}\]\s])")


def may_need_decimals(content: bytes) -> bool:
    """Return whether JSON may have a number that would lose digits if it were parsed as a float.

    Such a number has more than 15 digits, an extreme exponent, or a trailing zero as in 12.50. If there are many
    numbers, this check is much faster than calling `exact_number` for each.
    """
    outline = content.translate(_DIGITS_AS_ZERO)
    # Search for "0e" first, because most batches have no exponent at all.
    if b"0" * 16 in outline or (b"0e" in outline and (b"0e000" in outline or b"0e-000" in outline)):
        return True
    return _TRAILING_ZERO.search(content) is not None


def has_few_fractions(content: bytes) -> bool:
    """Return whether JSON seems to have few fractional numbers for its size.

    Calling `exact_number` for each of them is then cheaper than scanning the text with `may_need_decimals`.
    """
    return content.count(b".") * _SCANNED_BYTES_PER_CALL < len(content)


def exact_number(text: str) -> float | Decimal:
    """Parse a JSON number as a float if that keeps its digits, and otherwise as a Decimal.

    Raise ValueError if the number is out of range.
    """
    number = float(text)
    if len(text) < 16 and text[-1] != "0" and "e" not in text and "E" not in text:  # a fast path for the usual case
        return number
    if repr(number) == text or not may_need_decimals(text.encode()):
        return number
    try:
        return Decimal(text)
    except InvalidOperation:
        raise ValueError(f"the number {text[:40]} is out of range") from None


def number_as_written(text: str) -> float | msgspec.Raw:
    """Parse a JSON number as a float. If a float would change the digits, return raw JSON instead.

    A Decimal is not used, because converters would write it as bytes.
    """
    number = exact_number(text)
    return number if isinstance(number, float) else msgspec.Raw(text.encode())


def with_non_finite_as_text(value: Any) -> Any:
    """Return a copy of a value with NaN and infinities as strings, because msgspec writes them as null."""
    if isinstance(value, dict):
        return {name: with_non_finite_as_text(item) for name, item in value.items()}
    if isinstance(value, list | tuple):
        return list(map(with_non_finite_as_text, value))
    return non_finite_text(value) if isinstance(value, float) and not math.isfinite(value) else value


def non_finite_text(value: float) -> str:
    """Return "NaN", "Infinity" or "-Infinity" for a float that is not finite."""
    if math.isnan(value):
        return "NaN"
    return "Infinity" if value > 0 else "-Infinity"
