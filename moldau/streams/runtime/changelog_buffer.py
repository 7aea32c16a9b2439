"""Collects a transaction's changelog records in batches, for `DirectProducer`.

Many changes are encoded and compressed at once, in chunks of about half a megabyte, without a Python call for each.
A chunk is an ordinary record batch with a record per key, so the broker can compact it.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from functools import cache, partial
from types import ModuleType

import numpy as np

from moldau.client.model import PartitionKey
from moldau.client.producer.open_batch import BATCH_BYTES, RECORD_BYTES, EncodedBatch, KeyValueBatch, RecordTuple
from moldau.core.protocol.batch import HEADER_SIZE, NO_PRODUCER, RecordBatch, pack_batch
from moldau.core.protocol.compression import CompressionCodec, by_name
from moldau.streams.columnar.binary import ByteStrings, as_list, as_spans
from moldau.streams.columnar.kernel_loading import load_kernels
from moldau.streams.columnar.records import ValueSpans
from moldau.streams.execution.error_handling import OffsetCallback

CHUNK_RECORDS_MIN = 1024  # A shorter list is not worth loading the compiled encoder.
# This level is twice as fast as the default for rows with ids and times, and its output is a tenth larger.
_LZ4_LEVEL = -7


class ChangelogBuffer:
    """The changelog records of one transaction. Only a batch with a single record can exceed `batch_bytes`."""

    def __init__(self, batch_bytes: int, compression: str) -> None:
        self.batches: dict[PartitionKey, list[EncodedBatch | KeyValueBatch]] = {}
        self._batch_bytes = min(batch_bytes - HEADER_SIZE, BATCH_BYTES)
        self._compression = compression

    def add(self, place: PartitionKey, keys: ByteStrings, values: ByteStrings, written: OffsetCallback | None) -> None:
        """Add at least one record. `written` will get the offset of the last one."""
        batches = self.batches.setdefault(place, [])
        is_large = isinstance(keys, ValueSpans) or len(keys) >= CHUNK_RECORDS_MIN
        if is_large and (kernels := load_kernels("span_kernels")) is not None:
            *chunks, last = self._chunks(as_spans(keys), as_spans(values), kernels)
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
            batch = KeyValueBatch(self._batch_bytes, time.time_ns() // 1_000_000, _codec(self._compression))
            batches.append(batch)
            added = batch.fill(keys, values, added)
        batch.written = written

    def _chunks(self, keys: ValueSpans, values: ValueSpans, kernels: ModuleType) -> Iterator[EncodedBatch]:
        """Encode records as batches that are as full as possible."""
        sizes = RECORD_BYTES + np.maximum(keys.sizes, 0) + np.maximum(values.sizes, 0)
        bounds = np.concatenate([[0], sizes.cumsum()])
        now_ms = time.time_ns() // 1_000_000
        start = 0
        while start < len(sizes):
            stop = max(start + 1, int(bounds.searchsorted(bounds[start] + self._batch_bytes, "right")) - 1)
            part = slice(start, stop)
            buffer = np.empty(bounds[stop] - bounds[start], np.uint8)
            size = kernels.write_records(*keys.taken(part), *values.taken(part), buffer)
            count = stop - start
            data = pack_batch(
                buffer[:size].tobytes(),
                count=count,
                timestamp=now_ms,
                compression=_codec(self._compression),
                transactional=True,
            )
            yield EncodedBatch(data, count)
            start = stop

    def records(self) -> Iterator[RecordTuple]:
        """Yield the single records, for a transaction that librdkafka must write after all."""
        for (topic, partition), batches in self.batches.items():
            for batch in batches:
                for record in RecordBatch(batch.with_producer(NO_PRODUCER)).records():
                    written = batch.written if record.offset == batch.records - 1 else None
                    yield topic, record.key, record.value, None, partition, None, written

    def clear(self) -> None:
        self.batches = {}


@cache
def _codec(name: str) -> CompressionCodec:
    """Return a codec by its name. For lz4, prefer the package `lz4`, because cramjam lacks the fast levels."""
    codec = by_name(name)
    if name != "lz4":
        return codec
    try:
        from lz4.frame import compress
    except ImportError:
        return codec
    # Kafka's reader needs independent blocks.
    return codec._replace(
        compress=partial(compress, compression_level=_LZ4_LEVEL, block_linked=False, store_size=False)
    )
