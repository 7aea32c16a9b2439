"""Converts between SQL text and DuckDB's syntax tree, in the JSON form of `json_serialize_sql`.

DuckDB's own parser is used, so that every query that DuckDB can run is understood in the same way here.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any

import duckdb

Node = dict[str, Any]


def parse(engine: duckdb.DuckDBPyConnection, text: str) -> Node:
    """Return the tree of a single query. The tree is empty for invalid SQL, EXPLAIN and all other statements."""
    [(serialized,)] = engine.execute("SELECT json_serialize_sql($1::VARCHAR)", [text]).fetchall()
    try:
        statements = json.loads(serialized).get("statements", [])
    except RecursionError:
        return {}
    return dict(statements[0]["node"]) if len(statements) == 1 else {}


def unparse(engine: duckdb.DuckDBPyConnection, tree: Node) -> str:
    """Return the SQL text of a query's tree."""
    serialized = json.dumps({"statements": [{"node": tree}]})
    return str(engine.execute("SELECT json_deserialize_sql($1::JSON)", [serialized]).fetchall()[0][0])


def walk(tree: Node, *, into_subqueries: bool = True) -> Iterator[Node]:
    """Yield all nodes of a tree, parents first. The caller may change a node before its children are visited."""
    pending: list[Any] = [tree]
    while pending:
        node = pending.pop()
        if isinstance(node, list):
            pending += node
        elif isinstance(node, dict):
            yield node
            pending += (child for name, child in node.items() if into_subqueries or name != "subquery")


def call(function: str, *arguments: Node | str) -> Node:
    """Return the node of a function call. A string among the arguments becomes a string literal."""
    expressions = [{"expression": _literal(value) if isinstance(value, str) else value} for value in arguments]
    return {
        "class": "FUNCTION",
        "type": "FUNCTION",
        "function_name": function,
        "arguments": expressions,
        "order_bys": {"type": "ORDER_MODIFIER"},
    }


def replace(node: Node, replacement: Node) -> None:
    """Replace a node in place, and keep its alias."""
    replacement = {**replacement, "alias": node.get("alias", "")}
    node.clear()
    node.update(replacement)


def string_literal(text: str) -> str:
    """Return a text as a SQL literal."""
    return "'" + text.replace("'", "''") + "'"


def _literal(text: str) -> Node:
    return {"class": "CONSTANT", "type": "VALUE_CONSTANT", "literal": {"kind": "STRING", "text": text}}
