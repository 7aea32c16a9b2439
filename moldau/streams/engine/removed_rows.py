"""Finds the rows that an update removes from a step's result.

An update passes through the stateless steps in one batch, as its old value (UPDATE_BEFORE) and its new value. If only
the old value reaches a step, the row has left that step's result: it was filtered, routed elsewhere, given another key,
or has failed. Such a row is retracted from later tables, and its output topic gets a tombstone.

`flat_map` and `explode` turn a row into several items, which all have the row's key. When the row is updated, the
output topic gets only the new items. If there are none, it gets one tombstone.
"""

from __future__ import annotations

import numpy as np
import polars as pl

from moldau.streams.columnar.batch import (
    CHANGE,
    KEY,
    ROW_KEY,
    SAME_VALUE,
    TIME,
    ChangeKind,
    ColumnBatch,
)
from moldau.streams.columnar.frames import set_columns, take_rows
from moldau.streams.dsl.row_metadata import (
    EVERYTHING,
    metadata_read,
    metadata_read_after,
)
from moldau.streams.dsl.topology import InputNode, Step

TARGET = "\0target"  # the column with the output topic that a routing step has chosen

_IS_INSERT = pl.col(CHANGE) == int(ChangeKind.INSERT)
_IS_OLD = pl.col(CHANGE) == int(ChangeKind.UPDATE_BEFORE)


def with_removals(batch: ColumnBatch, step: Step) -> ColumnBatch:
    """Mark the old values (UPDATE_BEFORE) that have no matching new value as DELETE or RETRACT.

    `batch` is the output of `step`.
    """
    frame = batch.frame
    if CHANGE not in frame.columns or not (frame[CHANGE].to_numpy() == ChangeKind.UPDATE_BEFORE).any():
        return batch
    changes = frame[CHANGE].to_numpy(writable=True)
    identity = [name for name in (KEY, TIME, ROW_KEY, TARGET) if name in frame.columns]
    is_replaced = changes[1:] == ChangeKind.INSERT
    for column in map(frame.get_column, identity):
        these, following = column[:-1], column[1:]
        # `eq_missing` runs a query, which is slow for a small batch.
        is_replaced &= (these.eq_missing(following) if column.null_count() else these == following).to_numpy()
    is_alone = (changes == ChangeKind.UPDATE_BEFORE) & ~np.append(is_replaced, False)
    if not is_alone.any():
        return batch
    # `flat_map` and `explode` turn one row into several records. An update then has all the old records before the new
    # ones, so look for any later insert, not only at the next record.
    if not step.is_table:
        frame = frame.with_row_index("\0index")
        last_insert = pl.when(_IS_INSERT).then("\0index").max().over(identity)
        is_alone = frame.select(_IS_OLD & (last_insert < pl.col("\0index")).fill_null(True)).to_series().to_numpy()
    changes[is_alone] = ChangeKind.DELETE if has_table_keys(step) else ChangeKind.RETRACT
    return batch.having(set_columns(batch.frame, [pl.Series(CHANGE, changes)]))


def for_topics(batch: ColumnBatch, step: Step) -> ColumnBatch:
    """Return the records to write to a topic: new values and removals.

    If `flat_map` or `explode` has turned a row into several records, removing the row gives only one tombstone.
    """
    if CHANGE not in batch.frame.columns:
        return batch
    batch = without_old_values(with_removals(batch, step))
    if step.is_table or not has_table_keys(step):
        return batch
    columns = [pl.col(name) for name in (KEY, CHANGE, TARGET) if name in batch.frame.columns]
    is_repeated = pl.all_horizontal(column.eq_missing(column.shift()) for column in columns)
    return batch.having(batch.frame.filter(_IS_INSERT | ~is_repeated))


def without_old_values(batch: ColumnBatch) -> ColumnBatch:
    is_kept = batch.frame[CHANGE].to_numpy() != ChangeKind.UPDATE_BEFORE
    return batch.having(take_rows(batch.frame, np.flatnonzero(is_kept)))


def without_unread_updates(batch: ColumnBatch, receiver: Step) -> ColumnBatch:
    """Drop the updates that change only a row's metadata, unless `receiver` or a later step reads metadata.

    The column SAME_VALUE flags such updates. If `receiver` must treat them as ordinary updates, that column is removed.
    """
    frame, read, read_later = batch.frame, metadata_read(receiver), metadata_read_after(receiver)
    if not read and not read_later:
        return batch.having(frame.filter(~pl.col(SAME_VALUE)).drop(SAME_VALUE))
    if read == {EVERYTHING}:  # keep SAME_VALUE if possible, so that `mapped_records` can drop unchanged results
        keeps_mark = not read_later and receiver.previous is not None and receiver.previous.is_table
    else:
        keeps_mark = not read and not isinstance(receiver.what, InputNode)
    return batch if keeps_mark else batch.having(frame.drop(SAME_VALUE))


def with_row_keys(batch: ColumnBatch) -> ColumnBatch:
    """Append each record's key to the column ROW_KEY, so that rows can be identified after their keys change."""
    key = pl.col(KEY).fill_null(b"")
    if ROW_KEY in batch.frame.columns:
        key = pl.col(ROW_KEY).fill_null(b"") + pl.lit(b"\0") + key
    return batch.having(batch.frame.with_columns(key.alias(ROW_KEY)))


def has_table_keys(step: Step) -> bool:
    """Return whether a step's records still have the keys of a table, so that tombstones can delete them."""
    return step.is_table or (step.follows_table and not step.is_rekeyed)
