"""Groups and combines rows by values that DuckDB cannot compare itself, such as jsonb.

Rows are grouped by a key that is computed from the value. As in PostgreSQL, any row of a group then gives the value.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from functools import cache

import duckdb
from sqlglot import exp

from moldau.sql.postgres.dialect.errors import unsupported
from moldau.sql.postgres.dialect.model import Value
from moldau.sql.postgres.dialect.predicates import repeatable
from moldau.sql.postgres.dialect.scopes import Column, select_list
from moldau.sql.postgres.dialect.source_types import group_key, has_group_key

# DuckDB does not list these as aggregates. The arguments of `grouping` also name values before they are grouped.
_OTHER_AGGREGATES = ("every", "grouping", "json_agg", "json_object_agg", "jsonb_agg", "jsonb_object_agg")
# The rows that a set operation keeps. Among equal rows, those of the left side have the lowest numbers.
_KEPT_ROWS = {
    "UNION": "{number} = 1",
    "INTERSECT": "{number} = 1 AND NOT pg_is_right AND {right_count} > 0",
    "INTERSECT ALL": "NOT pg_is_right AND {number} <= {right_count}",
    "EXCEPT": "{number} = 1 AND {right_count} = 0",
    "EXCEPT ALL": "NOT pg_is_right AND {number} > {right_count}",
}


def grouped_values(keys: Sequence[Value]) -> dict[str, Value]:
    """Return the content of `Scope.groups` for the keys of a GROUP BY."""
    groups = {key.sql: _grouped_value(key) for key in keys}
    return {} if all(groups[key.sql] == key for key in keys) else groups


def is_aggregate(node: exp.Expr) -> bool:
    """Return whether a call without OVER is an aggregate."""
    name = node.name.lower()
    return isinstance(node, exp.Filter | exp.WithinGroup) or name in _OTHER_AGGREGATES or name in _duckdb_aggregates()


def combined_by_keys(keyword: str, left: str, right: str, columns: Sequence[Column]) -> str:
    """Return SQL for a set operation other than UNION ALL. `columns` must refer to the rows as `pg_rows`."""
    partition = f"PARTITION BY {', '.join(group_key(column.value) for column in columns)}"
    is_kept = _KEPT_ROWS[keyword].format(
        number=f"row_number() OVER ({partition} ORDER BY pg_is_right)",
        right_count=f"count(*) FILTER (WHERE pg_is_right) OVER ({partition})",
    )
    rows = f"SELECT *, false AS pg_is_right FROM ({left}) UNION ALL SELECT *, true FROM ({right})"
    return f"SELECT {select_list(columns)} FROM ({rows}) AS pg_rows QUALIFY {is_kept}"


def _grouped_value(key: Value) -> Value:
    """Return the value of a key in the grouped rows. It is NULL in a grouping set that lacks the key."""
    if has_group_key(key):
        if "unnest(" in key.sql and "SELECT " not in key.sql:
            raise unsupported(f"grouping by a set of {key.type.name} in the select list", "call the function in FROM")
        return Value(_from_any_row(repeatable(key), key.sql), key.type)
    if key.fields:  # the fields must be read from the grouped row, and not from the table
        return Value(key.sql, key.type)
    return replace(key, quotient_of=None, text=_from_any_row(key, key.text)) if key.text else key


def _from_any_row(key: Value, sql: str) -> str:
    return f"(CASE WHEN {group_key(key)} IS NOT NULL THEN any_value({sql}) END)"


@cache
def _duckdb_aggregates() -> frozenset[str]:
    with duckdb.connect(config={"threads": 1}) as engine:
        rows = engine.execute("SELECT function_name FROM duckdb_functions() WHERE function_type = 'aggregate'")
        return frozenset(name for (name,) in rows.fetchall())
