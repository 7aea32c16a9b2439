"""Chooses the span for the user's functions that a step calls for a whole batch: in expressions and aggregations."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from itertools import groupby

from moldau.streams.columnar.batch import CHANGE, ColumnBatch
from moldau.streams.columnar.column_spans import shared_with_threads
from moldau.streams.dsl.row_metadata import selectors_of
from moldau.streams.dsl.topology import AggregationNode, Step
from moldau.streams.dsl.values.column_functions import ColumnFunctionExpr
from moldau.streams.dsl.values.expressions import OperationExpr
from moldau.streams.tracing.columns import traces_of
from moldau.streams.tracing.spans import ProgramSpans


def run_step(spans: ProgramSpans, step: Step, batch: ColumnBatch, run: Callable[[ColumnBatch], None]) -> None:
    """Call `run`, which applies a step to records, in the span that the step's functions must see."""
    calls = list(_column_calls(selectors_of(step)))
    has_sql_functions = any(getattr(call.function, "python_functions", ()) for call in calls)
    has_aggregates = isinstance(step.what, AggregationNode) and step.what.calls_functions
    if not (has_sql_functions or has_aggregates or any(call.name == "map_columns" for call in calls)):
        run(batch)
        return
    traces = traces_of(batch.frame)
    runs = [(trace, len(list(rows))) for trace, rows in groupby(traces)]
    # A function in SQL works on one row, so it belongs in that row's trace. But each piece costs a query, which a
    # backlog cannot afford, and the changes of a table must stay together.
    is_split = has_sql_functions and len(runs) <= spans.tracer.links_max and not step.is_updating
    if len(runs) == 1 or (is_split and CHANGE not in batch.frame.columns):
        start = 0
        for trace, size in runs:
            with shared_with_threads(spans.of(trace)):
                run(batch if len(runs) == 1 else batch.having(batch.frame.slice(start, size)))
            start += size
    else:
        links = list(dict.fromkeys(filter(None, traces)))
        with spans.tracer.child(f"evaluate {step.label}", "", links) as span, shared_with_threads(span):
            run(batch)


def _column_calls(selectors: Iterable[object]) -> Iterator[ColumnFunctionExpr]:
    """Yield the calls of column functions in expressions."""
    for selector in selectors:
        if isinstance(selector, ColumnFunctionExpr):
            yield selector
        if isinstance(selector, OperationExpr):
            yield from _column_calls(selector.of)
