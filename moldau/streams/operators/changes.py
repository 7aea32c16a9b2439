"""Emits the changes of a table's rows: an update as UPDATE_BEFORE and INSERT, a removal as DELETE."""

from __future__ import annotations

import logging
from collections.abc import Iterable, Sequence
from itertools import chain, compress, islice, repeat
from operator import is_not, itemgetter
from typing import Any

import numpy as np
import polars as pl

from moldau.core.base.log_limiter import LogLimiter
from moldau.streams.columnar.batch import CHANGE, HEADERS, KEY, ROW_TIME, SAME_VALUE, TIME, ChangeKind
from moldau.streams.columnar.encoded_rows import EncodedRows
from moldau.streams.columnar.frames import frame_of, take_columns
from moldau.streams.dsl.row_metadata import stored_metadata
from moldau.streams.operators.operator import OperatorContext
from moldau.streams.state.formats.metadata_format import metadata_columns, plain_value, plain_values

logger = logging.getLogger("moldau.streams")

_INSERT, _UPDATE_BEFORE = int(ChangeKind.INSERT), int(ChangeKind.UPDATE_BEFORE)
_BATCH_CHANGES = 1 << 15

Change = tuple[bytes, int, Any, Any, bytes | None]  # a key, a timestamp, the old row, the new row, and headers


class RowMetadata:
    """Adds the stored timestamps and headers of a table's rows to its changes.

    `parts` says which of the two are needed by later steps. If it is empty, nothing is added.
    """

    def __init__(self, context: OperatorContext) -> None:
        self.parts = stored_metadata(context.plan.step)
        self._name = context.plan.what.name
        self._stored: list[bytes] = []
        self._is_same: list[bool] = []
        self._warnings = LogLimiter(logger)

    def add(self, old: bytes | None, new: bytes | None) -> None:
        """Remember the old and new stored values of the next change."""
        present = [stored for stored in (old, new) if stored is not None]
        self._stored += present
        self._is_same += [old is not None and new is not None and plain_value(old) == plain_value(new)] * len(present)

    def added_to(self, frame: pl.DataFrame) -> pl.DataFrame:
        """Add the metadata columns to `frame`, which must hold the changes passed to `add` since the last call."""
        if not self.parts:
            return frame
        stored, is_same, self._stored, self._is_same = self._stored, self._is_same, [], []
        frame = frame.with_columns(metadata_columns(stored))
        if frame[ROW_TIME].null_count() and not self._warnings.logged:
            self._warnings.warn(
                "table %s has rows that were stored without their timestamps and headers. Results that depend on "
                "that metadata may be wrong when such a row changes. Rebuild the table to correct this",
                self._name,
            )
        return frame.with_columns(pl.Series(SAME_VALUE, is_same)) if any(is_same) else frame


class RowChanges:
    """Buffers the changes of a table's rows, and emits them in batches.

    `removal` is the `ChangeKind` to emit when a row is removed. Use RETRACT if several rows can have the same key, as
    in a table with windows.
    """

    def __init__(self, context: OperatorContext, removal: ChangeKind = ChangeKind.DELETE) -> None:
        self._removal = int(removal)
        self._context = context
        self.metadata = RowMetadata(context)
        self._changes: list[Change] = []

    def add(self, key: bytes, time: int, old: Any, new: Any, headers: bytes | None = None) -> None:
        """Buffer the change of a row. `old` is None for an insert, and `new` is None for a removal."""
        self._changes.append((key, time, old, new, headers))
        if len(self._changes) >= _BATCH_CHANGES:
            self.flush()

    def flush(self) -> None:
        """Emit the buffered changes of a table's rows as one batch."""
        changes, self._changes = self._changes, []
        if changes:
            self._emit(changes, None)

    def emit_stored(self, changes: Iterable[Change], encoded: EncodedRows) -> None:
        """Emit changes whose rows are in `metadata_format`. Later steps decode only the parts that they need."""
        remaining = iter(changes)
        while batch := list(islice(remaining, _BATCH_CHANGES)):
            self._emit(batch, encoded)

    def _emit(self, changes: Sequence[Change], encoded: EncodedRows | None) -> None:
        """Emit the old and the new row of each change. The rows are objects if `encoded` is None."""
        self.emit_columns([list(map(itemgetter(at), changes)) for at in range(5)], encoded)

    def emit_columns(self, parts: list[list[Any]], encoded: EncodedRows | None, more: Sequence[pl.Series] = ()) -> None:
        """Emit changes that are given as one list for each part of a `Change`. `more` has extra columns for them."""
        keys, times, olds, news, headers = parts
        rows: Sequence[Any] = list(chain.from_iterable(zip(olds, news, strict=True)))
        if encoded is not None:
            rows = plain_values(rows)
            if self._context.plan.step.value.type not in (str, bytes) and b"null" in rows:
                rows = [None if row == b"null" else row for row in rows]  # A value of None is not a row.
            for at, (old, new) in enumerate(zip(olds, news, strict=True)) if self.metadata.parts else ():
                self.metadata.add(None if rows[2 * at] is None else old, None if rows[2 * at + 1] is None else new)
        is_present = bytes(map(is_not, rows, repeat(None)))
        if not (rows := list(compress(rows, is_present))):
            return
        mask = np.frombuffer(is_present, np.bool_)
        indexes = np.flatnonzero(mask)  # An old row has an even index, and its new row has the next index.
        kinds = np.where(indexes & 1, _INSERT, np.where(mask[indexes | 1], _UPDATE_BEFORE, self._removal))
        columns = [pl.Series(KEY, keys, pl.Binary), pl.Series(TIME, times, pl.Int64), *more]
        if headers.count(None) < len(headers):
            columns.append(pl.Series(HEADERS, headers, pl.Binary))
        frame = frame_of([*take_columns(columns, indexes >> 1), pl.Series(CHANGE, kinds.astype(np.int8))])
        self._context.emit(
            self.metadata.added_to(frame), rows if encoded is None else encoded.lazy(pl.Series(rows, dtype=pl.Binary))
        )
