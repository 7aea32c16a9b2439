"""Emits the changes of a table's rows: an update as UPDATE_BEFORE and INSERT, a removal as DELETE."""

from __future__ import annotations

import logging
from typing import Any

import polars as pl

from moldau.core.base.log_limiter import LogLimiter
from moldau.streams.columnar.batch import CHANGE, HEADERS, KEY, ROW_TIME, SAME_VALUE, TIME, ChangeKind
from moldau.streams.dsl.row_metadata import stored_metadata
from moldau.streams.operators.operator import OperatorContext
from moldau.streams.state.formats.metadata_format import metadata_columns, plain_value

logger = logging.getLogger("moldau.streams")

_SCHEMA = {KEY: pl.Binary, TIME: pl.Int64, CHANGE: pl.Int8, HEADERS: pl.Binary}
_INSERT, _UPDATE_BEFORE = int(ChangeKind.INSERT), int(ChangeKind.UPDATE_BEFORE)
_BATCH_ROWS = 1 << 16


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
        self._records: list[tuple[bytes, int, int, bytes | None]] = []
        self._values: list[Any] = []

    def add(self, key: bytes, time: int, old: Any, new: Any, headers: bytes | None = None) -> None:
        """Buffer the change of a row. `old` is None for an insert, and `new` is None for a removal."""
        if old is not None:
            self._records.append((key, time, self._removal if new is None else _UPDATE_BEFORE, headers))
            self._values.append(old)
        if new is not None:
            self._records.append((key, time, _INSERT, headers))
            self._values.append(new)
        if len(self._values) >= _BATCH_ROWS:
            self.flush()

    def flush(self) -> None:
        """Emit the buffered changes of a table's rows as one batch."""
        records, values, self._records, self._values = self._records, self._values, [], []
        if records:
            frame = pl.DataFrame(dict(zip(_SCHEMA, zip(*records, strict=True), strict=True)), _SCHEMA)
            frame = self.metadata.added_to(frame)
            self._context.emit(frame.drop(HEADERS) if frame[HEADERS].null_count() == frame.height else frame, values)
