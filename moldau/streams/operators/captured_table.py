"""The operator that builds a table from change data capture events. `CapturedRows` decides how they apply."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import pairwise
from typing import Any

import polars as pl

from moldau.streams.columnar.batch import HEADERS, KEY, TIME, concat_rows
from moldau.streams.columnar.binary import binary, column_of, nulls, spans_of
from moldau.streams.columnar.encoded_rows import EncodedRows
from moldau.streams.columnar.frames import drop_columns, frame_of
from moldau.streams.columnar.records import ValueSpans
from moldau.streams.columnar.serde import Broken, ValueSerde
from moldau.streams.dsl.captured_tables import CapturedRowsNode
from moldau.streams.engine.stream_time import TimeProgress
from moldau.streams.operators.changes import NEW, OLD, RowChanges, change_columns
from moldau.streams.operators.cutoff_alignment import CutoffAlignment
from moldau.streams.operators.operator import GROUP_KEY, VALUE, InputProgress, OperatorContext, Sender
from moldau.streams.operators.table_queries import StoredTable
from moldau.streams.operators.versions.topic_versions import SNAPSHOT
from moldau.streams.state.captured_rows import CapturedRows, IncompleteRow
from moldau.streams.state.formats.captured_format import (
    ROW_PREFIX,
    decode_columns,
    decode_message,
    decode_row,
    msgpack_indexes,
)
from moldau.streams.state.formats.metadata_format import metadata_prefixes, plain_value

RUN_MIN = 64  # Shorter runs of ordinary events are faster one by one.
_BATCH_ROWS = 1 << 13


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
        self._changes: list[pl.DataFrame] = []
        self._versions: list[tuple[Any, ...]] = []  # the latest single changes, each followed by its `_is_initial`
        self._headers: bytes | None = None  # the headers of the event that is being applied
        self._is_initial = False  # whether that event belongs to the initial snapshot
        self._waiting_since_ms: int | None = None

    def add(self, sender: Sender, frame: pl.DataFrame) -> None:
        if not self._alignment.holds(sender.partition, frame):
            self._frames.append(frame)

    def advance(self, progress: InputProgress, now_ms: int) -> TimeProgress:
        """Apply the buffered change events, continue any deferred work, and emit the row changes."""
        frames, self._frames = self._frames, []
        for frame in concat_rows(frames).iter_slices(_BATCH_ROWS) if frames else ():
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
        """Apply a frame of change events, and emit the changes. Long runs of ordinary events are applied by column."""
        done, values = 0, spans_of(frame[VALUE])
        for before, stop in pairwise([-1, *msgpack_indexes(values).tolist(), frame.height]):
            if stop - before > RUN_MIN:
                run = slice(before + 1, stop)
                self._apply_singly(frame[done : run.start])
                done = stop if self._replace(frame[run], values.taken(run)) else run.start
        self._apply_singly(frame[done:])
        self._emit()

    def _apply_singly(self, frame: pl.DataFrame) -> None:
        """Apply change events one by one, report the invalid ones, and buffer the changes."""
        cells = frame[HEADERS].to_list() if HEADERS in frame.columns else [None] * frame.height
        parts = self._results.metadata_parts
        prefixes = metadata_prefixes(frame, parts) if parts else [b""] * frame.height
        for index, (key, value) in enumerate(zip(frame[GROUP_KEY].to_list(), frame[VALUE].to_list(), strict=True)):
            message, self._headers = decode_message(value), cells[index]
            self._is_initial = getattr(message, "is_initial", False)
            try:
                self._rows.apply(key, message, prefixes[index])
            except (Broken, IncompleteRow) as error:
                self._context.fail(0, frame.row(index, named=True) | {VALUE: message.row}, error)
        self._headers = None

    def _replace(self, frame: pl.DataFrame, values: ValueSpans) -> bool:
        """Apply ordinary events by column and buffer the changes, if that is possible. Return whether it was."""
        keys, (heads, rows) = frame[GROUP_KEY], decode_columns(values)
        if parts := self._results.metadata_parts:
            rows = spans_of(binary(metadata_prefixes(frame, parts)) + column_of(rows))
        if (olds := self._rows.replace(keys, heads, rows)) is None:
            return False
        times, marks = pl.Series(TIME, heads["timestamp"].copy()), pl.Series(SNAPSHOT, heads["is_initial"].copy())
        headers = frame[HEADERS] if HEADERS in frame.columns else nulls(frame.height).alias(HEADERS)
        self._buffered().append(
            frame_of([keys.alias(KEY), times, olds.alias(OLD), column_of(rows).alias(NEW), headers, marks])
        )
        return True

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
        self._versions.append((key, time, old, new, self._headers, self._is_initial and new is not None))

    def _buffered(self) -> list[pl.DataFrame]:
        """Move the single changes into the list of buffered frames, and return that list."""
        versions, self._versions = self._versions, []
        if versions:
            self._changes.append(change_columns(versions).hstack([pl.Series(SNAPSHOT, [row[-1] for row in versions])]))
        return self._changes

    def _emit(self) -> None:
        if self._buffered():
            frame, self._changes = pl.concat(self._changes), []
            self._results.emit_stored(frame if frame[SNAPSHOT].any() else drop_columns(frame, SNAPSHOT), self._values)

    def _decoded(self, stored: Sequence[bytes]) -> list[Any]:
        return self._values.decode([plain_value(decode_row(entry).row) for entry in stored])
