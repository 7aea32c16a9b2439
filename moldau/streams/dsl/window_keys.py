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
from moldau.streams.dsl.topology import ANY_TOPIC, JoinNode, OperatorNode, SinkNode, Step, lookup_of
from moldau.streams.dsl.values.expression_types import type_of
from moldau.streams.dsl.values.expressions import Expr
from moldau.streams.dsl.values.schema import FieldType
from moldau.streams.dsl.windowing import aggregation_of
from moldau.streams.dsl.windows import Window


class WindowKey(NamedTuple):
    """Describes the keys to which an output adds `window`.

    `kinds` has the type of each part, and `has_nulls` says whether a key may stand for null. If a lookup has replaced
    the group's key, the output first builds it again from `fields`.
    """

    window: Window
    kinds: Sequence[FieldType]
    has_nulls: bool
    fields: Sequence[str] = ()


class WindowOutput(NamedTuple):
    """A sink, or a route without declared topics, that writes the results of windows."""

    what: SinkNode | RouteNode
    key: WindowKey

    @property
    def topic(self) -> str:
        return self.what.topic if isinstance(self.what, SinkNode) else ANY_TOPIC


def window_outputs(steps: Iterable[Step]) -> Iterator[WindowOutput]:
    """Yield the outputs that get the results of windows, with keys that the program has not chosen.

    An output with a `key_format` is left out, because its `key_type` declares the parts of the key.
    """
    for step in steps:
        what = step.what
        if not isinstance(what, SinkNode | RouteNode) or step.next or what.key_format is not None:
            continue
        if key := _window_key(step):
            yield WindowOutput(what, key)


def _window_key(output: Step) -> WindowKey | None:
    """Describe an output's keys, or return None unless each of its records stands for the result of a window."""
    step = output
    joined: list[FieldType] = []  # the types of the last lookup's key
    while (aggregation := aggregation_of(step)) is None:
        is_passed = step.what.passes_records if isinstance(step.what, OperatorNode) else not step.is_rekeyed
        if not is_passed or step.previous is None:
            return None
        joined = joined or [type_of(part, step.previous.value.schema) for part in _join_key(step)]
        step = step.previous
    group = aggregation.group
    if group.window is None:
        return None
    if not joined:
        return WindowKey(group.window, list(group.kinds.values()), group.has_nulls)
    schema = output.value.schema
    if all(name in schema and schema[name].has_column for name in group.kinds):
        return WindowKey(group.window, [schema[name] for name in group.kinds], has_nulls=True, fields=list(group.kinds))
    return WindowKey(group.window, joined, has_nulls=False)


def _join_key(step: Step) -> Sequence[Expr]:
    """Return the parts of the key that a lookup gives its results. Return nothing if a step keeps the key."""
    if isinstance(step.what, JoinNode):
        return () if step.what.table.is_global else step.what.on
    return step.inputs[0].by if lookup_of(step) else ()
