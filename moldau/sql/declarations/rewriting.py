"""Rewrites the streaming features in a SQL statement into plain DuckDB SQL.

The features are calls such as `tumble`, hidden columns, aggregates that depend on event-time order, and ASOF joins with
tables that have a primary key. A statement without these features reaches DuckDB unchanged.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence

import duckdb
from sqlglot import exp

from moldau.sql.declarations.asof import VersionJoin
from moldau.sql.declarations.projections import Projection
from moldau.sql.declarations.tables import EVENT_TIME, Form, StoredTable
from moldau.sql.declarations.tokens import literal
from moldau.sql.declarations.windows import MACROS, windowed
from moldau.sql.filters import OFFSET, PARTITION
from moldau.sql.tables import quoted
from moldau.streams.sql.syntax.dialect import sql_of
from moldau.streams.sql.syntax.errors import SqlError
from moldau.streams.sql.syntax.script import parse_query
from moldau.streams.sql.syntax.statements import CreateView, Statement
from moldau.streams.sql.syntax.system_time import check_system_time
from moldau.streams.sql.syntax.window_calls import function_name, window_call
from moldau.streams.sql.values.catalog import ROW_GENERATORS, is_aggregate

TABLE_FUNCTION = "moldau_declared"
ORDERED_AGGREGATES = (
    "first",
    "last",
    "arbitrary",
    "any_value",
    "list",
    "array_agg",
    "string_agg",
    "listagg",
    "group_concat",
)

_EXPLAIN = re.compile(r"(?i)EXPLAIN\s+(ANALY[SZ]E\s+)?|")


class Rewriter:
    """Rewrites queries over declared tables for DuckDB. `tables` and `views` have lower-case keys."""

    def __init__(
        self, engine: duckdb.DuckDBPyConnection, tables: Mapping[str, StoredTable], views: Mapping[str, CreateView]
    ) -> None:
        """Set up the rewriting of queries over declared tables. Also install the required macros in DuckDB."""
        self._engine = engine
        self._tables = tables
        self._views = views
        engine.execute(MACROS)

    def rewritten(self, statement: Statement) -> str:
        """Return a statement's text as plain DuckDB SQL. Raise SqlError if it cannot be rewritten."""
        skipped = len(next(_EXPLAIN.finditer(statement.text))[0])
        tree = parse_query(Statement(statement.text[skipped:], statement.start + skipped))
        changes = [self._order_by_event_time(call) for call in list(tree.find_all(exp.Anonymous))]
        changes += [self._join_current_rows(clause) for clause in list(tree.find_all(exp.Version))]
        joins = [join for join in tree.find_all(exp.Join) if join.method == "ASOF"]
        changes += [self._join_versions(join, number) for number, join in enumerate(joins)]
        for table in list(tree.find_all(exp.Table)):
            self._replace_clock_column(table)
        changes += [self._replace(table) for table in reversed(list(tree.find_all(exp.Table)))]  # inner ones first
        return statement.text[:skipped] + sql_of(tree) if any(changes) else statement.text

    def _join_current_rows(self, clause: exp.Version) -> bool:
        """Remove FOR SYSTEM_TIME AS OF, because a query reads the current rows anyway. Return True."""
        check_system_time(clause, {name for table in self._tables.values() for name in table.declared.clock_columns})
        clause.pop()
        return True

    def _replace_clock_column(self, table: exp.Table) -> None:
        """Replace the time of a window call with `proctime()` if it names a column that is declared `AS proctime()`."""
        call = window_call(table)
        if call is None or not any(stored.declared.clock_columns for stored in self._tables.values()):
            return
        if isinstance(call.time, exp.Column) and (path := self._path_to_table(call.source, table)):
            stored, steps = path
            selected = (step.named_selects if isinstance(step, exp.Select) else step for step in steps)
            ordinary = {name.lower() for names in selected for name in names}
            if call.time.name.lower() in stored.declared.clock_columns - ordinary:
                call.time.replace(exp.Anonymous(this="proctime"))

    def _order_by_event_time(self, call: exp.Anonymous) -> bool:
        """Order an aggregate such as `first` by event time, as a continuous query does.

        Return whether the call was changed.
        """
        select = call.parent_select
        if function_name(call) not in ORDERED_AGGREGATES or select is None or not select.args.get("from_"):
            return False
        owner = call.parent.parent if isinstance(call.parent, exp.Filter) else call.parent
        if not call.expressions or call.find(exp.Order, exp.Distinct) or isinstance(owner, exp.Window | exp.Dot):
            return False
        source = table = select.args["from_"].this
        while isinstance(source, exp.Table) and (window := window_call(source)):
            source = window.source
        stored = self._stored(source, table)
        if stored is None or stored.declared.primary_key or call.find_ancestor(exp.Pivot, exp.Select) is not select:
            return False
        names = [EVENT_TIME, *(name for name in (PARTITION, OFFSET) if name in stored.declared.hidden_columns)]
        keys = [exp.column(name, table.alias or _name(table), quoted=True) for name in names]
        call.set("expressions", [*call.expressions[:-1], exp.Order(this=call.expressions[-1], expressions=keys)])
        return True

    def _join_versions(self, join: exp.Join, number: int) -> bool:
        """Make an ASOF JOIN read all past versions of the rows, if the joined table has a primary key.

        Return whether the join was changed.
        """
        right = join.this
        if (path := self._path_to_table(right, right)) is None or not path[0].declared.primary_key:
            return False
        stored, steps = path
        projection = Projection.of(stored.declared)
        for step in steps:
            projection = projection.selected(step) if isinstance(step, exp.Select) else projection.renamed(step)
        alias = exp.TableAlias(this=exp.to_identifier(right.alias_or_name or f"moldau:right:{number}", quoted=True))
        versions = VersionJoin(join, alias.name, stored.declared, projection)
        if not versions.needs_versions:
            return False
        hidden = [name for name in projection.hidden if _mentions(right, name)]
        text, added = versions.rewrite(_call(stored, Form.VERSIONS), hidden)
        table = right.replace(exp.Table(this=exp.Var(this=text), alias=alias))
        self._reject_whole_rows(table)
        _exclude_from_stars(table, [*hidden, *added])
        return True

    def _replace(self, table: exp.Table) -> bool:
        """Replace a FROM item with plain SQL if it is a window call, or if its hidden columns are used.

        Return whether it was replaced.
        """
        if table.parent_select is None:
            return False
        name = table.alias or _name(table)
        text, added = self._source(table, table)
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
        """Raise SqlError if a COLUMNS pattern or a whole-row reference would expose hidden columns."""
        select = table.parent_select or table
        alias = table.alias.lower()
        names = {column.lower() for stored in self._tables.values() for column in stored.declared.columns}
        names |= {item.alias.lower() for item in select.expressions}
        for node in select.find_all(exp.Column, exp.Anonymous):
            is_row = isinstance(node, exp.Column) and not node.table and node.name.lower() in {alias} - names
            is_pattern = function_name(node) == "columns" and not node.find(exp.Star)
            is_own = node.parent_select is select and node.find_ancestor(exp.Table, exp.Select) is select
            if (is_row or is_pattern) and is_own:
                raise SqlError(f"this would include hidden columns of {table.alias}: move it to an outer query", node)

    def _source(self, source: exp.Expr, table: exp.Table) -> tuple[str | None, list[str]]:
        """Return the SQL that replaces `source`, and the hidden columns that this SQL adds.

        The SQL is None if nothing is replaced. `source` is `table` itself, or the input of a window call inside it.
        """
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
        hidden = [name for name in (*stored.declared.hidden_columns, EVENT_TIME) if _mentions(table, name)]
        columns = ", ".join(map(quoted, [*stored.declared.columns, *hidden]))
        return f"(SELECT {columns} FROM {_call(stored, Form.WITH_HIDDEN)})" if hidden else None, hidden

    def _stored(self, source: exp.Expr, at: exp.Expr) -> StoredTable | None:
        """Look up a table reference among the declared tables. Return None if it is unknown, or shadowed by a CTE."""
        is_name = isinstance(source, exp.Table) and isinstance(source.this, exp.Identifier) and not source.db
        return self._tables.get(source.name.lower()) if is_name and _cte(source.name, at) is None else None

    def _path_to_table(
        self, node: exp.Expr, at: exp.Expr
    ) -> tuple[StoredTable, list[exp.Select | Sequence[str]]] | None:
        """Follow `node` down to a declared table, through views and subqueries that only filter and project.

        Return that table with the SELECTs and column renamings on the way, innermost first. Return None for any other
        source. The position of `at` decides which CTEs are visible.
        """
        if node.args.get("joins") or node.args.get("pivots") or node.args.get("sample"):
            return None
        inner: exp.Expr | None = None
        steps: list[exp.Select | Sequence[str]] = [node.alias_column_names]
        if stored := self._stored(node, at):
            return stored, steps
        if isinstance(node, exp.Table):
            if (inner := _cte(node.name, at)) is None and (view := self._views.get(node.name.lower())):
                inner = parse_query(view.query)
                steps = [view.columns, *steps]
        elif isinstance(node, exp.Subquery | exp.CTE):
            inner = node.this
        elif isinstance(node, exp.Select) and _keeps_rows(node):
            inner = node.args["from_"].this
            steps = [node]
        path = None if inner is None else self._path_to_table(inner, inner)
        return path and (path[0], [*path[1], *steps])


def _keeps_rows(select: exp.Select) -> bool:
    """Return whether a SELECT only filters and projects, so that each output row has one input row."""
    clauses = {name for name, value in select.args.items() if value} - {"expressions", "where", "with_", "order"}
    return clauses == {"from_"} and not any(
        isinstance(node, exp.Window) or is_aggregate(name := function_name(node)) or name in ROW_GENERATORS
        for item in select.expressions
        for node in item.walk()
    )


def _call(table: StoredTable, form: Form) -> str:
    """Return a SQL call of the internal function that reads a declared table. `form` selects what it returns."""
    return f"{TABLE_FUNCTION}({literal(table.name)}, {literal(form)})"


def _name(source: exp.Expr) -> str:
    """Return the alias or name of a FROM item. A window call has the name of its input table."""
    call = window_call(source) if isinstance(source, exp.Table) else None
    return source.alias_or_name if call is None else _name(call.source) or call.kind


def _ancestors(node: exp.Expr) -> list[exp.Expr]:
    ancestors = []
    while (parent := node.parent) is not None:
        ancestors.append(node := parent)
    return ancestors


def _cte(name: str, at: exp.Expr) -> exp.Expr | None:
    """Find a CTE by name, or return None. The CTE must be visible from the given syntax node.

    Within a WITH clause, only the earlier queries are visible.
    """
    ancestors = _ancestors(at)
    for query in ancestors:
        for cte in query.ctes if isinstance(query, exp.Query) else ():
            if any(cte is ancestor for ancestor in ancestors):
                break
            if cte.alias.lower() == name.lower():
                return cte
    return None


def _mentions(table: exp.Table, column: str) -> bool:
    """Return whether the query around `table` may read the table's hidden column `column`."""
    qualifiers = ("", table.alias.lower(), _name(table).lower())
    for name in (table.parent_select or table).find_all(exp.Identifier):
        owner = name.parent
        is_own = isinstance(owner, exp.Column | exp.Join) and owner.text("table").lower() in (*qualifiers, column)
        if is_own and name.name.lower() == column:
            return True
    return False


def _exclude_from_stars(table: exp.Table, columns: Sequence[str]) -> None:
    """Add these columns to the EXCLUDE list of each `*` that covers `table`."""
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
