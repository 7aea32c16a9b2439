"""The operator that joins each record of a stream with a table's current row.

The `RowIndex` "B" holds the table's rows by join key. A record waits until the table has processed everything that its
input topics held when the record was fetched. A backlog is therefore joined with the whole table.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from itertools import pairwise

import numpy as np
import polars as pl

from moldau.streams.columnar.batch import signs, with_keys
from moldau.streams.columnar.binary import Flags, are_null, nulls, taken
from moldau.streams.columnar.frames import take_columns
from moldau.streams.columnar.owners import Span, runs, with_tasks
from moldau.streams.columnar.records import Numbers
from moldau.streams.dsl.join_results import LEFT, RIGHT
from moldau.streams.dsl.table_lookups import CurrentLookupNode, TableLookupNode
from moldau.streams.execution.error_handling import UNMATCHED
from moldau.streams.execution.operator import GROUP_KEY, VALUE, OperatorContext, StepContext
from moldau.streams.execution.step_kind import Traits
from moldau.streams.operators.joins.changing_rows import summed
from moldau.streams.operators.joins.lookup_partition import LookupPartition
from moldau.streams.operators.joins.stored_values import JoinOutput
from moldau.streams.operators.joins.table_lookup import Lookup
from moldau.streams.state.row_index import Changes, RowIndex
from moldau.streams.state.time_progress import TimeProgress


class CurrentRows(LookupPartition):
    """The current rows of one partition of the table, and the records that wait for them."""

    def __init__(self, node: TableLookupNode, context: OperatorContext) -> None:
        super().__init__(node, context)
        self.index = RowIndex(context.store, b"B")

    def has_passed(self, _table: TimeProgress, times: Numbers) -> Flags:
        """Return a mask of the waiting records for which the table has been read far enough."""
        return np.arange(len(times)) < self._count_reached(self._table.tracked_topics)


class CurrentLookup(Lookup[CurrentRows]):
    """Joins stream records with the current rows of a table that has at most one row for each join key."""

    def __init__(self, node: CurrentLookupNode, context: StepContext) -> None:
        super().__init__(node, context)
        left, right = (context.plan.inputs[side].step.value for side in (LEFT, RIGHT))
        self._output = JoinOutput(context, node.combine, (left, right))

    @staticmethod
    def traits(_node: CurrentLookupNode) -> Traits:
        return Traits(is_packed=True, sender_inputs=(RIGHT,))

    def open(self, context: OperatorContext) -> CurrentRows:
        return CurrentRows(self._node, context)

    def _update(self, states: Mapping[int, CurrentRows], frame: pl.DataFrame, spans: Sequence[Span]) -> None:
        """Apply the inserts and retractions of table rows."""
        keys = frame[GROUP_KEY]
        rows = self._output.sides[RIGHT].canonical(frame[VALUE])
        numbers = np.arange(len(spans)).repeat([stop - start for _, start, stop in spans])
        columns = [keys, rows, pl.Series(numbers)] if len(spans) > 1 else [keys, rows]
        at, counts = summed(signs(frame) * ~are_null(keys), *columns)
        order = numbers[at].argsort(kind="stable")
        keys, rows = take_columns([keys, rows], at[order])
        counts = counts[order]
        for number, start, stop in runs(numbers[at[order]], len(at)):
            changes = Changes(keys.slice(start, stop - start), rows.slice(start, stop - start), counts[start:stop])
            states[spans[number][0]].index.apply(changes)

    def _join(self, states: Mapping[int, CurrentRows], frame: pl.DataFrame, spans: Sequence[Span]) -> None:
        """Look up the row of each record, and emit the results. An inner join drops unmatched records."""
        frame = with_tasks(frame, spans)
        (keyed,) = (~are_null(frame[GROUP_KEY])).nonzero()
        keys = taken(frame[GROUP_KEY], keyed)
        bounds = keyed.searchsorted([0, *(stop for _, _, stop in spans)]).tolist()
        rows = nulls(0).clone()
        places = np.full(frame.height, -1)
        for (partition, _, _), (start, stop) in zip(spans, pairwise(bounds), strict=True):
            for at, matches, _ in states[partition].index.rows(keys.slice(start, stop - start)):
                places[keyed[start + at]] = np.arange(len(rows), len(rows) + len(at))
                rows.append(matches)
        if self._context.plan.step.is_updating:  # Only the base class prepares results for a later retraction.
            self._emit(frame, taken(rows, places).to_list())
            return
        if not self._node.keeps_unmatched and places.min() < 0:
            self._context.drop(UNMATCHED, frame.filter(places < 0))
            frame = frame.filter(places >= 0)
            places = places[places >= 0]
        self._output.emit(with_keys(frame, frame[GROUP_KEY]), frame[VALUE], taken(rows, places))
