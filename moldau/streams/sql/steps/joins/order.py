"""Rearranges joins so that each one has an equality between its sides, wherever the query's conditions allow that.

There are no statistics about topics, so the order of FROM is changed only to remove a cross product.

The order that this module returns is a public rule, because it defines a view's record key: see "Keys of joins" in
docs/reference/sql/keys.md. Never tune it. An optimizer that runs joins in another order must still write this key.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from itertools import combinations

from sqlglot import exp

from moldau.streams.sql.binding.placement import joined
from moldau.streams.sql.binding.trees import bare, identity
from moldau.streams.sql.nodes import Join, Node, Union, fields_in
from moldau.streams.sql.steps.joins.conditions import reads_only

_EQUALITIES = (exp.EQ, exp.NullSafeEQ)
_LIMIT_COUNTS: dict[type, int] = {exp.Between: 2, exp.LT: 1, exp.LTE: 1, exp.GT: 1, exp.GTE: 1}


def with_fewer_cross_products(node: Node) -> Node:
    """Rearrange the joins anywhere in a plan. Return the same object if no cross product can be removed."""
    if isinstance(node, Union):
        sides = list(map(with_fewer_cross_products, node.inputs))
        return node if sides == node.inputs else replace(node, inputs=sides)
    if isinstance(node, Join):
        node = _rearranged(node)
    inputs = {name: value for name, value in vars(node).items() if isinstance(value, Node)}
    rearranged = {name: with_fewer_cross_products(value) for name, value in inputs.items()}
    return node if rearranged == inputs else replace(node, **rearranged)


def _rearranged(join: Join) -> Node:
    """Return a plan with the same rows and fewer cross products, or `join` itself if there is no such plan."""
    if not (count := _cross_products(join)):
        return join
    if join.kind == "inner":
        tables, conditions = _flattened(join)
        plan = _joined_by_equalities(tables, _with_shared_equalities(conditions), join)
    else:
        plan = replace(join, conditions=_with_shared_equalities(join.conditions))
    return plan if _cross_products(plan) < count else join


def _cross_products(node: Node) -> int:
    """Count the joins without an equality, among the joins at the top of a plan."""
    if not isinstance(node, Join) or _is_fixed(node):
        return 0
    is_cross = not _are_linked(node.left, node.right, node.conditions)
    return is_cross + _cross_products(node.left) + _cross_products(node.right)


def _is_fixed(join: Join) -> bool:
    """Return whether a join must keep its two sides: it is an ASOF join, or it compares them only by a range.

    A range of event times limits the join's state. Another order of the tables could lose that limit.
    """
    limits = sum(_LIMIT_COUNTS.get(type(condition), 0) for condition in join.conditions)
    return join.is_asof or (limits > 1 and not _are_linked(join.left, join.right, join.conditions))


def _are_linked(left: Node, right: Node, conditions: Sequence[exp.Expr]) -> bool:
    """Return whether a condition says that a value of `left` equals a value of `right`."""
    return any(
        reads_only(condition.this, first.fields) and reads_only(condition.expression, second.fields)
        for condition in conditions
        if isinstance(condition, _EQUALITIES)
        for first, second in ((left, right), (right, left))
    )


def _flattened(node: Node) -> tuple[list[Node], list[exp.Expr]]:
    """Split a tree of inner joins into its tables and its conditions.

    In `a, b LEFT JOIN c`, the left join usually compares `c` with only one table. If that table is `b`, then
    `b LEFT JOIN c` is returned as a single table.
    """
    if not isinstance(node, Join) or _is_fixed(node) or node.kind in ("right", "outer"):
        return [node], []
    tables, conditions = _flattened(node.left)
    if node.kind == "inner":
        right_tables, right_conditions = _flattened(node.right)
        return [*tables, *right_tables], [*conditions, *right_conditions, *node.conditions]
    for index, table in enumerate(tables):
        if fields_in(*node.conditions) <= {*table.fields, *node.right.fields}:
            tables[index] = replace(node, left=table)
            return tables, conditions
    return [node], []


def _joined_by_equalities(tables: list[Node], conditions: list[exp.Expr], original: Join) -> Node:
    """Join all tables. Each step joins the first two that an equality links, or else simply the first two."""
    while len(tables) > 1:
        linked = (pair for pair in combinations(tables, 2) if _are_linked(*pair, conditions))
        left, right = next(linked, (tables[0], tables[1]))
        fields = {*left.fields, *right.fields}
        ready = [condition for condition in conditions if fields_in(condition) <= fields]
        conditions = [condition for condition in conditions if not fields_in(condition) <= fields]
        join = joined(Join(left, right, "inner", [], original.at), ready)
        tables = [join if table is left else table for table in tables if table is not right]
    return tables[0]


def _with_shared_equalities(conditions: Sequence[exp.Expr]) -> list[exp.Expr]:
    """Return the conditions, followed by the equalities that they imply.

    For example, `(a = b AND x) OR (a = b AND y)` implies `a = b`.
    """
    shared = {key: equality for condition in conditions for key, equality in _implied_equalities(condition).items()}
    return [*conditions, *(equality for equality in shared.values() if equality not in conditions)]


def _implied_equalities(condition: exp.Expr) -> dict[object, exp.Expr]:
    """Return the equalities between columns that hold if `condition` is true.

    In the returned dict, `a = b` and `b = a` share one entry.
    """
    condition = bare(condition)
    if isinstance(condition, exp.And | exp.Or):
        left = _implied_equalities(condition.this)
        right = _implied_equalities(condition.expression)
        return left | right if isinstance(condition, exp.And) else {key: left[key] for key in left if key in right}
    if isinstance(condition, _EQUALITIES) and fields_in(condition.this) and fields_in(condition.expression):
        return {(type(condition), frozenset(map(identity, condition.iter_expressions()))): condition}
    return {}
