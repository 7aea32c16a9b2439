"""Builds a record's row for the record list. Texts are truncated, so large records cost no more to render."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple

from moldau.console.records.display import DisplayRecord
from moldau.console.records.field_paths import MISSING, RecordPath, literal, literal_of
from moldau.console.records.record_view import cell_of
from moldau.console.rendering.filters import plain
from moldau.console.rendering.json_markup import highlighted

VALUE_SHOWN = 400  # the list shows this many characters of a record's value
CELL_SHOWN = 100


class RecordRow(NamedTuple):
    """A record's row in the record list.

    `cells` has an entry for each extra column. An entry holds the field's path, its text or HTML, and its value as a
    literal for filters.
    """

    record: DisplayRecord
    key: str
    key_literal: str
    value: str
    cells: list[tuple[RecordPath, str, str]]


def row_of(record: DisplayRecord, columns: Sequence[RecordPath]) -> RecordRow:
    cells = []
    for column in columns:
        value, text = cell_of(column, record)
        text = "" if value is MISSING else _preview(value, text, CELL_SHOWN) or '""'
        cells.append((column, text, literal(value)))
    key, value = record.key, record.value
    key_preview = _preview(key.value, key.text, CELL_SHOWN)
    value_preview = _preview(value.value, value.text, VALUE_SHOWN)
    return RecordRow(record, key_preview, literal_of(key) if key.text else "", value_preview, cells)


def _preview(value: Any, text: str, most: int) -> str:
    """Cut a value's text to the length limit `most`, and highlight it as JSON unless the value is a string."""
    start = f"{text[:most]}…" if len(text) > most else text
    return plain(start) if isinstance(value, str) else highlighted(start)
