"""Collects a transaction's changelog records in batches, for `DirectProducer`.

Many changes are encoded at once; see `record_chunks`.
"""

from __future__ import annotations

import time
from collections.abc import Iterator

import numpy as np

from moldau.client.model import PartitionKey
from moldau.client.producer.open_batch import EncodedBatch, KeyValueBatch, RecordTuple
from moldau.core.protocol.batch import NO_PRODUCER, RecordBatch
from moldau.streams.columnar.binary import ByteStrings, as_list, as_spans, count_of
from moldau.streams.columnar.records import ValueSpans
from moldau.streams.execution.error_handling import OffsetCallback
from moldau.streams.runtime.writing.record_chunks import CHUNK_RECORDS_MIN, ChunkEncoder


class ChangelogBuffer:
    """The changelog records of one transaction. Only a batch with a single record can exceed `batch_bytes`."""

    def __init__(self, batch_bytes: int, compression: str) -> None:
        self.batches: dict[PartitionKey, list[EncodedBatch | KeyValueBatch]] = {}
        self._encoder = ChunkEncoder(batch_bytes, compression)

    def add(self, place: PartitionKey, keys: ByteStrings, values: ByteStrings, written: OffsetCallback | None) -> None:
        """Add at least one record. `written` will get the offset of the last one."""
        batches = self.batches.setdefault(place, [])
        is_large = isinstance(keys, ValueSpans) or len(keys) >= CHUNK_RECORDS_MIN
        if is_large and self._encoder.is_available():
            times = np.full(count_of(keys), time.time_ns() // 1_000_000)
            *chunks, last = self._encoder.chunks(as_spans(keys), as_spans(values), times)
            batches += [*chunks, last._replace(written=written)]
            return
        keys = as_list(keys)
        values = as_list(values)
        added = 0
        # A batch reports only the offset of its last record, so it must not outgrow another caller's records.
        if batches and isinstance(batches[-1], KeyValueBatch) and batches[-1].written in (None, written):
            batch = batches[-1]
            added = batch.fill(keys, values, 0)
        while added < len(keys):
            batch = KeyValueBatch(self._encoder.batch_bytes, time.time_ns() // 1_000_000, self._encoder.codec)
            batches.append(batch)
            added = batch.fill(keys, values, added)
        batch.written = written

    def records(self) -> Iterator[RecordTuple]:
        """Yield the single records, for a transaction that librdkafka must write after all."""
        for (topic, partition), batches in self.batches.items():
            for batch in batches:
                for record in RecordBatch(batch.with_producer(NO_PRODUCER)).records():
                    written = batch.written if record.offset == batch.records - 1 else None
                    yield topic, record.key, record.value, None, partition, None, written

    def clear(self) -> None:
        self.batches = {}
