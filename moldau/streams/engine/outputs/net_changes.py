"""Reduces the changes of an aggregation to those that a view of it shows."""

from __future__ import annotations

import numpy as np
import polars as pl

from moldau.streams.columnar.batch import CHANGE, ChangeKind, ColumnBatch
from moldau.streams.columnar.frames import are_same, drop_columns, take_rows
from moldau.streams.dsl.direct_views import DirectViewNode
from moldau.streams.dsl.regrouping import StoredAggregationNode
from moldau.streams.dsl.topology import SinkNode, Step
from moldau.streams.dsl.values.field_types import FieldType
from moldau.streams.engine.removed_rows import with_removals, without_old_values


def has_only_net_changes(view: Step) -> bool:
    """Return whether a view shows all aggregates of an aggregation that already omits its unchanged results."""
    assert isinstance(view.what, DirectViewNode)
    assert view.previous is not None
    table, kinds = view.previous.what, view.previous.value.schema
    if not isinstance(table, StoredAggregationNode) or not table.takes_retractions:
        return False
    # The aggregation takes NaN for a change, but the view does not.
    return (
        set(view.what.passed.values()) >= table.aggregation.aggregates.keys() and FieldType.FLOAT not in kinds.values()
    )


def feeds_only_topics(table: Step) -> bool:
    """Return whether a table's rows go straight to topics, so that no step needs the old rows of its updates."""
    return all(
        isinstance(step.what, SinkNode) or (isinstance(step.what, DirectViewNode) and has_only_net_changes(step))
        for step in table.next
    )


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
