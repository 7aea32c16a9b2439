"""Pre-aggregates session input before it is repartitioned, so that fewer rows are sent.

Time is divided into periods as long as the session gap. A key's records in one period become one "fragment": the row of
the first record, plus the columns LAST, RECORDS and the partial aggregates. Records that may be dropped or may fail are
sent unchanged. The session operator accepts both kinds of rows.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import NamedTuple

import numpy as np
import polars as pl

from moldau.streams.aggregation.partial.partial_aggregates import RECORDS
from moldau.streams.aggregation.partial.window_assignment import Mask, late_records
from moldau.streams.aggregation.session_sliding.numbered_parts import ID, NumberedParts, Numbers
from moldau.streams.columnar.batch import KEY, STREAM_TIME, TIME, ColumnBatch
from moldau.streams.columnar.column_reader import ColumnReader
from moldau.streams.columnar.frames import take_rows
from moldau.streams.columnar.grouping import find_groups, sort_order
from moldau.streams.columnar.owners import Owners
from moldau.streams.dsl.column_layout import ColumnLayout
from moldau.streams.dsl.topology import AggregationNode
from moldau.streams.dsl.windowing import SessionNode
from moldau.streams.dsl.windows import Session
from moldau.streams.execution.stream_time import Timestamps
from moldau.streams.state.time_progress import FUTURE

LAST = "\0last"

_PERIOD = "\0period"
_ROWS_MIN = 512  # smaller batches are cheaper to send than to combine


class KeyOrder(NamedTuple):
    """The order that sorts rows by key and time.

    `order` holds the row indexes. `numbers` holds the key of each sorted row, as an index into `firsts`.
    """

    firsts: Numbers  # the first row of each key
    order: Numbers
    numbers: Numbers

    def run_numbers(self, is_first: Mask) -> pl.Series:
        """Number the groups of consecutive sorted rows, and return each row's number in the original row order.

        `is_first` is in sorted order, and marks the first row of each group.
        """
        runs = np.empty(len(is_first), np.int64)
        runs[self.order] = np.cumsum(is_first) - 1
        return pl.Series(ID, runs)


def key_order(keys: pl.DataFrame, times: Timestamps, owners: Owners) -> KeyOrder:
    """Return the order that sorts rows by partition, key and time, and the key number of each sorted row."""
    firsts, numbers = find_groups(keys)
    if not isinstance(owners, int):
        by_owner = owners[firsts].argsort(kind="stable")
        firsts = firsts[by_owner]
        numbers = by_owner.argsort()[numbers]
    order = sort_order(numbers, times)
    return KeyOrder(firsts, order, numbers[order])


class SessionCombiner:
    """Combines records of the same session into pre-aggregated rows before they are repartitioned."""

    def __init__(self, what: AggregationNode, window: Session, layout: ColumnLayout) -> None:
        self._what = what
        self._window = window
        self._parts = NumberedParts(what, layout)
        self._keys = ColumnReader(what.group.by, what.of.schema)

    def combine(self, batch: ColumnBatch) -> Sequence[ColumnBatch]:
        """Return the batches to send. A batch that is small, or fails to aggregate, is sent unchanged."""
        if len(batch) >= _ROWS_MIN:
            with suppress(Exception):  # Ignore errors here. The session operator will report the failing record.
                return self._combined(batch)
        return [batch]

    def _combined(self, batch: ColumnBatch) -> Sequence[ColumnBatch]:
        """Return a batch of pre-aggregated rows, followed by a batch of any records that will be dropped.

        Return the batch unchanged if all its records will be dropped, or if a sum may overflow.
        """
        frame = batch.with_fields(self._what.columns)
        rest = []
        keys, now = pl.DataFrame(self._keys(frame) or [frame[KEY]]), frame[STREAM_TIME].to_numpy()
        is_dropped = late_records(self._window, self._what.group.grace_ms, frame[TIME].to_numpy(), now) | (
            now == FUTURE
        )
        for column in keys:
            if column.null_count() and not self._what.group.has_nulls:
                is_dropped |= column.is_null().to_numpy()
        if is_dropped.all():
            return [batch]
        if is_dropped.any():
            rest = [batch.having(frame.filter(pl.Series(is_dropped)))]
            frame, keys = (rows.filter(pl.Series(~is_dropped)) for rows in (frame, keys))
        times = frame[TIME].to_numpy()
        # Divide time into periods as long as the session gap. A key's records in one period always belong to the same
        # session.
        periods = pl.Series(_PERIOD, (times - times.min()) // self._window.gap_ms)
        groups = find_groups(keys.hstack([periods]))
        counts = groups.counts()
        if (parts := self._parts.portable(batch.having(frame), groups, counts)) is None:
            return [batch]
        earliest, latest = (groups.extreme_rows(times, is_max=is_max) for is_max in (False, True))
        added = [pl.Series(LAST, times[latest]), pl.Series(RECORDS, counts), *parts]
        return [batch.having(take_rows(frame, earliest).hstack(added)), *rest]


def combiner_of(node: SessionNode, layout: ColumnLayout) -> SessionCombiner | None:
    """Return a combiner if the input of a session aggregation can be pre-aggregated."""
    what = node.aggregation
    window = node.aggregation.group.window
    assert isinstance(window, Session)
    is_commutative = all(aggregate.traits.is_columnar for aggregate in what.aggregates.values())
    needs_records = window.by_clock or what.group.emits_each
    return SessionCombiner(what, window, layout) if is_commutative and not needs_records else None
