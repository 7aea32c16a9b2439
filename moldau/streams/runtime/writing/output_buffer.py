"""Collects the large outputs of tables in one transaction as columns, for `DirectProducer`.

A call of librdkafka for each row would cost more than the aggregation that has computed it.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping

import polars as pl

from moldau.client.model import PartitionKey
from moldau.client.producer.open_batch import RECORD_BYTES, EncodedBatch, RecordTuple
from moldau.streams.columnar.binary import spans_of
from moldau.streams.columnar.keys import partitions_of
from moldau.streams.columnar.owners import split_rows
from moldau.streams.runtime.writing.record_chunks import CHUNK_RECORDS_MIN, ChunkEncoder

_BYTES_MAX = 32 << 20
_TIMESTAMP_MAX = (1 << 62) - 1


class OutputBuffer:
    """The buffered rows of one transaction. `topics` has each topic's frames, with their partitions or -1.

    A frame's columns are the keys, the values and the timestamps.
    """

    def __init__(self, encoder: ChunkEncoder) -> None:
        self.topics: dict[str, list[tuple[pl.DataFrame, int]]] = {}
        self._encoder = encoder
        self._size = 0

    def takes(self, topic: str, rows: pl.DataFrame) -> bool:
        """Return whether rows can be added. librdkafka must write unusual ones, which it checks and completes."""
        is_worthwhile = rows.height >= CHUNK_RECORDS_MIN or topic in self.topics
        if not is_worthwhile or self._size + rows.estimated_size() > _BYTES_MAX:
            return False
        keys, values, timestamps = rows.get_columns()
        if keys.null_count() or values.null_count() or timestamps.null_count():
            return False
        fits = (keys.bin.size() + values.bin.size() <= self._encoder.batch_bytes - RECORD_BYTES).all()
        return fits and timestamps.is_between(1, _TIMESTAMP_MAX).all() and self._encoder.is_available()

    def add(self, topic: str, rows: pl.DataFrame, partition: int) -> None:
        self.topics.setdefault(topic, []).append((rows, partition))
        self._size += int(rows.estimated_size())

    def batches(self, counts: Mapping[str, int]) -> dict[PartitionKey, list[EncodedBatch]]:
        """Partition the rows as the Java producer does, and encode them. `counts` has each topic's partition count."""
        frames: dict[PartitionKey, list[pl.DataFrame]] = {}
        for topic, added in self.topics.items():
            for rows, partition in added:
                targets = partition if partition >= 0 else partitions_of(rows.to_series(), counts[topic])
                for target, part in split_rows(rows, targets):
                    frames.setdefault((topic, target), []).append(part)
        batches = {}
        for place, parts in frames.items():
            keys, values, timestamps = pl.concat(parts, rechunk=True).get_columns()
            batches[place] = list(self._encoder.chunks(spans_of(keys), spans_of(values), timestamps.to_numpy()))
        return batches

    def take_records(self) -> list[RecordTuple]:
        """Empty the buffer and return its records, for a transaction that librdkafka must write after all."""
        records = list(self._records())
        self.clear()
        return records

    def _records(self) -> Iterator[RecordTuple]:
        for topic, added in self.topics.items():
            for rows, partition in added:
                for key, value, timestamp in rows.iter_rows():
                    yield topic, key, value, timestamp, partition, None, None

    def clear(self) -> None:
        self.topics = {}
        self._size = 0
