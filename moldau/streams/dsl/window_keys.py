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

from moldau.core.base.errors import ConfigError
from moldau.streams.dsl.stateless import RouteNode
from moldau.streams.dsl.topology import (
    ANY_TOPIC,
    WINDOW_START,
    Grouping,
    JoinNode,
    OperatorNode,
    SinkNode,
    Step,
    lookup_of,
)
from moldau.streams.dsl.values.expression_types import type_of
from moldau.streams.dsl.values.expressions import Expr, FieldExpr
from moldau.streams.dsl.values.field_types import TYPE_MARK, FieldType, FieldTypes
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
    """A sink, or a route without declared topics, that writes the results of the windows of `group`.

    `is_joined` says that a lookup has given the results another key than their group's.
    """

    what: SinkNode | RouteNode
    schema: FieldTypes
    group: Grouping
    is_joined: bool

    @property
    def topic(self) -> str:
        return self.what.topic if isinstance(self.what, SinkNode) else ANY_TOPIC

    def key(self) -> WindowKey:
        """Describe the output's keys. Raise ConfigError if neither the keys nor the values have the group."""
        group = self.group
        assert group.window is not None
        if not self.is_joined:
            return WindowKey(group.window, list(group.kinds.values()), group.has_nulls)
        names = list(group.kinds)
        if all(name in self.schema and self.schema[name].has_column for name in names):
            return WindowKey(group.window, [self.schema[name] for name in names], has_nulls=True, fields=names)
        raise ConfigError(
            f"the results for {self.topic} have a lookup's join key, and their class lacks some of the group's fields, "
            f"so different results would share a key. After the last lookup, call with_key({[*names, WINDOW_START]}), "
            "with the names that these fields have there"
        )


def window_outputs(steps: Iterable[Step]) -> Iterator[WindowOutput]:
    """Yield the outputs that get the results of windows, with keys that the program has not chosen.

    An output with a `key_format` is left out, because its `key_type` declares the parts of the key.
    """
    for step in steps:
        what = step.what
        if not isinstance(what, SinkNode | RouteNode) or step.next or what.key_format is not None:
            continue
        source, *passed = _path_to(step)
        if (aggregation := aggregation_of(source)) and aggregation.group.window is not None:
            is_joined = not all(_keeps_key(later, aggregation.group) for later in passed)
            yield WindowOutput(what, step.value.schema, aggregation.group, is_joined)


def _path_to(output: Step) -> list[Step]:
    """Return the steps that lead to an output, from the last one that creates its records or chooses their keys."""
    path = [output]
    while aggregation_of(step := path[0]) is None and step.previous is not None:
        if not (step.what.passes_records if isinstance(step.what, OperatorNode) else not step.is_rekeyed):
            break
        path.insert(0, step.previous)
    return path


def _keeps_key(step: Step, group: Grouping) -> bool:
    """Return whether a step keeps the group's key. A lookup does so if its join key consists of the group's fields."""
    assert step.previous is not None
    parts = _join_key(step)
    names = [part.name.partition(TYPE_MARK)[0] if isinstance(part, FieldExpr) else "" for part in parts]
    kinds = [type_of(part, step.previous.value.schema) for part in parts]
    return not parts or list(zip(names, kinds, strict=True)) == list(group.kinds.items())


def _join_key(step: Step) -> Sequence[Expr]:
    """Return the parts of the key that a lookup gives its results. Return nothing if a step keeps the key."""
    if isinstance(step.what, JoinNode):
        return () if step.what.table.is_global else step.what.on
    return step.inputs[0].by if lookup_of(step) else ()
