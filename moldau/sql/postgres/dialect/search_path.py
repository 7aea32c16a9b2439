"""Finds captured tables through the session's `search_path`.

The schemas are written into the query's text, because that text decides which topics a query reads in one snapshot.
"""

from __future__ import annotations

from sqlglot import exp

from moldau.sql.database import Database
from moldau.sql.postgres.catalog.schemas import named_schemas
from moldau.sql.postgres.dialect.parsing import name_of
from moldau.sql.tables import quoted


def with_schemas(text: str, tree: exp.Expr, path: str, database: Database) -> str:
    """Return a query in which each captured table on the path has its schema. Other names stay as they are."""
    schemas = named_schemas(path)
    if set(schemas) <= {"", "$user", "pg_catalog", "public"}:
        return text
    names = [table.this for table in tree.find_all(exp.Table) if _needs_schema(table)]
    if not names:
        return text
    existing = {(schema.lower(), table.lower()) for schema, table in database.captured_tables()}
    if "public" in schemas[:-1]:
        existing |= {("public", table.lower()) for table in database.table_names()}
    for name in sorted(names, key=lambda name: -name.meta["start"]):
        if owners := [schema for schema in schemas if (schema, name.name.lower()) in existing]:
            start = name.meta["start"]
            text = f"{text[:start]}{quoted(owners[0])}.{text[start:]}"
    return text


def _needs_schema(table: exp.Table) -> bool:
    """Return whether a FROM item is a name without a schema that no visible WITH table has."""
    if table.db or not isinstance(table.this, exp.Identifier) or "start" not in table.this.meta:
        return False
    visible: list[exp.Expr] = []
    node: exp.Expr = table
    while parent := node.parent:
        if isinstance(parent, exp.With):
            visible += parent.expressions if parent.args.get("recursive") else parent.expressions[: node.index]
        elif (clause := parent.args.get("with_")) and clause is not node:
            visible += clause.expressions
        node = parent
    return all(name_of(cte.args["alias"].this) != name_of(table.this) for cte in visible)
