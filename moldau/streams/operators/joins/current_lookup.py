"""The operator that joins each record of a stream with a table's current row.

The `RowIndex` "B" holds the table's rows by join key. A record waits until the table has processed everything that its
input topics held when the record was fetched. A backlog is therefore joined with the whole table.
"""

from __future__ import annotations

import numpy as np
import polars as pl

from moldau.streams.columnar.batch import signs, with_keys
from moldau.streams.columnar.binary import Flags, are_null, nulls, taken
from moldau.streams.dsl.join_results import LEFT, RIGHT
from moldau.streams.dsl.table_lookups import CurrentLookupNode
from moldau.streams.execution.error_handling import UNMATCHED
from moldau.streams.execution.operator import GROUP_KEY, VALUE, OperatorContext
from moldau.streams.execution.source_offsets import Offsets
from moldau.streams.operators.joins.changing_rows import summed
from moldau.streams.operators.joins.stored_values import JoinOutput
from moldau.streams.operators.joins.table_lookup import TableLookupOperator
from moldau.streams.state.row_index import Changes, RowIndex
from moldau.streams.state.time_progress import TimeProgress


class CurrentLookup(TableLookupOperator):
    """Joins stream records with the current rows of a table that has at most one row for each join key."""

    def __init__(self, node: CurrentLookupNode, context: OperatorContext) -> None:
        super().__init__(node, context)
        self._current = RowIndex(context.store, b"B")
        self._output = JoinOutput(context, node.combine, (context.plan.inputs[LEFT].step.value, self._table.step.value))

    def _update(self, frame: pl.DataFrame) -> None:
        """Apply the inserts and retractions of table rows."""
        frame = frame.drop_nulls(GROUP_KEY)
        keys = frame[GROUP_KEY]
        rows = self._output.sides[RIGHT].canonical(frame[VALUE])
        at, counts = summed(signs(frame), keys, rows)
        self._current.apply(Changes(taken(keys, at), taken(rows, at), counts))

    def _has_passed(self, table: TimeProgress, offsets: Offsets, frame: pl.DataFrame) -> Flags:  # noqa: ARG002
        """Return a mask of the waiting records for which the table has been read far enough."""
        return np.arange(frame.height) < self._count_reached(offsets, self._table.tracked_topics)

    def _join(self, frame: pl.DataFrame) -> None:
        """Look up the row of each record, and emit the results. An inner join drops unmatched records."""
        (keyed,) = (~are_null(frame[GROUP_KEY])).nonzero()
        rows = nulls(0)
        places = np.full(frame.height, -1)
        for at, matches, _ in self._current.rows(taken(frame[GROUP_KEY], keyed)):
            places[keyed[at]] = len(rows) + np.arange(len(at))
            rows = pl.concat([rows, matches])
        if self._context.plan.step.is_updating:  # Only the base class prepares results for a later retraction.
            self._emit(frame, taken(rows, places).to_list())
            return
        if not self._node.keeps_unmatched and places.min() < 0:
            self._context.drop(UNMATCHED, frame.filter(places < 0))
            frame = frame.filter(places >= 0)
            places = places[places >= 0]
        self._output.emit(with_keys(frame, frame[GROUP_KEY]), frame[VALUE], taken(rows, places))
