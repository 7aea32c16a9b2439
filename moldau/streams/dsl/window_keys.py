"""Finds the outputs whose keys can include the window of each result. Does not import polars.

Within a program, a window's result has the key of its group, and its timestamp identifies the window. A table,
`latest()` and a compacted topic compare only keys, and would keep one window of each group. An output therefore adds
a bound of the window to the key. It follows from the timestamp, so it is known even if a step has removed the field.

The group's key still chooses the partition. A retracted session and its successor have different ends, and a sink that
upserts by their start must get them in order.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

from moldau.streams.dsl.stateless import RouteNode
from moldau.streams.dsl.topology import ANY_TOPIC, Grouping, JoinNode, OperatorNode, SinkNode, Step, lookup_of
from moldau.streams.dsl.values.expression_types import type_of
from moldau.streams.dsl.values.expressions import Expr, FieldExpr
from moldau.streams.dsl.windowing import aggregation_of


class WindowOutput(NamedTuple):
    """A sink, or a route without declared topics, that writes the results of the windows of `group`."""

    what: SinkNode | RouteNode
    group: Grouping

    @property
    def topic(self) -> str:
        return self.what.topic if isinstance(self.what, SinkNode) else ANY_TOPIC


def window_outputs(steps: Iterable[Step]) -> Iterator[WindowOutput]:
    """Yield the outputs that get windows under the keys of their groups.

    An output with a `key_format` is left out, because its `key_type` declares the parts of the key.
    """
    for step in steps:
        what = step.what
        if not isinstance(what, SinkNode | RouteNode) or step.next or what.key_format is not None:
            continue
        if group := _windowed_grouping(step):
            yield WindowOutput(what, group)


def _windowed_grouping(step: Step) -> Grouping | None:
    """Return the grouping whose windows have given a step's records their keys and timestamps, or None."""
    lookups = []
    while (aggregation := aggregation_of(step)) is None:
        is_passed = step.what.passes_records if isinstance(step.what, OperatorNode) else not step.is_rekeyed
        if not is_passed or step.previous is None:
            return None
        if on := _join_key(step):
            schema = step.previous.value.schema
            lookups.append([(expr.name, type_of(expr, schema)) if isinstance(expr, FieldExpr) else None for expr in on])
        step = step.previous
    group = aggregation.group
    keeps_keys = all(fields == list(group.kinds.items()) for fields in lookups)
    return group if group.window is not None and keeps_keys else None


def _join_key(step: Step) -> Sequence[Expr]:
    """Return the parts of the key that a lookup gives its results. Return nothing if a step keeps the key."""
    if isinstance(step.what, JoinNode):
        return () if step.what.table.is_global else step.what.on
    return step.inputs[0].by if lookup_of(step) else ()
