"""Writes batches to output topics, with their headers, retractions and tombstones, in the order of their input."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Sequence
from itertools import repeat
from typing import Any

from moldau.streams.columnar.batch import CHANGE, HEADERS, KEY, ORIGIN, TIME, ChangeKind, ColumnBatch
from moldau.streams.columnar.headers import unpack_headers
from moldau.streams.columnar.json_encoder import json_values
from moldau.streams.dsl.topology import JSON, SinkNode
from moldau.streams.engine.error_handling import DroppedRecords, Headers, RecordWriter
from moldau.streams.engine.topic_formats import TopicFormats, ValueEncoder
from moldau.streams.errors import WriteFailed

RETRACTION = "moldau.retraction"
_SCHEMA_ID = "__value_schema_id"  # describes the input's bytes; a deserializer would prefer it to the id in the output


class SinkWriter:
    def __init__(self, write: RecordWriter, formats: TopicFormats) -> None:
        self._write = write
        self._formats = formats
        self._tombstones: dict[SinkNode, deque[int]] = {}  # the origins that are still to be written

    def hold_tombstones(self, sinks: Iterable[SinkNode], origins: Sequence[int]) -> None:
        """Input records without a value. Each is written before the first output of a later record."""
        self._tombstones = {sink: deque(origins) for sink in sinks}

    def flush_tombstones(self, rejections: DroppedRecords) -> None:
        held, self._tombstones = self._tombstones, {}
        for sink, origins in held.items():
            for origin in origins:
                self._send_tombstone(sink.topic, origin, rejections)

    def send(self, sink: SinkNode, batch: ColumnBatch, rejections: DroppedRecords) -> None:
        topics = repeat(sink.topic, len(batch))
        self.send_to(topics, sink.format, self._formats.encoder(sink), batch, rejections, self._tombstones.get(sink))

    def send_to(
        self,
        topics: Iterable[str],
        form: str,
        encode: ValueEncoder,
        batch: ColumnBatch,
        rejections: DroppedRecords,
        tombstones: deque[int] | None = None,
    ) -> None:
        """`topics` has the topic of each record."""
        frame, write = batch.frame, self._write
        values: Sequence[Any] | None = json_values(batch) if form == JSON else None
        is_encoded = values is not None
        rows = zip(
            topics,
            frame[KEY].to_list(),
            batch.selected() if values is None else values,
            frame[TIME].to_list(),
            map(_headers, frame[HEADERS].to_list()) if HEADERS in frame.columns else repeat(None),
            frame[CHANGE].to_list() if CHANGE in frame.columns else repeat(None),
            frame[ORIGIN].to_list(),
            strict=False,
        )
        for topic, key, value, time, headers, change, origin in rows:
            while tombstones and tombstones[0] < origin:
                self._send_tombstone(topic, tombstones.popleft(), rejections)
            try:
                if change is None or change == ChangeKind.INSERT:
                    write(topic, key, value if is_encoded else encode(value), time, -1, headers)
                elif change == ChangeKind.DELETE:
                    write(topic, key, None, time, -1, headers)
                else:
                    marked = [*(each for each in headers or () if each[0] != RETRACTION), (RETRACTION, b"true")]
                    write(topic, key, value if is_encoded else encode(value), time, -1, marked)
            except WriteFailed:
                raise
            except Exception as error:  # noqa: BLE001 - the value cannot be encoded, or the broker will never accept it
                rejections.fail(origin, error)

    def _send_tombstone(self, topic: str, origin: int, rejections: DroppedRecords) -> None:
        record = rejections.original(origin)
        time = record.timestamp if (record.timestamp or 0) >= 0 else None
        try:
            self._write(topic, record.key, None, time, -1, _headers(record.headers))
        except WriteFailed:
            raise
        except Exception as error:  # noqa: BLE001 - the broker will never accept it
            rejections.fail(origin, error)


def _headers(cell: bytes | None) -> Headers | None:
    return None if cell is None else [each for each in unpack_headers(cell) if each[0] != _SCHEMA_ID]
