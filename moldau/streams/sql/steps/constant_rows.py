"""Builds the steps of VALUES, and of the joins that look rows up in VALUES without storing anything."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import NamedTuple

from sqlglot import exp

from moldau.streams.dsl.join_results import LEFT_ONLY
from moldau.streams.sql.binding.trees import filled, operand
from moldau.streams.sql.nodes import Aggregation, Computation, Filter, Join, Node, Unnest, Values, field, fields_in
from moldau.streams.sql.relations import Relation
from moldau.streams.sql.steps.grouping.time_windows import as_node
from moldau.streams.sql.steps.joins.conditions import split_conditions
from moldau.streams.sql.syntax.errors import SqlError
from moldau.streams.sql.translation import Translation


class _ConstantTable(NamedTuple):
    """VALUES with the filters and computations that follow it. The expressions read only the field `rows.number`."""

    rows: Values
    values: Mapping[str, exp.Expr]
    conditions: list[exp.Expr]


def build_values(node: Values, needed: set[str], translation: Translation) -> Relation:
    """Add the steps that emit the rows of VALUES exactly once.

    The steps need a single input row as a trigger. That row comes from the equivalent of
    `SELECT count(*) FROM t WHERE false`, where `t` is the query's first table. This aggregation emits one row at the
    program's first start, remembers that in its state, and never updates the row. The row is then expanded to the rows
    of VALUES.
    """
    if translation.first_scan is None:
        raise SqlError("this query reads no table: for constant rows, use CREATE VIEW without MATERIALIZED", node.at)
    one_row = Aggregation(Filter(translation.first_scan, exp.false()), {}, {}, node.at)
    rows = Computation(Unnest(one_row, _row_numbers(node), node.number), _cells(node))
    return replace(translation.build(rows, {*needed, *node.key}), key=node.key)


def build_join_with_values(node: Join, needed: set[str], translation: Translation) -> Relation | None:
    """Add stateless steps that find each row's partners in VALUES. Appended rows keep their event time.

    Return None if neither side is VALUES, or if the join must also know which rows of VALUES have no partner.
    """
    if node.kind == "right" or (node.kind == "inner" and constant_table(node.right) is None):
        node = replace(node, left=node.right, right=node.left, kind="left" if node.kind == "right" else "inner")
    if node.is_asof or node.kind == "outer" or (table := constant_table(node.right)) is None:
        return None
    number = table.rows.number
    partners = _partner_numbers(table, node)
    if node.kind in LEFT_ONLY:
        template = "len(p) > 0" if node.kind == "semi" else "len(p) = 0"
        return translation.build(Filter(node.left, filled(template, p=partners)), needed)
    left = translation.build(node.left, needed | fields_in(partners))
    compared = [equality.right for equality in split_conditions(node, translation)[0]]
    rows: Node
    if all(field(name) in compared for name in table.rows.key):  # a row has at most one partner
        rows = Computation(as_node(left), {number: filled("p[1]", p=partners)})
        key = left.key
    else:
        rows = Unnest(as_node(left), filled("if(len(p) > 0, p, [NULL])", p=partners), number)
        key = None if left.key is None else (*left.key, *table.rows.key)
    if node.kind == "inner":
        rows = Filter(rows, filled("NOT n IS NULL", n=field(number)))
    return replace(translation.build(Computation(rows, table.values), {*needed, *(key or ())}), key=key)


def constant_table(node: Node) -> _ConstantTable | None:
    """Describe a plan that only filters the rows of VALUES and computes fields. Return None for any other plan."""
    if isinstance(node, Values):
        return _ConstantTable(node, _cells(node), [])
    if not isinstance(node, Filter | Computation) or (table := constant_table(node.input)) is None:
        return None
    if isinstance(node, Filter):
        return table._replace(conditions=[*table.conditions, _substituted(node.condition, table.values)])
    # If a left join finds no partner, the row number is NULL. A computed field must then be NULL too.
    computed = {
        name: filled("CASE WHEN n > 0 THEN v END", n=field(table.rows.number), v=_substituted(value, table.values))
        for name, value in node.values.items()
    }
    return table._replace(values={**table.values, **computed})


def _partner_numbers(table: _ConstantTable, join: Join) -> exp.Expr:
    """Return an expression that lists the numbers of the constant rows that meet the conditions of a join."""
    conditions = [*table.conditions, *(_substituted(condition, table.values) for condition in join.conditions)]
    test = _substituted(exp.and_(exp.true(), *conditions), {table.rows.number: exp.to_identifier("_number")})
    return filled("list_filter(numbers, lambda _number: test)", numbers=_row_numbers(table.rows), test=test)


def _row_numbers(node: Values) -> exp.Expr:
    return filled(f"generate_series(1, {node.count})")


def _cells(node: Values) -> dict[str, exp.Expr]:
    """Map each field of VALUES to an expression that looks its value up by the row number."""
    return {name: filled("list_extract(v, n)", v=items, n=field(node.number)) for name, items in node.lists.items()}


def _substituted(value: exp.Expr, replacements: Mapping[str, exp.Expr]) -> exp.Expr:
    """Return a copy of an expression in which the fields in `replacements` are replaced."""
    return value.transform(
        lambda part: operand(replacements.get(part.name, part)) if isinstance(part, exp.Column) else part
    )
