"""Finds the results of user functions that must be stored, so that they can be retracted later.

A function may return something else when it is called again. If its input can be updated, the results that were sent on
are therefore stored, by `engine/retractions.py`. Does not import polars.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from moldau.streams.dsl.row_metadata import selectors_of
from moldau.streams.dsl.stateless import PeekNode, RecordMapNode, RouteNode
from moldau.streams.dsl.topology import AggregationNode, InputNode, JoinNode, MapNode, SinkNode, Step, needs_old_values
from moldau.streams.dsl.values.column_functions import ColumnFunctionExpr
from moldau.streams.dsl.values.expressions import Expr, OperationExpr

_RECEIVERS = (InputNode, JoinNode, SinkNode, RouteNode)


class SentPlan(NamedTuple):
    """Describes one changelog of sent results. The tasks of the topic `source` write it.

    `path` leads from a stateful step to the receiver. `first` is the first step on it that calls a function.
    """

    path: tuple[Step, ...]
    first: Step
    source: str


def sent_plans(path: tuple[Step, ...], source: str, first: Step | None = None) -> Iterator[SentPlan]:
    """Yield a plan for each receiver after `path` that may have to retract the result of a function."""
    root = path[0]
    # Partial aggregates never remove a window's row, so such a row is retracted only as the old value of an update.
    only_updates = isinstance(root.what, AggregationNode) and not root.is_table
    for step in path[-1].next if root.is_updating else ():
        needs_only_keys = isinstance(step.what, MapNode) and ignores_old_values(step)
        is_free = needs_only_keys or (only_updates and not needs_old_values(step))
        calling = first or (step if not is_free and _calls_function(step) else None)
        if not isinstance(step.what, _RECEIVERS):
            yield from sent_plans((*path, step), source, calling)
        elif calling is not None:
            yield SentPlan((*path, step), calling, source)


def ignores_old_values(step: Step) -> bool:
    """Return whether the steps after `step` need only the key of an old value, to write a tombstone."""
    return step.is_table and all(
        isinstance(following.what, SinkNode | MapNode | PeekNode) and ignores_old_values(following)
        for following in step.next
    )


def _calls_function(step: Step) -> bool:
    """Return whether the step's results depend on a user's function."""
    if isinstance(step.what, MapNode):
        return not step.what.is_builtin and _is_user_code(step.what.function)
    return isinstance(step.what, RecordMapNode) or any(map(_is_user_code, selectors_of(step)))


def _is_user_code(selector: object) -> bool:
    """Return whether a function or expression runs a user's code.

    A function that was compiled from SQL lists the user functions that it calls in `python_functions`.
    """
    if not isinstance(selector, Expr):
        return bool(getattr(selector, "python_functions", True))
    if isinstance(selector, ColumnFunctionExpr) and _is_user_code(selector.function):
        return True
    return isinstance(selector, OperationExpr) and any(map(_is_user_code, selector.of))
