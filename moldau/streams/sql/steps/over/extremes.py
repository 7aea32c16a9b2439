"""Rewrites `x = max(x) OVER (...)` as a ranking, so that only the top rows need to be stored."""

from __future__ import annotations

from duckdb.sqltypes import BIGINT
from sqlglot import exp

from moldau.streams.sql.binding.trees import filled, identity
from moldau.streams.sql.nodes import Call, Computation, Filter, Node, Ordering, Over, field
from moldau.streams.sql.translation import Translation


def as_top_rows(node: Filter, translation: Translation) -> Node | None:
    """Rewrite a filter `x = max(x) OVER (...)`, or the same with `min`, as the rows of rank 1.

    Return None for any other filter.
    """
    over = node.input
    condition = node.condition
    if not isinstance(over, Over) or not isinstance(condition, exp.EQ) or over.order or len(over.calls) != 1:
        return None
    ((name, call),) = over.calls.items()
    if call.name not in ("min", "max") or len(call.arguments) != 1 or call.frame or call.where:
        return None
    (value,) = call.arguments
    if {identity(condition.this), identity(condition.expression)} != {identity(value), identity(field(name))}:
        return None
    rank = translation.new_field("rank", BIGINT)
    order = [Ordering(value, is_descending=call.name == "max", has_nulls_first=False)]
    best = Over(over.input, over.partition, order, {rank: Call("rank", [], call.at)}, over.at, (rank, 1))
    return Computation(Filter(best, filled("NOT x IS NULL", x=value)), {name: value})
