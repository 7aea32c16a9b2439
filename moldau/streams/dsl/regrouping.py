"""When a row of a grouped table changes, its old value is first retracted from its old group.

A group without rows is deleted. Its topic gets a tombstone, or with windows the old result with the header
`moldau.retraction`. A result that stays the same is not emitted again. With such updated input:

- A retracted float leaves no rounding error, and a sum of integers may exceed 64 bits.
- Ties in `top` and `collect` are decided by the timestamp, if there is one, and then by the value's JSON.
- `first`, `last` and windows need event time. The results of windows and of stream joins have it, but a table without
  windows does not.
- `ttl=` needs input that becomes final: the results of windows, or of a join with `within` or `window`. A row does not
  expire while its input can still be corrected. If the input is a table without windows, set `ttl=` on that table.

`group_by("window_start")` over the results of a window may emit a row several times while the partitions report. To
emit it once, use `group_by(start="window_start")` with a window of the same size.

Implementation:

Builds the aggregations that partial aggregates cannot compute.

They take updated results, keep an entry for each value, or emit a result for every record.
"""

from __future__ import annotations

import typing
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from moldau.streams.dsl.topology import TIMELESS, TOTAL, AggregationNode, OperatorNode, Step, is_awaited
from moldau.streams.dsl.values.expressions import LiteralExpr
from moldau.streams.dsl.values.field_annotations import annotation_of, without_none
from moldau.streams.dsl.values.schema import ValueType, value_type


@dataclass(frozen=True, eq=False)
class StoredAggregationNode(OperatorNode):
    """`row` is the type of its results. The other fields describe its input, as those of `Step` do."""

    aggregation: AggregationNode
    row: ValueType
    takes_retractions: bool
    has_event_time: bool
    becomes_final: bool

    @property
    def shape(self) -> str:
        what = self.aggregation
        groups = what.group.shape
        by = ", ".join(map(repr, what.group.by.values())) or "key"
        # The type of a list of records may change, as long as it can read the stored ones.
        kinds = {
            name: kind.value if kind.is_exact or kind.scale else kind.family for name, kind in self.row.schema.items()
        }
        described = (f"{name}={each!r}: {kinds[name]}" for name, each in what.aggregates.items())
        columns = f"a reduced {what.of.type.__name__}" if what.reduces else ", ".join(described)
        window = "" if what.group.window is None else f" in {what.group.window!r}"
        early = " with early results" if what.group.early_ms == 0 else ""
        updates = ("", " of updates", " of timed updates")[self.takes_retractions * (1 + self.has_event_time)]
        return f"{columns} by ({groups}) from ({by}){window}{early}{updates}"

    @property
    def is_total(self) -> bool:
        """Whether it is `group_all` without windows. As in SQL, its row stays when the input is empty."""
        group = self.aggregation.group
        value = group.by.get("group")
        return group.window is None and len(group.by) == 1 and isinstance(value, LiteralExpr) and value.value == TOTAL

    @property
    def calls_functions(self) -> bool:
        return self.aggregation.calls_functions

    def awaits_table(self, input: int, step: Step) -> bool:  # noqa: ARG002
        return self.aggregation.group.window is None and is_awaited(step)

    def __str__(self) -> str:
        return str(self.aggregation)


def needs_store(source: Step, what: AggregationNode) -> bool:
    """Return whether an aggregation with fixed windows, or without any, cannot use partial aggregates."""
    return source.is_updating or what.group.emits_each or any(each.grows for each in what.aggregates.values())


def stored_aggregation(source: Step, what: AggregationNode, row: ValueType) -> StoredAggregationNode:
    """Return the operator for an aggregation. Raise ValueError if it cannot be computed from `source`."""
    if source.is_updating:
        _check_retractable(source, what)
    return StoredAggregationNode(what.name, what, row, source.is_updating, source.has_event_time, source.becomes_final)


def _check_retractable(source: Step, what: AggregationNode) -> None:
    name, window = what.name, what.group.window
    if what.reduces:
        raise ValueError(f"{name} cannot reduce updated results: use accumulate() with an accumulator that can retract")
    if window is not None and window.by_clock:
        raise ValueError(f"{name} cannot put updated results into windows of processing time")
    if window is not None and not source.has_event_time:
        raise ValueError(f"{name} cannot have windows: {TIMELESS} have no event time")
    for column, each in what.aggregates.items():
        if each.accumulator is not None and not hasattr(each.accumulator, "retract"):
            raise ValueError(f"{name} aggregates updated results, so {column}={each!r} needs a method retract")
        if each.kind in ("first", "last") and not source.has_event_time:
            raise ValueError(
                f"{column}={each!r} needs event time, which the input of {name} lacks: use top or bottom with by="
            )


def exploder(value: ValueType, field: str) -> tuple[Callable[[Any], Any], ValueType]:
    """A function that returns the items of a list field, and their type."""
    annotation = annotation_of(value, field)
    if value.schema[field].family != "list":
        raise TypeError(f"explode needs a list, but {field!r} is {value.schema[field].value}")

    def items(each: Any) -> Any:
        return [item for item in value.field_values(field, [each])[0] or () if item is not None]

    items.__name__ = field
    return items, value_type(_item_annotation(annotation))


def _item_annotation(annotation: Any) -> Any:
    while typing.get_origin(annotation) is typing.Annotated:
        annotation = typing.get_args(annotation)[0]
    return without_none(typing.get_args(annotation)[0])
