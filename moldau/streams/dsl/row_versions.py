"""Builds the steps that compute every version of an aggregated table's rows, for a join with it. No polars.

A table merges a whole commit's records at once, in their order of arrival, so its results skip versions. The join reads
a second aggregation of the same input instead, in timestamp order, followed by copies of the steps after the table.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from moldau.streams.dsl.merging import registered_name
from moldau.streams.dsl.regrouping import StoredAggregationNode
from moldau.streams.dsl.topology import (
    AggregationNode,
    FilterNode,
    MapNode,
    OperatorInput,
    OperatorNode,
    StatelessNode,
    Step,
    add_operator,
)


@dataclass(frozen=True, eq=False)
class RowVersionsNode(OperatorNode):
    """A result's timestamp is the time from which it holds. `table`: the step whose aggregation `stored` repeats."""

    table: Step
    stored: StoredAggregationNode

    @property
    def shape(self) -> str:
        what = self.stored.aggregation
        by = ", ".join(map(repr, what.group.by.values())) or "key"
        rows = f"a reduced {what.of.type.__name__} by ({by})" if what.reduces else self.stored.shape
        return f"the versions of {rows}"

    @property
    def calls_functions(self) -> bool:
        return self.stored.calls_functions

    def __str__(self) -> str:
        return f"versions {self.name}: of {self.stored.name}, in timestamp order"


def row_versions(step: Step, name: str, register: Callable[[str], None]) -> Step | None:
    """A step with every version of the rows of `step`. None unless they are aggregated from records with event time."""
    what, source = step.what, step.previous
    if source is None or step.has_event_time:
        return None
    if isinstance(what, FilterNode | MapNode | StatelessNode):
        versions = row_versions(source, name, register)
        return None if versions is None else versions.then_copy(step)
    if isinstance(what, AggregationNode):
        what = StoredAggregationNode(what.name, what, step.value, source.is_updating, source.has_event_time, False)
    if not isinstance(what, StoredAggregationNode):
        return None
    timed = source if source.has_event_time else row_versions(source, name, register)
    if timed is None:
        return None
    node = RowVersionsNode(registered_name("", name, register), step, what)
    by = list(what.aggregation.group.by.values())
    sent = OperatorInput(timed, by, what.aggregation.fields, keeps_null_keys=True, is_timed=False)
    found = add_operator(node, step.value, [sent], is_updating=True)
    found.is_table, found.has_deletes, found.has_event_time = True, step.has_deletes, False
    return found
