"""Sessionizes a batch before it is repartitioned, so that a key's records travel as one row.

A fragment is the row of its first record with the columns LAST, RECORDS and one for each part. Records that need a
decision or may fail stay as they are, and the operator handles both kinds of rows.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import NamedTuple

import numpy as np
import polars as pl

from moldau.streams.aggregation.dynamic.numbered_parts import ID, NumberedParts, Numbers
from moldau.streams.aggregation.partial.partial_aggregates import RECORDS
from moldau.streams.aggregation.partial.window_assignment import Mask, late_records
from moldau.streams.columnar.batch import KEY, STREAM_TIME, TIME, ColumnBatch, evaluated
from moldau.streams.columnar.grouping import Groups, first_rows, groups_of
from moldau.streams.columnar.polars_expressions import to_polars
from moldau.streams.dsl.topology import AggregationNode, TopologyNode
from moldau.streams.dsl.windowing import SessionNode
from moldau.streams.dsl.windows import Session
from moldau.streams.engine.stream_time import FUTURE, Timestamps

LAST = "\0last"

_ROWS_MIN = 512  # fewer are cheaper to send than to combine
_COMMUTATIVE = ("count", "sum", "min", "max", "mean")


class KeyOrder(NamedTuple):
    """`order` sorts rows by key and time. In that order, `numbers` has their keys, as places in `firsts`."""

    firsts: Numbers  # the first row of each key
    order: Numbers
    numbers: Numbers

    def run_numbers(self, is_first: Mask) -> pl.Series:
        """For each unsorted row, the number of its run. In sorted order, runs begin where `is_first` is true."""
        found = np.empty(len(is_first), np.int64)
        found[self.order] = np.cumsum(is_first) - 1
        return pl.Series(ID, found)


def key_order(keys: pl.DataFrame, times: Timestamps) -> KeyOrder:
    if (groups := groups_of(keys.get_columns())) is None:
        rows = first_rows(keys, keys.columns).to_numpy()
        is_first = rows == np.arange(len(rows))
        groups = Groups(np.flatnonzero(is_first), (np.cumsum(is_first) - 1)[rows])
    firsts = groups.firsts
    numbers = groups.numbers.astype(np.uint16 if len(firsts) <= 1 << 16 else np.int64)  # for a radix sort
    order = np.argsort(times, kind="stable")
    order = order[np.argsort(numbers[order], kind="stable")]
    return KeyOrder(firsts, order, numbers[order].astype(np.int64))


class SessionCombiner:
    def __init__(self, what: AggregationNode, window: Session) -> None:
        self._what = what
        self._window = window
        self._parts = NumberedParts(what)
        by = what.group.by
        self._by = [to_polars(expr, what.of.schema).alias(name) for name, expr in by.items()] or [pl.col(KEY)]

    def combine(self, batch: ColumnBatch) -> Sequence[ColumnBatch]:
        if len(batch) >= _ROWS_MIN:
            with suppress(Exception):  # the operator hits the error again and finds the failing record
                return self._combined(batch)
        return [batch]

    def _combined(self, batch: ColumnBatch) -> Sequence[ColumnBatch]:
        frame, rest = batch.with_fields(self._what.columns), []
        keys, now = evaluated(frame, self._by), frame[STREAM_TIME].to_numpy()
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
            frame, keys = (each.filter(pl.Series(~is_dropped)) for each in (frame, keys))
        ordered = key_order(keys, frame[TIME].to_numpy())
        times = frame[TIME].to_numpy()[ordered.order]
        is_first = (np.diff(ordered.numbers, prepend=-1) != 0) | (np.diff(times, prepend=0) >= self._window.gap_ms)
        parts = self._parts.portable(batch.having(frame.with_columns(ordered.run_numbers(is_first))))
        if parts is None:
            return [batch]
        bounds = np.append(np.flatnonzero(is_first), len(times))
        added = [pl.Series(LAST, times[bounds[1:] - 1]), pl.Series(RECORDS, np.diff(bounds)), *parts]
        return [batch.having(frame[ordered.order[bounds[:-1]]].hstack(added)), *rest]


def combiner_of(node: TopologyNode) -> SessionCombiner | None:
    """The combiner for the input of an operator, if it has one."""
    if not isinstance(node, SessionNode):
        return None
    what, window = node.aggregation, node.aggregation.group.window
    assert isinstance(window, Session)
    is_commutative = all(each.kind in _COMMUTATIVE for each in what.aggregates.values())
    needs_records = window.by_clock or what.group.emits_each
    return SessionCombiner(what, window) if is_commutative and not needs_records else None
