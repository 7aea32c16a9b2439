"""Converts the change events of one source partition: to rows for a stream, and to messages for a table.

By default, an event's timestamp is the time of the change in the database, `source.ts_ms`. The connector's lag
therefore does not affect windows or lookups. An event without that field keeps its record's timestamp.

A key is reduced to its values: `{"id":7}` becomes `7`, and `{"shop":"a","id":7}` becomes `["a",7]`. A table rejects an
event without a key.
"""

from __future__ import annotations

import logging
import re
import zlib
from collections.abc import Collection, Iterator, Sequence
from functools import lru_cache
from itertools import groupby
from typing import NamedTuple

import numpy as np
import polars as pl

from moldau.core.base.log_limiter import LogLimiter
from moldau.serialization.changes.events import ChangeEvent, ChangeEventReader, RowHeaders
from moldau.serialization.changes.headers import WRITER_HEADER
from moldau.serialization.changes.payloads import CACHED_SCHEMAS, UNREADABLE
from moldau.serialization.changes.renames import ColumnReplaced
from moldau.serialization.changes.snapshot_marks import SnapshotMark, SnapshotState, find_mark
from moldau.serialization.repeated_records import CARRIER
from moldau.streams.columnar.headers import headers_column, pack_headers, unpack_headers
from moldau.streams.columnar.records import RecordColumns
from moldau.streams.columnar.serde import Broken, ValueSerde, format_hint
from moldau.streams.columnar.struct_mirror import accepted_names, accepts_any_name, defaulted_names
from moldau.streams.dsl.topology import REGISTRY_FORMATS, SourceNode, TableSource
from moldau.streams.dsl.values.row_formats import row_format
from moldau.streams.dsl.values.schema import ValueType
from moldau.streams.engine.key_codecs import decoded_key, typed_key
from moldau.streams.engine.sources.formatted_rows import RowsWithKeys
from moldau.streams.engine.sources.source_records import ConvertedRecords, Reject, framed
from moldau.streams.engine.topic_formats import TopicFormats
from moldau.streams.errors import TaskFailed
from moldau.streams.state.formats import captured_format
from moldau.streams.state.formats.captured_format import (
    ChangeMessage,
    EventOrigin,
    RowChange,
    SkippedChange,
    SnapshotProgress,
    Truncate,
)

logger = logging.getLogger("moldau.streams")

_OF_EVENT = ("moldau.", "__debezium.")  # prefixes of headers that describe the event; results do not inherit them
_MISSING_FIELD = re.compile("missing required field|Field required")  # as worded by msgspec and pydantic
_ENDED = (SnapshotState.LAST, SnapshotState.READ, SnapshotState.TRUNCATED)


class _CaptureHeaders(NamedTuple):
    writer: int
    mark: SnapshotMark | None
    is_carrier: bool
    inherited: bytes | None


@lru_cache(CACHED_SCHEMAS)
def _capture_headers(cell: bytes | None) -> _CaptureHeaders:
    """Split a record's headers in two: parse the capture connector's headers, and keep the rest for the results."""
    headers = unpack_headers(cell)
    inherited = pack_headers(header for header in headers if not header[0].startswith(_OF_EVENT))
    writer = zlib.crc32(dict(headers).get(WRITER_HEADER) or b"")
    return _CaptureHeaders(writer, find_mark(headers), CARRIER in headers, inherited)


@lru_cache(CACHED_SCHEMAS)
def _row_headers(cell: bytes | None) -> RowHeaders:
    return RowHeaders(unpack_headers(cell))


class _Record(NamedTuple):
    at: int  # the record's index in its batch
    key: bytes | None
    value: bytes | None
    cell: bytes | None
    offset: int
    timestamp: int


class _EventDecoder:
    """Decodes the keys and change events of a source, and warns about missing columns."""

    def __init__(
        self, source: SourceNode | TableSource, row: ValueType, formats: TopicFormats, *, is_table: bool = False
    ) -> None:
        """Prepare to decode a source topic's database change events into rows of type `row`."""
        self._source = source
        self._read_key = formats.key_reader(source)
        fields, has_all = accepted_names(row.type), accepts_any_name(row.type)
        self._unreported = defaulted_names(row.type)
        self._rows = None
        self._is_table, self._seen, self._dropped = is_table, set[str](), set[str]()
        if (form := row_format(row.type)) is not None:
            fields, self._rows = dict(form.captured_types()), RowsWithKeys(source, row, form, formats)
            self._unreported = set(fields).difference(form.key_columns)
        read = formats.payload_reader(source.topic, source.format)
        self._events = ChangeEventReader(
            read,
            fields,
            source.renames,
            has_all_columns=has_all,
            is_table=is_table,
            ignores_case=form is not None,
            zero_date_is_null=form is not None,
            on_layout=self._warn_of_missing,
        )

    def _warn_of_missing(self, fields: Collection[str], columns: Sequence[str]) -> None:
        """Warn once about each field whose column is missing from an event.

        For a table, a column that earlier events had is reported as dropped. In other cases, the warning says that the
        field gets its default.
        """
        self._seen.update(fields if self._is_table else ())
        for field in sorted(self._seen.difference(fields, self._dropped)):
            self._dropped.add(field)
            logger.warning(
                "%s no longer has the column %s, but stored rows keep their values. If the column was dropped, send "
                "the connector a snapshot signal for the table",
                *(self._source.topic, field),
            )
        for field in sorted(self._unreported.difference(fields, self._dropped)):
            self._unreported.remove(field)
            logger.warning(
                "%s has rows without the column %s, so that field gets its default. This is expected if the column "
                "was added later. Otherwise, check the field's name. The columns are: %s",
                *(self._source.topic, field, ", ".join(columns)),
            )

    def records(self, records: RecordColumns) -> Iterator[_Record]:
        records = framed(records, self._source)
        cells = [None] * len(records) if records.headers is None else records.headers.to_list()
        places = records.offsets.tolist(), records.timestamps.tolist()
        return map(_Record, range(len(records)), records.keys.to_list(), records.values, cells, *places)

    def decode(self, record: _Record) -> tuple[bytes | None, ChangeEvent]:
        """Return a record's key and change event.

        Raise Broken if the record is unreadable, and TaskFailed if a renamed or new column makes earlier rows wrong.
        """
        try:
            headers = _row_headers(record.cell)
            event = self._events.event(record.value, headers, record.timestamp)
            if self._rows is not None:
                return self._rows.captured(record.key, event, headers)
            key = None if record.key is None else decoded_key(self._read_key, record.key, headers.key_type)
            return typed_key(key, self._source.key_types), event
        except ColumnReplaced as error:  # always stop, because skipping this record would leave earlier rows wrong
            declared = self._source.renames
            time = max([record.timestamp + 1, *(rename[2] for rename in declared)])
            renames = [*declared, *((rename.old, rename.new, time) for rename in error.renames)]
            raise TaskFailed(
                f"{self._source.topic}: the column {error.field} had another name or did not exist in earlier events, "
                f"so older rows lack its values. Pass renames={renames} to the table. If the column was added later, "
                "also give the field a default. Then run the program with --rebuild"
            ) from None
        except UNREADABLE as error:
            hint = "" if self._source.format in REGISTRY_FORMATS else format_hint(record.value or b"")
            raise Broken(record.at, f"{error}{hint}") from None


class StreamChanges:
    """Converts change events for a stream.

    Each new version of a row becomes a JSON value. A delete and a truncate have no value.
    """

    def __init__(self, source: SourceNode, row: ValueType, formats: TopicFormats) -> None:
        self._decoder = _EventDecoder(source, row, formats)

    def convert(self, records: RecordColumns, reject: Reject) -> ConvertedRecords:
        """Convert database change events to records that hold the new rows. Pass invalid events to `reject`."""
        rows = []
        for record in self._decoder.records(records):
            try:
                rows.append(self._row(record))
            except Broken as error:
                reject(record.at, error)
        return _converted(records, rows)

    def _row(self, record: _Record) -> _Record:
        key, event = self._decoder.decode(record)
        if event.unchanged:
            raise Broken(
                record.at,
                f"the update lacks the unchanged value of {event.unchanged[0]}. Read the topic with app.table, remove "
                "the field from the class, or set REPLICA IDENTITY FULL on the source table",
            )
        return record._replace(key=key, value=event.row, timestamp=_event_time(record, event))


class TableChanges:
    """Converts change events to the `captured_format` messages that update a table."""

    def __init__(self, source: SourceNode | TableSource, row: ValueType, formats: TopicFormats, partition: int) -> None:
        self._topic, self._partition = source.topic, partition
        self._decoder = _EventDecoder(source, row, formats, is_table=True)
        self._serde = ValueSerde(row, is_external=True)
        # The latest finished snapshot of each connector that writes to the topic.
        self._reported: dict[int, SnapshotMark] = {}
        self._warnings = LogLimiter(logger)

    def convert(self, records: RecordColumns, reject: Reject) -> ConvertedRecords:
        """Return a message for each change, and messages that report the progress of snapshots."""
        messages = []
        for (writer, mark), group in groupby(self._decoder.records(records), self._snapshot_of):
            run = list(group)
            if mark and not mark.is_counted and mark.state in _ENDED and self._reported.get(writer) != mark:
                self._reported[writer] = mark
                messages.append(self._progress(run[0], writer, mark, 0))
            for record in run:
                try:
                    messages += self._change(record, writer, mark)
                except Broken as error:
                    reject(record.at, error)
                    messages += self._skipped(record)
            if mark and mark.is_counted:  # Report the snapshot's row count only after the rows themselves.
                messages.append(self._progress(run[-1], writer, mark, len(run)))
        return _converted(records, messages)

    def _snapshot_of(self, record: _Record) -> tuple[int, SnapshotMark | None]:
        """Return the id of the connector that wrote a record, and the record's snapshot header.

        The snapshot header names the topic that the connector wrote to. If that is a different topic, the record was
        copied from there, and None is returned for the header.
        """
        writer, mark, *_ = _capture_headers(record.cell)
        if mark is not None and mark.state is SnapshotState.KEPT:
            self._warnings.warn(
                "%s: its source table was emptied or read again. Deleted rows stay in this table, because the "
                "connector's transforms drop or rewrite deletes. Set delete.tombstone.handling.mode=tombstone",
                self._topic,
            )
        if mark is None or f".{self._topic}".endswith(f".{mark.topic}"):  # a mirrored topic has a prefix
            return writer, mark
        self._warnings.warn(
            "%s has records copied from %s, whose source table was emptied or read again. Deleted rows stay in this "
            "table, because the copy may be incomplete. To remove them, read the original topic instead",
            *(self._topic, mark.topic),
        )
        return writer, None

    def _progress(self, record: _Record, writer: int, mark: SnapshotMark, counted: int) -> _Record:
        """Return a message that reports `counted` rows of a snapshot. For a finished snapshot, include the total."""
        total = mark.rows if mark.state in _ENDED else None
        # A truncate is reported as a snapshot without rows. Use the snapshot's id, which is a timestamp, as its time.
        # The record that reports the truncate may have been written much later.
        time = min(mark.id, record.timestamp) if total == 0 else record.timestamp
        origin = EventOrigin(writer, 0, mark.id, self._partition, record.offset, time, (record.timestamp, 0))
        return _message(record, None, SnapshotProgress(origin, counted, total))

    def _change(self, record: _Record, writer: int, mark: SnapshotMark | None) -> list[_Record]:
        """Return the message for one change event, if any. Raise Broken if the event is invalid."""
        if _capture_headers(record.cell).is_carrier:
            return []
        key, event = self._decoder.decode(record)
        table, order = zlib.crc32(event.table.encode()), event.order or (record.timestamp, 0)
        record = record._replace(timestamp=_event_time(record, event))
        snapshot = 0 if mark is None or event.is_truncate else mark.id
        origin = EventOrigin(writer, table, snapshot, self._partition, record.offset, record.timestamp, order)
        if event.is_truncate:
            is_reported = mark is not None and mark.state is SnapshotState.TRUNCATED
            return [] if is_reported else [_message(record, None, Truncate(origin))]
        if key is None:
            raise Broken(
                record.at,
                "the change event has no key. Give its table a primary key, set the connector's message.key.columns, "
                "or read the topic with app.stream",
            )
        if event.row is not None and not event.unchanged:
            self._check(event.row)  # check now, while the original record is available for a dead letter
        return [_message(record, key, RowChange(origin, event.row, list(event.unchanged), event.is_read and not mark))]

    def _skipped(self, record: _Record) -> list[_Record]:
        """Return a message for the table, to report a skipped change event for this key.

        The stored row is now out of date. A later update that omits an unchanged large column must not take that
        column's value from the stored row.
        """
        try:
            key, _ = self._decoder.decode(record._replace(value=None))
        except Broken:
            return []
        origin = EventOrigin(0, 0, 0, self._partition, record.offset, record.timestamp, (record.timestamp, 0))
        return [] if key is None else [_message(record, key, SkippedChange(origin))]

    def _check(self, row: bytes) -> None:
        """Raise Broken if a row does not fit the table's class."""
        try:
            self._serde.decode([row])
        except Broken as error:
            if not _MISSING_FIELD.search(str(error)):
                raise
            hint = "if its column was added, renamed or dropped at some time, give the field a default"
            raise Broken(error.index, f"{error}; {hint}") from error.__cause__


def _event_time(record: _Record, event: ChangeEvent) -> int:
    """Return when a change happened in the database, but at most the record's timestamp.

    The record's timestamp is the time of sending, which includes the connector's lag.
    """
    return min(event.time_ms or record.timestamp, record.timestamp)


def _message(record: _Record, key: bytes | None, message: ChangeMessage) -> _Record:
    return _Record(record.at, key, captured_format.encode(message), *record[3:])


def _converted(originals: RecordColumns, records: list[_Record]) -> ConvertedRecords:
    """Convert a list of records back to columns, with the offsets of their originals."""
    indexes = [record.at for record in records]
    columns = RecordColumns(
        pl.Series([record.key for record in records], dtype=pl.Binary),
        [record.value for record in records],
        np.array([record.timestamp for record in records], np.int64),
        originals.offsets[indexes],
        headers=headers_column([_capture_headers(record.cell).inherited for record in records]),
    )
    return ConvertedRecords(columns, indexes)
