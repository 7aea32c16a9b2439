"""Decides which results of user functions must be stored for later retractions.

A retraction must repeat the original result, but a second call of the function may return something else. So if the
function's input can be updated, `engine/retractions.py` stores the results that were sent to the next step. Does not
import polars.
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
    """Describes a changelog that stores the results sent to a later step, so that they can be retracted.

    The tasks of the topic `source` write this changelog.

    `path` lists the steps from a stateful step to the step that receives the results. `first` is the first of these
    steps that calls a user function.
    """

    path: tuple[Step, ...]
    first: Step
    source: str


def sent_plans(path: tuple[Step, ...], source: str, first: Step | None = None) -> Iterator[SentPlan]:
    """Yield a plan for each path on which the results of a user function may be retracted.

    Such a path ends at an operator, a join or an output.

    `path` lists the steps from a stateful step up to the current step. `first` is the first of them that calls a user
    function.
    """
    root = path[0]
    # A windowed aggregation never deletes a row. It retracts a result only when it replaces that result.
    only_updates = isinstance(root.what, AggregationNode) and not root.is_table
    for step in path[-1].next if root.is_updating else ():
        needs_only_keys = isinstance(step.what, MapNode) and ignores_old_values(step)
        is_free = needs_only_keys or (only_updates and not needs_old_values(step))
        calling = first or (step if not is_free and calls_function(step) else None)
        if not isinstance(step.what, _RECEIVERS):
            yield from sent_plans((*path, step), source, calling)
        elif calling is not None:
            yield SentPlan((*path, step), calling, source)


def ignores_old_values(step: Step) -> bool:
    """Return whether the steps after `step` can ignore a row's old value, because a tombstone needs only the key."""
    return step.is_table and all(
        isinstance(following.what, SinkNode | MapNode | PeekNode) and ignores_old_values(following)
        for following in step.next
    )


def calls_function(step: Step) -> bool:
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
