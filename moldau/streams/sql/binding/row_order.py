"""Rejects aggregates and window functions that rely on an implicit row order.

DuckDB passes rows on in the order of `ORDER BY ... LIMIT` or of `unnest`, but a continuous query does not.
"""

from __future__ import annotations

from collections.abc import Iterable

from sqlglot import exp

from moldau.streams.sql.nodes import Call, Computation, Filter, Node, Over, TimeWindows, Unnest
from moldau.streams.sql.syntax.errors import SqlError

_READ_ORDER = frozenset(
    {"first", "last", "list", "array_agg", "string_agg", "group_concat", "listagg"}
    | {"row_number", "ntile", "lag", "lead", "first_value", "last_value", "nth_value"}
)
_OF_LIMIT = "its subquery: repeat that ORDER BY in the call, or in its OVER (...)"
_OF_UNNEST = (
    "unnest: add ORDER BY to the call, or to its OVER (...). For the items' positions, unnest "
    "generate_series(1, len(items)), and index the list"
)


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
    return _OF_UNNEST if isinstance(node, Unnest) else ""
