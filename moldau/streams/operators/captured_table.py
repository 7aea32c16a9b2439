"""The operator that builds a table from change data capture events. `CapturedRows` decides how they apply."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import compress, groupby
from operator import ne
from typing import Any

import polars as pl

from moldau.streams.columnar.batch import HEADERS
from moldau.streams.columnar.encoded_rows import EncodedRows
from moldau.streams.columnar.serde import Broken, ValueSerde
from moldau.streams.dsl.captured_tables import CapturedRowsNode
from moldau.streams.engine.stream_time import TimeProgress
from moldau.streams.operators.changes import RowChanges
from moldau.streams.operators.cutoff_alignment import CutoffAlignment
from moldau.streams.operators.operator import GROUP_KEY, VALUE, InputProgress, OperatorContext, Sender
from moldau.streams.operators.table_queries import StoredTable
from moldau.streams.operators.versions.topic_versions import SNAPSHOT
from moldau.streams.state.captured_rows import CapturedRows, IncompleteRow
from moldau.streams.state.formats.captured_format import ROW_PREFIX, RowChange, decode_message, decode_row
from moldau.streams.state.formats.metadata_format import metadata_prefixes, plain_value

_BATCH_ROWS = 1 << 13  # Changes are emitted in large batches, because each batch has a fixed cost in later steps.


class CapturedTable(StoredTable):
    """Applies database change events to a stored table, and emits the resulting row changes."""

    def __init__(self, node: CapturedRowsNode, context: OperatorContext) -> None:
        """Set up the operator that applies database change events to a stored table."""
        super().__init__(context, ROW_PREFIX)
        self._values = EncodedRows(node.name, node.row, is_external=True)
        self._wait_ms = node.snapshot_wait_ms
        self._serde = ValueSerde(node.row, is_external=True)
        self._rows = CapturedRows(context.store, self._note_version, lambda row: self._serde.decode([row]))
        self._alignment = CutoffAlignment(context, self._rows)
        self._results = RowChanges(context)
        self._frames: list[pl.DataFrame] = []
        # For each changed row, these lists have its key, time, old row, new row, headers and `_is_initial`.
        self._versions: list[list[Any]] = [[] for _ in range(6)]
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
        self._emit()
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
        self._emit()
        return frame.height

    def _apply(self, frame: pl.DataFrame) -> None:
        """Apply a frame of change events to the rows, report the invalid events, and buffer the changes."""
        cells = frame[HEADERS].to_list() if HEADERS in frame.columns else [None] * frame.height
        parts = self._results.metadata.parts
        prefixes = metadata_prefixes(frame, parts) if parts else [b""] * frame.height
        keys, messages = frame[GROUP_KEY].to_list(), list(map(decode_message, frame[VALUE].to_list()))
        stop = 0
        for is_ordinary, flags in groupby(self._rows.are_ordinary(messages)):
            run = slice(stop, stop := stop + len(list(flags)))
            if is_ordinary:
                self._replace(keys[run], messages[run], prefixes[run], cells[run])
                continue
            for index, message in enumerate(messages[run], run.start):
                self._headers, self._is_initial = cells[index], getattr(message, "is_initial", False)
                try:
                    self._rows.apply(keys[index], message, prefixes[index])
                except (Broken, IncompleteRow) as error:
                    self._context.fail(0, frame.row(index, named=True) | {VALUE: message.row}, error)
        self._headers = None
        if len(self._versions[0]) >= _BATCH_ROWS:
            self._emit()

    def _replace(self, keys: list[bytes], changes: list[RowChange], prefixes: list[bytes], cells: list[Any]) -> None:
        """Apply ordinary changes at once, and buffer the rows' versions. `cells` has the events' packed headers."""
        rows = [change.row and prefix + change.row for prefix, change in zip(prefixes, changes, strict=True)]
        old = self._rows.replace(keys, changes, rows)
        times, is_initial = [change.origin.timestamp for change in changes], [change.is_initial for change in changes]
        is_changed = list(map(ne, old, rows))
        for buffered, column in zip(self._versions, (keys, times, old, rows, cells, is_initial), strict=True):
            buffered.extend(compress(column, is_changed))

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
        """Buffer the change of a row from `old` to `new`."""
        version = key, time, old, new, self._headers, self._is_initial and new is not None
        for buffered, value in zip(self._versions, version, strict=True):
            buffered.append(value)

    def _emit(self) -> None:
        (*columns, is_initial), self._versions = self._versions, [[] for _ in self._versions]
        if columns[0]:
            marks = [pl.Series(SNAPSHOT, is_initial, pl.Boolean)] if any(is_initial) else []
            self._results.emit_columns(columns, self._values, marks)

    def _decoded(self, stored: Sequence[bytes]) -> list[Any]:
        return self._values.decode([plain_value(decode_row(entry).row) for entry in stored])
