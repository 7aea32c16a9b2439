"""Finds how a stored table changes while a rebuild is running.

A rebuild replays its input in several passes, called rounds. The old version of the program keeps updating the table
meanwhile, so each round must apply the changes since the previous round.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Any

import polars as pl

from moldau.streams.columnar.batch import (
    CHANGE,
    KEY,
    ORIGIN,
    ROW,
    STREAM_TIME,
    TIME,
    ChangeKind,
    ColumnBatch,
    row_numbers,
)
from moldau.streams.columnar.serde import ValueSerde
from moldau.streams.dsl.topology import Step
from moldau.streams.dsl.values.schema import ValueType
from moldau.streams.editing.replay_store import SEEDED, ReplayStore, topic_prefix
from moldau.streams.state.keyed_store import time_key


def changed_rows(table: Step, partition: int, rows: Iterable[ColumnBatch], store: ReplayStore) -> Iterator[ColumnBatch]:
    """Compare a table's `rows` with the rows saved in `store`, and yield the inserts, updates and deletes.

    `rows` then replace the saved rows, so that the next call yields only newer changes.
    """
    prefix = topic_prefix(SEEDED, table.label) + time_key(partition)
    serde = ValueSerde(table.value)
    this_round = time_key(store.position.rounds)

    def batch_of(changes: list[tuple[bytes, bytes, ChangeKind]]) -> ColumnBatch:
        keys, values, kinds = zip(*changes, strict=True)
        batch = timeless_rows(keys, serde.decode(values), table.value)
        return batch.having(batch.frame.with_columns(pl.Series(CHANGE, list(map(int, kinds)), pl.Int8)))

    for batch in rows:
        changes = []
        for key, value in zip(batch.frame[KEY], serde.encode_column(batch.selected()), strict=True):
            old = store.get(prefix + key)
            store.put(prefix + key, this_round + value)
            if old is None:
                changes.append((key, value, ChangeKind.INSERT))
            elif old[8:] != value:
                changes += [(key, old[8:], ChangeKind.UPDATE_BEFORE), (key, value, ChangeKind.INSERT)]
        store.spill()
        if changes:
            yield batch if store.position.rounds == 1 else batch_of(changes)
    for page in store.pages(prefix):
        if gone := [(key, old[8:], ChangeKind.DELETE) for key, old in page if old[:8] != this_round]:
            for key, *_ in gone:
                store.delete(prefix + key)
            yield batch_of(gone)


def timeless_rows(keys: Sequence[bytes], values: Sequence[Any], value: ValueType) -> ColumnBatch:
    """Return a batch of rows with the timestamp 0, so that a lookup finds them at any time."""
    times = [pl.lit(0, pl.Int64).alias(name) for name in (TIME, STREAM_TIME)]
    numbers = [row_numbers(name, len(keys)) for name in (ROW, ORIGIN)]
    return ColumnBatch(pl.Series(KEY, keys, pl.Binary).to_frame().with_columns(*times, *numbers), value, list(values))
