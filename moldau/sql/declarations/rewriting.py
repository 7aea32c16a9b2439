"""Replaces what DuckDB lacks in a statement: window calls, hidden columns, and the versions of keyed tables.

A statement without these reaches DuckDB unchanged.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence

import duckdb
from sqlglot import exp

from moldau.sql.declarations.asof import VersionJoin
from moldau.sql.declarations.tables import Form, StoredTable
from moldau.sql.declarations.tokens import literal
from moldau.sql.declarations.windows import MACROS, windowed
from moldau.sql.tables import quoted
from moldau.streams.sql.syntax.dialect import sql_of
from moldau.streams.sql.syntax.errors import SqlError
from moldau.streams.sql.syntax.script import parse_query
from moldau.streams.sql.syntax.statements import Statement
from moldau.streams.sql.syntax.window_calls import function_name, window_call
from moldau.streams.sql.values.catalog import is_aggregate

TABLE_FUNCTION = "moldau_declared"

_EXPLAIN = re.compile(r"(?i)EXPLAIN\s+(ANALY[SZ]E\s+)?|")


class Rewriter:
    """`tables` and `views` are by their names in lower case. `views` has the queries of those not materialized."""

    def __init__(
        self, engine: duckdb.DuckDBPyConnection, tables: Mapping[str, StoredTable], views: Mapping[str, Statement]
    ) -> None:
        self._engine = engine
        self._tables = tables
        self._views = views
        engine.execute(MACROS)

    def rewritten(self, statement: Statement) -> str:
        """Raises SqlError."""
        skipped = len(next(_EXPLAIN.finditer(statement.text))[0])
        tree = parse_query(Statement(statement.text[skipped:], statement.start + skipped))
        tables = list(tree.find_all(exp.Table))
        for table in tables:
            self._reject_derived_versions(table)
        changes = [self._replace(table) for table in reversed(tables)]  # inner ones first
        return statement.text[:skipped] + sql_of(tree) if any(changes) else statement.text

    def _replace(self, table: exp.Table) -> bool:
        if table.parent_select is None:
            return False
        name, (text, added) = table.alias or _name(table), self._source(table, table)
        if text is None:
            return False
        table.set("this", exp.Var(this=text))
        if not table.alias:
            table.set("alias", exp.TableAlias(this=exp.to_identifier(name, quoted=True)))
        if added:
            self._reject_whole_rows(table)
            _exclude_from_stars(table, added)
        return True

    def _reject_whole_rows(self, table: exp.Table) -> None:
        """Unlike `*`, a pattern and a table's name as a value cannot omit the added columns."""
        select, alias = table.parent_select or table, table.alias.lower()
        names = {column.lower() for stored in self._tables.values() for column in stored.declared.columns}
        names |= {item.alias.lower() for item in select.expressions}
        for node in select.find_all(exp.Column, exp.Anonymous):
            is_row = isinstance(node, exp.Column) and not node.table and node.name.lower() in {alias} - names
            is_pattern = function_name(node) == "columns" and not node.find(exp.Star)
            if (
                (is_row or is_pattern)
                and node.parent_select is select
                and node.find_ancestor(exp.Table, exp.Select) is select
            ):
                raise SqlError(f"this would include hidden columns of {table.alias}: use it in an outer query", node)

    def _source(self, source: exp.Expr, table: exp.Table) -> tuple[str | None, list[str]]:
        """Return the replacement, if it needs one, and its columns that `*` omits. `source` is or is within `table`."""
        if isinstance(source, exp.Table) and (call := window_call(source)):
            inner, added = self._source(call.source, table)
            name = table.alias or _name(source)
            if call.time is not None:
                for column in call.time.find_all(exp.Column):
                    if column.table.lower() == _name(source).lower():
                        column.set("table", exp.to_identifier(name, quoted=True))
            rows = f"(FROM {inner or sql_of(call.source)}) AS {quoted(name)}"
            return windowed(call, rows, table, self._engine), added
        stored = self._stored(source, table)
        if stored is None:
            return None, []
        hidden = [name for name in stored.declared.hidden_columns if _mentions(table, name)]
        join = _asof_join(table) if source is table and stored.declared.primary_key else None
        if join is not None and (versions := VersionJoin(join, stored.declared)).needs_versions:
            text, added = versions.rewrite(_call(stored, Form.VERSIONS), hidden)
            return text, [*hidden, *added]
        columns = ", ".join(map(quoted, [*stored.declared.columns, *hidden]))
        return f"(SELECT {columns} FROM {_call(stored, Form.WITH_HIDDEN)})" if hidden else None, hidden

    def _stored(self, source: exp.Expr, at: exp.Expr) -> StoredTable | None:
        is_name = isinstance(source, exp.Table) and isinstance(source.this, exp.Identifier) and not source.db
        return self._tables.get(source.name.lower()) if is_name and _cte(source.name, at) is None else None

    def _reject_derived_versions(self, table: exp.Table) -> None:
        """A continuous query also sees versions through a subquery or a view. Current rows would be wrong."""
        for node in (table, *_ancestors(table)):
            if (join := _asof_join(node)) and not self._stored(node, node) and (keyed := self._projected_table(node)):
                raise SqlError(
                    f"a stored query sees the versions of {keyed.name} only if ASOF JOIN names that table itself: "
                    "compute and filter after the join",
                    join,
                )

    def _projected_table(self, node: exp.Expr) -> StoredTable | None:
        """Return the keyed table whose rows `node` only filters and projects."""
        if node.args.get("joins"):
            return None
        if stored := self._stored(node, node):
            return stored if stored.declared.primary_key else None
        if isinstance(node, exp.Table):
            view = self._views.get(node.name.lower())
            query = _cte(node.name, node) or (view and parse_query(view))
            return self._projected_table(query) if query else None
        if isinstance(node, exp.Subquery | exp.CTE):
            return self._projected_table(node.this)
        clauses = {name for name, value in node.args.items() if value} - {"expressions", "where", "with_"}
        if clauses != {"from_"} or any(is_aggregate(function_name(call)) for call in node.find_all(exp.Anonymous)):
            return None
        return self._projected_table(node.args["from_"].this)


def _call(table: StoredTable, form: Form) -> str:
    return f"{TABLE_FUNCTION}({literal(table.name)}, {literal(form)})"


def _name(source: exp.Expr) -> str:
    """The columns of a window call keep the name of its table."""
    call = window_call(source) if isinstance(source, exp.Table) else None
    return source.alias_or_name if call is None else _name(call.source) or call.kind


def _asof_join(right: exp.Expr) -> exp.Join | None:
    join = right.parent
    return join if isinstance(join, exp.Join) and join.method == "ASOF" and join.this is right else None


def _ancestors(node: exp.Expr) -> list[exp.Expr]:
    ancestors = []
    while node.parent is not None:
        ancestors.append(node := node.parent)
    return ancestors


def _cte(name: str, at: exp.Expr) -> exp.Expr | None:
    """Within a WITH clause, only the earlier queries are visible."""
    ancestors = _ancestors(at)
    for query in ancestors:
        for cte in query.ctes if isinstance(query, exp.Query) else ():
            if any(cte is ancestor for ancestor in ancestors):
                break
            if cte.alias.lower() == name.lower():
                return cte
    return None


def _mentions(table: exp.Table, column: str) -> bool:
    """Whether the table's query may read this hidden column of it."""
    qualifiers = ("", table.alias.lower(), _name(table).lower())
    for name in (table.parent_select or table).find_all(exp.Identifier):
        owner = name.parent
        is_own = isinstance(owner, exp.Column | exp.Join) and owner.text("table").lower() in (*qualifiers, column)
        if is_own and name.name.lower() == column:
            return True
    return False


def _exclude_from_stars(table: exp.Table, columns: Sequence[str]) -> None:
    select = table.parent_select
    assert select is not None
    if isinstance(table.parent, exp.Join) and table.parent.kind in ("SEMI", "ANTI"):
        return
    if any(join.method == "NATURAL" for join in select.find_all(exp.Join) if join.parent_select is select):
        raise SqlError(f"a NATURAL JOIN would also compare {columns[0]}: write the join with USING", table)
    for star in list(select.find_all(exp.Star)):
        owner = star.parent
        qualifier = owner.table.lower() if isinstance(owner, exp.Column) else ""
        is_expanded = owner is select or qualifier == table.alias.lower() or function_name(owner) == "columns"
        if is_expanded and star.parent_select is select:
            excluded = {column.name.lower() for column in star.args.get("except_") or () if not column.text("table")}
            for name in columns:
                if name not in excluded:
                    star.append("except_", exp.column(name, table.alias, quoted=True))
