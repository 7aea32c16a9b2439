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
    ORIGIN,
    ROW_KEY,
    SAME_VALUE,
    TIME,
    ChangeKind,
    ColumnBatch,
)
from moldau.streams.columnar.binary import single
from moldau.streams.columnar.frames import QUERY_ROWS, are_same, set_columns, take_rows
from moldau.streams.columnar.records import Numbers
from moldau.streams.dsl.row_metadata import (
    EVERYTHING,
    metadata_read,
    metadata_read_after,
)
from moldau.streams.dsl.topology import InputNode, Step
from moldau.streams.dsl.window_lookups import has_shared_keys

TARGET = "\0target"  # the column with the output topic that a routing step has chosen
_NEW_VALUE = "\0new_value"  # the column with the ORIGIN of an update's new value, for both of its records

_INSERT, _UPDATE_BEFORE = int(ChangeKind.INSERT), int(ChangeKind.UPDATE_BEFORE)  # NumPy is slow with enums.
_IS_INSERT = pl.col(CHANGE) == _INSERT
_IS_OLD = pl.col(CHANGE) == _UPDATE_BEFORE


def with_removals(batch: ColumnBatch, step: Step) -> ColumnBatch:
    """Mark the old values (UPDATE_BEFORE) that have no matching new value as DELETE or RETRACT.

    `batch` is the output of `step`.
    """
    frame = batch.frame
    if CHANGE not in frame.columns or not np.count_nonzero(frame[CHANGE].to_numpy() == _UPDATE_BEFORE):
        return batch
    if has_shared_keys(step):
        # The key does not identify the row. But the lookup has emitted each new value directly after its old value.
        frame = frame.with_columns((pl.col(ORIGIN) + _IS_OLD).alias(_NEW_VALUE))
    identity = [name for name in (KEY, TIME, ROW_KEY, TARGET, _NEW_VALUE) if name in frame.columns]
    find = _unreplaced_singly if frame.height < QUERY_ROWS else _unreplaced
    if not len(unreplaced := find(frame, identity, is_table=step.is_table)):
        return batch
    changes = frame[CHANGE].to_numpy(writable=True)
    changes[unreplaced] = ChangeKind.DELETE if has_table_keys(step) else ChangeKind.RETRACT
    return batch.having(set_columns(batch.frame, [pl.Series(CHANGE, changes)]))


def _unreplaced(frame: pl.DataFrame, identity: list[str], *, is_table: bool) -> Numbers:
    """Return the indexes of the old values after which no new value has the same `identity` columns."""
    changes = frame[CHANGE].to_numpy()
    is_replaced = changes[1:] == _INSERT
    for column in map(frame.get_column, identity):
        is_replaced &= are_same(column[:-1], column[1:])
    is_alone = (changes == _UPDATE_BEFORE) & ~np.append(is_replaced, False)
    # `flat_map` and `explode` turn one row into several records. An update then has all the old records before the new
    # ones, so look for any later insert, not only at the next record.
    if not is_table and is_alone.any():
        frame = frame.with_row_index("\0index")
        last_insert = pl.when(_IS_INSERT).then("\0index").max().over(identity)
        is_alone = frame.select(_IS_OLD & (last_insert < pl.col("\0index")).fill_null(True)).to_series().to_numpy()
    return np.flatnonzero(is_alone)


def _unreplaced_singly(frame: pl.DataFrame, identity: list[str], *, is_table: bool) -> Numbers:
    """Do the same as `_unreplaced`, but faster for few records."""
    changes = frame[CHANGE].to_list()
    rows = list(zip(*(frame[name].to_list() for name in identity), strict=True))
    if changes == [_UPDATE_BEFORE, _INSERT] * (len(rows) // 2) and rows[::2] == rows[1::2]:
        return np.zeros(0, np.int64)
    inserts = {at: rows[at] for at, change in enumerate(changes) if change == _INSERT}
    alone = [at for at, change in enumerate(changes) if change == _UPDATE_BEFORE and inserts.get(at + 1) != rows[at]]
    if alone and not is_table:
        last_inserts = {row: at for at, row in inserts.items()}
        alone = [at for at in alone if last_inserts.get(rows[at], -1) < at]
    return np.array(alone, np.int64)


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
    is_kept = batch.frame[CHANGE].to_numpy() != _UPDATE_BEFORE
    return batch.having(take_rows(batch.frame, is_kept.nonzero()[0]))


def without_unread_updates(batch: ColumnBatch, receiver: Step) -> ColumnBatch:
    """Drop the updates that change only a row's metadata, unless `receiver` or a later step reads metadata.

    The column SAME_VALUE flags such updates. If `receiver` must treat them as ordinary updates, that column is removed.
    """
    frame = batch.frame
    read = metadata_read(receiver)
    read_later = metadata_read_after(receiver)
    if not read and not read_later:
        return batch.having(frame.filter(~pl.col(SAME_VALUE)).drop(SAME_VALUE))
    if read == {EVERYTHING}:  # keep SAME_VALUE if possible, so that `mapped_records` can drop unchanged results
        keeps_mark = not read_later and receiver.previous is not None and receiver.previous.is_table
    else:
        keeps_mark = not read and not isinstance(receiver.what, InputNode)
    return batch if keeps_mark else batch.having(frame.drop(SAME_VALUE))


def with_row_keys(batch: ColumnBatch) -> ColumnBatch:
    """Append each record's key to the column ROW_KEY, so that rows can be identified after their keys change."""
    keys = _without_nulls(batch.frame[KEY])
    if ROW_KEY in batch.frame.columns:
        keys = _without_nulls(batch.frame[ROW_KEY]) + single(b"\0") + keys
    return batch.having(set_columns(batch.frame, [keys.alias(ROW_KEY)]))


def _without_nulls(keys: pl.Series) -> pl.Series:
    return keys.fill_null(b"") if keys.null_count() else keys


def has_table_keys(step: Step) -> bool:
    """Return whether a step's records still have the keys of a table, so that tombstones can delete them."""
    return step.is_table or (step.follows_table and not step.is_rekeyed)
