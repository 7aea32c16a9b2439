"""Writes batches to output topics, with their headers, retractions and tombstones, in the order of their input."""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import islice, repeat
from typing import Any

import polars as pl

from moldau.core.base.log_limiter import LogLimiter
from moldau.core.protocol.partitioner import partition_of
from moldau.serialization.json_strings import JSON_STRINGS_HEADER, json_strings_header
from moldau.streams.columnar.batch import (
    CHANGE,
    HEADERS,
    KEY,
    ORIGIN,
    TIME,
    ChangeKind,
    ColumnBatch,
    internal_columns,
    numbered_batch,
)
from moldau.streams.columnar.frames import frame_of
from moldau.streams.columnar.headers import unpack_headers
from moldau.streams.columnar.json_encoder import json_values
from moldau.streams.columnar.keys import partitions_of
from moldau.streams.dsl.renumbering import Renumbering
from moldau.streams.dsl.sinks import TOPIC_END, EncodeNode
from moldau.streams.dsl.stateless import RouteNode
from moldau.streams.dsl.time_rules import FOREVER_MS, OUTPUT_AHEAD_MS
from moldau.streams.dsl.topology import JSON, SinkNode, TopologyNode
from moldau.streams.dsl.values.schema import ValueType
from moldau.streams.dsl.window_keys import WindowKey
from moldau.streams.engine.outputs.window_keys import keys_with_windows
from moldau.streams.engine.removed_rows import TARGET
from moldau.streams.engine.topic_formats import TopicFormats, ValueEncoder
from moldau.streams.errors import Unwritable, WriteFailed
from moldau.streams.execution.error_handling import BulkWriter, DroppedRecords, Headers, RecordWriter, RowWriter
from moldau.streams.execution.stream_time import EngineClock

RETRACTION = "moldau.retraction"
# Outputs omit these headers, because they describe the encoding of the input. For example, a deserializer would use the
# input's schema id from the header instead of the id in the output's value.
_INPUT_HEADERS = ("__value_schema_id", JSON_STRINGS_HEADER)

logger = logging.getLogger("moldau.streams")

Diversion = Callable[..., None]  # takes a row's key before its encoding, and then the arguments of a `RecordWriter`


class SinkWriter:
    """Encodes a task's results and writes them to the output topics."""

    def __init__(self, write: RecordWriter, formats: TopicFormats, clock: EngineClock) -> None:
        self._write = write
        self._clock = clock
        self._warnings = LogLimiter(logger)
        self._formats = formats
        self.write_many: BulkWriter | None = None  # a faster equivalent of `write`
        self.write_rows: RowWriter | None = None  # a still faster one, for the rows of tables
        self.ordered: set[str] = set()  # Each task writes to its own partition of these topics.
        self.renumberings: Mapping[str, Renumbering] = {}  # by topic
        self.window_keys: Mapping[TopologyNode, WindowKey] = {}  # the outputs whose keys include the window
        self._tombstones: dict[SinkNode, deque[int]] = {}  # the indexes of the input tombstones still to write

    def hold_tombstones(self, sinks: Iterable[SinkNode], origins: Sequence[int]) -> None:
        """Queue tombstones from the input, to be copied to these sinks. `origins` are their indexes in the input.

        Each tombstone is written just before the first result of a later input record. This keeps the input's order.
        """
        self._tombstones = {sink: deque(origins) for sink in sinks}

    def flush_tombstones(self, rejections: DroppedRecords) -> None:
        """Write all input tombstones that are still queued."""
        held = self._tombstones
        self._tombstones = {}
        for sink, origins in held.items():
            for origin in origins:
                self._send_tombstone(sink, sink.topic, origin, rejections)

    def encoded(
        self, what: EncodeNode, result: ValueType, batch: ColumnBatch, rejections: DroppedRecords
    ) -> ColumnBatch:
        """Encode a batch's values for their output topics.

        A retracted value is left empty, because only its key is written.
        """
        frame = batch.frame
        output = what.output
        if isinstance(output, SinkNode):
            prefixes = [b""] * len(batch)
            encoders = [self._formats.encoder(output)] * len(batch)
        else:
            prefixes = [topic.encode() + TOPIC_END for topic in frame[TARGET]]
            encoders = self._route_encoders(what, batch)
        changes = frame[CHANGE].to_list() if CHANGE in frame.columns else [ChangeKind.INSERT] * len(batch)
        values = []
        places = []
        for place, value in enumerate(batch.selected()):
            try:
                values.append(prefixes[place] + (encoders[place](value) if changes[place] > 0 else b""))
                places.append(place)
                if value is None and changes[place] > 0:
                    self._warn_of_null(output.topic if isinstance(output, SinkNode) else frame[TARGET][place])
            except Exception as error:  # noqa: BLE001 - the value cannot be encoded
                rejections.fail(frame[ORIGIN][place], error)
        frame = frame.select(internal_columns(frame)).drop(TARGET, strict=False)[places]
        return numbered_batch(frame, result, values)

    def _route_encoders(self, what: EncodeNode, batch: ColumnBatch) -> list[ValueEncoder]:
        """Return an encoder for each record, in a batch whose records may go to different topics."""
        if not what.sinks:
            return [self._formats.new_encoder("", what.output.format, batch.value)] * len(batch)
        by_topic = {sink.topic: self._formats.encoder(sink) for sink in what.sinks}
        return [by_topic[topic] for topic in batch.frame[TARGET]]

    @property
    def _now_ms(self) -> int:
        return max(self._clock.now_ms, self._clock.followed_ms)

    def _write_table(
        self, output: SinkNode | RouteNode, frame: pl.DataFrame, values: pl.Series, partition: int
    ) -> bool:
        """Try to write a table's encoded rows by column, and return whether they were written."""
        if self.write_rows is None or not isinstance(output, SinkNode):
            return False
        if (frame[TIME] > self._now_ms + self._clock.rules.output_ahead_ms).any():
            return False
        return self.write_rows(output.topic, frame_of([frame[KEY], values.alias("value"), frame[TIME]]), partition)

    def _accepted_times(self, times: list[int]) -> list[int]:
        """Replace the timestamps that are too far ahead for a broker by the current time."""
        clock = self._clock
        now_ms = self._now_ms
        limit = now_ms + clock.rules.output_ahead_ms
        if clock.rules.output_ahead_ms == FOREVER_MS or max(times, default=0) <= limit:
            return times
        self._warnings.warn(
            "a result has the timestamp %d, which exceeds %s, so it gets the current time; check its source's clock",
            max(times),
            OUTPUT_AHEAD_MS,
        )
        return [now_ms if time > limit else time for time in times]

    def _warn_of_null(self, topic: str) -> None:
        """Warn once per topic of a result that is None, because its function probably meant to drop the record."""
        self._warnings.warn(
            "a result for %s is None, so its value is written as null. To drop a record, use filter or flat_map. To "
            "write a tombstone, use map_record",
            topic,
            key=topic,
        )

    def send(
        self,
        output: SinkNode | RouteNode,
        batch: ColumnBatch,
        rejections: DroppedRecords,
        *,
        is_table: bool,
        partition: int = -1,
        divert: Diversion | None = None,
    ) -> None:
        """Write each record to its output topic. If the topic varies by record, it is in the column TARGET.

        With `is_table`, a value that cannot be written is replaced by a tombstone. Otherwise the topic would keep the
        key's outdated value. `divert` gets the finished records instead of the topic.
        """
        frame = batch.frame
        write = self._writer(output, self._write) if divert is None else partial(self._divert, output, divert)
        if self.renumberings and self._may_renumber(output, frame):
            write = partial(self._write_renumbered, write)
        topics: Iterable[str]
        if isinstance(output, SinkNode):
            topics = repeat(output.topic)
            encode = self._formats.encoder(output)
            tombstones = self._tombstones.get(output)
        else:
            topics = frame[TARGET].to_list()
            encode = self._formats.new_encoder("", output.format, batch.value)
            tombstones = None
        column = json_values(batch) if output.format == JSON else None
        is_plain = write is self._write and not tombstones and {HEADERS, CHANGE}.isdisjoint(frame.columns)
        if is_plain and is_table and column is not None and self._write_table(output, frame, column, partition):
            return
        values: Sequence[Any] | None = None if column is None else column.to_list()
        is_encoded = output.is_encoded or values is not None
        keys, partitions = self._placed(output, frame, partition)
        times = self._accepted_times(frame[TIME].to_list())
        written = 0
        if is_plain and values is not None and isinstance(output, SinkNode) and self.write_many is not None:
            written = self.write_many(output.topic, keys, values, times, partitions)
            if written == len(values):
                return
        header_lists = map(_headers, frame[HEADERS].to_list()) if HEADERS in frame.columns else repeat(None)
        changes: Iterable[int | None] = frame[CHANGE].to_list() if CHANGE in frame.columns else repeat(None)
        values = batch.selected() if values is None else values
        origins = frame[ORIGIN].to_list()
        rows = zip(topics, keys, values, times, partitions, header_lists, changes, origins, strict=False)
        for topic, key, value, time, place, headers, change, origin in islice(rows, written, None):
            while tombstones and tombstones[0] < origin:
                self._send_tombstone(output, topic, tombstones.popleft(), rejections)
            try:
                if change is None or change == ChangeKind.INSERT:
                    write(topic, key, value if is_encoded else encode(value), time, place, headers)
                    if value is None:
                        self._warn_of_null(topic)
                elif change == ChangeKind.DELETE:
                    write(topic, key, None, time, place, headers)
                else:
                    marked = [*(header for header in headers or () if header[0] != RETRACTION), (RETRACTION, b"true")]
                    write(topic, key, value if is_encoded else encode(value), time, place, marked)
            except WriteFailed:
                raise
            except Exception as error:  # noqa: BLE001 - the value cannot be encoded, or the broker will never accept it
                rejections.fail(origin, error)
                if is_table:
                    # Delete the row, so that its old value does not stay in the table. If the key is invalid, this
                    # write fails too, but that error was already reported.
                    with suppress(Unwritable, ValueError):
                        write(topic, key, None, time, -1, None)

    def _placed(
        self, output: SinkNode | RouteNode, frame: pl.DataFrame, partition: int
    ) -> tuple[Sequence[bytes | None], Sequence[int]]:
        """Return the key and the partition with which each record is written. -1 leaves the choice to the producer."""
        if (form := self.window_keys.get(output)) is None:
            return frame[KEY].to_list(), [partition] * frame.height
        count_of = self._formats.partition_count
        if isinstance(output, SinkNode):
            partitions = partitions_of(frame[KEY], count_of(output.topic)).tolist()
        else:
            rows = frame[KEY, TARGET].iter_rows()
            partitions = [partition_of(key, count_of(topic)) for key, topic in rows]
        return keys_with_windows(form, frame[KEY], frame[TIME]), partitions

    def _may_renumber(self, output: SinkNode | RouteNode, frame: pl.DataFrame) -> bool:
        """Return whether a batch may need other revision numbers. The other batches can be written in bulk."""
        if isinstance(output, RouteNode):
            return True
        if (renumbering := self.renumberings.get(output.topic)) is None:
            return False
        return not {HEADERS, CHANGE}.isdisjoint(frame.columns) or (frame[TIME] <= renumbering.until).any()

    def _write_renumbered(
        self,
        write: Callable[..., None],
        topic: str,
        key: bytes | None,
        value: bytes | None,
        time: int,
        partition: int,
        headers: Headers | None,
    ) -> None:
        renumbering = self.renumberings.get(topic)
        write(topic, key, value, time, partition, renumbering.applied(headers, time) if renumbering else headers)

    def _divert(
        self, output: SinkNode | RouteNode, divert: Diversion, topic: str, key: bytes | None, *record: Any
    ) -> None:
        self._writer(output, partial(divert, key))(topic, key, *record)

    def _writer(self, output: SinkNode | RouteNode, write: Callable[..., None]) -> Callable[..., None]:
        """Return the write function for an output.

        The function also encodes the keys, and adds a header that lists the JSON columns whose values are strings.
        """
        if output.key_format is not None:
            write = partial(self._write_with_key_format, write, output.key_format, output.key_type)
        columns = self._formats.json_columns(output) if isinstance(output, SinkNode) else ()
        return _marking_json_strings(write, columns) if columns else write

    def _write_with_key_format(
        self, write: Callable[..., None], form: str, key_type: Any, topic: str, key: bytes | None, *record: Any
    ) -> None:
        write(topic, None if key is None else self._formats.key_encoder(topic, form, key_type)(key), *record)

    def _send_tombstone(
        self, output: SinkNode | RouteNode, topic: str, origin: int, rejections: DroppedRecords
    ) -> None:
        """Copy the input tombstone at index `origin` to an output topic."""
        record = rejections.original(origin)
        time = record.timestamp if (record.timestamp or 0) >= 0 else None
        try:
            self._writer(output, self._write)(topic, record.key, None, time, -1, _headers(record.headers))
        except WriteFailed:
            raise
        except Exception as error:  # noqa: BLE001 - the broker will never accept it
            rejections.fail(origin, error)


def _marking_json_strings(write: Callable[..., None], columns: Sequence[str]) -> Callable[..., None]:
    """Wrap `write` to add a header. The header names the JSON columns whose values are strings."""

    def marked(
        topic: str, key: bytes | None, value: bytes | None, time: int | None, partition: int, headers: Headers | None
    ) -> None:
        header = json_strings_header(value, columns) if value else None
        write(topic, key, value, time, partition, headers if header is None else [*(headers or ()), header])

    return marked


def _headers(cell: bytes | None) -> Headers | None:
    """Unpack a record's headers for an output, without the headers that describe the input's encoding."""
    return None if cell is None else [header for header in unpack_headers(cell) if header[0] not in _INPUT_HEADERS]
