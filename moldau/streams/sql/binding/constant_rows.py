"""Translates a VALUES list to a node."""

from __future__ import annotations

import duckdb
from duckdb.sqltypes import BIGINT, INTEGER
from sqlglot import exp

from moldau.streams.sql.binding.names import Names
from moldau.streams.sql.binding.scopes import Column, QueryBinder, Rows, Scope
from moldau.streams.sql.binding.trees import cast
from moldau.streams.sql.nodes import Values
from moldau.streams.sql.syntax.dialect import sql_of
from moldau.streams.sql.syntax.errors import SqlError
from moldau.streams.sql.values.catalog import reason_of


def bind_values(binder: QueryBinder, values: exp.Values) -> Rows:
    """Return the rows of VALUES, with DuckDB's column names and types. The first column without repeats is the key."""
    translation = binder.translation
    names = Names(binder, Scope([]))
    if column := values.find(exp.Column):
        raise SqlError("VALUES can contain only constants: to make rows from columns, use unnest([a, b])", column)
    rows = [names.resolved(row) for row in values.expressions]
    try:
        table = translation.scalars.connection.sql(f"FROM (VALUES {', '.join(map(sql_of, rows))})")
        [distinct_counts] = table.aggregate("count(DISTINCT COLUMNS(*))").fetchall()
    except duckdb.Error as error:
        raise SqlError(reason_of(error), values) from None
    lists: dict[str, exp.Expr] = {}
    for index, kind in enumerate(INTEGER if kind.id == "null" else kind for kind in table.types):
        name = translation.new_field(table.columns[index], kind)
        lists[name] = exp.Array(expressions=[cast(row.expressions[index], kind) for row in rows])
    number = translation.new_field("row_number", BIGINT)
    key = next((name for name, count in zip(lists, distinct_counts, strict=True) if count == len(rows)), number)
    node = Values(lists, len(rows), number, (key,) if len(rows) > 1 else (), values)
    return Rows(node, [Column(*pair) for pair in zip(table.columns, lists, strict=True)])
