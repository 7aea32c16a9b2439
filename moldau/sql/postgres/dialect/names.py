"""Translates references to columns and fields, and gives result columns PostgreSQL's names."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from difflib import get_close_matches

from sqlglot import exp

from moldau.sql.postgres.dialect.errors import mismatch
from moldau.sql.postgres.dialect.model import NAME, Type, Value, adopted, if_present
from moldau.sql.postgres.dialect.parsing import name_of
from moldau.sql.postgres.dialect.scopes import Column, Scope, Source, distinct_names, find_column
from moldau.sql.postgres.dialect.type_names import type_name
from moldau.sql.tables import quoted

UNNAMED = "?column?"
KEYWORD_FUNCTIONS: dict[type[exp.Expr], str] = {
    exp.CurrentDate: "current_date",
    exp.CurrentTimestamp: "current_timestamp",
    exp.Localtimestamp: "localtimestamp",
    exp.Localtime: "localtime",
    exp.CurrentUser: "current_user",
    exp.CurrentRole: "current_role",
    exp.SessionUser: "session_user",
    exp.CurrentCatalog: "current_catalog",
    exp.CurrentSchema: "current_schema",
}
_NAMES: dict[type[exp.Expr], str] = {
    **KEYWORD_FUNCTIONS,
    exp.Array: "array",
    exp.AtTimeZone: "timezone",
    exp.Exists: "exists",
    exp.Extract: "extract",
    exp.JSONObject: "json_object",
    exp.Overlaps: "overlaps",
    exp.Overlay: "overlay",
    exp.StrPosition: "position",
    exp.Substring: "substring",
    exp.Tuple: "row",
}
_NAME_BYTES_MAX = 63


def resolve(node: exp.Column, scope: Scope) -> Column:
    """Translate a dotted name, which may have a database, a schema, a table, a column and fields."""
    parts = [name_of(part) for part in node.parts]
    for position, part in enumerate(parts[:-1]):
        source = scope.source(part)
        if source is None or (position and scope.column(parts[0])):
            continue
        if parts[position + 1 :] == ["*"]:
            return Column(part, _whole_row(source))
        if column := find_column(source.columns, parts[position + 1]):
            return _with_fields(column, parts[position + 2 :], scope)
    if column := scope.column(parts[0]):
        return _with_fields(column, parts[1:], scope)
    if len(parts) == 1 and (source := scope.source(parts[0])):
        return Column(parts[0], _whole_row(source))
    if column := find_column(scope.aliases, parts[0]):
        return _with_fields(column, parts[1:], scope)
    # With a table, `user` may be a field that the sampled records lack.
    if parts == ["user"] and not any(level.sources for level in scope.levels()):
        return Column("user", Value("current_user()", NAME))
    similar = get_close_matches(parts[-1], [column.name for column in scope.columns], 1)
    advice = f"Did you mean {quoted(similar[0])}?" if similar else "DESCRIBE lists a table's columns."
    raise mismatch(f"Referenced column {quoted('.'.join(parts))} was not found. {advice}")


def field_of(value: Value, name: str, scope: Scope) -> Value:
    """Translate the access to a field of a row, struct, map or JSON value."""
    if name in dict(value.fields):
        return dict(value.fields)[name]
    sql = f"(({value}).{quoted(name)})"
    if value.type.duckdb == "JSON":
        scope.binding.reads_json_members = True
        return Value(sql, Type("native", "JSON"))
    probe = f"SELECT (item).{quoted(name)} FROM (SELECT CAST(NULL AS {value.type.duckdb}) AS item)"
    return adopted(sql, scope.binding.describe(probe)[0][1])


def row_of(columns: Sequence[Column]) -> Value:
    """Return a row with these fields."""
    fields = [(name, column.value) for name, column in zip(distinct_names(columns), columns, strict=True)]
    values = ", ".join(f"{name} := {value}" for name, value in fields)
    types = ", ".join(f"{name} {value.type.duckdb}" for name, value in fields)
    kind = Type("native", f"STRUCT({types})", fields=tuple((name, value.type) for name, value in columns))
    return Value(f"struct_pack({values})", kind, fields=tuple(columns))


def trim_function(node: exp.Expr) -> str:
    """Return the function that a TRIM expression calls."""
    return {"LEADING": "ltrim", "TRAILING": "rtrim"}.get(node.args.get("position") or "", "btrim")


def result_name(node: exp.Expr, scope: Scope) -> str:
    """Return the name of the result column that an item of a select list gives."""
    if isinstance(node, exp.Alias):
        return name_of(node.args["alias"])
    if name := _own_name(node, scope):
        return name
    while isinstance(node, exp.Paren | exp.Collate | exp.Bracket):
        node = node.this
    if isinstance(node, exp.Cast):
        return type_name(node.to).removesuffix("[]")
    return node.key if isinstance(node, exp.Case | exp.Interval) else UNNAMED


def truncated(name: str) -> str:
    """Return a result column's name within PostgreSQL's limit."""
    return name.encode()[:_NAME_BYTES_MAX].decode(errors="ignore")


def _own_name(node: exp.Expr | None, scope: Scope) -> str:
    """Return the name that an expression keeps even inside a cast, or an empty string."""
    match node:
        case exp.Column():
            return resolve(node, scope).name
        case exp.Dot():
            return name_of(node.expression)
        case exp.Anonymous():
            return node.name.lower()
        case exp.Trim():
            return trim_function(node)
        case exp.Subquery():
            return str(node.meta["column_name"])
        case exp.Case():
            return _own_name(node.args.get("default"), scope)
        case exp.Paren() | exp.Cast() | exp.Collate() | exp.Bracket() | exp.Window() | exp.Filter() | exp.WithinGroup():
            return _own_name(node.this, scope)
    return _NAMES.get(type(node), "") if node else ""


def _with_fields(column: Column, fields: Sequence[str], scope: Scope) -> Column:
    for name in fields:
        column = Column(name, field_of(column.value, name, scope))
    return column


def _whole_row(source: Source) -> Value:
    if source.is_scalar:
        return source.columns[0].value
    row = replace(row_of(source.columns), presence=source.presence)
    return replace(row, sql=if_present(row, row.sql))
