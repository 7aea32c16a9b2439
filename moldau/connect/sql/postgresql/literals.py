"""Formats values as PostgreSQL input text and as SQL literals."""

from __future__ import annotations

import math
from typing import Any

from moldau.connect.json_numbers import non_finite_text
from moldau.connect.sql.values import text_of


def input_text(value: Any) -> str:
    """Return the text that PostgreSQL reads as this value."""
    if isinstance(value, list):
        return "{" + ",".join(map(_item, value)) + "}"
    if isinstance(value, bytes):
        return "\\x" + value.hex()
    if isinstance(value, float) and not math.isfinite(value):
        return non_finite_text(value)
    return text_of(value)


def _item(value: Any) -> str:
    """Format a value as an item of a PostgreSQL array literal."""
    if value is None:
        return "NULL"
    if isinstance(value, list):
        return input_text(value)
    return '"' + input_text(value).replace("\\", "\\\\").replace('"', '\\"') + '"'


def literal(value: Any) -> str:
    """Format a value as an untyped SQL literal, which PostgreSQL converts to the column's type.

    Raise ValueError if the value contains a NUL character.

    The E'...' form is used because its meaning does not depend on `standard_conforming_strings`.
    """
    if value is None:
        return "NULL"
    text = str(value) if type(value) is int else input_text(value)
    if "\0" in text:
        raise ValueError("PostgreSQL's text cannot contain the character NUL")
    return "E'" + text.replace("\\", "\\\\").replace("'", "''") + "'"
