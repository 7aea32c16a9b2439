"""Emits the changes of a table's rows: an update as UPDATE_BEFORE and INSERT, a removal as DELETE."""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from itertools import chain
from operator import itemgetter
from typing import Any

import numpy as np
import polars as pl

from moldau.core.base.log_limiter import LogLimiter
from moldau.streams.columnar.batch import CHANGE, HEADERS, KEY, ROW_TIME, SAME_VALUE, TIME, ChangeKind, deferred_values
from moldau.streams.columnar.binary import Flags, are_null, are_true, single, taken
from moldau.streams.columnar.encoded_rows import EncodedRows
from moldau.streams.columnar.frames import constant_column, drop_columns, frame_of, take_columns
from moldau.streams.columnar.json_cells import ROWS_MIN
from moldau.streams.columnar.owners import Owners, task_column
from moldau.streams.columnar.records import Numbers
from moldau.streams.dsl.row_metadata import stored_metadata
from moldau.streams.execution.operator import StepContext
from moldau.streams.state.formats.metadata_format import metadata_columns, plain_value, plain_values

logger = logging.getLogger("moldau.streams")

_INSERT = int(ChangeKind.INSERT)
_UPDATE_BEFORE = int(ChangeKind.UPDATE_BEFORE)
_BATCH_CHANGES = 1 << 15
OLD, NEW = "old", "new"
_SCHEMA = {KEY: pl.Binary, TIME: pl.Int64, OLD: pl.Binary, NEW: pl.Binary, HEADERS: pl.Binary}

Change = tuple[bytes, int, Any, Any, bytes | None]  # a key, a timestamp, the old row, the new row, and headers
OwnedChange = tuple[bytes, int, Any, Any, bytes | None, int]  # a `Change`, and its partition


class RowChanges:
    """Buffers the changes of a table's rows, and emits them in batches.

    `removal` is the `ChangeKind` to emit when a row is removed. Use RETRACT if several rows can have the same key, as
    in a table with windows.
    """

    def __init__(self, context: StepContext, removal: ChangeKind = ChangeKind.DELETE) -> None:
        self._removal = int(removal)
        self._context = context
        self.metadata_parts = stored_metadata(context.plan.step)  # what later steps read of timestamps and headers
        self._is_json = context.plan.step.value.type not in (str, bytes)
        self._warnings = LogLimiter(logger)
        self._changes: list[Change] = []

    def add(self, key: bytes, time: int, old: Any, new: Any, headers: bytes | None = None) -> None:
        """Buffer the change of a row. `old` is None for an insert, and `new` is None for a removal."""
        self._changes.append((key, time, old, new, headers))
        if len(self._changes) >= _BATCH_CHANGES:
            self.flush()

    def flush(self) -> None:
        """Emit the buffered changes of a table's rows as one batch."""
        changes = self._changes
        self._changes = []
        self.emit(changes)

    def emit(self, changes: Sequence[Change], decode: Callable[[list[Any]], list[Any]] = list) -> None:
        """Emit changes as one batch, without buffering them. `decode` converts a list of their rows to values."""
        if changes:
            frame, rows = self._listed_records(changes)
            self._context.emit(frame, decode(rows))

    def emit_owned(self, changes: Sequence[OwnedChange], decode: Callable[[list[Any]], list[Any]]) -> None:
        """Do the same as `emit` for the changes of several partitions."""
        if changes:
            frame, rows = self._listed_records(changes)
            owners: Owners = changes[0][5]
            if len(set(map(itemgetter(5), changes))) > 1:
                owners = np.array([change[5] for change in changes for row in change[2:4] if row is not None])
            self._context.emit(frame.hstack([task_column(owners, frame.height)]), decode(rows))

    def emit_new_rows(self, keys: Sequence[bytes], time: int, olds: Sequence[Any], news: Sequence[Any]) -> None:
        """Emit inserts and updates of distinct keys without their old rows, for a table that `feeds_only_topics`."""
        frame = frame_of([pl.Series(KEY, keys, pl.Binary), constant_column(TIME, time, pl.Int64, len(keys))])
        self._context.emit(frame, news, olds)

    def emit_encoded(self, changes: Sequence[Change], encoded: EncodedRows) -> None:
        """Do the same as `emit_stored` for a list of changes."""
        if self.metadata_parts or 2 * len(changes) >= ROWS_MIN:
            self.emit_stored(change_columns(changes), encoded)
            return
        changes = [change for change in changes if change[2] != change[3]]
        stored = list(filter(None, chain(map(itemgetter(2), changes), map(itemgetter(3), changes))))
        if set(map(itemgetter(0), stored)) != {ord("{")}:  # An object is not null, and has no metadata before it.
            plain = self._plain_row
            changes = [(key, time, plain(old), plain(new), headers) for key, time, old, new, headers in changes]
        if changes:
            frame, rows = self._listed_records(changes)
            self._context.emit(frame, deferred_values(lambda: encoded.decode(rows), len(rows)))

    def _plain_row(self, stored: bytes | None) -> bytes | None:
        """Return a stored row without its metadata. A value of None is not a row."""
        row = stored and plain_value(stored)
        return None if row == b"null" and self._is_json else row

    def _listed_records(self, changes: Sequence[Change | OwnedChange]) -> tuple[pl.DataFrame, list[Any]]:
        """Turn changes into records as `_records` does. Return the records and their rows."""
        causes = []
        kinds = []
        rows = []
        for change in changes:
            old = change[2]
            new = change[3]
            if old is not None:
                causes.append(change)
                kinds.append(self._removal if new is None else _UPDATE_BEFORE)
                rows.append(old)
            if new is not None:
                causes.append(change)
                kinds.append(_INSERT)
                rows.append(new)
        keys, times, headers = (list(map(itemgetter(at), causes)) for at in (0, 1, 4))
        columns = [pl.Series(KEY, keys, pl.Binary)]
        if times and times.count(times[0]) == len(times):
            columns.append(constant_column(TIME, times[0], pl.Int64, len(times)))
        else:
            columns.append(pl.Series(TIME, times, pl.Int64))
        if headers.count(None) < len(headers):
            columns.append(pl.Series(HEADERS, headers, pl.Binary))
        return frame_of([*columns, pl.Series(CHANGE, kinds, pl.Int8)]), rows

    def emit_stored(self, changes: pl.DataFrame, encoded: EncodedRows) -> None:
        """Emit changes that have the columns of `change_columns`. Later steps decode only the parts that they need.

        The rows are in `metadata_format`. A change whose old and new rows are equal is left out.
        """
        for piece in changes.iter_slices(_BATCH_CHANGES):
            stored = pl.concat([piece[OLD], piece[NEW]])
            rows = plain_values(stored)
            is_present = ~are_null(rows) & ~np.tile(are_true(piece[OLD] == piece[NEW]), 2)
            if self._is_json:
                is_present &= ~are_true(rows == single(b"null"))  # A value of None is not a row.
            frame, at = self._records(drop_columns(piece, OLD, NEW).get_columns(), is_present)
            if self.metadata_parts and len(at):
                is_same = are_true(rows[: piece.height] == rows[piece.height :])[at % piece.height]
                frame = self._with_metadata(frame, taken(stored, at), is_same)
            self._context.emit(frame, encoded.lazy(taken(rows, at)))

    def _records(self, columns: list[pl.Series], is_present: Flags) -> tuple[pl.DataFrame, Numbers]:
        """Turn changes into records: one for a change's old row, and one for its new row.

        `is_present` says which of these rows exist. It lists all old rows first, and then all new rows. Return the
        records, and each record's index in `is_present`.
        """
        size = len(is_present) // 2
        at, is_new = is_present.reshape(2, -1).T.nonzero()
        kinds = np.where(is_new, _INSERT, np.where(is_present[size + at], _UPDATE_BEFORE, self._removal))
        used = (column for column in columns if column.name != HEADERS or column.null_count() < size)
        return frame_of([*take_columns(used, at), pl.Series(CHANGE, kinds.astype(np.int8))]), at + size * is_new

    def _with_metadata(self, frame: pl.DataFrame, stored: pl.Series, is_same: Flags) -> pl.DataFrame:
        """Add the timestamps and headers of stored rows. `is_same` marks the updates that keep the row's value."""
        frame = frame.with_columns(metadata_columns(stored.to_list()))
        if frame[ROW_TIME].null_count() and not self._warnings.logged:
            self._warnings.warn(
                "table %s has rows that were stored without their timestamps and headers. Results that depend on "
                "that metadata may be wrong when such a row changes. Rebuild the table to correct this",
                self._context.plan.what.name,
            )
        return frame.with_columns(pl.Series(SAME_VALUE, is_same)) if is_same.any() else frame


def change_columns(changes: Sequence[Sequence[Any]]) -> pl.DataFrame:
    """Return a frame with a column for each part of a `Change`, whose rows must be encoded."""
    columns = enumerate(_SCHEMA.items())
    return frame_of([pl.Series(name, list(map(itemgetter(at), changes)), dtype) for at, (name, dtype) in columns])
