"""Emits the changes of a table's rows: an update as UPDATE_BEFORE and INSERT, a removal as DELETE."""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from operator import itemgetter
from typing import Any

import numpy as np
import polars as pl

from moldau.core.base.log_limiter import LogLimiter
from moldau.streams.columnar.batch import CHANGE, HEADERS, KEY, ROW_TIME, SAME_VALUE, TIME, ChangeKind
from moldau.streams.columnar.binary import Flags, are_null, are_true, binary, taken
from moldau.streams.columnar.encoded_rows import EncodedRows
from moldau.streams.columnar.frames import drop_columns, frame_of, take_columns
from moldau.streams.columnar.records import Numbers
from moldau.streams.dsl.row_metadata import stored_metadata
from moldau.streams.operators.operator import OperatorContext
from moldau.streams.state.formats.metadata_format import metadata_columns, plain_values

logger = logging.getLogger("moldau.streams")

_INSERT, _UPDATE_BEFORE = int(ChangeKind.INSERT), int(ChangeKind.UPDATE_BEFORE)
_BATCH_CHANGES = 1 << 15
OLD, NEW = "old", "new"
_SCHEMA = {KEY: pl.Binary, TIME: pl.Int64, OLD: pl.Binary, NEW: pl.Binary, HEADERS: pl.Binary}

Change = tuple[bytes, int, Any, Any, bytes | None]  # a key, a timestamp, the old row, the new row, and headers


class RowChanges:
    """Buffers the changes of a table's rows, and emits them in batches.

    `removal` is the `ChangeKind` to emit when a row is removed. Use RETRACT if several rows can have the same key, as
    in a table with windows.
    """

    def __init__(self, context: OperatorContext, removal: ChangeKind = ChangeKind.DELETE) -> None:
        self._removal = int(removal)
        self._context = context
        self.metadata_parts = stored_metadata(context.plan.step)  # what later steps read of timestamps and headers
        self._warnings = LogLimiter(logger)
        self._changes: list[Change] = []

    def add(self, key: bytes, time: int, old: Any, new: Any, headers: bytes | None = None) -> None:
        """Buffer the change of a row. `old` is None for an insert, and `new` is None for a removal."""
        self._changes.append((key, time, old, new, headers))
        if len(self._changes) >= _BATCH_CHANGES:
            self.flush()

    def flush(self) -> None:
        """Emit the buffered changes of a table's rows as one batch."""
        changes, self._changes = self._changes, []
        self.emit(changes)

    def emit(self, changes: Sequence[Change], decode: Callable[[list[Any]], list[Any]] = list) -> None:
        """Emit changes as one batch, without buffering them. `decode` converts a list of their rows to values."""
        if changes:
            keys, times, olds, news, headers = zip(*changes, strict=True)
            rows = olds + news
            columns = [
                pl.Series(KEY, keys, pl.Binary),
                pl.Series(TIME, times, pl.Int64),
                pl.Series(HEADERS, headers, pl.Binary),
            ]
            frame, at = self._records(columns, np.array([row is not None for row in rows]))
            self._context.emit(frame, decode([rows[index] for index in at.tolist()]))

    def emit_stored(self, changes: pl.DataFrame, encoded: EncodedRows) -> None:
        """Emit changes that have the columns of `change_columns`. Later steps decode only the parts that they need.

        The rows are in `metadata_format`. A change whose old and new rows are equal is left out.
        """
        for piece in changes.iter_slices(_BATCH_CHANGES):
            stored = pl.concat([piece[OLD], piece[NEW]])
            rows = plain_values(stored)
            is_present = ~are_null(rows) & ~np.tile(are_true(piece[OLD] == piece[NEW]), 2)
            if self._context.plan.step.value.type not in (str, bytes):
                is_present &= ~are_true(rows == binary([b"null"]))  # A value of None is not a row.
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
