"""The operator of a filter that compares rows with the wall clock.

With a condition such as `time > now()`, a row is emitted at once and retracted later. With `time <= now()`, a row waits
and is emitted later. In both cases, the row is stored until that later moment, when it is *due*.

The rows are stored in a `RowIndex` with the prefix "A". Its key is a row's time in eight bytes that sort in time order.
Input that is not processed yet waits in a `RowQueue`.

Stored rows are checked against a clock time only after the operator has received all input that existed at that time. A
filter that makes rows wait saves the time of its last check under the key "T", in decimal milliseconds. Otherwise, an
emitted row would have to wait again if it were updated after a restart.

Whether a retraction is passed on depends only on whether its row is stored. Therefore, a clock that goes back cannot
make the operator emit or retract a row twice.
"""

from __future__ import annotations

from functools import partial

import numpy as np
import polars as pl

from moldau.streams.columnar.batch import ChangeKind, numbered_batch, signs
from moldau.streams.columnar.binary import are_true, binary, fixed_size, nulls, taken
from moldau.streams.columnar.encoded_rows import EncodedRows
from moldau.streams.columnar.polars_expressions import to_polars
from moldau.streams.columnar.records import Numbers
from moldau.streams.dsl.clock_filters import CLOCK, NOW, ClockFilterNode
from moldau.streams.execution.input_rows import Sender
from moldau.streams.execution.operator import VALUE, InputProgress, OperatorContext, PartitionOperator
from moldau.streams.execution.step_kind import Traits
from moldau.streams.operators.joins.changing_rows import summed
from moldau.streams.operators.joins.stored_values import change_frame
from moldau.streams.state.row_index import Changes, RowIndex
from moldau.streams.state.row_queue import RowQueue
from moldau.streams.state.time_progress import UNKNOWN, TimeProgress

_SIGN_BIT = np.int64(-1 << 63)
_DUE_KEY = b"T"


class ClockFilter(PartitionOperator):
    """Applies a condition on now(). It stores each row until the time comes to emit or retract that row."""

    @staticmethod
    def traits(_node: ClockFilterNode) -> Traits:
        return Traits(is_packed=True, sender_inputs=())

    def __init__(self, node: ClockFilterNode, context: OperatorContext) -> None:
        self._node = node
        self._context = context
        self._bound = to_polars(node.bound, CLOCK.schema)
        self._encoded = EncodedRows(node.name, node.row)
        self._rows = RowIndex(context.store, b"A")
        self._queue = RowQueue(context.store, b"")
        self._start = b""  # No stored key is lower. A scan starts here, to skip the deleted keys.
        self._now_ms = 0
        self._finished_ms = UNKNOWN  # the clock time for which all due rows have been handled
        self._due_ms = int(context.store.get(_DUE_KEY) or UNKNOWN)  # the time that stored rows were last compared with

    def add(self, _sender: Sender, frame: pl.DataFrame) -> None:
        self._queue.append(frame)

    def advance(self, progress: InputProgress, now_ms: int) -> TimeProgress:
        """Handle the new rows, and then the stored rows that are due, as far as the commit has time."""
        context = self._context
        self._now_ms = now_ms
        read_ms = now_ms if context.clock.is_replay else min(progress.read_ms, now_ms)
        if not len(self._queue) and read_ms == self._finished_ms:
            return TimeProgress(idle=True)
        self._finished_ms = UNKNOWN
        # If rows expire, compare new rows with the current time, so that the expired rows of a backlog are never
        # stored. If rows wait to be emitted, use the time of the previous check instead. A row that has become due
        # since then may still have a retraction in the queue.
        stop = self._first_key_not_due(now_ms if self._node.expires else self._due_ms)
        self._start = min(self._start, stop)
        if context.in_pieces(partial(self._apply_queued, stop)) and read_ms != UNKNOWN:
            self._due_ms = read_ms
            if context.in_pieces(partial(self._remove_due, self._first_key_not_due(read_ms))):
                self._finished_ms = read_ms
        self._queue.save()
        return TimeProgress(idle=True)

    def _first_key_not_due(self, time_ms: int) -> bytes:
        """Return the store key that separates the rows that are due at `time_ms` from later rows.

        Rows with lower keys are due to be emitted or retracted. If the time is UNKNOWN, no row is due.
        """
        if time_ms == UNKNOWN:
            return b""
        key: bytes = _sort_keys(_bound_at(self._bound, min(time_ms, self._now_ms)))[0]
        return key + b"\0" if self._node.operator in (">", "<=") else key

    def _remove_due(self, stop: bytes, most: int) -> int:
        """Remove a batch of stored rows with keys below `stop`, and retract or emit them. Return their number.

        `most` limits the batch size.
        """
        if not len(keys := self._rows.first_keys(self._start, stop, most)):
            self._start = stop
            return 0
        self._start = keys[0]
        at, rows, copies = next(self._rows.rows(keys))
        counts = np.diff(copies.cumsum().clip(max=most), prepend=0)
        due = Changes(taken(keys, at), rows, -counts).taken(counts.nonzero()[0])
        self._rows.apply(due)
        self._emit(due.rows, due.counts if self._node.expires else -due.counts)
        return int(counts.sum())

    def _apply_queued(self, stop: bytes, most: int) -> int:
        """Filter a batch of queued rows, and return their number.

        `most` limits the batch size. A row with a key below `stop` is already due, so it is not stored.
        """
        if not len(self._queue):
            return 0
        frame = self._queue.take(most)
        node = self._node
        rows = self._encoded.canonical(frame[VALUE]) if self._context.plan.inputs[0].step.is_updating else frame[VALUE]
        if causes := self._context.clock.causes:
            causes.note(self._context.plan.step, frame, rows)
        times = numbered_batch(frame, node.row, self._encoded.lazy(rows)).with_fields([node.time])[node.time]
        at, counts = summed(signs(frame) * are_true(times.is_not_null()), rows)
        changes = Changes(taken(_sort_keys(times), at), taken(rows, at), counts)
        (indexed,) = ((counts < 0) | are_true(changes.keys >= binary([stop]))).nonzero()
        stored = np.zeros_like(counts)
        stored[indexed] = np.maximum(counts[indexed], -self._rows.apply(changes.taken(indexed)))
        self._emit(changes.rows, stored if node.expires else counts - stored)
        return frame.height

    def _emit(self, rows: pl.Series, counts: Numbers) -> None:
        """Emit copies of rows. A negative count retracts its row, and retractions come first."""
        order = np.argsort(counts > 0, kind="stable")
        if len(at := order.repeat(np.abs(counts[order]))):
            if not self._node.expires:
                self._context.store.put(_DUE_KEY, b"%d" % self._due_ms)
            kinds = np.where(counts[at] > 0, ChangeKind.INSERT, ChangeKind.RETRACT)
            frame = change_frame(nulls(len(at)), kinds, self._now_ms)
            if causes := self._context.clock.causes:
                frame = causes.attach(self._context.plan.step, frame, zip(taken(rows, at)))
            self._context.emit(frame, self._encoded.lazy(taken(rows, at)))


def has_expired(node: ClockFilterNode, event_ms: int, now_ms: int) -> bool:
    """Return whether all records before a given record are too old to pass a filter on now().

    `event_ms` is the event time of the given record.
    """
    if not node.expires or node.time_lead_ms is None:
        return False
    bound = _bound_at(to_polars(node.bound, CLOCK.schema), now_ms)
    return bool(event_ms + node.time_lead_ms < (bound.dt.epoch("ms") if bound.dtype.is_temporal() else bound)[0])


def _bound_at(bound: pl.Expr, time_ms: int) -> pl.Series:
    """Evaluate a filter's bound for one time of the clock."""
    return pl.Series(NOW, [time_ms * 1000]).cast(pl.Datetime("us", "UTC")).to_frame().select(bound).to_series()


def _sort_keys(times: pl.Series) -> pl.Series:
    """Encode each time or number as eight bytes that sort like the values. As in SQL, NaN is the highest float."""
    numbers = times.to_physical().fill_null(0).to_numpy()
    if times.dtype.is_float():
        magnitudes = np.abs(numbers).view(np.int64)
        numbers = np.where(numbers < 0, -magnitudes, magnitudes)
    return fixed_size((numbers.astype(np.int64) ^ _SIGN_BIT).astype(">i8")).to_column()
