"""Converts the records of a source whose value class has a `RowFormat`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import msgspec

from moldau.serialization.changes.column_types import UNKNOWN_TYPE, effective_type
from moldau.serialization.changes.column_values import load_json
from moldau.serialization.changes.events import ChangeEvent, RowHeaders
from moldau.serialization.changes.payloads import UNREADABLE, Payload, json_payload
from moldau.serialization.retractions import EARLY_HEADER
from moldau.streams.aggregation.partial.result_headers import REVISION
from moldau.streams.columnar.binary import binary
from moldau.streams.columnar.headers import last_values
from moldau.streams.columnar.keys import group_key
from moldau.streams.columnar.records import RecordColumns
from moldau.streams.columnar.row_formats import RowFormat
from moldau.streams.columnar.serde import ValueSerde, format_hint, to_json
from moldau.streams.dsl.topology import REGISTRY_FORMATS, SourceNode, TableSource
from moldau.streams.dsl.values.schema import ValueType
from moldau.streams.engine.sink_writer import RETRACTION
from moldau.streams.engine.sources.event_batches import read_keys, read_rows
from moldau.streams.engine.sources.source_records import ConvertedRecords, PlainRecords, Reject, framed
from moldau.streams.engine.topic_formats import TopicFormats

BATCH_MIN = 256  # Fewer rows than this are converted one by one.
_CORRECTS = (
    "the record corrects an earlier result, so its table needs a primary key that equals the record's key. For "
    "windows, both must include window_start, or a session's window_end. Otherwise compute the view in the program "
    "that writes this topic"
)


class AppendedRows(PlainRecords):
    """Converts the records of a SQL table without a primary key, and rejects corrections of earlier results."""

    def convert(self, records: RecordColumns, reject: Reject) -> ConvertedRecords:
        """Convert the records of a SQL table without a primary key, and reject corrections of earlier results."""
        if not (corrections := set.union(*corrections_in(records))):
            return super().convert(records, reject)
        for index in sorted(corrections):
            reject(index, ValueError(_CORRECTS))
        kept = [index for index in range(len(records)) if index not in corrections]
        converted, indexes, _ = super().convert(records.only(kept), lambda at, error: reject(kept[at], error))
        return ConvertedRecords(converted, kept if indexes is None else [kept[at] for at in indexes])


class RowsWithKeys:
    """Converts the records of a SQL table with a primary key.

    Keys are normalized. Each value becomes the internal JSON of its row, including the key's columns.
    """

    def __init__(
        self, source: SourceNode | TableSource, value: ValueType, form: RowFormat, formats: TopicFormats
    ) -> None:
        self._source = source
        self._format = form
        self._encode = ValueSerde(value).encode
        self._read = formats.payload_reader(source.topic, source.format, form)
        self._read_plain = form.plain_json_reader() if self._read is json_payload else None
        self._key_names = ", ".join(form.key_columns)
        self._read_key_fields = formats.key_reader(source, is_by_name=True)
        self._read_key = self._read_key_fields if source.key_format or source.changes else _raw_key
        self._stored_names = {field.name: field.encode_name for field in value.fields}

    def convert(self, records: RecordColumns, reject: Reject) -> ConvertedRecords:
        """Convert the records of a SQL table with a primary key to normalized keys and JSON rows."""
        records, retractions = framed(records, self._source), _with_header(records, RETRACTION)
        given = records.keys.to_list()
        keys = given.copy()
        rows: list[bytes | None] = [None] * len(keys)
        if len(keys) >= BATCH_MIN and self._read is json_payload and (spans := records.nullable_spans):
            plain = read_keys(self._read_key_fields, self._format, records.keys, UNKNOWN_TYPE)[0]
            # Without `key_format`, a key may already have its internal form. `read_rows` checks that.
            plain = plain if self._source.key_format else plain.fill_null(records.keys)
            keys = plain.to_list()
            rows = read_rows(self._format, spans, plain)
        pending = [index for index, row in enumerate(rows) if row is None or index in retractions]
        for index, value in zip(pending, records.values_at(pending), strict=True):
            try:
                parts = self._key(given[index])
                rows[index] = None if value is None or index in retractions else self._row(value, parts)
                keys[index] = group_key(parts, nulls=True)
            except UNREADABLE as error:
                hint = "" if self._source.format in REGISTRY_FORMATS else format_hint(value or b"")
                reject(index, ValueError(f"{error}{hint}"))
                keys[index] = None
        column = records.keys if keys == given else binary(keys)
        converted = RecordColumns(column, rows, records.timestamps, records.offsets, headers=records.headers)
        if None not in keys:
            return ConvertedRecords(converted, None, len(pending))
        indexes = [index for index, key in enumerate(keys) if key is not None]
        return ConvertedRecords(converted.only(indexes), indexes, len(pending))

    def _row(self, value: bytes, key: Sequence[Any]) -> bytes | None:
        """Return the internal JSON of a value's row, or None if the value is null."""
        if self._read_plain is not None and (row := self._read_plain(value, key)):
            return row
        payload = self._read(value)
        return None if payload[0] is None else self._encode(self._format.row(payload, key))

    def captured(self, key: bytes | None, event: ChangeEvent, headers: RowHeaders) -> tuple[bytes | None, ChangeEvent]:
        """Convert a change event's key and row to their internal form. Raise one of `UNREADABLE` if invalid."""
        form = self._format
        parts = self._key(key, headers) if form.key_columns and not event.is_truncate else ()
        if event.row is not None:
            row = form.row((load_json(event.row), UNKNOWN_TYPE), parts, event.unchanged)
            unchanged = [self._stored_names[form.attributes[column]] for column in event.unchanged]
            event = event._replace(row=self._encode(row), unchanged=unchanged)
        return group_key(parts, nulls=True) if parts else key, event

    def captured_key(self, key: bytes | None, headers: RowHeaders) -> tuple[bytes, bytes]:
        """Return the internal form of a change event's key, and a JSON array of its values."""
        return group_key(parts := self._key(key, headers), nulls=True), to_json(parts)

    def _key(self, data: bytes | None, headers: RowHeaders | None = None) -> Sequence[Any]:
        """Decode a record's key into the values of the primary key's columns."""
        columns = self._key_names
        if data is None:
            raise ValueError(f"the record has no key to read the primary key ({columns}) from")
        try:
            key, types = self._read_key(data)
            return self._format.key((key, types if headers is None else effective_type(types, headers.key_type)))
        except UNREADABLE as error:
            problem = f"the key {data[:60]!r} does not fit the primary key ({columns}): {error}"
            raise ValueError(f"{problem}. The topic's writer must use these columns as its key") from None


def _raw_key(data: bytes) -> Payload:
    return msgspec.Raw(data), UNKNOWN_TYPE


def corrections_in(records: RecordColumns) -> tuple[set[int], set[int]]:
    """Return the indexes of the records with which a program revises an earlier result, and of its retractions."""
    return _with_header(records, REVISION), _with_header(records, RETRACTION)


def early_results_in(records: RecordColumns) -> set[int]:
    """Return the indexes of the results of windows that are still open."""
    return _with_header(records, EARLY_HEADER)


def with_retractions_as_tombstones(records: RecordColumns) -> RecordColumns:
    """Remove the values of the retractions among a table's records, so that they delete their rows."""
    if not (retractions := _with_header(records, RETRACTION)):
        return records
    values = [None if index in retractions else value for index, value in enumerate(records.values)]
    return RecordColumns(records.keys, values, records.timestamps, records.offsets, headers=records.headers)


def _with_header(records: RecordColumns, name: str) -> set[int]:
    """Return the indexes of the records that have this header."""
    if not records.may_have_header(name) or (headers := records.headers) is None:
        return set()
    return set(last_values(headers, name).is_not_null().arg_true())
