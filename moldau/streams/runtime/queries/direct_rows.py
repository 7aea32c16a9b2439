"""Computes the rows of a direct view for queries, from the committed rows of its aggregation."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from functools import partial
from itertools import islice
from typing import Any, cast

import polars as pl

from moldau.streams.aggregation.partial.partial_aggregates import ignore_failure
from moldau.streams.aggregation.partial.table_partition import TablePartition
from moldau.streams.columnar.batch import ColumnBatch
from moldau.streams.columnar.keys import plain_key
from moldau.streams.dsl.direct_views import DirectView
from moldau.streams.dsl.stateless import SelectNode
from moldau.streams.dsl.topology import FilterNode
from moldau.streams.editing.seeded_rows import timeless_rows
from moldau.streams.engine.operator_task import OperatorTask
from moldau.streams.engine.step_runner import result_batch
from moldau.streams.engine.transforms import Evaluator
from moldau.streams.execution.error_handling import RECORD_ERRORS, DroppedRecords
from moldau.streams.execution.table_queries import QueryableOperator
from moldau.streams.operators.processor_context import key_decoder

_PAGE_ROWS = 10_000


class _IgnoredFailures(DroppedRecords):
    """Leaves out the rows for which an expression fails. They were reported when they changed."""

    def __init__(self) -> None:
        """Create an instance without an error policy."""

    def fail(self, place: int, error: Exception) -> None:
        """Report nothing."""


class DirectRows:
    """Reads one partition of a direct view. `groups` is that partition of its aggregation."""

    def __init__(self, view: DirectView, groups: TablePartition | OperatorTask) -> None:
        self._view = view
        self._groups = groups
        self._evaluator = Evaluator()

    def get(self, key: bytes) -> Any:
        """Return the row with a record key, or None."""
        if isinstance(groups := self._groups, TablePartition):
            return dict(self._finished(groups, _found(groups, key))).get(key)
        with groups.store.view.lock:  # Read all entries of the group from the same commit.
            row = cast(QueryableOperator, groups.state).get(key, 0)
        if row is None:
            return None
        return dict(self._selected(timeless_rows([key], [row], self._view.table.value))).get(key)

    def rows(self) -> Iterator[tuple[bytes, Any]]:
        """Yield the record key and the value of each row, in no particular order."""
        if isinstance(groups := self._groups, TablePartition):
            yield from self._finished(groups, groups.queried.slices(0))
            return
        pairs = cast(QueryableOperator, groups.state).rows(0)
        while page := list(islice(pairs, _PAGE_ROWS)):
            keys, values = zip(*page, strict=True)
            yield from self._selected(timeless_rows(keys, values, self._view.table.value))

    def _finished(self, groups: TablePartition, parts: Iterable[pl.DataFrame]) -> Iterator[tuple[bytes, Any]]:
        """Yield the view's rows for stored partial aggregates."""
        for page in (page for frame in parts for page in frame.iter_slices(_PAGE_ROWS)):
            results = groups.aggregator.finish(page, ignore_failure)
            yield from self._selected(result_batch(results, self._view.table, 0))

    def _selected(self, batch: ColumnBatch, position: int = 0) -> Iterator[tuple[bytes, Any]]:
        """Run the view's steps from `position` on, and yield the resulting keys and values."""
        if position == len(self._view.path) or not len(batch):
            yield from zip(cast(list[bytes], batch.keys()), batch.selected(), strict=True)
            return
        step = self._view.path[position]
        if isinstance(step.what, FilterNode):
            pieces = self._evaluator.filtered(step.what.predicate, batch, _IgnoredFailures())
        else:
            assert isinstance(step.what, SelectNode)
            pieces = _IgnoredFailures().attempt(batch, partial(self._evaluator.selected, step.what, step.value))
        for piece in pieces:
            yield from self._selected(piece, position + 1)


def _found(groups: TablePartition, key: bytes) -> list[pl.DataFrame]:
    """Return the partial aggregates of the group with a record key. A key of other types has none."""
    kinds = list(groups.aggregator.what.group.kinds.values())
    plain = plain_key(key)
    try:
        group: Any = None if plain is None else key_decoder(kinds)(plain)
    except RECORD_ERRORS:
        return []
    return [groups.queried.find(0, group if len(kinds) > 1 else [group])]
