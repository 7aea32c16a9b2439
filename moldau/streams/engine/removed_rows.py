"""A row that leaves a step's result is retracted from later tables, and its topic gets a tombstone.

- `app.table` emits only the last change of a key in each commit, and none if the value stays the same.
- `filter` and `branch` delete a row whose new value no longer matches.
- `map`, `select` and `with_columns` give a table with the same keys.
- The items of `flat_map` and `explode` share their row's key. Later steps see replaced items retracted, but a topic
  gets only the new items, or a tombstone if none is left. The items can be grouped, and joined after `with_key`.
- `peek` and `foreach` are called only for new values.
- If `to` chooses another topic for a row, the old topic gets a tombstone.

If a new value fails and is skipped, its row is deleted from that step's result, and is reported once. A failure of
`peek` is reported too, but the row stays if a stateful step follows.

If a Python function computes what a later step or a topic gets from a row, that result is stored until the row changes
or is final. The retraction is the stored result, so the function may depend on the clock or on other outside data. Each
such step or topic adds a changelog `APP-NAME-sent-ID-changelog`. Expressions need none. `map_record` is also called for
old values, but only to set the timestamp and headers of their retractions.

Implementation:

Finds the rows that an update removes.

An update passes through the stateless steps in one batch, as its old value (UPDATE_BEFORE) and its new one. Wherever
only the old value arrives, the row has left: it was filtered, routed elsewhere, given another key, or has failed.
"""

from __future__ import annotations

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
from moldau.streams.dsl.row_metadata import (
    EVERYTHING,
    metadata_read,
    metadata_read_after,
)
from moldau.streams.dsl.topology import InputNode, Step

TARGET = "\0target"  # the topic that a route has chosen

_IS_INSERT = pl.col(CHANGE) == int(ChangeKind.INSERT)
_IS_OLD = pl.col(CHANGE) == int(ChangeKind.UPDATE_BEFORE)


def with_removals(batch: ColumnBatch, step: Step) -> ColumnBatch:
    """Turn each UPDATE_BEFORE that no INSERT replaces into a DELETE, or a RETRACT. `batch` is the output of `step`."""
    frame = batch.frame
    if CHANGE not in frame.columns or not (frame[CHANGE] == ChangeKind.UPDATE_BEFORE).any():
        return batch
    identity = [name for name in (KEY, TIME, ROW_KEY, TARGET) if name in frame.columns]
    is_same_row = (pl.col(name).eq_missing(pl.col(name).shift(-1)) for name in identity)
    is_alone = _IS_OLD & ~pl.all_horizontal(_IS_INSERT.shift(-1, fill_value=False), *is_same_row)
    if not frame.select(is_alone.any()).item():
        return batch
    if not step.is_table:  # the old items of a row all precede its new ones
        frame = frame.with_row_index("\0index")
        last_insert = pl.when(_IS_INSERT).then("\0index").max().over(identity)
        is_alone = _IS_OLD & (last_insert < pl.col("\0index")).fill_null(True)
    removal = ChangeKind.DELETE if has_table_keys(step) else ChangeKind.RETRACT
    changes = frame[CHANGE].set(frame.select(is_alone).to_series(), int(removal))
    return batch.having(batch.frame.with_columns(changes))


def for_topics(batch: ColumnBatch, step: Step) -> ColumnBatch:
    """Return what a sink or a route writes: new values and removals, with one tombstone for all items of a row."""
    if CHANGE not in batch.frame.columns:
        return batch
    batch = without_old_values(with_removals(batch, step))
    if step.is_table or not has_table_keys(step):
        return batch
    columns = [pl.col(name) for name in (KEY, CHANGE, TARGET) if name in batch.frame.columns]
    is_repeated = pl.all_horizontal(column.eq_missing(column.shift()) for column in columns)
    return batch.having(batch.frame.filter(_IS_INSERT | ~is_repeated))


def without_old_values(batch: ColumnBatch) -> ColumnBatch:
    return batch.having(batch.frame.filter(~_IS_OLD))


def without_unread_updates(batch: ColumnBatch, receiver: Step) -> ColumnBatch:
    """An update of a row's metadata alone goes only to the steps that read it. From there on it is like any other."""
    frame, read, read_later = batch.frame, metadata_read(receiver), metadata_read_after(receiver)
    if not read and not read_later:
        return batch.having(frame.filter(~pl.col(SAME_VALUE)).drop(SAME_VALUE))
    if read == {EVERYTHING}:  # `mapped_records` sees whether the results differ
        keeps_mark = not read_later and receiver.previous is not None and receiver.previous.is_table
    else:
        keeps_mark = not read and not isinstance(receiver.what, InputNode)
    return batch if keeps_mark else batch.having(frame.drop(SAME_VALUE))


def with_row_keys(batch: ColumnBatch) -> ColumnBatch:
    """Append each record's key to its ROW_KEY, before a step that changes it."""
    key = pl.col(KEY).fill_null(b"")
    if ROW_KEY in batch.frame.columns:
        key = pl.col(ROW_KEY).fill_null(b"") + pl.lit(b"\0") + key
    return batch.having(batch.frame.with_columns(key.alias(ROW_KEY)))


def has_table_keys(step: Step) -> bool:
    """Return whether a record's key is that of a table's row, so that a tombstone removes it."""
    return step.is_table or (step.follows_table and not step.is_rekeyed)
