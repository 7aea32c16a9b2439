"""Translates FROM clauses: tables, subqueries, functions and joins."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from sqlglot import exp

from moldau.sql.postgres.dialect.calls import has_rule, read_call
from moldau.sql.postgres.dialect.context import unchanged
from moldau.sql.postgres.dialect.errors import mismatch, unsupported
from moldau.sql.postgres.dialect.expressions import condition, resolved
from moldau.sql.postgres.dialect.model import INT8, Value, adopted, element_type
from moldau.sql.postgres.dialect.parsing import excerpt, name_of, require_only
from moldau.sql.postgres.dialect.predicates import junction, operation, unified
from moldau.sql.postgres.dialect.records import RECORD_FUNCTIONS, record_query
from moldau.sql.postgres.dialect.scopes import (
    Column,
    Relation,
    Scope,
    Source,
    find_column,
    references,
    select_list,
    stub_of,
)
from moldau.sql.postgres.dialect.source_types import with_source_type
from moldau.sql.postgres.dialect.table import Call
from moldau.sql.tables import Origin, quoted


def from_clause(first: exp.Expr, joins: Sequence[exp.Expr], scope: Scope) -> str:
    """Translate a FROM item and its joins, and add their names to a scope."""
    first_column = len(scope.columns)
    sql = _item(first, scope)
    for join in [*(first.args.get("joins") or ()), *joins]:
        require_only(join, "this", "side", "kind", "method", "on", "using")
        if any(content for part, content in join.args.items() if part != "this"):
            sql += _join(join, first_column, scope)
        else:  # a comma binds more loosely than JOIN
            first_column = len(scope.columns)
            sql += f", {from_clause(join.this, [], scope)}"
    return sql


def renamed(columns: Sequence[Column], node: exp.Expr) -> list[Column]:
    """Return columns with the names that a node's alias lists."""
    names = node.args["alias"].columns if node.args.get("alias") else []
    if not all(isinstance(name, exp.Identifier) for name in names):
        raise unsupported("a column definition list", "read the members with ->>")
    if len(names) > len(columns):
        raise mismatch(f"{node.alias} has {len(columns)} columns, but {len(names)} names")
    named = [Column(name_of(name), column.value) for name, column in zip(names, columns, strict=False)]
    return [*named, *columns[len(names) :]]


def _join(join: exp.Expr, first_column: int, scope: Scope) -> str:
    """Translate a join. The columns of its left side start at `first_column` in the scope."""
    method, side, kind = (join.text(part).upper() for part in ("method", "side", "kind"))
    left = scope.columns[first_column:]
    table = from_clause(join.this, [], scope)
    right = scope.columns[first_column + len(left) :]
    sql = f" {method.replace('NATURAL', '')} {side} {kind} JOIN {table}"
    if test := join.args.get("on"):
        sql += f" ON {condition(test, replace(scope, columns=left + right))}"
    elif join.args.get("using") or method == "NATURAL":
        names = [name_of(name) for name in join.args.get("using") or ()]
        names = names or [column.name for column in left if column.name in dict(right)]
        pairs = [(_key(left, name), _key(right, name)) for name in names]
        tests = [operation("=", first.value, second.value, scope) for first, second in pairs]
        if method == "ASOF":
            tests[-1] = operation(">=", pairs[-1][0].value, pairs[-1][1].value, scope)
        sql += f" ON {junction('AND', tests)}"
        others = [column for column in left + right if not any(column in pair for pair in pairs)]
        scope.columns[first_column:] = [_merged(first, second, side, scope) for first, second in pairs] + others
    if kind in ("SEMI", "ANTI"):
        scope.columns[first_column:] = left
    return sql


def _key(columns: list[Column], name: str) -> Column:
    column = find_column(columns, name)
    if column is None:
        raise mismatch(f"Referenced column {quoted(name)} of USING was not found on both sides of the join")
    return column


def _merged(left: Column, right: Column, side: str, scope: Scope) -> Column:
    """Return the one column that USING makes of two."""
    first, second = unified([left.value, right.value], scope)
    if side == "FULL":
        return Column(left.name, Value(f"coalesce({first}, {second})", first.type))
    return Column(left.name, second if side == "RIGHT" else first)


def _item(node: exp.Expr, scope: Scope) -> str:
    """Translate one FROM item without its joins."""
    # Without LATERAL, a subquery cannot see the items before it, but their aliases are taken.
    unnamed = [replace(source, name="") for source in scope.sources]
    isolated = replace(scope, sources=unnamed, columns=[])
    if isinstance(node, exp.Values):
        return _derived(isolated.query(node), "values", node, scope)
    if node.args.get("rows_from"):
        advice = "pair arrays with unnest(a, b), or number JSON objects with jsonb_array_elements(...) WITH ORDINALITY"
        raise unsupported("ROWS FROM", advice)
    require_only(node, "this", "alias", "db", "catalog", "joins", "ordinality", "only")
    inner = node.this
    if isinstance(inner, exp.Anonymous):
        return _function(node, scope)
    if isinstance(node, exp.Lateral):
        return _derived(scope.query(inner), "subquery", node if node.alias else inner, scope)
    if isinstance(node, exp.Table) and isinstance(inner, exp.Identifier):
        return _table(node, scope)
    if not isinstance(node, exp.Subquery):
        raise unsupported(excerpt(node))
    if not node.alias and isinstance(inner, exp.Table | exp.Subquery):
        sql = from_clause(inner, [], scope)
        return f"({sql})" if inner.args.get("joins") else sql
    return _derived(isolated.query(inner), "subquery", node, scope)


def _name(node: exp.Expr, default: str) -> str:
    return name_of(node.args["alias"].this) if node.alias else default


def _add(source: Source, sql: str, node: exp.Expr, scope: Scope) -> str:
    """Add a FROM item to a scope, and return its SQL with its alias.

    A missing row differs from a row of NULLs, so an item gets a marker column if the query can tell them apart.
    """
    if _may_use_missing_row(source.name, node.parent_select or node.root()):
        sql = f"(SELECT *, true AS pg_present FROM {sql} AS {source.alias})"
        stub = f"{source.stub}, true AS pg_present"
        source = replace(source, stub=stub, presence=f"{source.alias}.pg_present")
    scope.sources.append(source)
    scope.columns += source.columns
    return f"{sql} AS {source.alias}"


def _may_use_missing_row(name: str, query: exp.Expr) -> bool:
    """Return whether a query has an outer join, and may use the whole row of the FROM item with this name."""
    if not any(join.side for join in query.find_all(exp.Join)):
        return False
    columns = [column for column in query.find_all(exp.Column) if not (column.is_star and column.parent is query)]
    return any((column.table if column.is_star else column.name).lower() == name.lower() for column in columns)


def _derived(query: Relation, default_name: str, node: exp.Expr, scope: Scope) -> str:
    """Add a subquery to a scope, and return its SQL."""
    name = _name(node, default_name)
    alias = scope.new_alias(name)
    columns = [Column(column.name, resolved(column.value, scope)) for column in query.columns]
    source = Source(name, alias, renamed(references(alias, columns), node), stub_of(columns))
    return _add(source, f"({query.sql})", node, scope)


def _table(node: exp.Table, scope: Scope) -> str:
    name = name_of(node.this)
    for level in () if node.db else scope.levels():
        if name in level.ctes:
            return _derived(level.ctes[name], name, node, scope)
    parts = [part.name for part in node.parts]
    if node.catalog.lower() == "moldau":
        del parts[0]
    if len(parts) == 2 and parts[0].lower() == "public":
        del parts[0]
    sql = ".".join(map(quoted, parts))
    origin = scope.binding.origins.get(tuple(map(str.lower, parts)), Origin())
    return _bound_table(sql, scope.binding.describe(f"FROM {sql}"), origin, name, node, scope)


def _bound_table(
    sql: str, types: list[tuple[str, str]], origin: Origin, default_name: str, node: exp.Expr, scope: Scope
) -> str:
    """Add a table whose columns DuckDB has described to a scope, and return its SQL."""
    name = _name(node, default_name)
    alias = scope.new_alias(name)
    columns = [Column(column, adopted(f"{alias}.{quoted(column)}", kind)) for column, kind in types]
    source_types = dict(origin.types)
    columns = [Column(column, with_source_type(value, source_types.get(column))) for column, value in columns]
    key = frozenset(value for column, value in columns if column in origin.key)
    return _add(Source(name, alias, renamed(columns, node), stub_of(columns), key=key), sql, node, scope)


def _function(node: exp.Expr, scope: Scope) -> str:
    """Translate a function in FROM."""
    call = read_call(node.this, scope)
    is_numbered = bool(node.args.get("ordinality"))
    if call.name in RECORD_FUNCTIONS and not is_numbered:
        return _records(call, node, scope)
    if call.name != "unnest" and not has_rule(call):
        sql = unchanged(call) + (" WITH ORDINALITY" if is_numbered else "")
        alias = scope.new_alias(_name(node, call.name))  # DuckDB may name the only column after it
        return _bound_table(sql, scope.describe(f"{alias}.*", f", {sql} AS {alias}"), Origin(), call.name, node, scope)
    calls = [call]
    if call.name == "unnest":
        calls = [replace(call, arguments=(argument,)) for argument in call.arguments] or calls
    name = _name(node, call.name) if len(calls) == 1 else call.name
    lists = []
    columns = []
    for part in calls:
        rows, part_columns = _rows(part, name, scope)
        lists.append(rows)
        columns += part_columns
    if is_numbered:
        count = f"greatest({', '.join(f'len({rows})' for rows in lists)})"
        columns.append(Column("ordinality", Value(f"unnest(generate_series(1, {count}))", INT8)))
    sql = _derived(Relation(f"SELECT {select_list(columns)}", columns), call.name, node, scope)
    scope.sources[-1].is_scalar = len(columns) == 1
    return sql


def _records(call: Call, node: exp.Expr, scope: Scope) -> str:
    """Translate a function in FROM whose alias defines its columns."""
    query = record_query(call, node.args["alias"].columns if node.args.get("alias") else [])
    name = _name(node, call.name)
    alias = scope.new_alias(name)
    source = Source(name, alias, references(alias, query.columns), stub_of(query.columns))
    return _add(source, f"({query.sql})", node, scope)


def _rows(call: Call, name: str, scope: Scope) -> tuple[str, list[Column]]:
    """Return the list of a function's rows, and the columns that unnest it. `name` is for an unnamed column."""
    if not has_rule(call):  # a list of structs, which DuckDB would spread over several columns
        rows = call.arguments[0]
        wrapped = f"unnest(list_transform({rows}, lambda pg_item: [pg_item]))[1]"
        return rows.sql, [Column(name, Value(wrapped, element_type(rows.type)))]
    rows, rule = scope.context.apply(call)
    if not rule.result.startswith("setof "):
        return f"[{rows}]", [Column(name, rows)]
    if len(rule.columns) > 1:
        return rows.sql, [
            Column(field, Value(f"(unnest({rows})).{quoted(field)}", kind)) for field, kind in rule.columns
        ]
    name, kind = rule.columns[0] if rule.columns else (name, element_type(rows.type))
    return rows.sql, [Column(name, Value(f"unnest({rows})", kind))]
