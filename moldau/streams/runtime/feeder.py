"""Decodes fetched records, and feeds them to the engine in slices called pieces.

A piece is small enough not to delay the commit. Each piece has a fixed cost, so small fetches of several partitions are
merged into one.
"""

from __future__ import annotations

import sys
import time
from collections import deque
from collections.abc import Callable, Iterable

from moldau.client.consumer.bulk_reader import FetchedPartition
from moldau.streams.columnar.batch_table import total_size
from moldau.streams.columnar.owners import Owners, runs
from moldau.streams.columnar.records import (
    RecordColumns,
    columns,
    columns_without_kernels,
    merged_columns,
    record_count,
)
from moldau.streams.columnar.value_decoders import KERNEL_RECORDS
from moldau.streams.dsl.topology import calls_functions
from moldau.streams.engine.engine import Partition, StreamEngine
from moldau.streams.engine.sources.change_events import BATCH_MIN
from moldau.streams.runtime.state_restorer import pieces
from moldau.streams.runtime.worker_context import WorkerContext

_PIECE_RECORDS = 1 << 16
_MERGED_RECORDS = 1 << 13  # the most records in a piece from several partitions
_MERGED_BYTES = 1 << 20  # the most bytes in such a piece of a repartition topic, whose records may hold many rows
TIGHT_RECORDS = 1 << 14  # the record limit per piece and per transaction when memory is low
_PIECE_BYTES = 24 << 20  # after decompression
# Programs with tables copy their records several times, and larger pieces need new memory for every copy, which is
# slow.
_TABLE_PIECE_BYTES = 16 << 20
_GUESSED_BYTES = 1024  # the size of a topic's records until some have been decoded
# A piece that runs user functions should take about this long. That is several times the duration of a commit.
_PIECE_S = 0.3
# The number of records per piece if user functions run. The upper limit is low, because a function may suddenly become
# slow.
_FIRST_PIECE = 1
_LARGEST_PIECE = 4096
# A piece has a fixed cost of about a millisecond, so it may be larger if it then takes no longer than this.
_QUICK_PIECE_S = 0.05
_LARGEST_QUICK_PIECE = 1 << 15
_SLOW_PIECE_S = 1.0  # If a piece took longer than this, it may have caused a transaction timeout.


class RecordFeeder:
    """Queues a session's fetched records, and feeds them to its `engine`.

    `commit_before_compiling` commits an open transaction, and returns whether there was one.
    """

    engine: StreamEngine

    def __init__(self, worker: WorkerContext, commit_before_compiling: Callable[[], bool]) -> None:
        self._worker = worker
        self._commit_before_compiling = commit_before_compiling
        self._piece_bytes = _TABLE_PIECE_BYTES if any(step.is_table for step in worker.plan.steps) else _PIECE_BYTES
        self.parts: deque[FetchedPartition] = deque()  # records that were fetched, but not yet passed to the engine
        # The records of the first entry in `parts` that the engine has not received yet.
        self._rest: RecordColumns | None = None
        self._piece: dict[str, int] = {}  # by topic: how many records to pass to the engine at once
        self._record_bytes: dict[str, int] = {}  # by topic: the average size of the latest records
        self._bulk_topics: set[str] = set()  # the topics that have had a piece of at least `BATCH_MIN` records
        self._has_functions = any(calls_functions(root) for roots in worker.plan.sources.values() for root in roots)
        # The first few records are decoded in Python, because loading Numba would delay them by most of a second.
        self._records_before_kernels = KERNEL_RECORDS
        # The tasks of these topics take the records of several partitions at once. An aggregation's task does not,
        # although its topic is a joining topic if a global table is joined after it.
        aggregated = {table.repartition for table in worker.plan.tables.values()}
        self._merged_topics = worker.plan.sources.keys() | (worker.plan.joining_topics - aggregated)
        self.slow_until: dict[Partition, int] = {}  # feed records one at a time up to these offsets

    def add(self, fetched: Iterable[FetchedPartition]) -> None:
        self.parts.extend(piece for part in fetched for piece in pieces(part, self._piece_records(part[:2])))

    def forget(self, gone: set[Partition]) -> None:
        """Discard the queued records of these partitions."""
        if self.parts and self.parts[0][:2] in gone:
            self._rest = None
            self._worker.registry.stop_waiting()
        self.parts = deque(part for part in self.parts if part[:2] not in gone)

    def _piece_records(self, place: Partition) -> int:
        """Return how many records of a partition may be passed to the engine at once."""
        if not self.engine.memory.is_tight:
            return min(_PIECE_RECORDS, self._piece_bytes // self._record_bytes.get(place[0], _GUESSED_BYTES))
        # A limit of 1 means one batch at a time. A single record of a repartition topic may hold thousands of rows.
        return 1 if self.engine.is_repartitioned(place[0]) else TIGHT_RECORDS

    def feed(self) -> str:
        """Feed the oldest fetched records to the engine, but only as many as user functions can process quickly.

        Return their topic, or "" if they must wait.
        """
        part = self.parts[0]
        owners = None
        place = part[:2]
        records = self._rest
        merged = [part]
        if records is None:
            merged = self._mergeable()
            if self._records_before_kernels > 0:
                self._records_before_kernels -= sum(map(record_count, merged))
                if self._records_before_kernels <= 0 and self._commit_before_compiling():
                    return ""
            if len(merged) > 1:
                records, owners = merged_columns(merged, uses_kernels=self._records_before_kernels <= 0)
            else:
                records = self._rest = self._decode(part)
        size = self._most_records(part)
        piece = records.slice(0, size) if size < len(records) else records
        if not self._admits(part.topic, {other.partition for other in merged}, piece):
            return ""
        if size < len(records):
            self._rest = records.slice(size, len(records))
            self.parts[0] = part._replace(position=int(self._rest.offsets[0]))
        else:
            self._rest = None
            fed = set(map(id, merged))
            self.parts = deque(other for other in self.parts if id(other) not in fed)
        if len(piece):
            self._process(part.topic, place[1] if owners is None else owners, piece, size)
        return part.topic

    def _most_records(self, part: FetchedPartition) -> int:
        """Return how many records the user's functions may get at once."""
        if not self._has_functions:
            return sys.maxsize
        # Records that were slow before are fed singly, because several at once could time out again.
        return 1 if part.position <= self.slow_until.get(part[:2], -1) else self._piece.get(part.topic, _FIRST_PIECE)

    def _mergeable(self) -> list[FetchedPartition]:
        """Return the oldest fetched part, with the later parts of its topic that fit into the same piece."""
        first = self.parts[0]
        merged = []
        count = size = 0
        is_internal = self.engine.is_repartitioned(first.topic)
        most = min(_MERGED_RECORDS, self._piece_records(first[:2]), self._most_records(first))
        for part in self.parts if first.topic in self._merged_topics else ():
            if part.topic != first.topic:
                continue
            count += record_count(part)
            if count > min(most, self._most_records(part)):
                break
            if is_internal and (size := size + total_size(part.batches)) > _MERGED_BYTES:
                break
            merged.append(part)
        return merged or [first]

    def _admits(self, topic: str, partitions: Iterable[int], piece: RecordColumns) -> bool:
        """Return whether a piece can be fed now. It may have to wait for schemas, or for a commit."""
        if not self._worker.registry.admits(self.engine.schema_ids(topic, partitions, piece)):
            return False
        if len(piece) >= BATCH_MIN and topic not in self._bulk_topics:
            self._bulk_topics.add(topic)
            return not self._commit_before_compiling()  # a topic's first large piece may need further kernels
        return True

    def _process(self, topic: str, owners: Owners, records: RecordColumns, most: int) -> None:
        """Feed a piece to the engine, and derive the size of the next piece from the time that it took."""
        self.engine.clock.now_ms = time.time_ns() // 1_000_000
        began_s = time.monotonic()
        with self._worker.timeout.working():
            self.engine.feed(topic, owners, records)
        took_s = max(time.monotonic() - began_s, 1e-6)
        for partition, _, stop in runs(owners, len(records)) if took_s > _SLOW_PIECE_S else ():
            last = int(records.offsets[stop - 1])
            self.slow_until[topic, partition] = max(last, self.slow_until.get((topic, partition), -1))
        self._piece[topic] = min(piece_size(len(records) / took_s), 4 * most)

    def _decode(self, part: FetchedPartition) -> RecordColumns:
        """Decode fetched records into columns, and note their average size."""
        if self._records_before_kernels > 0:
            return columns_without_kernels(part)
        records = columns(part)
        spans = records.nullable_spans
        self._record_bytes[part.topic] = 1 + (len(spans.data) // (len(records) + 1) if spans else 0)
        return records


def piece_size(records_per_s: float) -> int:
    """Return how many records the user's functions may get at once, if they have just run at this rate."""
    usual = min(records_per_s * _PIECE_S, _LARGEST_PIECE)
    quick = min(records_per_s * _QUICK_PIECE_S, _LARGEST_QUICK_PIECE)
    return int(max(1, usual, quick))
