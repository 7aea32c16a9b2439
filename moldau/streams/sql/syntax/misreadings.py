"""Detects queries that sqlglot misreads, by letting DuckDB parse the original and the regenerated text."""

from __future__ import annotations

import json
from collections import Counter
from typing import Any

from duckdb import DuckDBPyConnection
from sqlglot import exp

from moldau.streams.sql.syntax.dialect import sql_of
from moldau.streams.sql.syntax.errors import SqlError


def check_columns_kept(text: str, query: exp.Expr, connection: DuckDBPyConnection) -> None:
    """Raise SqlError if parsing lost a column reference. `query` is the tree that was parsed from `text`."""
    written = _column_uses(text, connection)
    kept = _column_uses(sql_of(query), connection)
    if written is not None and kept is not None and (lost := written - kept):
        raise SqlError(
            f"an expression with {min(lost)} cannot be translated as it is written: quote the name, or add parentheses",
            query,
        )


def _column_uses(text: str, connection: DuckDBPyConnection) -> Counter[str] | None:
    """Count the references to each column in a query, as DuckDB parses it.

    Return None for text that DuckDB cannot parse, such as Flink's `tumble(TABLE bids, ...)`.
    """
    uses: Counter[str] = Counter()

    def count(node: dict[str, Any]) -> dict[str, Any]:
        if node.get("class") == "COLUMN_REF":
            uses[".".join(node["column_names"]).lower()] += 1
        return node

    [(tree,)] = connection.execute("SELECT json_serialize_sql(?)", [text]).fetchall()
    return None if json.loads(tree, object_hook=count)["error"] else uses
