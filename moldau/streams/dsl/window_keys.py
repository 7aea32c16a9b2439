"""Finds the outputs whose keys can include the window of each result. Does not import polars.

Within a program, a window's result has the key of its group, and its timestamp identifies the window. A table,
`latest()` and a compacted topic compare only keys, and would keep one window of each group. An output therefore adds
a bound of the window to the key. It follows from the timestamp, so it is known even if a step has removed the field.

The group's key still chooses the partition. A retracted session and its successor have different ends, and a sink that
upserts by their start must get them in order.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple

from moldau.core.base.errors import ConfigError
from moldau.streams.dsl.stateless import RouteNode, SelectNode
from moldau.streams.dsl.topology import (
    ANY_TOPIC,
    WINDOW_END,
    WINDOW_START,
    AggregationNode,
    JoinNode,
    MapNode,
    OperatorNode,
    SinkNode,
    Step,
    async_kind,
    lookup_of,
)
from moldau.streams.dsl.values.expressions import Expr, FieldExpr, fields_of
from moldau.streams.dsl.values.field_types import FieldType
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
        return self.what.topic if isinstance(self.what, SinkNode) else ANY_TOPIC

    def key(self) -> WindowKey:
        """Describe the output's keys. Raise ConfigError if a lookup keeps them from identifying each result."""
        group = self.aggregation.group
        assert group.window is not None
        names = list(group.kinds)
        kinds = list(group.kinds.values())
        copies: Mapping[str, str] = {} if self.aggregation.reduces else {name: name for name in names}
        has_group_key = True
        for step in self.steps:
            if parts := _join_key(step):
                if isinstance(group.window, Session):
                    self._check_order(parts, copies)
                joined = [copies.get(part.name) if isinstance(part, FieldExpr) else None for part in parts]
                has_group_key = joined == names and not group.has_nulls  # A join key cannot stand for null.
            copies = _copies_after(step, copies)
        if has_group_key:
            return WindowKey(group.window, kinds, group.has_nulls)
        fields = {original: copy for copy, original in copies.items()}
        if len(fields) < len(names):
            raise self._refusal(
                "have a lookup's join key, and a map, select or reduce has removed or replaced a field of their group, "
                "so different results could share a key",
                [*names, WINDOW_START],
            )
        return WindowKey(group.window, kinds, has_nulls=True, fields=[fields[name] for name in names])

    def _check_order(self, join_key: Sequence[Expr], copies: Mapping[str, str]) -> None:
        """Raise ConfigError if a retracted session and its successor can take different partitions of a lookup.

        Both can have the same end, and so the same key. A retraction that came second would delete the successor.
        """
        if not all(name in copies for part in join_key for name in fields_of(part)):
            raise self._refusal(
                "are sessions whose join key is not part of their group, so a lookup could reorder their corrections",
                [*self.aggregation.group.kinds, WINDOW_START, WINDOW_END],
            )

    def _refusal(self, problem: str, key: Sequence[str]) -> ConfigError:
        return ConfigError(
            f"the results for {self.topic} {problem}. Join a global table instead, or call with_key({key}) directly "
            "after the last lookup, with the names that these fields have there. A sink must upsert by all of them"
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
            yield WindowOutput(what, aggregation, passed)


def _path_to(output: Step) -> list[Step]:
    """Return the steps that lead to an output, from the last one that creates its records or chooses their keys."""
    path = [output]
    while aggregation_of(step := path[0]) is None and step.previous is not None:
        if not (step.what.passes_records if isinstance(step.what, OperatorNode) else not step.is_rekeyed):
            break
        path.insert(0, step.previous)
    return path


def _copies_after(step: Step, copies: Mapping[str, str]) -> Mapping[str, str]:
    """Return the fields of a step's results that are copies of the group's fields, given those of its input.

    Each is mapped to the name that it has in the group. The results of a function have none, whatever their names are.
    """
    what = step.what
    if isinstance(what, SelectNode):
        passed = {**{name: name for name in copies if what.extends and name not in what.computed}, **what.passed}
        return {name: copies[old] for name, old in passed.items() if old in copies}
    return {} if isinstance(what, MapNode) or async_kind(step) not in ("", "filter") else copies


def _join_key(step: Step) -> Sequence[Expr]:
    """Return the parts of the key that a lookup gives its results. Return nothing if a step keeps the key."""
    if isinstance(step.what, JoinNode):
        return () if step.what.table.is_global else step.what.on
    return step.inputs[0].by if lookup_of(step) else ()
