"""Finds the outputs whose keys can include the window of each result. Does not import polars.

Within a program, a window's result has the key of its group, and its timestamp identifies the window. A table,
`latest()` and a compacted topic compare only keys, and would keep one window of each group. An output therefore adds
a bound of the window to the key. It follows from the timestamp, so it is known even if a step has removed the field.

The group's key still chooses the partition. A retracted session and its successor have different ends, and a sink that
upserts by their start must get them in order.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple

from moldau.core.base.errors import ConfigError
from moldau.streams.dsl.stateless import RouteNode
from moldau.streams.dsl.topology import (
    ANY_TOPIC,
    WINDOW_END,
    WINDOW_START,
    AggregationNode,
    OperatorNode,
    SinkNode,
    Step,
)
from moldau.streams.dsl.values.expressions import FieldExpr
from moldau.streams.dsl.values.field_types import FieldType
from moldau.streams.dsl.window_lookups import (
    copies_after,
    join_key,
    looks_up_computed_values,
    unordered_fields,
    window_path,
)
from moldau.streams.dsl.windowing import aggregation_of
from moldau.streams.dsl.windows import Session, Window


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
    """A sink, or a route without declared topics, that gets the results of an aggregation's windows through `steps`."""

    what: SinkNode | RouteNode
    aggregation: AggregationNode
    steps: Sequence[Step]

    @property
    def topic(self) -> str:
        return _topic_of(self.what)

    def key(self) -> WindowKey:
        """Describe the output's keys. Raise ConfigError if a lookup keeps them from identifying each result."""
        group = self.aggregation.group
        assert group.window is not None
        names = list(group.kinds)
        kinds = list(group.kinds.values())
        copies: Mapping[str, str] = {} if self.aggregation.reduces else {name: name for name in names}
        has_group_key = True
        for step in self.steps:
            if parts := join_key(step):
                joined = [copies.get(part.name) if isinstance(part, FieldExpr) else None for part in parts]
                has_group_key = joined == names and not group.has_nulls  # A join key cannot stand for null.
            copies = copies_after(step, copies)
        if has_group_key:
            return WindowKey(group.window, kinds, group.has_nulls)
        fields = {original: copy for copy, original in copies.items()}
        if len(fields) < len(names):
            raise ConfigError(
                f"the results for {self.topic} have a lookup's join key, and a map, select or reduce may have removed "
                "or replaced a field of their group, so different results could share a key. "
                + _remedy(self.aggregation, self.steps)
            )
        return WindowKey(group.window, kinds, has_nulls=True, fields=[fields[name] for name in names])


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
            yield WindowOutput(what, aggregation, passed)


def check_lookup_order(
    steps: Iterable[Step], has_window_keys: Callable[[str], bool], sql_stages: Container[str]
) -> None:
    """Raise ConfigError if the corrections of one key in an output can take different partitions of a lookup.

    An older result that came last would stay in place of the newer one, and a retraction would delete it.
    """
    for step in steps:
        what = step.what
        if not isinstance(what, SinkNode | RouteNode) or step.next or (found := window_path(step)) is None:
            continue
        if has_window_keys(_topic_of(what)) and found[0].group.has_corrections and (fields := unordered_fields(*found)):
            if step.label in sql_stages:
                cause = "an aggregate"
                remedy = "Join before the GROUP BY, or use a plain JOIN"
            else:
                cause = f"{', '.join(fields)}, which an aggregate or a function has computed"
                remedy = _remedy(*found, fields)
            raise ConfigError(
                f"the results for {_topic_of(what)} are looked up by {cause}, so the lookup could reorder the "
                f"corrections of a window. {remedy}"
            )


def _remedy(aggregation: AggregationNode, path: Sequence[Step], join_fields: Sequence[str] = ()) -> str:
    """Return the advice for a rejected lookup. `join_fields` are the fields of its key that a correction may change."""
    if looks_up_computed_values(aggregation, path):
        return "Join a global table instead, omit `on` if the group is the join key, or look up before the function"
    group = aggregation.group
    bounds = [WINDOW_START, WINDOW_END] if isinstance(group.window, Session) else [WINDOW_START]
    key = list(dict.fromkeys([*group.kinds, *bounds, *join_fields]))
    return (
        f"Join a global table instead, or call with_key({key}) directly after the last lookup. Keep these fields until "
        "then, and use the names that they have there. A sink must upsert by all of them"
    )


def _topic_of(output: SinkNode | RouteNode) -> str:
    return output.topic if isinstance(output, SinkNode) else ANY_TOPIC


def _path_to(output: Step) -> list[Step]:
    """Return the steps that lead to an output, from the last one that creates its records or chooses their keys."""
    path = [output]
    while aggregation_of(step := path[0]) is None and step.previous is not None:
        if not (step.what.passes_records if isinstance(step.what, OperatorNode) else not step.is_rekeyed):
            break
        path.insert(0, step.previous)
    return path
