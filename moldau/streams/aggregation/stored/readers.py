"""Finds out from the plan which of an aggregation's changes the following steps need."""

from __future__ import annotations

from moldau.streams.dsl.direct_views import DirectViewNode
from moldau.streams.dsl.regrouping import StoredAggregationNode
from moldau.streams.dsl.topology import SinkNode, Step
from moldau.streams.dsl.values.field_types import FieldType


def has_only_net_changes(view: Step) -> bool:
    """Return whether a view shows all aggregates of an aggregation that already omits its unchanged results."""
    assert isinstance(view.what, DirectViewNode)
    assert view.previous is not None
    table = view.previous.what
    kinds = view.previous.value.schema
    if not isinstance(table, StoredAggregationNode) or not table.takes_retractions:
        return False
    # The aggregation takes NaN for a change, but the view does not.
    return (
        set(view.what.passed.values()) >= table.aggregation.aggregates.keys() and FieldType.FLOAT not in kinds.values()
    )


def feeds_only_topics(table: Step) -> bool:
    """Return whether a table's rows go straight to topics, so that no step needs the old rows of its updates."""
    return all(
        isinstance(step.what, SinkNode) or (isinstance(step.what, DirectViewNode) and has_only_net_changes(step))
        for step in table.next
    )
