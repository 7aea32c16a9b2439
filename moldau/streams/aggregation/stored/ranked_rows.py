"""Filters the input of a windowed `top` or `bottom` before it is repartitioned.

A row is dropped if enough rows with the same group and time outrank it. Only rows that can no longer be retracted are
compared. Otherwise a better row could be retracted later, and the dropped row would be needed after all.
"""

from __future__ import annotations

from contextlib import suppress

import polars as pl

from moldau.streams.columnar.batch import CHANGE, STREAM_TIME, TIME
from moldau.streams.columnar.frames import select_columns, take_rows
from moldau.streams.columnar.grouping import find_groups, first_rows
from moldau.streams.columnar.polars_expressions import to_polars
from moldau.streams.dsl.aggregate_kinds import Algorithm
from moldau.streams.dsl.aggregates import Aggregate
from moldau.streams.dsl.regrouping import StoredAggregationNode
from moldau.streams.dsl.topology import AggregationNode
from moldau.streams.dsl.values.expression_types import type_of
from moldau.streams.dsl.values.expressions import FieldExpr
from moldau.streams.dsl.values.schema import FieldType
from moldau.streams.execution.operator import GROUP_KEY
from moldau.streams.state.time_progress import TimeProgress

ROWS_MIN = 1024  # smaller frames are cheaper to send than to rank
_GROUP = "\0ranked_group"


class RankFilter:
    """Drops rows that cannot be among the top or bottom rows of their group."""

    def __init__(self, what: AggregationNode) -> None:
        self._is_ranked = pl.any_horizontal(_is_ranked(aggregate, what) for aggregate in what.aggregates.values())
        first, *others = what.aggregates.values()
        self._is_top = first.traits.is_descending
        self._lead = first.by[0].name if first.n == 1 and not others and isinstance(first.by[0], FieldExpr) else None

    def candidates(self, frame: pl.DataFrame, sent: TimeProgress | None, progress: TimeProgress) -> pl.DataFrame:
        """Filter a batch for a top-N aggregation: drop the rows that cannot be among the best N of their group.

        This reduces the data to repartition. `sent` is the stream time that was last reported downstream. `progress` is
        the stream time that will be reported after these rows.
        """
        # Do not filter after the input was idle. The rows' windows may have expired meanwhile, and the operator needs
        # all rows to count them as dropped.
        if frame.height < ROWS_MIN or CHANGE in frame.columns or (sent is not None and sent.idle):
            return frame
        is_final = frame[STREAM_TIME] < progress.shown
        with suppress(pl.exceptions.PolarsError):  # Ignore errors here. The operator will report the failing row.
            if not is_final.any():
                return frame
            if is_final.all():
                return self.ranked(frame)
            return pl.concat([self.ranked(frame.filter(is_final)), frame.filter(~is_final)])
        return frame

    def ranked(self, frame: pl.DataFrame) -> pl.DataFrame:
        """Return the best-ranked rows of each group and time."""
        lead = None if self._lead is None else frame.get_column(self._lead, default=None)
        if lead is not None and lead.dtype == pl.Int64 and not lead.null_count():
            groups = find_groups(select_columns(frame, [GROUP_KEY, TIME]))
            return take_rows(frame, groups.rows_with_extreme(lead.to_numpy(), is_max=self._is_top))
        return frame.hstack([first_rows(frame, [GROUP_KEY, TIME]).alias(_GROUP)]).filter(self._is_ranked).drop(_GROUP)


def _is_ranked(aggregate: Aggregate, what: AggregationNode) -> pl.Expr:
    """Return an expression that selects the best `n` rows of each group, including ties.

    Rows with a null rank are kept too, because a group that has only such rows still gets a result.
    """
    lead = to_polars(aggregate.by[0], what.of.schema)
    is_top = aggregate.traits.is_descending
    if aggregate.n == 1:
        is_ranked = lead == (lead.max() if is_top else lead.min()).over(_GROUP)
    else:
        is_ranked = lead.rank("min", descending=is_top).over(_GROUP) <= aggregate.n
    return is_ranked.fill_null(True)


def _can_rank(aggregate: Aggregate, what: AggregationNode) -> bool:
    """Return whether the aggregate is an unfiltered top or bottom of whole rows, ranked by one integer."""
    takes_all = aggregate.of is None and aggregate.where is None and not aggregate.distinct
    is_ranking = aggregate.traits.algorithm is Algorithm.RANKING and aggregate.n is not None and len(aggregate.by) == 1
    return takes_all and is_ranking and type_of(aggregate.by[0], what.of.schema) is FieldType.INT


def rank_filter_of(node: StoredAggregationNode) -> RankFilter | None:
    """Return a `RankFilter` for the node's input, or None if its input cannot be filtered by rank."""
    if not (node.becomes_final and node.takes_retractions):
        return None
    what = node.aggregation
    if what.group.window is None or what.fields is None or what.group.emits_each:
        return None
    return RankFilter(what) if all(_can_rank(aggregate, what) for aggregate in what.aggregates.values()) else None
