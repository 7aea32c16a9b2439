"""Decodes whole batches of JSON rows, faster than `SqlRows.row` but with the same result.

A batch that the fast paths cannot handle is decoded row by row.
"""

from __future__ import annotations

from operator import attrgetter
from typing import Any

from moldau.serialization.changes.payloads import UNREADABLE, PayloadReader, json_payload
from moldau.streams.columnar.records import RecordColumns
from moldau.streams.columnar.serde import ValueSerde, format_hint
from moldau.streams.columnar.value_decoders import RecordDecoder
from moldau.streams.sql.topics.column_projection import (
    ENVELOPE,
    DeclaredRows,
    integer_ranges,
)


class RowDecoder(RecordDecoder):
    """Decodes record values to the rows of a SQL table, a whole batch at once if possible."""

    def __init__(self, rows: DeclaredRows, read: PayloadReader) -> None:
        """Prepare to decode record values into the rows of a SQL table, with a fast path for plain JSON."""
        super().__init__(self._row)
        self._rows = rows
        self._read_payload = read
        self._ranges = integer_ranges(rows)
        is_plain_json = read is json_payload and rows.is_plain and not rows.columns.keys() <= set(ENVELOPE)
        self._strict = ValueSerde(rows.value) if is_plain_json else None

    def _row(self, data: bytes) -> Any:
        try:
            payload = self._read_payload(data)
        except UNREADABLE as error:
            raise ValueError(f"{error}{format_hint(data) if self._read_payload is json_payload else ''}") from None
        return self._rows.row(payload)

    def decode_batch(self, records: RecordColumns) -> list[Any] | None:
        """Decode all records at once, or return None if they must be decoded one by one.

        This works only if every value is valid and has every column under its exact name, because the row class has no
        defaults.
        """
        if self._strict is None or (values := self._strict.decode_batch(records)) is None:
            return None
        for name, bounds in self._ranges.items():
            numbers = list(filter(None, map(attrgetter(name), values)))
            if numbers and not (min(numbers) in bounds and max(numbers) in bounds):
                return None
        required = (attrgetter(self._rows.attributes[column]) for column in self._rows.required)
        return None if any(None in map(field, values) for field in required) else values
