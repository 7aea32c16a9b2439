"""Recognizes lossy or surprising conversions between a source column and its copy, such as dates stored as numbers.

Such a column still counts as equal, but the report names it, because the user may not have intended the conversion.
"""

from __future__ import annotations

from typing import Any

import sqlalchemy as sa
from sqlalchemy.types import TypeEngine

from moldau.connect.records import Schema
from moldau.connect.sql.values import ColumnKind, kind_of
from moldau.connect.verify.texts import Form

_NUMBERS = (ColumnKind.INTEGER, ColumnKind.DECIMAL, ColumnKind.FLOAT)
_TIMES = (ColumnKind.DATE, ColumnKind.TIME, ColumnKind.TIMESTAMP, ColumnKind.LOCAL_TIMESTAMP)
_DEBEZIUM_TIME = "io.debezium.time."


def surprising_mapping(form: Form, schema: Schema, column: TypeEngine[Any], *, is_converted: bool) -> str | None:
    """Describe how a column alters a stored value. Return None if the value keeps its meaning and precision.

    Args:
        form: The type of the source's column, as far as it is known.
        schema: The type of the field that the sink gets.
        column: The type of the copy's column.
        is_converted: Whether the sink converts the field by its semantic type.
    """
    kind = kind_of(column)
    name = schema.name or ""
    if schema.items is not None:
        item_column = column.item_type if isinstance(column, sa.ARRAY) else sa.Text()
        return surprising_mapping(Form.OTHER, schema.items, item_column, is_converted=is_converted)
    is_number = schema.type.startswith("int")
    is_semantic = name.startswith(_DEBEZIUM_TIME) and name != f"{_DEBEZIUM_TIME}Year"
    is_time = is_semantic or form in (Form.DATE, Form.TIMESTAMP) or schema.type in ("date", "time", "timestamp")
    if is_semantic and name.endswith("Duration"):
        return "durations are stored as numbers of sub-second units, and a month has a fixed length"
    if is_time and (kind in _NUMBERS or (is_number and not is_converted and kind not in _TIMES)):
        return "dates or times are stored as numbers"
    if is_number and not is_time and kind in _TIMES:
        return "numbers are stored as dates or times"
    if (form is Form.BYTES or (schema.type == "bytes" and not name)) and kind is not ColumnKind.BYTES:
        return None if kind is ColumnKind.ANY else "bytes are stored as text, by default in Base64"
    if schema.type == "string" and form is not Form.BYTES and kind is ColumnKind.BYTES:
        return "text is decoded as Base64 and stored as bytes"
    if form is Form.DECIMAL and schema.type in ("float", "double"):
        return "decimals are rounded to floating-point numbers"
    if schema.type in ("time", "timestamp"):
        return "times are truncated to milliseconds"
    return None
