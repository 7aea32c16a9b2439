"""Translates queries: SELECT, VALUES, set operations and WITH.

Every name is resolved here by PostgreSQL's rules, and is written with its table, so DuckDB's own rules never decide.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from sqlglot import exp

from moldau.sql.postgres.dialect.errors import mismatch, unsupported
from moldau.sql.postgres.dialect.expressions import condition, resolved, translate
from moldau.sql.postgres.dialect.groups import combined_by_keys, grouped_values
from moldau.sql.postgres.dialect.model import BOOL, DIGITS_MAX, INT8, NULL, Type, Value, numeric
from moldau.sql.postgres.dialect.names import UNNAMED, field_of, result_name
from moldau.sql.postgres.dialect.parsing import excerpt, name_of, require_only
from moldau.sql.postgres.dialect.predicates import comparable, repeatable, unified
from moldau.sql.postgres.dialect.rules.numerics import INEXACT
from moldau.sql.postgres.dialect.scopes import (
    Column,
    Relation,
    Scope,
    distinct_names,
    find_column,
    references,
    select_list,
    stub_of,
)
from moldau.sql.postgres.dialect.source_types import group_key, has_group_key, has_sort_key, sort_key
from moldau.sql.postgres.dialect.sources import from_clause, renamed
from moldau.sql.postgres.dialect.windows import direction, expanded_window
from moldau.sql.tables import quoted

_MODIFIERS = ("with_", "order", "limit", "offset")
_SELECT_CLAUSES = ("expressions", "distinct", "from_", "joins", "where", "group", "having", "windows", "qualify")
_GROUPINGS = {"rollup": "ROLLUP", "cube": "CUBE", "groupingsets": "GROUPING SETS", "tuple": ""}


def translate_query(node: exp.Expr, outer: Scope) -> Relation:
    """Translate a query. The names of its columns in DuckDB are those of `distinct_names`."""
    scope = outer.inner()
    prefix = _with(node.args["with_"], scope) if node.args.get("with_") else ""
    match node:
        case exp.Select():
            query = _select(node, scope)
        case exp.SetOperation():
            query = _set_operation(node, scope)
            if node.args.get("order") and any(has_sort_key(column.value.type) for column in query.columns):
                query = _projected(query, query.columns)  # DuckDB cannot sort a set operation by an expression
        case exp.Values():
            query = _values(node, scope)
        case exp.Subquery() | exp.Paren():
            require_only(node, "this", "alias", *_MODIFIERS)
            query = scope.query(node.this)
            if any(map(node.args.get, _MODIFIERS)):
                query = _projected(query, references("pg_rows", query.columns))
        case _:
            raise unsupported(excerpt(node))
    return Relation(prefix + query.sql + _order(node, query.columns, scope) + _limit(node, scope), query.columns)


def _select(node: exp.Select, scope: Scope) -> Relation:
    require_only(node, *_SELECT_CLAUSES, *_MODIFIERS)
    clauses = ""
    if source := node.args.get("from_"):
        clauses += f" FROM {from_clause(source.this, node.args.get('joins') or [], scope)}"
    for window in node.args.get("windows") or ():
        scope.windows[name_of(window.this)] = expanded_window(window, scope)
    _add_results(node, scope)
    if where := node.args.get("where"):
        clauses += f" WHERE {condition(where.this, scope)}"
    if group := node.args.get("group"):
        clauses += _group(group, scope)
    if scope.groups:  # GROUP BY can refer to the select list, and then decides how that list reads the keys
        _add_results(node, scope)
    for keyword in ("having", "qualify"):
        if clause := node.args.get(keyword):
            clauses += f" {keyword.upper()} {condition(clause.this, scope)}"
    return Relation(f"SELECT {_distinct(node, scope)}{select_list(scope.aliases)}{clauses}", scope.aliases)


def _add_results(node: exp.Select, scope: Scope) -> None:
    """Translate a select list, and store its columns as the scope's aliases."""
    scope.aliases = []
    for item in node.expressions:
        if isinstance(item, exp.Star | exp.Column) and item.is_star:
            scope.aliases += [Column(name, scope.grouped(value)) for name, value in _expanded_star(item, scope)]
        else:
            value = translate(item.unalias(), scope)
            scope.aliases.append(Column(result_name(item, scope), value))
    if not scope.aliases:
        if not isinstance(node.parent, exp.Exists):
            raise unsupported("a query without columns", "select a constant")
        scope.aliases.append(Column(UNNAMED, NULL))


def _expanded_star(item: exp.Expr, scope: Scope) -> Iterator[Column]:
    """Yield the columns of `*`, `table.*` or `struct.*`, with DuckDB's EXCLUDE, REPLACE and RENAME."""
    star = item
    columns = scope.columns
    if isinstance(item, exp.Column):
        star = item.this
        if source := scope.source(name_of(item.args["table"])):
            columns = source.columns
        else:
            struct = translate(exp.column(item.args["table"], item.args.get("db")), scope)
            fields = scope.describe(f"unnest({struct})", "")
            columns = [Column(name, field_of(struct, name, scope)) for name, _ in fields]
    require_only(star, "except_", "replace", "rename")
    excluded = [translate(column, replace(scope, columns=columns)) for column in star.args.get("except_") or ()]
    names = {translate(alias.this, scope): name_of(alias.args["alias"]) for alias in star.args.get("rename") or ()}
    values = {
        translate(exp.column(alias.alias), replace(scope, columns=columns)): translate(alias.unalias(), scope)
        for alias in star.args.get("replace") or ()
    }
    for name, value in columns:
        if value not in excluded:
            yield Column(names.get(value, name), values.get(value, value))


def _distinct(node: exp.Select, scope: Scope) -> str:
    distinct = node.args.get("distinct")
    if not distinct:
        return ""
    listed = distinct.args.get("on")
    if listed:
        keys = [_key(key, scope.aliases, scope) for key in listed.expressions]
    else:
        keys = [(str(position), column.value) for position, column in enumerate(scope.aliases, 1)]
    terms = [_distinct_key(sql, value) for sql, value in keys]
    has_keys = any(has_group_key(value) for _, value in keys)
    return f"DISTINCT ON ({', '.join(terms)}) " if listed or has_keys else "DISTINCT "


def _distinct_key(sql: str, value: Value) -> str:
    """Return the SQL by which DISTINCT or GROUP BY compares a key."""
    return group_key(repeatable(value)) if has_group_key(comparable(value)) else sql


def _group(node: exp.Expr, scope: Scope) -> str:
    """Translate GROUP BY, and set the scope's `groups`."""
    require_only(node, "expressions", "all")
    if node.args.get("all") is False:
        raise unsupported("GROUP BY DISTINCT", "list each grouping set once")
    grouped = {_group_item(key, scope)[1] for key in node.expressions if key.key not in _GROUPINGS}
    dependent = _dependent_columns(node, grouped, scope)
    keys = [_group_key(key, dependent, scope) for key in node.expressions]
    keys += [value.sql for value in dependent if value not in grouped]
    values = [_group_item(key, scope)[1] for key in _listed_keys(node)]
    scope.groups = grouped_values([value for value in values if value not in dependent])
    return f" GROUP BY {', '.join(keys) or 'ALL'}"


def _listed_keys(node: exp.Expr) -> Iterator[exp.Expr]:
    """Yield the keys of a GROUP BY, including those in its grouping sets."""
    for key in node.expressions:
        yield from _listed_keys(key) if key.key in _GROUPINGS else [key]


def _dependent_columns(group: exp.Expr, grouped: set[Value], scope: Scope) -> list[Value]:
    """Return the columns that the query may use from tables whose whole key is grouped. DuckDB needs them listed."""
    sources = [source for source in scope.sources if source.key and source.key <= grouped]
    columns = [column for source in sources for column in source.columns]
    columns += [Column(source.name, Value(source.presence, BOOL)) for source in sources if source.presence != "true"]
    named = {column.name.lower() for column in (group.parent or group).find_all(exp.Column)}
    selected = select_list(scope.aliases)
    return [value for name, value in columns if name.lower() in named or value.sql in selected]


def _group_key(node: exp.Expr, dependent: list[Value], scope: Scope) -> str:
    """Translate an item of GROUP BY. A dependent column has one value in each group, so it may have any type."""
    if node.key in _GROUPINGS:
        return f"{_GROUPINGS[node.key]} ({', '.join(_group_key(key, dependent, scope) for key in node.expressions)})"
    sql, value = _group_item(node, scope)
    return sql if value in dependent else _distinct_key(sql, value)


def _group_item(node: exp.Expr, scope: Scope) -> tuple[str, Value]:
    """Return what `_key` does, but let a name mean an input column if there is one."""
    bare = node.unnest()
    is_input = isinstance(bare, exp.Column) and not bare.table and find_column(scope.columns, name_of(bare.this))
    return _key(node, [] if is_input else scope.aliases, scope)


def _key(node: exp.Expr, columns: list[Column], scope: Scope) -> tuple[str, Value]:
    """Return the SQL and the value of a key for sorting or grouping. It may be a result column's number or name."""
    bare = node.unnest()
    if isinstance(bare, exp.Literal) and bare.is_int:
        position = int(bare.name)
        if not 1 <= position <= len(columns):
            raise mismatch(f"the position {position} is not in the select list")
        return str(position), columns[position - 1].value
    if isinstance(bare, exp.Column) and not bare.table:
        name = name_of(bare.this)
        if name == "all" and not bare.this.args.get("quoted"):
            if any(has_sort_key(column.value.type) for column in columns):
                raise unsupported("ORDER BY ALL with a type such as an enum", "list the columns")
            return "ALL", NULL
        if (column := find_column(columns, name)) and (column.name == name or not scope.column(name)):
            return str(columns.index(column) + 1), column.value
    value = translate(node, scope)
    return value.sql, value


def _sort_key(node: exp.Expr, columns: list[Column], scope: Scope) -> str:
    """Translate an item of ORDER BY."""
    sql, value = _key(node, columns, scope)
    return sql if sort_key(comparable(value)) == value.sql else sort_key(repeatable(value))


def _order(node: exp.Expr, columns: list[Column], scope: Scope) -> str:
    order = node.args.get("order")
    if not order:
        return ""
    terms = [f"{_sort_key(term.this, columns, scope)} {direction(term)}" for term in order.expressions]
    return f" ORDER BY {', '.join(terms)}"


def _limit(node: exp.Expr, scope: Scope) -> str:
    sql = ""
    for keyword in ("limit", "offset"):
        clause = node.args.get(keyword)
        if not clause or isinstance(clause.expression, exp.Var):  # LIMIT ALL
            continue
        require_only(clause, "expression", "count", "direction", "limit_options")
        if options := clause.args.get("limit_options"):
            require_only(options, "rows")
        count = translate(clause.expression or clause.args.get("count") or exp.Literal.number(1), scope)
        sql += f" {keyword.upper()} {scope.context.cast(count, INT8)}"
    return sql


def _values(node: exp.Values, scope: Scope) -> Relation:
    require_only(node, "expressions", "alias", "joins", *_MODIFIERS)
    rows = [[translate(item, scope) for item in row.expressions] for row in node.expressions]
    if len(set(map(len, rows))) != 1:
        raise mismatch("all rows of VALUES must have the same length")
    by_column = [unified(values, scope) for values in zip(*rows, strict=True)]
    listed = ", ".join(f"({', '.join(map(str, row))})" for row in zip(*by_column, strict=True))
    columns = [Column(f"column{index}", values[0]) for index, values in enumerate(by_column, 1)]
    sql = f"SELECT * FROM (VALUES {listed}) AS pg_rows({', '.join(distinct_names(columns))})"
    return Relation(sql, references("pg_rows", columns))


def _projected(query: Relation, columns: list[Column]) -> Relation:
    """Return a query that computes columns from the rows of another query, which are named `pg_rows`."""
    return Relation(f"SELECT {select_list(columns)} FROM ({query.sql}) AS pg_rows", columns)


def _set_operation(node: exp.SetOperation, scope: Scope) -> Relation:
    return _combined(node, scope.query(node.this), scope.query(node.expression), scope)


def _combined(node: exp.Expr, left: Relation, right: Relation, scope: Scope) -> Relation:
    """Apply a set operation to two queries, whose columns are converted to their common types."""
    require_only(node, "this", "expression", "distinct", "by_name", *_MODIFIERS)
    firsts = references("pg_rows", left.columns)
    seconds = references("pg_rows", right.columns)
    if node.args.get("by_name"):
        firsts += [Column(name, NULL) for name, _ in seconds if not find_column(firsts, name)]
        seconds = [find_column(seconds, name) or Column(name, NULL) for name, _ in firsts]
    if len(firsts) != len(seconds):
        raise mismatch(f"both sides of {node.key.upper()} must have the same number of columns")
    keyword = node.key.upper() + ("" if node.args.get("distinct") else " ALL")
    for index, (name, value) in enumerate(firsts):
        first, second = unified([value, seconds[index].value], scope)
        firsts[index] = Column(name, first if keyword == "UNION ALL" else comparable(first))
        seconds[index] = Column(name, second)
    columns = references("pg_rows", firsts)
    left_sql = _converted(left, firsts)
    right_sql = _converted(right, seconds)
    if keyword != "UNION ALL" and any(has_group_key(column.value) for column in columns):
        return Relation(combined_by_keys(keyword, left_sql, right_sql, columns), columns)
    return Relation(f"({left_sql}) {keyword} ({right_sql})", columns)


def _converted(query: Relation, columns: list[Column]) -> str:
    """Return the SQL of `_projected`, or of the query itself if nothing changes."""
    is_same = [column.value for column in columns] == [column.value for column in references("pg_rows", query.columns)]
    return query.sql if is_same else _projected(query, columns).sql


def _with(node: exp.Expr, scope: Scope) -> str:
    """Translate a WITH clause, and add its tables to a scope."""
    require_only(node, "expressions", "recursive")
    definitions = []
    for cte in node.expressions:
        require_only(cte, "this", "alias", "materialized")
        name = name_of(cte.args["alias"].this)
        body = cte.this
        if node.args.get("recursive") and any(table.name.lower() == name.lower() for table in body.find_all(exp.Table)):
            head, query = _recursive(name, cte, scope)
        else:
            query = scope.query(body)
            head = _declare(name, renamed(query.columns, cte), scope)
        definitions.append(f"{head} AS {'MATERIALIZED ' if cte.args.get('materialized') else ''}({query.sql})")
    return f"WITH {'RECURSIVE ' if node.args.get('recursive') else ''}{', '.join(definitions)} "


def _declare(name: str, columns: list[Column], scope: Scope) -> str:
    """Add a WITH table to a scope. Return its name in the translation, which no topic can have, and its columns."""
    stubs = scope.binding.cte_stubs
    sql_name = quoted(f"{name} {len(stubs)}")
    stubs.append(f"{sql_name} AS ({stub_of(columns)})")
    scope.ctes[name] = Relation(f"FROM {sql_name}", columns)
    return f"{sql_name}({', '.join(distinct_names(columns))})"


def _recursive(name: str, cte: exp.Expr, scope: Scope) -> tuple[str, Relation]:
    """Translate a recursive WITH table. Return what `_declare` does, and its query."""
    body = cte.this
    if not isinstance(body, exp.Union):
        raise mismatch(f"the recursive query {name} must be a UNION")
    require_only(body, "this", "expression", "distinct")
    start = scope.query(body.this)
    columns = references("pg_rows", start.columns)
    types = [_recursion_type(resolved(column.value, scope).type) for column in columns]
    is_widened = False
    while True:  # the step's types depend on the table's types, so a wider numeric needs another translation
        firsts = _with_types(columns, types, scope)
        head = _declare(name, renamed(firsts, cte), scope)
        step = scope.query(body.expression)
        combined = _combined(body, _projected(start, firsts), step, scope).columns
        pairs = zip(renamed(combined, cte), types, strict=True)
        wider = [_widened(column, kind, is_widened=is_widened) for column, kind in pairs]
        if wider == types:
            break
        types = wider
        is_widened = True
    if body.args.get("distinct") and any(has_group_key(column.value) for column in firsts):
        raise unsupported("a recursive UNION of jsonb or char(n)", "cast the column to text on both sides")
    seconds = _with_types(references("pg_rows", step.columns), types, scope)
    keyword = "UNION" if body.args.get("distinct") else "UNION ALL"
    return head, Relation(f"({_projected(start, firsts).sql}) {keyword} ({_converted(step, seconds)})", combined)


def _with_types(columns: list[Column], types: list[Type], scope: Scope) -> list[Column]:
    return [Column(name, scope.context.cast(value, kind)) for (name, value), kind in zip(columns, types, strict=True)]


def _recursion_type(kind: Type) -> Type:
    """Return the type of a recursive table's column that starts with this type. A numeric gets room to grow."""
    return numeric(DIGITS_MAX, kind.scale, is_padded=kind.is_padded) if kind.name == "numeric" else kind


def _widened(combined: Column, kind: Type, *, is_widened: bool) -> Type:
    """Return the type that a recursive table's column needs, if a step turns its type `kind` into that of `combined`.

    A numeric whose places grow a second time grows in every step, as in a product. It is rounded like a quotient.
    """
    needed = combined.value.type
    if needed.name != kind.name:
        raise mismatch(
            f"the recursion changes {combined.name} from {kind.name} to {needed.name}; "
            f"cast it to {needed.name} in the query before UNION"
        )
    if kind == INEXACT or (is_widened and needed.scale > kind.scale):
        return INEXACT
    if is_widened and needed.duckdb != kind.duckdb:
        raise unsupported(f"a recursion that keeps changing the type of {combined.name}", "cast it to a fixed type")
    return _recursion_type(needed)
