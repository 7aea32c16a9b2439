"""Pushes filters and computations down the query tree, so that joins and rankings store fewer rows."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace

from sqlglot import exp

from moldau.streams.sql.binding.trees import bare
from moldau.streams.sql.nodes import Computation, Filter, Join, Node, Over, TimeWindows, fields_in
from moldau.streams.sql.translation import Translation

_RANKS = ("row_number", "rank", "dense_rank")
_MIRRORED: dict[type, type] = {exp.GT: exp.LT, exp.GTE: exp.LTE, exp.EQ: exp.EQ}


def filtered(node: Node, condition: exp.Expr) -> Node:
    """Return `node` filtered by a condition, with the filter pushed down where that saves state.

    If pushing down saves no state, the filters keep their order. The reason is that an earlier filter may remove rows
    on which this condition would raise an error.
    """
    match node:
        case Filter() | Computation() if _provides(node.input, condition):
            moved = filtered(node.input, condition)
            if isinstance(node, Computation) or not _precedes(condition, moved):
                return replace(node, input=moved)
        case TimeWindows() if _provides(node.input, condition):
            return replace(node, input=filtered(node.input, condition))
        case Join(kind="inner", is_asof=False):
            return joined(node, [condition])
        case Join(kind="inner" | "left" | "semi" | "anti") if _provides(node.left, condition):
            return replace(node, left=filtered(node.left, condition))
        case Join(kind="right", is_asof=False) if _provides(node.right, condition):
            return replace(node, right=filtered(node.right, condition))
        case Over(limit=None):
            return _limited(node, condition)
    return Filter(node, condition)


def _precedes(condition: exp.Expr, node: Node) -> bool:
    """Return whether pushing `condition` down into `node` has moved it only past stateless steps.

    Such a move saves no state.
    """
    while isinstance(node, Filter | Computation):
        if isinstance(node, Filter) and node.condition is condition:
            return not isinstance(node.input, Over) or node.input.limit is None
        node = node.input
    return False


def joined(join: Join, conditions: Sequence[exp.Expr]) -> Join:
    """Return a copy of the join with these conditions added.

    A condition that reads only one side may become a filter before the join. This requires that the join does not emit
    that side's unmatched rows.
    """
    for condition in conditions:
        if condition == exp.true():
            continue
        if not join.is_asof and join.kind in ("inner", "semi", "right") and _provides(join.left, condition):
            join = replace(join, left=filtered(join.left, condition))
        elif not join.is_asof and join.kind not in ("right", "outer") and _provides(join.right, condition):
            join = replace(join, right=filtered(join.right, condition))
        else:
            join = replace(join, conditions=[*join.conditions, condition])
    return join


def computed(node: Node, values: Mapping[str, exp.Expr]) -> Node:
    """Add computed fields to `node`.

    If `node` is a `TimeWindows`, the fields that need no window bounds are computed before it.
    """
    if isinstance(node, TimeWindows) and (early := {n: v for n, v in values.items() if _provides(node.input, v)}):
        node = replace(node, input=Computation(node.input, early))
        values = {name: value for name, value in values.items() if name not in early}
    return Computation(node, values) if values else node


def as_fields(node: Node, values: Sequence[tuple[str, exp.Expr]], translation: Translation) -> tuple[Node, list[str]]:
    """Compute expressions as fields. Return the extended node, and the field name of each expression.

    `values` holds pairs of a suggested name and an expression. A plain column keeps its existing field.
    """
    names = []
    added = {}
    for like, value in values:
        if isinstance(bare(value), exp.Column):
            names.append(bare(value).name)
        else:
            names.append(translation.new_field(like, translation.type_of(value)))
            added[names[-1]] = bare(value)
    return computed(node, added), names


def _provides(node: Node, value: exp.Expr) -> bool:
    """Return whether `node` has all the fields that `value` reads."""
    return fields_in(value) <= set(node.fields)


def _limited(node: Over, condition: exp.Expr) -> Node:
    """Filter the results of window functions. A condition such as `rank <= 3` becomes the node's limit."""
    kind: type | None = type(condition)
    if not isinstance(condition, exp.Binary | exp.Between) or condition.args.get("symmetric"):
        return Filter(node, condition)
    rank = bare(condition.this)
    bound = bare(condition.args.get("high") or condition.expression)
    if rank.is_int:
        rank, bound, kind = bound, rank, _MIRRORED.get(type(condition))
    call = node.calls.get(rank.name) if isinstance(rank, exp.Column) else None
    if call is None or call.name not in _RANKS or call.order or not bound.is_int:
        return Filter(node, condition)
    most = bound.to_py() - (kind is exp.LT)
    if most < 1 or kind not in (exp.LT, exp.LTE, exp.EQ, exp.Between):
        return Filter(node, condition)
    limited = replace(node, limit=(rank.name, most))
    return Filter(limited, condition) if kind is exp.Between or (kind is exp.EQ and most > 1) else limited
