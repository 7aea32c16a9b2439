"""Filters the input of a top-N query before it is repartitioned.

A row is dropped if its batch already has N better rows of the same group. N is called the rank limit.

Only the first sort key is compared. Rows with ties, nulls or NaNs in that key are kept, and are ranked after the
repartitioning.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Any

import numpy as np
import numpy.typing as npt
import polars as pl

from moldau.streams.columnar.batch import CHANGE, STREAM_TIME, TIME, ChangeKind, ColumnBatch
from moldau.streams.columnar.frames import set_columns, take_rows
from moldau.streams.columnar.grouping import first_rows
from moldau.streams.columnar.keys import canonical_column
from moldau.streams.dsl.over.step import OverNode
from moldau.streams.dsl.values.expressions import FieldExpr, fields_of
from moldau.streams.execution.error_handling import RECORD_ERRORS
from moldau.streams.state.time_progress import TimeProgress

ROWS_MIN = 32  # For smaller batches, filtering costs more than it saves.


def due_times(node: OverNode, times: pl.Series) -> pl.Series:
    """Return when each row is due: at its timestamp, or at the last millisecond of its window."""
    if node.window is None:
        return times
    size_ms = node.window.size_ms
    return pl.Series(times.to_numpy() // size_ms * size_ms + (size_ms - 1))


class CandidateFilter:
    """Drops the rows of a batch that cannot be among the top N of their group."""

    def __init__(self, node: OverNode, kind: str, limit: int) -> None:
        """Build a filter for a top-N query. It drops rows that cannot be in their group's top N. `limit` is N."""
        self._node = node
        self._limit = limit
        self._groups = [name for expr in node.by for name in fields_of(expr)]
        (self._lead,) = fields_of(node.order[0].of)
        self._fields = list(dict.fromkeys([*self._groups, *node.columns]))
        lead = pl.col("lead")
        is_descending = node.order[0].is_descending
        if limit == 1:
            best = lead.max() if is_descending else lead.min()
            self._leads_all = lead == best
            self._leads_group = lead == best.over("group")
        else:
            rank = lead.rank("dense" if kind == "dense_rank" else "min", descending=is_descending)
            self._leads_all = rank <= limit
            self._leads_group = rank.over("group") <= limit

    def combine(self, batch: ColumnBatch) -> list[ColumnBatch]:
        """Drop the stream records that cannot be among the top N of their group.

        Late records and records from the future are kept, so that later steps can count them as dropped.
        """
        node = self._node
        if len(batch) >= ROWS_MIN:
            with suppress(*RECORD_ERRORS):  # Ignore errors here. A later step will report the failing record.
                frame = batch.with_fields(self._fields)
                if node.window is None:
                    return [batch.having(_detached(self._leading(frame, [], None)))]
                dues = due_times(node, frame[TIME])
                in_time = pl.Series(dues.to_numpy() + node.grace_ms >= frame[STREAM_TIME].to_numpy())
                return [batch.having(_detached(self._leading(frame, [dues], in_time)))]
        return [batch]

    def candidates(self, frame: pl.DataFrame, sent: TimeProgress | None, progress: TimeProgress) -> pl.DataFrame:
        """Drop the window results that cannot be among the top N of their group.

        Only final results can push a row out of the top N, because other results may still change.
        """
        may_expire = sent is not None and sent.idle
        if frame.height < ROWS_MIN or may_expire or not set(frame.columns).issuperset(self._fields):
            return frame
        if CHANGE in frame.columns and (frame[CHANGE] != ChangeKind.INSERT).any():
            return frame
        return self._leading(frame, [due_times(self._node, frame[TIME])], frame[STREAM_TIME] < progress.shown)

    def _leading(self, frame: pl.DataFrame, windows: Sequence[pl.Series], competes: pl.Series | None) -> pl.DataFrame:
        """Return the rows that are among the top N of their group and window.

        Rows for which `competes` is false are always kept, and do not count towards N.
        """
        lead = canonical_column(frame[self._lead])
        lead = lead.fill_nan(None) if lead.dtype.is_float() else lead
        if competes is not None and not competes.all():
            lead = lead.zip_with(competes, lead.clear(len(lead)))
        columns = [column for column in (*windows, *map(frame.get_column, self._groups)) if not _is_constant(column)]
        if self._limit == 1 and lead.dtype == pl.Int64 and not lead.null_count():
            return take_rows(frame, _best_rows(lead, columns, is_descending=self._node.order[0].is_descending))
        if columns:
            leads = pl.DataFrame({"lead": lead, "group": _group_numbers(columns)}).select(self._leads_group)
        else:
            leads = lead.to_frame("lead").select(self._leads_all)
        return frame.filter(leads.to_series().fill_null(True))


def _detached(frame: pl.DataFrame) -> pl.DataFrame:
    """Copy the strings of a small frame, so that it does not keep its whole original batch in memory."""
    if frame.height >= ROWS_MIN:
        return frame
    texts = (column for column in frame.get_columns() if column.dtype in (pl.String, pl.Binary))
    return set_columns(frame, [pl.Series(column.name, column.to_list(), column.dtype) for column in texts])


def _group_numbers(columns: Sequence[pl.Series]) -> npt.NDArray[Any]:
    groups = pl.DataFrame({str(index): column for index, column in enumerate(columns)})
    return first_rows(groups, groups.columns).to_numpy()


def _best_rows(lead: pl.Series, groups: Sequence[pl.Series], *, is_descending: bool) -> npt.NDArray[Any]:
    """Return the indexes of the rows that rank first in their group by the integer column `lead`.

    This uses NumPy, which is faster than a polars query.
    """
    values = lead.to_numpy()
    better = np.maximum if is_descending else np.minimum
    if not groups:
        return np.flatnonzero(values == better.reduce(values))
    firsts = _group_numbers(groups)
    best = values.copy()
    better.at(best, firsts, values)
    return np.flatnonzero(values == best[firsts])


def _is_constant(column: pl.Series) -> bool:
    return column.dtype == pl.Int64 and not column.null_count() and column.min() == column.max()


def candidate_filter_of(node: OverNode, *, of_results: bool) -> CandidateFilter | None:
    """Return a filter for the input of a top-N step, or None if filtering would be unsafe.

    The filter drops rows outside the top N.

    `of_results` says whether the input consists of window results rather than stream records.
    """
    if node.limit is None or not node.order or node.takes_retractions != of_results:
        return None
    # Allow only plain fields. With a computed expression, one of the top N records could still fail in a later step.
    # The next best record should then take its place, but would already have been dropped.
    if not all(isinstance(expr, FieldExpr) for expr in [*node.by, *node.expressions]):
        return None
    if node.calls_functions or (node.window is None and (of_results or node.is_timed)):
        return None
    return CandidateFilter(node, *node.limit)
