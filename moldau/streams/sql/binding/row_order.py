"""Finds the parts of a query that rely on the order of rows: a final ORDER BY, aggregates and window functions.

DuckDB passes rows on in the order of `ORDER BY ... LIMIT`, VALUES or `unnest`, but a continuous query does not.
"""

from __future__ import annotations

from collections.abc import Iterable

from sqlglot import exp

from moldau.streams.sql.nodes import Call, Computation, Filter, Node, Over, TimeWindows, Unnest, Values
from moldau.streams.sql.syntax.errors import SqlError

IS_IGNORED = "is_ignored"  # marks an ORDER BY clause without effect, in the `meta` of its syntax node

_READ_ORDER = frozenset(
    {"first", "last", "list", "array_agg", "string_agg", "group_concat", "listagg"}
    | {"row_number", "ntile", "lag", "lead", "first_value", "last_value", "nth_value"}
)
_OF_LIMIT = "its subquery: repeat that ORDER BY in the call, or in its OVER (...)"
_OF_UNNEST = (
    "unnest: add ORDER BY to the call, or to its OVER (...). For the items' positions, unnest "
    "generate_series(1, len(items)), and index the list"
)


def ignore_final_order(query: exp.Expr) -> exp.Expr | None:
    """Mark and return a query's final ORDER BY if it only sorts the result. Return None if there is no such clause."""
    while isinstance(query, exp.Subquery) and not query.args.get("order"):
        query = query.this
    order: exp.Expr | None = query.args.get("order")
    distinct = query.args.get("distinct")
    if order is None or query.args.get("limit") or (isinstance(distinct, exp.Distinct) and distinct.args.get("on")):
        return None
    order.meta[IS_IGNORED] = True
    return order


def reject_implied_order(node: Node, calls: Iterable[Call]) -> None:
    """Raise SqlError if a call relies on the order in which `node` produces its rows.

    Pass only calls that have no ORDER BY in an OVER clause.
    """
    for call in calls:
        counts_rows = call.frame is not None and call.frame.text("kind").upper() == "ROWS"
        reads_order = (call.name in _READ_ORDER and not (call.order or call.is_distinct)) or counts_rows
        if reads_order and (advice := _lost_order(node)):
            raise SqlError(f"in a continuous query, {call.name} does not follow the order of {advice}", call.at)


def _lost_order(node: Node) -> str:
    """Return an error text if `node` has a row order that a continuous query would lose. Otherwise return ""."""
    while isinstance(node, Computation | Filter | TimeWindows | Over):
        if isinstance(node, Over) and isinstance(node.at, exp.Limit | exp.Fetch):
            return _OF_LIMIT
        node = node.input
    if isinstance(node, Values):
        return "VALUES: add ORDER BY to the call, or to its OVER (...)"
    return _OF_UNNEST if isinstance(node, Unnest) else ""
