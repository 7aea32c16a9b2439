"""Defines the records that carry row versions between operators, and the base class of those operators.

A record inserts or deletes a row's value for the time span `[TIME, UNTIL)`. An update at time t deletes the old value
from t on, and inserts the new one. The span of an out-of-order version ends at the next version. Stateless steps treat
these records like any other changes, and the result does not depend on the order of the senders.

The first byte of a value in a `Span` is called its rank, and is normally ACTUAL. It is BACKDATED if the row is treated
as valid before its own timestamp.

Besides the keys of `RowQueue` and `RowTimelines`, a store has this key:

    "H"    a `Horizon`, in msgpack
"""

from __future__ import annotations

import logging
from abc import abstractmethod
from collections.abc import Callable, Iterator, Sequence
from typing import Any

import msgspec
import polars as pl

from moldau.core.base.decoding import prepared
from moldau.streams.columnar.batch import CHANGE, KEY, TIME, ChangeKind
from moldau.streams.columnar.frames import cells
from moldau.streams.dsl.row_metadata import stored_metadata
from moldau.streams.dsl.row_versions import MICROS_PER_MS, Backdating, VersionsNode
from moldau.streams.execution.input_rows import Sender
from moldau.streams.execution.operator import VALUE, InputProgress, OperatorContext, PartitionOperator, optional_values
from moldau.streams.state.formats.metadata_format import metadata_columns, plain_value, with_metadata
from moldau.streams.state.row_queue import RowQueue
from moldau.streams.state.row_timelines import BEGINNING, FOREVER, RowTimelines, Span
from moldau.streams.state.time_progress import UNKNOWN, TimeProgress, combined_progress

logger = logging.getLogger("moldau.streams")

UNTIL = "\0until"
OWNER = "\0owner"
RANK = "\0rank"
INPUT = "\0input"
BACKDATED = b"\0"
ACTUAL = b"\1"
# Limits the pruning in one commit. A commit may delete as many versions as it adds, plus this number.
PRUNED_AT_ONCE = 20_000

_SCHEMA = {KEY: pl.Binary, TIME: pl.Int64, UNTIL: pl.Int64, CHANGE: pl.Int8, OWNER: pl.Binary, RANK: pl.Binary}
_INSERT = int(ChangeKind.INSERT)
_DELETE = int(ChangeKind.DELETE)
_BATCH_ROWS = 1 << 16
_HORIZON = b"H"


def spans_of(frame: pl.DataFrame) -> Iterator[Span]:
    """Yield the time span and value of each record.

    A record without UNTIL lasts forever. The versions of an aggregated stream need no UNTIL, because they come in
    order.
    """
    records = zip(cells(frame, CHANGE, _INSERT), cells(frame, RANK, ACTUAL), frame[VALUE].to_list(), strict=True)
    values = (rank + value if change > 0 else None for change, rank, value in records)
    return map(Span, frame[TIME].to_list(), cells(frame, UNTIL, FOREVER), values, cells(frame, OWNER, b""))


def decoded(context: OperatorContext, input: int, values: Sequence[bytes | None]) -> list[Any]:
    """Decode stored row versions into rows, ignoring the flag in the first byte and the metadata."""
    return optional_values(context, input, [value and plain_value(value[1:]) for value in values])


class HistoryWarning:
    """Warns once if the row limit `history_rows` removes versions that are still within the `history` period."""

    def __init__(self, name: str, history_rows: int) -> None:
        self._details = (name, history_rows)
        self._is_due = history_rows > 0

    def check(self, pruned_until: int, needed_from: int) -> None:
        if self._is_due and pruned_until > needed_from:
            self._is_due = False
            logger.warning(
                "%s has more than history_rows=%d earlier versions: old records may be joined with later rows",
                *self._details,
            )


class SpanWriter:
    """Buffers changes of row versions, and emits them in batches.

    `decode` converts values into rows, and returns None for a value to skip. The first item or byte of each value is
    its rank. It is 0 (BACKDATED) if the row is treated as valid before its own timestamp, and otherwise 1 (ACTUAL).
    """

    def __init__(self, context: OperatorContext, decode: Callable[[list[Any]], list[Any]]) -> None:
        self.earliest = BEGINNING  # Parts of spans before this time are not emitted.
        self._context = context
        self._decode = decode
        self.metadata_parts = stored_metadata(context.plan.step)
        self._records: list[tuple[bytes, int, int, int, bytes, bytes]] = []
        self._values: list[Any] = []

    def add(self, key: bytes, start: int, end: int, old: Any, new: Any, owner: bytes = b"") -> None:
        """Buffer the replacement of `old` by `new` during `[start, end)`. None means that there is no row."""
        start = max(start, self.earliest)
        for change, value in ((_DELETE, old), (_INSERT, new)):
            if value is not None and start < end:
                self._records.append((key, start, end, change, owner, ACTUAL if value[0] else BACKDATED))
                self._values.append(value)
        if len(self._values) >= _BATCH_ROWS:
            self.flush()

    def flush(self) -> None:
        """Emit the buffered changes of row versions as one batch. Skip values that decode to None."""
        records = self._records
        values = self._values
        self._records = []
        self._values = []
        if records:
            rows = self._decode(values)
            frame = pl.DataFrame(dict(zip(_SCHEMA, zip(*records, strict=True), strict=True)), _SCHEMA)
            if self.metadata_parts:
                frame = frame.with_columns(metadata_columns([value[1:] for value in values]))
            has_row = pl.Series([row is not None for row in rows])
            self._context.emit(frame.filter(has_row), [row for row in rows if row is not None])


class Horizon(msgspec.Struct, array_like=True):
    """The event time before which replaced versions may be deleted.

    Versions are kept for the period `history`, measured on the wall clock. At the clock time `noted_ms`, the input's
    event time is saved as `next_time`. One period later, `next_time` becomes `time`.

    Measuring the period in event time would not be safe. A replay may read one input to its end before it starts
    another input, which still needs the old versions.
    """

    time: int = UNKNOWN
    next_time: int = UNKNOWN
    noted_ms: int = UNKNOWN


class VersionsOperator(PartitionOperator):
    """The base class of operators on row versions. It queues input, processes it in batches, and prunes history."""

    def __init__(self, node: VersionsNode, context: OperatorContext) -> None:
        self._options = node
        self._context = context
        self._rows = RowTimelines(context.store)
        self._results = SpanWriter(context, self._decode)
        self._queue = RowQueue(context.store, b"")
        stored = context.store.get(_HORIZON)
        self._horizon = msgspec.msgpack.decode(stored, type=prepared(Horizon)) if stored else Horizon()
        # Used to compute the next `Horizon`. It is the highest input timestamp since the horizon last moved.
        self._latest_time = UNKNOWN
        self._warning = HistoryWarning(node.name, node.history_rows)

    @abstractmethod
    def _take(self, frame: pl.DataFrame) -> None:
        """Apply input records, which have the column INPUT."""

    def _decode(self, values: list[Any]) -> list[Any]:
        return decoded(self._context, 0, values)

    def _finish(self, time: TimeProgress) -> TimeProgress:
        """Finish processing the records that were passed to `_take`, and return the output's time progress."""
        return time

    def add(self, sender: Sender, frame: pl.DataFrame) -> None:
        self._queue.append(frame.with_columns(pl.lit(sender.input, pl.Int8).alias(INPUT)))

    def advance(self, progress: InputProgress, now_ms: int) -> TimeProgress:
        """Apply the queued changes to the history of a table's rows.

        Also prune old row versions. Return the time progress of the output.
        """
        history = self._rows.history
        known = self._rows.history.prunable
        if self._options.backdating is Backdating.NONE and not self._options.is_exact:
            # Emit no changes for times whose row versions have been pruned. The operator no longer knows which rows it
            # emitted for those times. A downstream aggregation must never get the deletion of a row that it has not
            # received.
            self._results.earliest = max(BEGINNING, history.pruned_until)
        self._context.in_pieces(self._take_piece)
        self._queue.save()
        timed = [progress.inputs[input] for input in self._options.timed_inputs]
        time = self._finish(self._queue.limited(combined_progress(timed or [TimeProgress(idle=True, ended=True)])))
        self._move_horizon(now_ms, now_ms if time.idle else min(now_ms, time.closing))
        horizon = max(self._horizon.time * MICROS_PER_MS, UNKNOWN) if self._options.is_exact else self._horizon.time
        history.prune(horizon, self._options.history_rows, max(history.prunable - known, 0) + PRUNED_AT_ONCE)
        self._warning.check(history.pruned_until, horizon)
        return time

    def _take_piece(self, most: int) -> int:
        """Process a batch of queued rows, emit the results, and return the number of rows.

        `most` limits the batch size.
        """
        if not len(self._queue):
            return 0
        frame = self._queue.take(most)
        self._take(with_metadata(frame, VALUE, self._results.metadata_parts))
        self._results.flush()
        self._latest_time = max(self._latest_time, int(frame[TIME].to_numpy().max()))
        return frame.height

    def _move_horizon(self, now_ms: int, limit: int) -> None:
        """Advance the time before which versions are pruned. This happens at most once per `history` period."""
        horizon = self._horizon
        if self._latest_time != UNKNOWN and now_ms >= horizon.noted_ms + self._options.history_ms:
            self._horizon = Horizon(max(horizon.time, horizon.next_time), min(self._latest_time, limit), now_ms)
            self._latest_time = UNKNOWN
            self._context.store.put(_HORIZON, msgspec.msgpack.encode(self._horizon))
