"""Reduces the changes of an aggregation to those that a view of it shows."""

from __future__ import annotations

import numpy as np
import polars as pl

from moldau.streams.columnar.batch import CHANGE, ChangeKind, ColumnBatch
from moldau.streams.columnar.frames import are_same, drop_columns, take_rows
from moldau.streams.dsl.topology import Step
from moldau.streams.engine.removed_rows import with_removals, without_old_values


def net_changes(batch: ColumnBatch, view: Step) -> ColumnBatch:
    """Drop the updates that change no column. `batch` is the output of `view`, and changes each row at most once."""
    if CHANGE not in batch.frame.columns:
        return batch
    batch = with_removals(batch, view)  # Each remaining old value is now followed by its new value.
    is_same = batch.frame[CHANGE].to_numpy()[:-1] == int(ChangeKind.UPDATE_BEFORE)
    for name in reversed(list(view.value.schema)):  # Aggregates usually come last, and end the loop early.
        column = batch.with_fields([name])[name]
        if column.dtype.is_float():  # As text, NaN equals NaN, and 0.0 differs from -0.0.
            column = column.cast(pl.String)
        is_same &= are_same(column[:-1], column[1:])
        if not is_same.any():
            return batch
    is_dropped = np.append(is_same, False) | np.append(False, is_same)
    return batch.having(take_rows(batch.frame, np.flatnonzero(~is_dropped)))


def new_rows(batch: ColumnBatch) -> ColumnBatch:
    """Return the inserts and deletes of `net_changes`. Without deletes, omit CHANGE, so that sinks write in bulk."""
    if CHANGE not in batch.frame.columns:
        return batch
    kinds = batch.frame[CHANGE].to_numpy()
    if np.count_nonzero(kinds < int(ChangeKind.UPDATE_BEFORE)):
        return without_old_values(batch)
    return batch.having(take_rows(drop_columns(batch.frame, CHANGE), (kinds > 0).nonzero()[0]))
