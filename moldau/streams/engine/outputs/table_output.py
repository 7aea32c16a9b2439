"""Collects what one table writes in a commit, and then writes or holds its net changes."""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import repeat
from typing import Any, NamedTuple

import numpy as np
import polars as pl
from msgspec.msgpack import encode

from moldau.streams.aggregation.stored.readers import has_only_net_changes
from moldau.streams.columnar.batch import CHANGE, KEY, ROW_KEY, ChangeKind, ColumnBatch
from moldau.streams.columnar.binary import last_indexes
from moldau.streams.columnar.frames import cells, take_rows
from moldau.streams.columnar.owners import Owners, owners_of, split_batch
from moldau.streams.columnar.serde import ValueSerde
from moldau.streams.dsl.direct_views import DirectViewNode
from moldau.streams.dsl.operator_traits import Writes
from moldau.streams.dsl.row_metadata import stored_metadata
from moldau.streams.dsl.sinks import OutputKeysNode
from moldau.streams.dsl.stateless import RouteNode
from moldau.streams.dsl.topology import AggregationNode, OperatorNode, SinkNode, Step, calls_functions, steps
from moldau.streams.engine.frontiers import grouping_of
from moldau.streams.engine.outputs.held_rows import HeldRecord, HeldRow, HeldRows
from moldau.streams.engine.removed_rows import TARGET
from moldau.streams.engine.sink_writer import SinkWriter
from moldau.streams.errors import Unwritable
from moldau.streams.execution.error_handling import RECORD_ERRORS, DroppedRecords, ErrorPolicy, Headers, OriginalRecord
from moldau.streams.operators.joins.stored_values import digest

_NO_ROW = b""
_RowId = tuple[int, bytes]  # a partition and a key


class _Write(NamedTuple):
    sink: SinkNode | RouteNode
    batch: ColumnBatch
    rejections: DroppedRecords
    owners: Owners


class TableOutput:
    """The outputs that follow the stateful step `table`. `new_store` creates the store of a partition's held rows."""

    def __init__(
        self, table: Step, sinks: SinkWriter, policy: ErrorPolicy, new_store: Callable[[int], HeldRows]
    ) -> None:
        self.table = table
        self.held: dict[int, HeldRows] = {}  # only the partitions that have held rows
        self._sinks = sinks
        self._policy = policy
        self._new_store = new_store
        self._changes: list[tuple[ColumnBatch, Owners, Sequence[Any] | None]] = []
        self._writes: list[_Write] = []
        self._sink_steps = {
            step.what: step for _, step in steps([table]) if isinstance(step.what, SinkNode | RouteNode)
        }
        group = grouping_of(table)
        writes = table.what.writes if isinstance(table.what, OperatorNode) else Writes.NET
        self._may_repeat = writes is Writes.REPEATED or bool(group and group.ttl_ms)
        # A direct view is the only output of its aggregation, so the view's rows decide what has changed.
        views = (step for _, step in steps([table]) if isinstance(step.what, DirectViewNode))
        self._compared = next(
            (view for view in views if view.label == table.label and not has_only_net_changes(view)), table
        )
        self._has_old_rows = not isinstance(self._compared.what, AggregationNode)
        # A captured table writes each of its changes, and rows that share a key must not replace each other.
        self._keeps_all = writes is Writes.ALL
        # Equal rows give equal records, unless a function or a row's metadata has a part in them.
        self._compares_values = not calls_functions(self._compared) and not stored_metadata(table)

    @property
    def has_work(self) -> bool:
        return bool(self._changes or self._writes or self.held)

    def changed(self, step: Step, batch: ColumnBatch, owners: Owners, replaced: Sequence[Any] | None = None) -> None:
        """Note changes that the table or its direct view has emitted, before later steps run on them.

        If the batch omits the old rows of updates, `replaced` has the old row of each record, or None.
        """
        if step is self._compared and not self._keeps_all:
            self._changes.append((batch, owners, replaced))

    def retract(self, frame: pl.DataFrame, owners: Owners) -> None:
        """Remove the held records of the re-keyed rows that `frame` retracts."""
        partitions = np.broadcast_to(owners, frame.height).tolist()
        columns = frame[KEY].to_list(), cells(frame, ROW_KEY, b""), cells(frame, CHANGE, 1)
        for partition, key, original, kind in zip(partitions, *columns, strict=True):
            if kind < 0 and partition in self.held:
                self.held[partition].discard(encode((key, original)))

    def add(self, sink: SinkNode | RouteNode, batch: ColumnBatch, rejections: DroppedRecords, owners: Owners) -> None:
        self._writes.append(_Write(sink, batch, rejections, owners))

    def write(self) -> None:
        """Write this commit's rows to their topics. No earlier rows may be held."""
        writes = self._writes
        self._writes = []
        self._changes = []
        for sink, batch, rejections, _ in _last_of_each_key(writes) if self._may_repeat else writes:
            with self._policy.clock.costs.of(self._sink_steps[sink]):
                self._sinks.send(sink, batch, rejections, is_table=True)

    def hold(self) -> None:
        """Add this commit's rows to the held rows. A row that is back at its published value is no longer held."""
        rows: dict[_RowId, HeldRow] = {}
        latest: dict[_RowId, bytes | None] = {}
        for row_id, kind, value in self._take_changes():
            if row_id not in rows:
                old_row = _NO_ROW if kind > 0 else value
                before = old_row if self._has_old_rows else None
                rows[row_id] = self._stored(row_id[0]).get(row_id[1]) or HeldRow(before)
            latest[row_id] = value if kind > 0 else _NO_ROW
        writes = self._writes
        self._writes = []
        for sink, batch, rejections, owners in writes:
            for partition, piece in split_batch(batch, owners):
                divert = partial(self._divert, rows, partition, _original_keys(piece.frame))
                self._sinks.send(sink, piece, rejections, is_table=True, divert=divert)
        for (partition, key), row in rows.items():
            if row.before is not None and row.before == latest[partition, key]:
                row.records.clear()
            self.held[partition].put(key, row)

    def release(self, most_bytes: int) -> int:
        """Write held rows to their topics until `most_bytes` are exceeded, and return their size."""
        written = 0
        for partition, stored in self.held.items():
            for row, size in stored.take():
                for topic, record in row.records.items():
                    self._write_held(partition, topic, record)
                written += size
                if written > most_bytes:
                    return written
        return written

    def save(self) -> None:
        """Write the changes of the held rows to the changelog."""
        for partition, stored in list(self.held.items()):
            stored.write_changes()
            if not stored.size_bytes:
                self.close(partition)

    def close(self, partition: int) -> None:
        if stored := self.held.pop(partition, None):
            stored.store.close()

    def _stored(self, partition: int) -> HeldRows:
        if partition not in self.held:
            self.held[partition] = self._new_store(partition)
        return self.held[partition]

    def _take_changes(self) -> Iterator[tuple[_RowId, int, bytes | None]]:
        """Yield the id, the `ChangeKind` and the digest of each row that the table has emitted in this commit."""
        changes = self._changes
        self._changes = []
        for batch, owners, replaced in changes:
            if replaced is not None:
                updates = take_rows(batch.frame, np.flatnonzero([row is not None for row in replaced]))
                kinds = repeat(ChangeKind.UPDATE_BEFORE)
                yield from self._described(ColumnBatch(updates, batch.value, replaced), owners, kinds)
            yield from self._described(batch, owners, cells(batch.frame, CHANGE, 1))

    def _described(
        self, batch: ColumnBatch, owners: Owners, kinds: Iterable[int]
    ) -> Iterator[tuple[_RowId, int, bytes | None]]:
        partitions = np.broadcast_to(owners_of(batch.frame, owners), len(batch)).tolist()
        rows = zip(partitions, batch.keys(), kinds, self._digests(batch), strict=False)
        return (((partition, key), kind, value) for partition, key, kind, value in rows if key is not None)

    def _digests(self, batch: ColumnBatch) -> Iterable[bytes | None]:
        if self._has_old_rows and self._compares_values:
            with suppress(*RECORD_ERRORS):  # The sink reports a value that cannot be encoded.
                values = batch.original_json()
                values = ValueSerde(batch.value).encode_column(batch.selected()) if values is None else values
                return list(map(digest, values.to_list()))
        return repeat(None)

    def _divert(
        self,
        rows: Mapping[_RowId, HeldRow],
        owner: int,
        originals: Mapping[bytes, deque[bytes]],
        row_key: bytes,
        topic: str,
        key: bytes | None,
        value: bytes | None,
        timestamp: int | None,
        _partition: int,
        headers: Headers | None,
    ) -> None:
        """Hold a finished record. It replaces its row's earlier record, unless the table writes all records."""
        record = HeldRecord(key, value, timestamp, headers)
        if isinstance(self.table.what, OutputKeysNode) and key is not None:
            # A record without an original key only fills the gap that a removed row has left.
            self._stored(owner).discard(filler := encode((row_key, topic)))
            row_id = encode((row_key, originals[row_key].popleft())) if originals.get(row_key) else filler
            self._stored(owner).append(HeldRow(None, {topic: record}, row_id=row_id))
        elif self._keeps_all:
            self._stored(owner).append(HeldRow(None, {topic: record}))
        else:
            rows[owner, row_key].records[topic] = record

    def _write_held(self, partition: int, topic: str, record: HeldRecord) -> None:
        """Write a held record. If the topic rejects it, report that, and delete the row's outdated value."""
        headers = record.headers and list(map(tuple, record.headers))
        try:
            self._policy.write(topic, record.key, record.value, record.timestamp, -1, headers)
        except Unwritable as error:
            self._policy.fail(OriginalRecord(self.table.label, partition, None, record.key, record.value, None), error)
            with suppress(Unwritable):
                self._policy.write(topic, record.key, None, record.timestamp)


def _original_keys(frame: pl.DataFrame) -> Mapping[bytes, deque[bytes]]:
    """Return the keys that records had before they were re-keyed, in order, for each of their new keys."""
    originals: defaultdict[bytes, deque[bytes]] = defaultdict(deque)
    if ROW_KEY in frame.columns:
        for key, original in zip(frame[KEY].to_list(), cells(frame, ROW_KEY, b""), strict=True):
            originals[key].append(original)
    return originals


def _last_of_each_key(writes: Sequence[_Write]) -> Iterator[_Write]:
    """Yield the writes without the records that a later record for the same topic and key replaces."""
    for sink in dict.fromkeys(write.sink for write in writes):
        own = [write for write in writes if write.sink is sink]
        names = [KEY, TARGET] if isinstance(sink, RouteNode) else [KEY]
        columns = [pl.concat(write.batch.frame[name] for write in own) for name in names]
        is_last = np.zeros(len(columns[0]), np.bool_)
        is_last[last_indexes(*columns)] = True
        for write, mask in zip(own, np.split(is_last, np.cumsum([len(write.batch) for write in own])), strict=False):
            yield write._replace(batch=write.batch.having(take_rows(write.batch.frame, mask.nonzero()[0])))
