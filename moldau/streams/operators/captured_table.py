"""The operator that builds a table from change data capture events. `CapturedRows` decides how they apply."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import polars as pl

from moldau.streams.aggregation.summaries import stored_values
from moldau.streams.columnar.batch import CHANGE, HEADERS, KEY, TIME, ChangeKind
from moldau.streams.columnar.serde import Broken, ValueSerde
from moldau.streams.dsl.captured_tables import CapturedRowsNode
from moldau.streams.engine.stream_time import TimeProgress
from moldau.streams.operators.changes import RowMetadata
from moldau.streams.operators.cutoff_alignment import CutoffAlignment
from moldau.streams.operators.operator import GROUP_KEY, VALUE, InputProgress, OperatorContext, Sender
from moldau.streams.operators.table_queries import StoredTable
from moldau.streams.operators.versions.topic_versions import SNAPSHOT
from moldau.streams.state.captured_rows import CapturedRows, IncompleteRow
from moldau.streams.state.formats.captured_format import ROW_PREFIX, decode_message, decode_row
from moldau.streams.state.formats.metadata_format import metadata_prefixes, plain_value

_RESULT_COLUMNS = {
    KEY: pl.Binary,
    VALUE: pl.Binary,
    TIME: pl.Int64,
    CHANGE: pl.Int8,
    HEADERS: pl.Binary,
    SNAPSHOT: pl.Boolean,
}
_INSERT, _UPDATE_BEFORE, _DELETE = map(int, (ChangeKind.INSERT, ChangeKind.UPDATE_BEFORE, ChangeKind.DELETE))


class CapturedTable(StoredTable):
    """Applies database change events to a stored table, and emits the resulting row changes."""

    def __init__(self, node: CapturedRowsNode, context: OperatorContext) -> None:
        """Set up the operator that applies database change events to a stored table."""
        super().__init__(context, ROW_PREFIX)
        self._name = node.name
        self._wait_ms = node.snapshot_wait_ms
        self._serde = ValueSerde(node.row, is_external=True)
        self._rows = CapturedRows(context.store, self._note_version, lambda row: self._serde.decode([row]))
        self._alignment = CutoffAlignment(context, self._rows)
        self._metadata = RowMetadata(context)
        self._frames: list[pl.DataFrame] = []
        self._results: list[tuple[bytes, bytes, int, int, bytes | None, bool]] = []
        self._headers: bytes | None = None  # the headers of the event that is being applied
        self._is_initial = False  # whether that event belongs to the initial snapshot
        self._waiting_since_ms: int | None = None

    def add(self, sender: Sender, frame: pl.DataFrame) -> None:
        if not self._alignment.holds(sender.partition, frame):
            self._frames.append(frame)

    def advance(self, progress: InputProgress, now_ms: int) -> TimeProgress:
        """Apply the buffered change events, continue any deferred work, and emit the row changes."""
        frames, self._frames = self._frames, []
        for frame in frames:
            self._apply(frame)
        if self._alignment.is_holding:
            self._context.in_pieces(self._release)
            self._alignment.save()
        if self._alignment.is_holding:
            self._context.output_offsets = {}
        else:
            self._complete_snapshots(progress, now_ms)
        if self._rows.is_sweeping:
            self._context.in_pieces(self._sweep)
        return TimeProgress(idle=True)

    def _release(self, most: int) -> int:
        """Process a batch of rows from the backlog, and return their number. `most` limits the batch size.

        A truncate or snapshot can remove rows. The backlog starts with the deletions of these rows. The waiting change
        events come after them.
        """
        if swept := self._sweep(most):
            return swept
        if (frame := self._alignment.take(most)) is None:
            return 0
        self._apply(frame)
        return frame.height

    def _apply(self, frame: pl.DataFrame) -> None:
        """Apply a frame of change events to the rows, report the invalid events, and emit the changes."""
        cells = frame[HEADERS].to_list() if HEADERS in frame.columns else [None] * frame.height
        parts = self._metadata.parts
        prefixes = metadata_prefixes(frame, parts) if parts else [b""] * frame.height
        for index, (key, value) in enumerate(frame.select(GROUP_KEY, VALUE).iter_rows()):
            message, self._headers = decode_message(value), cells[index]
            self._is_initial = getattr(message, "is_initial", False)
            try:
                self._rows.apply(key, message, prefixes[index])
            except (Broken, IncompleteRow) as error:
                self._context.fail(0, frame.row(index, named=True) | {VALUE: message.row}, error)
        self._headers = None
        self._emit()

    def _complete_snapshots(self, progress: InputProgress, now_ms: int) -> None:
        """Stop waiting for snapshot rows that will not arrive.

        Stop waiting for a partition as soon as its input has ended. For a partition that is only idle, stop after a
        timeout.
        """
        if not self._rows.lacks_rows or not progress.is_complete:
            self._waiting_since_ms = None
            return
        if self._waiting_since_ms is None:
            self._waiting_since_ms = now_ms
        is_due = now_ms - self._waiting_since_ms >= self._wait_ms
        senders = [sender for sender, read in progress.senders.items() if not (read.ended or (read.idle and is_due))]
        self._rows.stop_waiting([sender.partition for sender in senders])

    def _sweep(self, most: int) -> int:
        """Delete a batch of rows that a truncate or snapshot has removed. Return the number of rows handled."""
        count = self._rows.sweep(most)
        self._emit()
        return count

    def _note_version(self, key: bytes, time: int, old: bytes | None, new: bytes | None) -> None:
        """Buffer the output records for a row that changed from `old` to `new`."""
        if self._metadata.parts:
            self._metadata.add(old, new)
        if old is not None:
            self._results.append((key, old, time, _DELETE if new is None else _UPDATE_BEFORE, self._headers, False))
        if new is not None:
            self._results.append((key, new, time, _INSERT, self._headers, self._is_initial))

    def _emit(self) -> None:
        results, self._results = self._results, []
        if results:
            columns = dict(zip(_RESULT_COLUMNS, zip(*results, strict=True), strict=True))
            frame = pl.DataFrame(columns, _RESULT_COLUMNS)
            unused = [name for name in (HEADERS, SNAPSHOT) if not any(columns[name])]
            self._context.emit(self._metadata.added_to(frame.drop(unused)), self._decode(columns[VALUE]))

    def _decode(self, rows: Sequence[bytes]) -> list[Any]:
        with stored_values(self._name):
            return self._serde.decode(list(map(plain_value, rows)))

    def _row(self, stored: bytes) -> Any:
        return self._decode([decode_row(stored).row])[0]
