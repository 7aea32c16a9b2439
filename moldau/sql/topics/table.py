"""Presents a topic as a SQL table, with one row for each record."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from enum import Enum, auto
from functools import cached_property
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from moldau.serialization.changes.payloads import UNREADABLE
from moldau.serialization.changes.wrappers import is_wrapped
from moldau.serialization.masks.paths import STORE_PREFIXES
from moldau.serialization.retractions import RETRACTION_HEADER
from moldau.serialization.schemas import exact_json
from moldau.sql.documents.batches import Decoded
from moldau.sql.documents.columns import VALUE
from moldau.sql.documents.scalars import UNKNOWN, text_of
from moldau.sql.documents.table import DocumentTable
from moldau.sql.errors import QueryError
from moldau.sql.filters import NULL, OFFSET, PARTITION, TIMESTAMP, Mask
from moldau.sql.run import QueryRun
from moldau.sql.tables import Scan, ScannedTable
from moldau.sql.topics.decoding import DECODING_HEADERS, RecordMask, TopicDecoder, value_mask
from moldau.sql.topics.log import positions, selected
from moldau.streams.columnar.headers import Header, unpack_headers
from moldau.streams.columnar.records import RecordColumns, ValueSpans

KEY = "_key"
HEADERS = "_headers"
RECORD_COLUMNS = pa.schema(
    {
        KEY: pa.string(),
        TIMESTAMP: pa.timestamp("us", "UTC"),
        PARTITION: pa.int32(),
        OFFSET: pa.int64(),
        HEADERS: pa.map_(pa.string(), pa.string()),
    }
)

_CORRECTION_HEADERS = (RETRACTION_HEADER, "moldau.revision")
_OLD_VERSIONS = (
    "{0} may hold old versions of its rows, and is not known as a view: "
    "write latest('{0}') for the current rows, or topic('{0}') for all records"
)
_RIGHTS = (
    ". To use the name alone, you need READ on APP-program-views for a view, or else DESCRIBE_CONFIGS on the topic"
)
_NEEDS_DECODING = r'^\x01|\x00|"payload"'


class Reading(Enum):
    """Says how a query names a topic."""

    HISTORY = auto()  # topic('name')
    LATEST = auto()  # latest('name')
    NAME = auto()  # the bare name, which means all records
    TABLE = auto()  # the bare name with `views_as_tables`, which for a view means its current rows


class TopicReader:
    """Reads a topic as batches that decode and mask their records on demand."""

    def __init__(self, run: QueryRun, topic: str, mask: RecordMask | None) -> None:
        self.run = run
        self.log = run.topic(topic)
        self.decoder = TopicDecoder(run, topic, mask)

    def visible(self, partition: int, records: RecordColumns) -> Iterator[TopicBatch]:
        """Yield the records as a batch. In a masked topic, leave out an event store's internal records.

        Those records repeat stream names and fields in places that masking rules do not cover.
        """
        if self.decoder.mask is not None:
            prefixes = tuple(map(str.encode, STORE_PREFIXES))
            are_own = [key is not None and key.startswith(prefixes) for key in records.keys.to_list()]
            if any(are_own):
                self.run.warn(
                    f"{self.log.name}: the event store's internal records are left out, because the topic is masked"
                )
                records = selected(records, ~np.array(are_own))
        if len(records):
            yield TopicBatch(self, partition, records)

    def batches(self, scan: Scan) -> Iterator[TopicBatch]:
        has_values = False
        for partition, records in self.log.sample() if scan.is_sample else ():
            has_values = has_values or any(records.values)
            yield from self.visible(partition, records)
        # Read the whole topic if this is a full scan, or if the sample had no values (only tombstones, for example).
        if not has_values:
            for partition, records in self.log.read(scan.filter):
                yield from self.visible(partition, records)


@dataclass(frozen=True)
class TopicBatch:
    """Records of one partition, which are decoded on demand. It implements `DocumentBatch`."""

    reader: TopicReader
    partition: int
    records: RecordColumns

    def __len__(self) -> int:
        return len(self.records)

    def slice(self, start: int, stop: int) -> TopicBatch:
        return replace(self, records=self.records.slice(start, stop))

    def only(self, mask: Mask) -> TopicBatch:
        return self if mask.all() else replace(self, records=selected(self.records, mask))

    def are_retractions(self) -> Mask:
        """Return a mask of the records that retract an earlier record."""
        if not self.may_have_header(RETRACTION_HEADER):
            return np.zeros(len(self), np.bool_)
        return np.array([RETRACTION_HEADER in dict(headers) for headers in self.headers])

    def fixed(self, name: str) -> pa.Array:
        """Return a column that every record has, such as `_key`, `_timestamp` or `_headers`."""
        if name == KEY:
            return self._texts(self.records.keys.to_arrow(), is_key=True)
        if name == VALUE:
            return self._texts(pa.array(self.records.values, pa.large_binary()), is_key=False)
        if name == HEADERS:
            return self._header_maps()
        numbers = positions(self.partition, self.records)[name]
        return pa.array(numbers, mask=numbers == NULL).cast(RECORD_COLUMNS.field(name).type)

    def json(self) -> ValueSpans | None:
        """Return the raw values if they can be parsed directly as JSON, or else None."""
        return self.records.nullable_spans if self._is_plain else None

    def decoded(self) -> Decoded:
        values: Sequence[Any] = self.records.values
        if self._is_plain:
            with suppress(*UNREADABLE):
                parsed = [None if value is None else exact_json.loads(value) for value in values]
                if not any(map(is_wrapped, parsed)):
                    return Decoded(parsed)
        decoder = self.reader.decoder
        return Decoded(list(map(decoder.value, values, self.headers)), decoder.take_shapes())

    def texts(self) -> list[str | None]:
        return list(self.fixed(VALUE).to_pylist())

    def skip(self, reasons: Mapping[int, str]) -> None:
        """Report the records at these indexes as unreadable."""
        topic = self.reader.log.name
        offsets = self.records.offsets[list(reasons)].tolist()
        first = f"at offset {offsets[0]} of partition {self.partition}, {next(iter(reasons.values()))}"
        self.reader.run.unreadable_offsets(topic, self.partition, offsets, f"{first}; records('{topic}') shows it")

    @cached_property
    def headers(self) -> list[list[Header]]:
        cells = [None] * len(self) if self.records.headers is None else self.records.headers.to_list()
        unpacked = {cell: unpack_headers(cell) for cell in set(cells)}
        return [unpacked[cell] for cell in cells]

    def may_have_header(self, *names: str) -> bool:
        cells = self.records.headers
        return cells is not None and pc.match_substring_regex(cells.to_arrow(), "|".join(names)).true_count > 0

    @cached_property
    def _is_plain(self) -> bool:
        """Whether no mask applies to the values, and no header affects their decoding."""
        return value_mask(self.reader.decoder.mask) is None and not self.may_have_header(*DECODING_HEADERS)

    def _texts(self, data: pa.Array, *, is_key: bool) -> pa.Array:
        """Convert raw keys or values to a string array, decoding and masking them where needed."""
        is_plain = self._is_plain and not (is_key and self.reader.decoder.mask)
        if is_plain and not pc.match_substring_regex(data, _NEEDS_DECODING).true_count:
            with suppress(pa.ArrowInvalid):
                return data.cast(pa.string())
        whole = self.reader.decoder.whole
        values = (whole(*record, is_key=is_key) for record in zip(data.to_pylist(), self.headers, strict=True))
        return pa.array(map(_text, values), pa.string())

    def _header_maps(self) -> pa.Array:
        kind = RECORD_COLUMNS.field(HEADERS).type
        if self.records.headers is None:
            return pa.array([[]], kind).take(np.zeros(len(self), np.int32))
        cells = self.records.headers.to_arrow().dictionary_encode(null_encoding="encode")
        masked = (self.reader.decoder.headers(unpack_headers(cell)) for cell in cells.dictionary.to_pylist())
        maps = [[(name, _text(value)) for name, value in dict(headers).items()] for headers in masked]
        return pa.array(maps, kind).take(cells.indices)


def _text(value: Any) -> str | None:
    return None if value is None else text_of(value)


def topic_table(run: QueryRun, topic: str, mask: RecordMask | None, reading: Reading) -> ScannedTable:
    """Return the table of all of a topic's records, with inferred columns."""
    reader = TopicReader(run, topic, mask)
    count = reader.log.offset_count
    declared = UNKNOWN if count else reader.decoder.schemas.latest_shape()
    return DocumentTable(run, topic, RECORD_COLUMNS, checked_batches(reader, reading)).open(declared, count)


def checked_batches(
    reader: TopicReader, reading: Reading, *, is_view: bool = False
) -> Callable[[Scan], Iterator[TopicBatch]]:
    """Return a function that reads all records, and warns if the user probably wants only current rows.

    For `Reading.TABLE`, the function raises QueryError if the topic may be a view whose declaration cannot be read.
    A warning is not enough, because dashboards do not show it.
    """
    run = reader.run
    topic = reader.log.name
    is_compacted = False if reading is Reading.HISTORY else reader.log.is_compacted()

    def batches(scan: Scan) -> Iterator[TopicBatch]:
        for batch in reader.batches(scan):
            has_corrections = batch.may_have_header(*_CORRECTION_HEADERS)
            may_be_view = has_corrections or (is_compacted is None and not batch.records.keys.null_count())
            if may_be_view and reading is Reading.TABLE and not scan.is_sample:
                raise QueryError(_OLD_VERSIONS.format(topic) + (_RIGHTS if is_compacted is None else ""))
            if has_corrections and is_view:
                run.warn(f"{topic}: corrections of earlier results count as rows; latest('{topic}') applies them")
            elif has_corrections:
                advice = "declare the view WITH (updating = true) and a new topic, and read that topic with latest()"
                # Recommend latest() only if all records have keys. Even then, several rows of a join can share a key,
                # so keep the other advice too.
                if not batch.records.keys.null_count():
                    advice = (
                        f"latest('{topic}') applies corrections by key, so the keys must include the window. "
                        f"If several rows of a view share a key, {advice}"
                    )
                run.warn(f"{topic}: corrections of earlier results count as rows; {advice}")
            elif not scan.is_sample and (is_compacted or (is_compacted is None and _repeats_keys(batch))):
                run.warn(
                    f"{topic}: replaced and deleted rows of a compacted topic are included in the result; "
                    f"write latest('{topic}') for the current rows, or topic('{topic}') for all records"
                    + (
                        ""
                        if is_compacted
                        else ". The topic seems compacted because its keys repeat (access to its configs was denied)"
                    )
                )
            yield batch

    return batches


def _repeats_keys(batch: TopicBatch) -> bool:
    keys = batch.records.keys
    return not keys.null_count() and keys.n_unique() < len(keys)


def records_table(run: QueryRun, topic: str, mask: RecordMask | None) -> ScannedTable:
    """Return a table with every record of a topic, readable or not, and its whole value as text."""
    reader = TopicReader(run, topic, mask)

    def rows(scan: Scan) -> Iterator[pa.Table]:
        for batch in reader.batches(scan):
            yield pa.table({name: batch.fixed(name) for name in scan.columns})

    return ScannedTable(RECORD_COLUMNS.insert(0, pa.field(VALUE, pa.string())), rows, rows=reader.log.offset_count)
