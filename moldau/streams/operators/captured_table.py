"""The operator that builds a table from change data capture events. `CapturedRows` decides how they apply."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import pairwise
from typing import Any

import numpy as np
import polars as pl

from moldau.streams.columnar.batch import HEADERS, KEY, ROW, TIME, concat_rows, row_numbers
from moldau.streams.columnar.binary import (
    are_null,
    binary,
    column_of,
    first_indexes,
    fixed_size,
    nulls,
    spans_of,
    zipped,
)
from moldau.streams.columnar.encoded_rows import EncodedRows
from moldau.streams.columnar.frames import drop_columns, frame_of, select_columns, set_columns, take_rows
from moldau.streams.columnar.serde import Broken, ValueSerde
from moldau.streams.dsl.captured_tables import CapturedRowsNode
from moldau.streams.execution.changes import NEW, OLD, RowChanges, change_columns
from moldau.streams.execution.input_rows import Sender
from moldau.streams.execution.operator import GROUP_KEY, VALUE, InputProgress, OperatorContext
from moldau.streams.execution.step_kind import Combination, Traits, table_traits
from moldau.streams.execution.table_queries import StoredTable
from moldau.streams.operators.cutoff_alignment import CutoffAlignment
from moldau.streams.operators.versions.topic_versions import SNAPSHOT
from moldau.streams.state.captured_rows import CapturedRows, IncompleteRow
from moldau.streams.state.formats.captured_format import (
    REMOVALS_KEY,
    ROW_PREFIX,
    EventOrigin,
    decode_columns,
    decode_message,
    decode_row,
    msgpack_indexes,
)
from moldau.streams.state.formats.metadata_format import metadata_prefixes, plain_value
from moldau.streams.state.time_progress import TimeProgress

RUN_MIN = 64  # Fewer events than this are faster one by one.
_BATCH_ROWS = 1 << 15


class CapturedTable(StoredTable):
    """Applies database change events to a stored table, and emits the resulting row changes."""

    @staticmethod
    def traits(_node: CapturedRowsNode) -> Traits:
        combination = Combination(_row_key, shared_keys=(REMOVALS_KEY,))
        return table_traits(combination, has_event_time=False, is_packed=True)

    def __init__(self, node: CapturedRowsNode, context: OperatorContext) -> None:
        """Set up the operator that applies database change events to a stored table."""
        super().__init__(context, ROW_PREFIX)
        self._values = EncodedRows(node.name, node.row, is_external=True)
        self._topic = node.topic
        self._wait_ms = node.snapshot_wait_ms
        self._serde = ValueSerde(node.row, is_external=True)
        self._rows = CapturedRows(context.store, self._note_version, lambda row: self._serde.decode([row]))
        self._alignment = CutoffAlignment(context, self._rows)
        self._results = RowChanges(context)
        self._frames: list[pl.DataFrame] = []
        self._changes: list[pl.DataFrame] = []
        self._versions: list[tuple[Any, ...]] = []  # single changes, each followed by `_is_initial` and `_number`
        self._headers: bytes | None = None  # the headers of the event that is being applied
        self._is_initial = False  # whether that event belongs to the initial snapshot
        self._number = 0  # that event's position in its frame
        self._waiting_since_ms: int | None = None

    @property
    def is_waiting(self) -> bool:
        """Whether a truncate or the end of a snapshot waits for the events of other partitions."""
        return self._alignment.is_holding or self._rows.lacks_rows

    def add(self, sender: Sender, frame: pl.DataFrame) -> None:
        if not self._alignment.holds(sender.partition, frame):
            self._frames.append(frame)

    def advance(self, progress: InputProgress, now_ms: int) -> TimeProgress:
        """Apply the buffered change events, continue any deferred work, and emit the row changes."""
        frames = self._frames
        self._frames = []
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

        First delete the rows that a truncate or a snapshot has removed. Once none are left, apply the waiting change
        events.
        """
        if swept := self._sweep(most):
            return swept
        if (frame := self._alignment.take(most)) is None:
            return 0
        self._apply(frame)
        return frame.height

    def _apply(self, frame: pl.DataFrame) -> None:
        """Apply a frame of change events, and emit the changes.

        An event without a key concerns all rows. Between such events, only the order within each key matters.
        """
        done = 0
        frame = set_columns(frame, [row_numbers(ROW, frame.height)])
        for before, stop in pairwise([-1, *are_null(frame[GROUP_KEY]).nonzero()[0].tolist(), frame.height]):
            if stop - before > RUN_MIN:
                self._apply_singly(frame[done : before + 1])
                self._apply_singly(self._replace(frame[before + 1 : stop]))
                done = stop
        self._apply_singly(frame[done:])
        self._emit()

    def _apply_singly(self, frame: pl.DataFrame) -> None:
        """Apply change events one by one, report the invalid ones, and buffer the changes."""
        if not frame.height:
            return
        cells = frame[HEADERS].to_list() if HEADERS in frame.columns else [None] * frame.height
        parts = self._results.metadata_parts
        prefixes = metadata_prefixes(frame, parts) if parts else [b""] * frame.height
        for index, (key, value, number) in enumerate(select_columns(frame, (GROUP_KEY, VALUE, ROW)).rows()):
            self._number, message, self._headers = number, decode_message(value), cells[index]
            self._is_initial = getattr(message, "is_initial", False)
            try:
                self._rows.apply(key, message, prefixes[index])
            except (Broken, IncompleteRow) as error:
                if not (isinstance(error, IncompleteRow) and self._is_read_again(message.origin)):
                    self._context.fail(0, frame.row(index, named=True) | {VALUE: message.row}, error)
        self._headers = None

    def _is_read_again(self, origin: EventOrigin) -> bool:
        """Return whether a later snapshot in the topic has the row of an event, whose earlier records were deleted."""
        snapshot = self._context.clock.finished_snapshots.get(self._topic)
        return snapshot is not None and self._rows.awaits(snapshot, origin)

    def _replace(self, events: pl.DataFrame) -> pl.DataFrame:
        """Apply change events in bulk where possible, and return the events that must be applied one by one.

        If one event of a key needs special handling, all events of that key are returned.
        """
        values = spans_of(events[VALUE])
        is_left = np.zeros(events.height, np.bool_)
        if len(special := msgpack_indexes(values)):
            firsts = first_indexes(events[GROUP_KEY])
            is_left = np.isin(firsts, firsts[special])
        frame = take_rows(events, at := (~is_left).nonzero()[0])
        keys = frame[GROUP_KEY]
        values = values.taken(at)
        heads, rows = decode_columns(values)
        if parts := self._results.metadata_parts:
            rows = spans_of(binary(metadata_prefixes(frame, parts)) + column_of(rows))
            values = zipped(fixed_size(heads), rows)
        if not len(at) or (olds := self._rows.replace(keys, values, heads, rows)) is None:
            return events
        times = pl.Series(TIME, heads["timestamp"].copy())
        marks = pl.Series(SNAPSHOT, heads["is_initial"].copy())
        headers = frame[HEADERS] if HEADERS in frame.columns else nulls(frame.height).alias(HEADERS)
        change = keys.alias(KEY), times, olds.alias(OLD), column_of(rows).alias(NEW), headers
        self._changes.append(frame_of([*change, marks, frame[ROW]]))
        return take_rows(events, is_left.nonzero()[0])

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
        self._versions.append((key, time, old, new, self._headers, self._is_initial and new is not None, self._number))

    def _emit(self) -> None:
        """Emit the buffered changes in the order of their events."""
        frames = self._changes
        versions = self._versions
        self._changes = []
        self._versions = []
        if versions:
            *_, marks, numbers = zip(*versions, strict=True)
            added = pl.Series(SNAPSHOT, marks), pl.Series(ROW, numbers, pl.UInt32)
            frames.append(set_columns(change_columns(versions), added))
        if frames:
            frame = take_rows(frame := pl.concat(frames), frame[ROW].to_numpy().argsort(kind="stable"))
            self._results.emit_stored(frame if frame[SNAPSHOT].any() else drop_columns(frame, SNAPSHOT), self._values)

    def _decoded(self, stored: Sequence[bytes]) -> list[Any]:
        return self._values.decode([plain_value(decode_row(entry).row) for entry in stored])


def _row_key(key: bytes) -> bytes | None:
    """Return the key of the row that a store entry holds, or None for an entry about the whole partition."""
    return key[1:] if key.startswith(ROW_PREFIX) else None
