"""Translates a parsed query for the tables that DuckDB knows at the moment."""

from __future__ import annotations

import pkgutil
from collections.abc import Callable, Mapping
from importlib import import_module
from typing import NamedTuple

from sqlglot import exp

from moldau.sql.postgres.dialect import rules
from moldau.sql.postgres.dialect.context import QueryContext
from moldau.sql.postgres.dialect.errors import unsupported
from moldau.sql.postgres.dialect.expressions import resolved
from moldau.sql.postgres.dialect.model import INTERVAL, JSONB, TEXT, Type, Value
from moldau.sql.postgres.dialect.names import truncated
from moldau.sql.postgres.dialect.parameters import Parameter, parameter_value
from moldau.sql.postgres.dialect.predicates import as_json
from moldau.sql.postgres.dialect.rules.numerics import SCALE_MAX, digits_of
from moldau.sql.postgres.dialect.scopes import Binding, Column, Scope, references, select_list
from moldau.sql.postgres.dialect.selects import translate_query
from moldau.sql.postgres.types import POSTGRES_PREFIX, postgres_type
from moldau.sql.tables import Origins

for _module in pkgutil.iter_modules(rules.__path__):
    import_module(f"{rules.__name__}.{_module.name}")


class Translation(NamedTuple):
    """A query in DuckDB's dialect, with its result columns. The types are names that `postgres_type` accepts."""

    sql: str
    columns: list[str]
    types: list[str]
    parameter_types: dict[int, str]
    reads_json_members: bool


def translate(
    tree: exp.Expr,
    parameters: Mapping[int, Parameter],
    zone: str,
    describe: Callable[[str], list[tuple[str, str]]],
    origins: Origins,
) -> Translation:
    """Translate a query. `describe` returns the names and types of the columns of a query in DuckDB's dialect."""
    context = QueryContext(zone)
    values = {number: parameter_value(number, parameter, context) for number, parameter in parameters.items()}
    scope = Scope(Binding(context, values, describe, translate_query, origins))
    query = scope.query(tree)
    if any(column.value.type.fields for column in query.columns):
        raise unsupported("a row as a result column", "select its fields, or use to_json")
    columns = references("pg_rows", [Column(name, resolved(value, scope)) for name, value in query.columns])
    outputs = [Column(name, _output(value, context)) for name, value in columns]
    sql = query.sql if outputs == columns else f"SELECT {select_list(outputs)} FROM ({query.sql}) AS pg_rows"
    return Translation(
        sql,
        [truncated(column.name) for column in outputs],
        [_type_name(column.value.type) for column in outputs],
        {number: _parameter_type_name(kind) for number, kind in context.parameter_types.items()},
        scope.binding.reads_json_members,
    )


def _output(value: Value, context: QueryContext) -> Value:
    """Convert a result column to the form in which PostgreSQL sends it."""
    if value.type.name == "native" and postgres_type(value.type.duckdb).name == "json":
        value = as_json(value)
    if value.type == JSONB:
        return Value(context.cast(value, TEXT).sql, JSONB)
    if value.type.is_padded and value.type.scale >= SCALE_MAX:
        return Value(digits_of(value), Type("numeric", "VARCHAR"))
    return value


def _parameter_type_name(kind: Type) -> str:
    """Return the name of a parameter's type. An inet is described as text, so that clients send its text."""
    return kind.duckdb if (kind.element or kind).name == "inet" else _type_name(kind)


def _type_name(kind: Type) -> str:
    """Return DuckDB's name of a type, or PostgreSQL's name if clients would otherwise see another type or text."""
    if INTERVAL in (kind, kind.element):
        return POSTGRES_PREFIX + kind.name
    if kind.name == "native" or postgres_type(kind.duckdb).oid == postgres_type(POSTGRES_PREFIX + kind.name).oid:
        return kind.duckdb
    return POSTGRES_PREFIX + kind.name
