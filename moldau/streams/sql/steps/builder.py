"""Dispatches each node of a query plan to the function that adds its DSL steps."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from moldau.streams.sql import nodes
from moldau.streams.sql.relations import Relation
from moldau.streams.sql.steps.clock.filters import build_with_clock, has_clock_condition
from moldau.streams.sql.steps.constant_rows import build_values
from moldau.streams.sql.steps.grouping.aggregation import build_aggregation
from moldau.streams.sql.steps.grouping.grouping_sets import build_grouping_sets
from moldau.streams.sql.steps.grouping.time_windows import build_time_windows
from moldau.streams.sql.steps.joins.join import build_join
from moldau.streams.sql.steps.over.over import build_over
from moldau.streams.sql.steps.stateless import build_computation, build_filter, build_lookup, build_scan, build_unnest
from moldau.streams.sql.steps.unions import build_union
from moldau.streams.sql.syntax.errors import SqlError
from moldau.streams.sql.translation import Translation

_BUILDERS: dict[type[nodes.Node], Callable[[Any, set[str], Translation], Relation]] = {
    nodes.Aggregation: build_aggregation,
    nodes.Computation: build_computation,
    nodes.Filter: build_filter,
    nodes.GroupingSets: build_grouping_sets,
    nodes.Join: build_join,
    nodes.Lookup: build_lookup,
    nodes.Over: build_over,
    nodes.Scan: build_scan,
    nodes.TimeWindows: build_time_windows,
    nodes.Union: build_union,
    nodes.Unnest: build_unnest,
    nodes.Values: build_values,
}


def build(node: nodes.Node, needed: set[str], translation: Translation) -> Relation:
    """Add the DSL steps that compute the `needed` fields of a node, and return their relation.

    A TypeError or ValueError of the DSL is raised as a `SqlError` with the node's source position.
    """
    try:
        builder = build_with_clock if has_clock_condition(node) else _BUILDERS[type(node)]
        return builder(node, needed, translation)
    except SqlError:
        raise
    except (TypeError, ValueError) as error:
        raise SqlError(str(error), getattr(node, "at", None)) from error
