"""Decodes the keys and normalizes the values of ordinary source topics, which have no change events."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import NamedTuple, Protocol

import polars as pl

from moldau.serialization.changes.headers import WRITER_HEADER
from moldau.streams.columnar.records import RecordColumns
from moldau.streams.dsl.topology import JSON, REGISTRY_FORMATS, SourceNode, TableSource
from moldau.streams.dsl.values.schema import ValueType
from moldau.streams.engine.key_codecs import decoded_key, typed_key
from moldau.streams.engine.sources.schema_headers import with_schema_prefixes
from moldau.streams.engine.topic_formats import TopicFormats, keys_may_have_schemas

JSON_NULL = b"null"  # JsonConverter's output for a delete event whose envelope was removed by a transform

Reject = Callable[[int, Exception], None]  # called with an invalid record's index and its error


class ConvertedRecords(NamedTuple):
    """The result of a conversion.

    `indexes` has each record's index before the conversion. It is None if the indexes are unchanged.
    `singles` is the number of records that had to be converted one by one.
    """

    records: RecordColumns
    indexes: Sequence[int] | None = None
    singles: int = 0


class RecordConverter(Protocol):
    def convert(self, records: RecordColumns, reject: Reject) -> ConvertedRecords:
        """Return the converted records. Call `reject`, which may raise, for each invalid record."""


class PlainRecords:
    """Decodes the keys of a source without change events, and turns JSON nulls into tombstones where needed."""

    def __init__(
        self, source: SourceNode | TableSource, value: ValueType, formats: TopicFormats, *, is_table: bool
    ) -> None:
        self._source = source
        self._read_key = formats.key_reader(source) if source.key_format else None
        self._is_json = is_json(source.format, value)
        self._is_table = is_table

    def convert(self, records: RecordColumns, reject: Reject) -> ConvertedRecords:
        """Decode the keys of source records, and turn JSON nulls into tombstones where needed."""
        records = framed(records, self._source)
        if self._is_json and records.has_value(JSON_NULL) and (self._is_table or _is_captured(records)):
            values = [None if value == JSON_NULL else value for value in records.values]
            records = RecordColumns(records.keys, values, records.timestamps, records.offsets, headers=records.headers)
        if self._read_key is None and not self._source.key_types:
            return ConvertedRecords(records)
        keys = []
        indexes = []
        known: dict[bytes | None, bytes | None] = {None: None}
        for index, key in enumerate(records.keys.to_list()):
            try:
                if key not in known:
                    decoded = key if self._read_key is None else decoded_key(self._read_key, key)
                    known[key] = typed_key(decoded, self._source.key_types)
            except ValueError as error:
                reject(index, error)
            else:
                keys.append(known[key])
                indexes.append(index)
        converted = records.only(indexes)
        converted.keys = pl.Series(keys, dtype=pl.Binary)
        return ConvertedRecords(converted, indexes)


def is_json(form: str, value: ValueType) -> bool:
    return form == JSON and value.type not in (str, bytes)


def framed(records: RecordColumns, source: SourceNode | TableSource) -> RecordColumns:
    """Return the records with their schema ids moved from headers into the data, if the source uses schemas."""
    has_schemas = source.format in REGISTRY_FORMATS
    return with_schema_prefixes(records, of_keys=keys_may_have_schemas(source), of_values=has_schemas)


def _is_captured(records: RecordColumns) -> bool:
    """Return whether any record has the header that a CDC connector sets."""
    return records.headers is not None and records.headers.bin.contains(WRITER_HEADER.encode()).any()
