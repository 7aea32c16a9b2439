"""Finds the tables whose columns a catalog query asks for.

The columns of a topic are known only after its records have been sampled. A client that asks for columns usually gives
the table's name or OID in the WHERE clause. That condition is run first, on the list of tables, and only the matching
topics are sampled. Without such a condition, all topics are sampled.
"""

from __future__ import annotations

import copy
from collections.abc import Iterator

import duckdb

from moldau.sql.postgres.catalog.contents import SCHEMA
from moldau.sql.syntax import Node, parse, unparse, walk

_COLUMN_TABLES = ("pg_attribute", "columns")
# These catalog tables describe only views, whose columns are declared. A query with an inner join to one of them
# therefore needs no topic to be sampled.
_WITHOUT_TOPICS = ("pg_constraint", "pg_index", "pg_publication_rel")
_IDENTITY_COLUMNS = {"oid", "attrelid", "relname", "table_name", "table_schema"}


def table_selections(engine: duckdb.DuckDBPyConnection, tree: Node) -> Iterator[str]:
    """Yield queries that each return one list: the tables whose columns a rewritten catalog query needs."""
    for select in _selects_over_topics(tree):
        tables = {_alias(table): table["table_name"] for table in _catalog_tables(select)}
        readers = [alias for alias, name in tables.items() if name in _COLUMN_TABLES]
        if not readers:
            continue
        selection = parse(engine, f"SELECT list(relname) FROM {SCHEMA}.table_identities WHERE true AND true")
        # Use the WHERE conditions only if the query reads column metadata once. If it joins two such catalog tables, a
        # condition on one of them does not limit which tables the other describes.
        if len(readers) == 1:
            for condition in _conjuncts(copy.deepcopy(select["where_clause"] or {})):
                columns = [node for node in walk(condition, into_subqueries=False) if "column_names" in node]
                if columns and all(_identifies_table(column["column_names"], tables) for column in columns):
                    for column in columns:
                        del column["column_names"][:-1]
                    selection["where_clause"]["children"].append(condition)
        yield unparse(engine, selection)


def _selects_over_topics(tree: Node) -> Iterator[Node]:
    """Yield the SELECTs in a catalog query that may return rows about topics.

    If a SELECT cannot return such rows, its subqueries are skipped too.
    """
    skipped: set[int] = set()
    for select in walk(tree):
        if "from_table" in select and id(select) not in skipped:
            if _excludes_topics(select["from_table"]):
                skipped.update(map(id, walk(select)))
            else:
                yield select


def _excludes_topics(source: Node) -> bool:
    """Return whether a FROM clause cannot have rows about a topic, as after an inner join with `pg_index`."""
    match source:
        case {"join_type": "INNER" | "LEFT" as kind, "left": left, "right": right}:
            return _excludes_topics(left) or (kind == "INNER" and _excludes_topics(right))
        case {"subquery": {"node": {"from_table": inner}}}:
            return _excludes_topics(inner)
    return source.get("table_name") in _WITHOUT_TOPICS


def _catalog_tables(select: Node) -> Iterator[Node]:
    return (node for node in walk(select["from_table"], into_subqueries=False) if node.get("schema_name") == SCHEMA)


def _alias(table: Node) -> str:
    return str(table["alias"] or table["table_name"]).lower()


def _conjuncts(condition: Node) -> list[Node]:
    if condition.get("type") != "CONJUNCTION_AND":
        return [condition]
    return [part for child in condition["children"] for part in _conjuncts(child)]


def _identifies_table(column: list[str], tables: dict[str, str]) -> bool:
    """Return whether a column holds the name or OID of the described table. `tables` maps aliases to catalog tables."""
    *qualifier, name = map(str.lower, column)
    if not qualifier:
        return name in _IDENTITY_COLUMNS - {"oid"}
    return name in _IDENTITY_COLUMNS and tables.get(qualifier[0]) in (*_COLUMN_TABLES, "pg_class", "tables")
