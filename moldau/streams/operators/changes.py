"""Emits the changes of a table's rows: an update as UPDATE_BEFORE and INSERT, a removal as DELETE."""

from __future__ import annotations

from typing import Any

import polars as pl

from moldau.streams.columnar.batch import CHANGE, HEADERS, KEY, TIME, ChangeKind
from moldau.streams.operators.operator import OperatorContext

_SCHEMA = {KEY: pl.Binary, TIME: pl.Int64, CHANGE: pl.Int8, HEADERS: pl.Binary}
_INSERT, _UPDATE_BEFORE = int(ChangeKind.INSERT), int(ChangeKind.UPDATE_BEFORE)
_BATCH_ROWS = 1 << 16


class RowChanges:
    """`removal`: RETRACT where a key does not identify a row, as with windows."""

    def __init__(self, context: OperatorContext, removal: ChangeKind = ChangeKind.DELETE) -> None:
        self._removal = int(removal)
        self._context = context
        self._records: list[tuple[bytes, int, int, bytes | None]] = []
        self._values: list[Any] = []

    def add(self, key: bytes, time: int, old: Any, new: Any, headers: bytes | None = None) -> None:
        """None stands for no row."""
        if old is not None:
            self._records.append((key, time, self._removal if new is None else _UPDATE_BEFORE, headers))
            self._values.append(old)
        if new is not None:
            self._records.append((key, time, _INSERT, headers))
            self._values.append(new)
        if len(self._values) >= _BATCH_ROWS:
            self.flush()

    def flush(self) -> None:
        records, values, self._records, self._values = self._records, self._values, [], []
        if records:
            frame = pl.DataFrame(dict(zip(_SCHEMA, zip(*records, strict=True), strict=True)), _SCHEMA)
            self._context.emit(frame.drop(HEADERS) if frame[HEADERS].null_count() == frame.height else frame, values)
