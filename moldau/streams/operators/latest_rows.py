"""The operator of a keyed table, which stores the latest value of each key in `metadata_format`.

If a key changes several times in one commit, only the last change is applied. Nothing is emitted for a row that stays
the same.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import polars as pl

from moldau.streams.columnar.batch import HEADERS, KEY, TIME, concat_rows
from moldau.streams.columnar.binary import are_null, are_true, column_of, last_indexes, spans_of, taken
from moldau.streams.columnar.encoded_rows import EncodedRows
from moldau.streams.columnar.frames import cells, frame_of, take_columns
from moldau.streams.dsl.tables import LatestRowsNode
from moldau.streams.execution.changes import NEW, OLD, RowChanges
from moldau.streams.execution.input_rows import Sender
from moldau.streams.execution.operator import GROUP_KEY, VALUE, InputProgress, OperatorContext
from moldau.streams.execution.step_kind import Combination, Traits, ValueForm, table_traits
from moldau.streams.execution.table_queries import StoredTable
from moldau.streams.state.formats.metadata_format import plain_value, with_metadata
from moldau.streams.state.packed_map import COLUMN_MIN
from moldau.streams.state.time_progress import TimeProgress


class LatestRows(StoredTable):
    """Keeps the latest value of each key. A change has the timestamp and headers of the record that caused it."""

    @staticmethod
    def traits(_node: LatestRowsNode) -> Traits:
        return table_traits(
            Combination(bytes), has_event_time=False, ignores_time=True, is_packed=True, value_form=ValueForm.STORED
        )

    def __init__(self, node: LatestRowsNode, context: OperatorContext) -> None:
        """Set up the operator that keeps the latest value of each key."""
        super().__init__(context)
        self._rows = EncodedRows(node.name, node.row)
        self._store = context.store
        self._results = RowChanges(context)
        self._new: list[pl.DataFrame] = []

    def add(self, _sender: Sender, frame: pl.DataFrame) -> None:
        self._new.append(with_metadata(frame, VALUE, self._results.metadata_parts))

    def advance(self, _progress: InputProgress, _now_ms: int) -> TimeProgress:
        """Store the latest buffered value of each key, and emit the rows that changed."""
        new = self._new
        self._new = []
        if new:
            frame = concat_rows(new)
            apply = self._apply_singly if frame.height < COLUMN_MIN else self._apply
            apply(frame)
        return TimeProgress(idle=True)

    def _apply(self, frame: pl.DataFrame) -> None:
        columns = (frame[name] for name in (GROUP_KEY, VALUE, TIME, HEADERS) if name in frame)
        keys, values, *rest = take_columns(columns, last_indexes(frame[GROUP_KEY]))
        olds = column_of(self._store.get_column(keys))
        (at,) = (~are_true(olds == values) & ~(are_null(olds) & are_null(values))).nonzero()
        self._store.put_column(taken(keys, at), spans_of(taken(values, at)))
        self._results.emit_stored(frame_of([keys.alias(KEY), olds.alias(OLD), values.alias(NEW), *rest]), self._rows)

    def _apply_singly(self, frame: pl.DataFrame) -> None:
        """Do the same as `_apply`, but faster for few rows."""
        records = zip(frame[TIME].to_list(), frame[VALUE].to_list(), cells(frame, HEADERS, None), strict=True)
        latest = dict(zip(frame[GROUP_KEY].to_list(), records, strict=True))
        rows = zip(latest.items(), self._store.get_many(latest), strict=True)
        changes = [(key, time, old, value, headers) for (key, (time, value, headers)), old in rows]
        self._store.put_many(latest, [value for _, value, _ in latest.values()])
        self._results.emit_encoded(changes, self._rows)

    def _decoded(self, stored: Sequence[bytes]) -> list[Any]:
        return self._rows.decode(list(map(plain_value, stored)))
