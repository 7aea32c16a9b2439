"""Translates `JOIN table FOR SYSTEM_TIME AS OF proctime()` to a lookup of the table's current row."""

from __future__ import annotations

from dataclasses import replace

from sqlglot import exp

from moldau.streams.dsl.stream import Stream
from moldau.streams.dsl.stream_joins import JoinOptions
from moldau.streams.dsl.table_lookups import add_current_lookup, reports_offsets
from moldau.streams.dsl.values.expressions import when
from moldau.streams.sql.nodes import Filter, Join, fields_in
from moldau.streams.sql.relations import Changes, Relation
from moldau.streams.sql.steps.joins.conditions import all_of, join_keys, split_conditions
from moldau.streams.sql.syntax.errors import SqlError
from moldau.streams.sql.translation import Translation


def build_current_lookup(node: Join, needed: set[str], translation: Translation) -> Relation:
    """Add the steps that join each row of a stream with a table's current row, without storing the stream."""
    equalities, others = split_conditions(node, translation)
    table = node.right
    compared = [equality.right for equality in equalities]
    guards, later = [], []  # conditions on the left side alone, and on the joined rows
    for condition in others:
        if fields_in(condition).issubset(node.left.fields):
            guards.append(condition)
        elif fields_in(condition).issubset(node.right.fields):
            table = Filter(table, condition)
            if isinstance(condition, exp.EQ) and len(list(condition.find_all(exp.Column))) == 1:
                # A key column may be compared with a constant instead of a column of the left side.
                compared += condition.iter_expressions()
        elif node.kind == "inner":
            later.append(condition)
        else:
            raise _requirement("only equalities between the two sides of a LEFT JOIN", condition)
    kept = needed | fields_in(*node.conditions)
    left, right = (translation.selected(translation.build(side, kept), kept) for side in (node.left, table))
    if left.changes is Changes.UPDATES:
        raise _requirement("a left side whose rows are not updated, such as a table without a PRIMARY KEY", node.at)
    if right.key is None or set(right.key) - {value.name for value in compared if isinstance(value, exp.Column)}:
        raise _requirement("a table with a PRIMARY KEY, and an equality of equal types for each key column", node.at)
    if not reports_offsets(right.stream._step):
        raise _requirement("a table that does not aggregate a stream", node.at)
    if right.grows:
        translation.warn_of_growth("this join stores every row of its right side", node.at)
    on, right_on = join_keys(equalities, translation)
    if (guard := all_of(guards, translation)) is not None:
        on[0] = when(guard).then(on[0])
    options = JoinOptions(on, right_on, node.kind, name=translation.step_name("join"))
    register = left.stream._register
    step = add_current_lookup(left.stream._step, right.stream._step, options, register)
    joined = replace(left, stream=Stream(step, register))
    return translation.filtered(joined, exp.and_(*later)) if later else joined


def _requirement(what: str, at: exp.Expr) -> SqlError:
    return SqlError(f"FOR SYSTEM_TIME AS OF needs {what}. Otherwise, use a plain JOIN, which stores both sides", at)
