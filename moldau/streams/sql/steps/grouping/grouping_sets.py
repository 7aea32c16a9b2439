"""Builds ROLLUP, CUBE and GROUPING SETS as a union of aggregations that share their input."""

from __future__ import annotations

from dataclasses import replace

from sqlglot import exp

from moldau.streams.sql.binding.trees import cast
from moldau.streams.sql.nodes import Computation, Filter, GroupingSets, Node, TimeWindows, Union, field, fields_in
from moldau.streams.sql.relations import Relation
from moldau.streams.sql.steps.grouping.group_windows import fields_before
from moldau.streams.sql.steps.grouping.time_windows import as_node
from moldau.streams.sql.translation import Translation


def build_grouping_sets(node: GroupingSets, needed: set[str], translation: Translation) -> Relation:
    """Add one aggregation for each grouping, and merge their results.

    A row's key starts with the number of its grouping, so that a subtotal differs from a group whose key is NULL.
    """
    whole = node.aggregation
    read = fields_in(*whole.groups.values()).union(*(call.fields for call in whole.calls.values()))
    shared = _built_once(whole.input, read, translation)
    parts = [replace(whole, input=shared, groups={name: whole.groups[name] for name in keys}) for keys in node.sets]
    values: dict[str, list[exp.Expr]] = {
        name: [field(name) if name in part.fields else cast(exp.null(), translation.types[name]) for part in parts]
        for name in whole.fields
    }
    values[node.number] = [exp.Literal.number(index + 1) for index in range(len(parts))]
    key = (node.number, *whole.groups)
    return replace(translation.build(Union(parts, values), {*needed, *key}), key=key)


def _built_once(node: Node, needed: set[str], translation: Translation) -> Node:
    """Build the stateful part of a plan, and return a plan that reuses those steps each time it is built.

    Time windows are not built yet, because each aggregation chooses its own DSL window from them.
    """
    if not isinstance(node, Filter | Computation | TimeWindows):
        return as_node(translation.build(node, needed))
    needed = needed | fields_in(node.time) if isinstance(node, TimeWindows) else fields_before([node], needed)
    return replace(node, input=_built_once(node.input, needed, translation))
