"""Stores the results sent for each row, so that they can be retracted exactly.

Calling the user's functions again for the old row could give different results.

The results are stored per receiver, which is an operator's input, a lookup or an output. They are stored only if
updatable rows pass through a user's function on their way to the receiver. Each receiver has its own changelog, so that
a rebuild can replace that changelog and keep the table.

The store holds `RowResults`. A result is a msgpack array with one map per record, from column names to values. It
contains only what the receiver needs for a retraction, and is empty if the row was filtered out or has failed. Rows
written by earlier releases have no stored result. To retract such a row, the functions are called again with its old
value.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence
from itertools import chain
from typing import Any

import msgspec
import numpy as np
import polars as pl
from msgspec.msgpack import decode, encode

from moldau.streams.columnar.batch import (
    CHANGE,
    KEY,
    ORIGIN,
    ROW,
    ROW_HEADERS,
    ROW_KEY,
    ROW_TIME,
    SAME_VALUE,
    STREAM_TIME,
    ChangeKind,
    ColumnBatch,
    internal_columns,
    row_numbers,
    with_keys,
)
from moldau.streams.columnar.columns import DTYPES
from moldau.streams.columnar.frames import cells, drop_columns, select_columns, set_columns, take_rows
from moldau.streams.columnar.owners import Owners
from moldau.streams.columnar.records import Numbers
from moldau.streams.columnar.serde import ValueSerde
from moldau.streams.dsl.sent_results import SentPlan
from moldau.streams.dsl.topology import InputNode
from moldau.streams.dsl.values.expressions import fields_of
from moldau.streams.dsl.values.field_types import FieldType
from moldau.streams.engine.keyed_replica import KeyedReplica
from moldau.streams.engine.removed_rows import TARGET, has_table_keys
from moldau.streams.errors import StateMismatch
from moldau.streams.execution.changelog_writer import ChangelogWriter
from moldau.streams.execution.error_handling import DroppedRecords
from moldau.streams.execution.operator import VALUE
from moldau.streams.operators.async_results import decoded_results
from moldau.streams.operators.row_results import RowResults
from moldau.streams.state.changelog import Changelog
from moldau.streams.state.memory_budget import MemoryBudget
from moldau.streams.state.snapshot_file import PendingSnapshot
from moldau.streams.state.time_progress import TimeProgress

SENT_SHAPE = "the results that were sent for each row"

_KINDS = dict.fromkeys((KEY, ROW_KEY, ROW_HEADERS), FieldType.BYTES) | {ROW_TIME: FieldType.INT, TARGET: FieldType.STR}

Record = dict[str, Any]


class SentStore:
    """One partition of the stored results. The constructor restores it from `log`."""

    def __init__(self, plan: SentPlan, changelog: ChangelogWriter, log: Changelog, memory: MemoryBudget) -> None:
        self._changelog = changelog
        self._replica = KeyedReplica.restored(log, None, memory)
        self.offset = log.end
        self.store = self._replica.store
        self.results = RowResults(self.store, plan.path[0])

    def as_replica(self) -> KeyedReplica | None:
        return self._replica.if_committed()

    def snapshot(self) -> PendingSnapshot:
        return self.store.snapshot(self.offset, SENT_SHAPE)

    def commit(self, watermark: int) -> None:
        """Drop the stored results of rows that can no longer be retracted, and write the changelog."""
        self.store.expire(watermark)
        self._changelog.write(*self.store.take_changes(), self._reached)

    def _reached(self, offset: int) -> None:
        """Record that the changelog was written up to and including `offset`."""
        self.offset = offset + 1


class SentResults:
    """Stores the results that a stage has sent to a later step (the receiver). They are needed for retractions."""

    def __init__(self, plan: SentPlan) -> None:
        self.plan = plan
        self.stores: dict[int, SentStore] = {}  # by partition
        self._value = plan.path[-2].value
        what = plan.path[-1].what
        self._serde = ValueSerde(self._value)
        self._is_input = isinstance(what, InputNode)
        self._fields: list[str] = []
        self._stores_values = not has_table_keys(plan.path[-2])  # a tombstone needs no value
        if isinstance(what, InputNode):
            self._fields = sorted({*(what.fields or ()), *(name for expr in what.by for name in fields_of(expr))})
            self._stores_values = what.fields is None
        self.held: list[tuple[pl.DataFrame, list[Any], list[Record]]] = []

    def commit(self, progress: Mapping[int, TimeProgress]) -> None:
        for partition in progress.keys() & self.stores.keys():
            self.stores[partition].commit(progress[partition].shown)

    def ids(self, batch: ColumnBatch) -> list[bytes]:
        """Return the store key of each row that the stateful step has emitted."""
        return next(iter(self.stores.values())).results.ids(batch)

    def known(self, ids: Sequence[bytes], kinds: Sequence[int], owners: Owners) -> set[int]:
        """Return the indexes of the retractions whose rows have a stored result."""
        if isinstance(owners, int):
            return self.stores[owners].results.known(ids, kinds)
        return {
            indexes[at]
            for partition, indexes in _indexes_by_partition(owners).items()
            for at in self.stores[partition].results.known(_picked(ids, indexes), _picked(kinds, indexes))
        }

    def _replace(
        self, ids: Sequence[bytes], results: Sequence[bytes | None], times: Sequence[int], owners: Owners
    ) -> dict[int, bytes]:
        """Apply `RowResults.exchange` to the store of each row's partition."""
        if isinstance(owners, int):
            return self.stores[owners].results.exchange(ids, results, times)
        removed: dict[int, bytes] = {}
        for partition, indexes in _indexes_by_partition(owners).items():
            changes = _picked(ids, indexes), _picked(results, indexes), _picked(times, indexes)
            removed |= {indexes[at]: old for at, old in self.stores[partition].results.exchange(*changes).items()}
        return removed

    def hold(self, batch: ColumnBatch, rejections: DroppedRecords) -> None:
        """Buffer the records that are bound for the receiving step, until `release` is called."""
        self.held += rejections.attempt(batch, self._prepared)

    def _prepared(self, batch: ColumnBatch) -> tuple[pl.DataFrame, list[Any], list[Record]]:
        """Return the columns and values to pass on, and the records to store."""
        frame = batch.with_fields(self._fields)
        columns = {name: frame[name].to_list() for name in (*_KINDS, *self._fields) if name in frame}
        has_values = batch.has_rows or self._stores_values or not self._is_input
        values = batch.selected() if has_values else [None] * len(batch)
        if self._stores_values and self._value.type in (str, bytes):
            columns[VALUE] = [b"null" if value is None else self._serde.encode(value) for value in values]
        elif self._stores_values:
            columns[VALUE] = self._serde.encode_column(values).to_list()
        records = [{KEY: key} for key in columns.pop(KEY)]
        for name, column in columns.items():
            for record, cell in zip(records, column, strict=True):
                record[name] = cell
        return select_columns(frame, [*internal_columns(frame), *self._fields]), values, records

    def release(self, changes: pl.DataFrame, ids: Sequence[bytes], owners: Owners) -> ColumnBatch:
        """Empty the buffer filled by `hold()`, and return the batch for the receiving step.

        For each new row, the batch has the buffered records. These records are also stored, so that they can be
        retracted later. For each retracted row, the batch has the records that were stored when that row was added.

        `changes` has the rows as the stateful step has emitted them, and `ids` identifies these rows.
        """
        held = self.held
        self.held = []
        changes = select_columns(changes, internal_columns(changes))
        frame = pl.concat([piece for piece, _, _ in held] or [changes.clear()], how="diagonal_relaxed")
        values = [value for _, piece, _ in held for value in piece]
        records = [record for _, _, piece in held for record in piece]
        kept, indexes, records = self._exchange(changes, ids, owners, frame, records)
        result = take_rows(set_columns(frame, [row_numbers(ROW, len(values))]), kept)
        if records:
            if indexes.min() >= frame.height:
                old = take_rows(changes, indexes - frame.height)
            else:
                old = pl.concat([frame[internal_columns(frame)], changes], how="diagonal_relaxed")[indexes]
                old = old.with_columns(changes[KEY, CHANGE][old[ORIGIN]])
            old = set_columns(self._restored(old, records), [row_numbers(ROW, len(records)) + len(values)])
            result = pl.concat([result, old], how="diagonal_relaxed")
            values += self._old_values(records)
        result = take_rows(result, np.argsort(result[ORIGIN].to_numpy(), kind="stable"))
        return ColumnBatch(drop_columns(result, SAME_VALUE), self._value, values)

    def _exchange(
        self,
        changes: pl.DataFrame,
        ids: Sequence[bytes],
        owners: Owners,
        frame: pl.DataFrame,
        records: Sequence[Record],
    ) -> tuple[Numbers, Numbers, list[Record]]:
        """Store the results of new rows, and take the results of retracted rows out of the store.

        Return three values:

        - The indexes of the `records` to pass on.
        - A row index for each record to retract. The retraction takes its timestamp and headers from that row. The
          index counts the rows of `frame` first, and then the rows of `changes`.
        - The stored records to retract.
        """
        kinds = cells(changes, CHANGE, 1)
        origins = frame[ORIGIN].to_list()
        if SAME_VALUE in changes:
            # Skip an update that changed only metadata and was dropped before the receiving step.
            arrived = set(origins)
            rows = enumerate(zip(ids, kinds, changes[SAME_VALUE], strict=True))
            ids = [b"" if is_same and arrived.isdisjoint((at, at - kind)) else row for at, (row, kind, is_same) in rows]
        results: list[list[Record] | None] = [[] if kind > 0 else None for kind in kinds]
        recomputed = defaultdict(list)  # the indexes of the records that the steps have computed from each old row
        for index, (origin, kind) in enumerate(zip(origins, cells(frame, CHANGE, 1), strict=True)):
            if (result := results[origin]) is None:
                recomputed[origin].append(index)
            elif kind > 0:
                result.append(records[index])
        encoded = [None if result is None else encode(result) for result in results]
        removed = self._replace(ids, encoded, changes[STREAM_TIME].to_list(), owners)
        olds = list(map(decode, removed.values()))
        old_origins = np.repeat(np.fromiter(removed, np.int64), list(map(len, olds)))
        indexes = old_origins + len(records)
        is_kept = np.ones(len(records), np.bool_)
        for origin in recomputed.keys() & removed.keys():
            is_kept[recomputed[origin]] = False
        for at, origin in enumerate(old_origins.tolist()) if recomputed else ():
            if recomputed[origin]:
                indexes[at] = recomputed[origin].pop(0)
        return np.flatnonzero(is_kept), indexes, list(chain.from_iterable(olds))

    def _restored(self, frame: pl.DataFrame, records: Sequence[Record]) -> pl.DataFrame:
        """Fill the retractions in `frame` with the keys and fields of their stored records."""
        kinds = {name: _KINDS[name] for name in set().union(*records) & _KINDS.keys()}
        columns = {}
        for name, kind in (kinds | {name: self._value.schema[name] for name in self._fields}).items():
            try:
                stored = msgspec.convert([record.get(name) for record in records], list[kind.stored | None])  # type: ignore[name-defined]
            except msgspec.ValidationError as error:
                raise StateMismatch(self.plan.path[0].label, f"its field {name} has another type: {error}") from None
            columns[name] = pl.Series(name, stored, DTYPES[kind])
        if not columns[KEY].null_count() and columns[KEY].equals(frame[KEY]):
            return set_columns(frame, columns.values())
        frame = set_columns(with_keys(frame, columns[KEY]), columns.values())
        # Use an explicit retraction if the key is null, because a new value cannot then replace the old one.
        has_lost_key = frame[KEY].is_null() & self.plan.path[-2].is_rekeyed
        return frame.with_columns(frame[CHANGE].set(has_lost_key, int(ChangeKind.RETRACT)))

    def _old_values(self, records: Sequence[Record]) -> list[Any]:
        """Return the values of stored records.

        If the receiving step is a stateful operator, JSON values are not decoded. The operator may look the values up
        by their exact bytes.
        """
        if not self._stores_values:
            return [None] * len(records)
        stored = [record.get(VALUE, b"null") for record in records]
        is_json = self._is_input and self._value.type not in (str, bytes)
        return list(map(msgspec.Raw, stored)) if is_json else decoded_results(self._serde, stored)


def _indexes_by_partition(owners: Numbers) -> dict[int, list[int]]:
    indexes = defaultdict(list)
    for index, partition in enumerate(owners.tolist()):
        indexes[partition].append(index)
    return indexes


def _picked(values: Sequence[Any], indexes: Sequence[int]) -> list[Any]:
    return [values[index] for index in indexes]
