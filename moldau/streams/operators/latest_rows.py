"""The operator of a keyed table, which stores the latest value of each key in `metadata_format`.

If a key changes several times in one commit, only the last change is applied. Nothing is emitted for a row that stays
the same.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import compress
from operator import itemgetter, ne
from typing import Any

import polars as pl

from moldau.streams.columnar.batch import HEADERS, TIME
from moldau.streams.columnar.encoded_rows import EncodedRows
from moldau.streams.dsl.tables import LatestRowsNode
from moldau.streams.engine.stream_time import TimeProgress
from moldau.streams.operators.changes import RowChanges
from moldau.streams.operators.operator import GROUP_KEY, VALUE, InputProgress, OperatorContext, Sender
from moldau.streams.operators.table_queries import StoredTable
from moldau.streams.state.formats.metadata_format import plain_value, with_metadata


class LatestRows(StoredTable):
    """Keeps the latest value of each key. A change has the timestamp and headers of the record that caused it."""

    def __init__(self, node: LatestRowsNode, context: OperatorContext) -> None:
        """Set up the operator that keeps the latest value of each key."""
        super().__init__(context)
        self._rows = EncodedRows(node.name, node.row)
        self._store = context.store
        self._results = RowChanges(context)
        self._new: dict[bytes, tuple[bytes | None, int, bytes | None]] = {}

    def add(self, _sender: Sender, frame: pl.DataFrame) -> None:
        """Buffer the latest value, timestamp and headers of each key until the next commit."""
        frame = with_metadata(frame, VALUE, self._results.metadata.parts)
        headers = frame[HEADERS].to_list() if HEADERS in frame.columns else [None] * frame.height
        records = zip(frame[VALUE].to_list(), frame[TIME].to_list(), headers, strict=True)
        self._new.update(zip(frame[GROUP_KEY].to_list(), records, strict=True))

    def advance(self, _progress: InputProgress, _now_ms: int) -> TimeProgress:
        """Store the latest buffered value of each key, and emit the rows that changed."""
        new, self._new = self._new, {}
        values, times, headers = (list(map(itemgetter(at), new.values())) for at in range(3))
        olds = self._store.get_many(new)
        is_changed = list(map(ne, olds, values))
        self._store.put_many(compress(new, is_changed), list(compress(values, is_changed)))
        self._results.emit_stored(compress(zip(new, times, olds, values, headers, strict=True), is_changed), self._rows)
        return TimeProgress(idle=True)

    def _decoded(self, stored: Sequence[bytes]) -> list[Any]:
        return self._rows.decode(list(map(plain_value, stored)))
