"""Translates the tables, time windows and joins of a FROM clause to nodes."""

from __future__ import annotations

from collections.abc import Sequence

from duckdb.sqltypes import BIGINT, TIMESTAMP_TZ
from sqlglot import exp

from moldau.streams.dsl.topology import WINDOW_END, WINDOW_START
from moldau.streams.sql.binding.calls import reject_calls
from moldau.streams.sql.binding.constant_rows import bind_values
from moldau.streams.sql.binding.names import Names
from moldau.streams.sql.binding.placement import as_fields, filtered, joined
from moldau.streams.sql.binding.scopes import Column, QueryBinder, Rows, Scope, renamed, unknown
from moldau.streams.sql.binding.subqueries import as_condition
from moldau.streams.sql.binding.trees import (
    ALTERNATIVES,
    bare,
    conjuncts,
    filled,
    placed,
    reject_other_clauses,
    unsupported,
)
from moldau.streams.sql.nodes import Join, JoinKind, Node, TimeWindows, Unnest, Values, field
from moldau.streams.sql.syntax.errors import SqlError
from moldau.streams.sql.syntax.statements import WindowCall
from moldau.streams.sql.syntax.system_time import check_system_time
from moldau.streams.sql.syntax.window_calls import function_name, window_call
from moldau.streams.sql.translation import Translation

_KINDS: dict[str, JoinKind] = {"": "inner", "INNER": "inner", "CROSS": "inner", "SEMI": "semi", "ANTI": "anti"}
_KINDS |= {"LEFT": "left", "RIGHT": "right", "FULL": "outer", "LEFT SEMI": "semi", "LEFT ANTI": "anti"}


def bind_from(binder: QueryBinder, select: exp.Select) -> Rows:
    """Return the node and the visible columns for the FROM clause of a SELECT, including its joins."""
    if not select.args.get("from_"):
        return Rows(Values({}, 1, binder.translation.new_field("row_number", BIGINT), (), select), [])
    return _with_joins(binder, _table(binder, select.args["from_"].this), select)


def unnested(node: Node, arguments: Sequence[exp.Expr], like: str, at: exp.Expr, translation: Translation) -> Unnest:
    """Return a node that expands a list into one row per item. The item's field is named after `like`."""
    if len(arguments) != 1 or translation.type_of(arguments[0]).id not in ("list", "array"):
        raise unsupported("this unnest", at, "pass exactly one list; for a STRUCT, write NAME.*")
    kind = translation.type_of(filled("items[1]", items=arguments[0]))
    return Unnest(node, bare(arguments[0]), translation.new_field(like, kind))


def _table(binder: QueryBinder, table: exp.Expr) -> Rows:
    """Resolve one item of FROM: a table name, a subquery, VALUES, a window call or a join in parentheses."""
    if isinstance(table, exp.Values):
        reject_other_clauses(table, ("expressions", "alias"))
        node, columns = bind_values(binder, table)
        return Rows(node, _aliased(columns, table))
    if not isinstance(table, exp.Table | exp.Subquery):
        advice = ALTERNATIVES.get(table.key.upper(), "read a table, or use CASE or a join")
        raise unsupported(f"{table.key.upper()} at this place", table, advice)
    if table.args.get("db"):
        raise SqlError(f'write a name with dots in double quotes: "{table.text("db")}.{table.name}"', table)
    reject_other_clauses(table, ("this", "alias", "joins", "version"))
    if version := table.args.get("version"):
        check_system_time(version, binder.clock_columns)
    inner = table.this
    if isinstance(table, exp.Subquery):
        is_join = isinstance(inner, exp.Table) or (isinstance(inner, exp.Subquery) and inner.args.get("joins"))
        rows = _table(binder, inner) if is_join else binder.derived_table(inner)
    elif isinstance(inner, exp.Values):
        rows = _table(binder, inner)
    elif call := window_call(table):
        rows = _time_windows(binder, call, table)
    elif isinstance(inner, exp.Identifier):
        rows = binder.table(table.name, table)
    else:
        key = ", with a PRIMARY KEY" * (function_name(inner) == "latest")
        raise unsupported(
            None, inner, f"declare a topic with CREATE TABLE{key}; for the items of a list, use unnest(LIST)"
        )
    return _with_joins(binder, Rows(rows.node, _aliased(rows.columns, table)), table)


def _aliased(columns: list[Column], table: exp.Expr) -> list[Column]:
    """Return the columns with the table alias and column aliases of a FROM item applied."""
    if not table.alias:
        return columns
    shown = [column for column in columns if not (column.is_hidden or column.is_merged)]
    names = renamed({column.name: column.field for column in shown}, table.alias_column_names, table)
    if len(names) < len(shown):
        raise SqlError(f"{table.alias} has two columns with the same name: select them in a subquery", table)
    hidden = [column._replace(table=table.alias) for column in columns if column.is_hidden]
    return [*(Column(name, source, table.alias) for name, source in names.items()), *hidden]


def _time_windows(binder: QueryBinder, call: WindowCall, at: exp.Expr) -> Rows:
    """Resolve a call of `tumble`, `hop` or `session`. The call adds window bounds to a table's columns."""
    node, columns = _table(binder, call.source)
    names = Names(binder, Scope(columns))
    translation = binder.translation
    time = None if call.time is None or names.is_clock_column(call.time) else bare(names.resolved(call.time))
    kind = TIMESTAMP_TZ if time is None else translation.type_of(time)
    bounds = [Column(name, translation.new_field(name, kind), columns[0].table) for name in (WINDOW_START, WINDOW_END)]
    size = names.resolved(call.size)
    slide = call.slide and names.resolved(call.slide)
    windows = TimeWindows(node, call.kind, time, size, slide, bounds[0].field, bounds[1].field, at)
    return Rows(
        windows, [*(column for column in columns if column.name.lower() not in (WINDOW_START, WINDOW_END)), *bounds]
    )


def _with_joins(binder: QueryBinder, rows: Rows, owner: exp.Expr) -> Rows:
    """Validate the JOIN clauses of `owner`, and apply them to `rows` from left to right."""
    follows_comma = False
    for join in owner.args.get("joins") or ():
        reject_other_clauses(join, ("this", "on", "using", "side", "kind", "method"))
        kind = _KINDS.get(f"{join.side} {join.kind}".removesuffix("OUTER").strip())
        if kind is None or join.method not in ("", "ASOF", "NATURAL"):
            raise unsupported("this kind of join", join)
        if follows_comma and (kind in ("right", "outer") or join.method == "NATURAL"):
            raise SqlError("this join follows a comma, so it needs parentheses around its two tables", join)
        has_condition = join.args.get("on") or join.args.get("using") or join.method == "NATURAL"
        if not has_condition and not join.meta.get("is_cross"):
            if not join.meta.get("is_comma"):
                raise SqlError("this join needs ON or USING; CROSS JOIN pairs all rows", join)
            follows_comma = True
        rows = _join(binder, rows, join, kind)
    return rows


def _join(binder: QueryBinder, left: Rows, join: exp.Join, kind: JoinKind) -> Rows:
    """Join `left` with the table of one JOIN clause, and merge each pair of USING columns into one."""
    table = join.this.this if isinstance(join.this, exp.Lateral) else join.this
    if isinstance(table, exp.Unnest):
        return _join_items(binder, left, join, table)
    right = _table(binder.with_versions() if join.method == "ASOF" else binder, join.this)
    left_tables = {column.table.lower() for column in left.columns}
    if both := left_tables & {column.table.lower() for column in right.columns} - {""}:
        raise SqlError(f"two tables are named {min(both)}: give one an alias with AS", table)
    pairs = _using(join, Scope(left.columns), Scope(right.columns))
    conditions = _on(binder, join, [*left.columns, *right.columns])
    for ours, theirs in pairs:
        template = "a >= b" if join.method == "ASOF" and ours == pairs[-1][0] else "a = b"
        condition = placed(filled(template, a=field(ours.field), b=field(theirs.field)), join)
        conditions.append(as_condition(condition, binder.translation))
    version = table.args.get("version")
    # FOR SYSTEM_TIME may name a column that is declared `AS proctime()`. Check the name against the left side's
    # columns, because another table may have a proctime() column with the same name as an ordinary column of the left
    # side.
    if version and not Names(binder, Scope(left.columns)).is_clock_column(version.expression):
        check_system_time(version, clock_columns=())
    is_lookup = bool(version)
    is_asof = is_lookup or join.method == "ASOF"
    node: Node = joined(Join(left.node, right.node, kind, [], join, is_asof, is_lookup), conditions)
    if kind in ("semi", "anti"):
        return Rows(node, left.columns)
    columns = [*left.columns, *right.columns]
    for ours, theirs in pairs:
        value = {"right": "b", "outer": "coalesce(a, b)"}.get(kind, "a")
        values = [(ours.name, filled(value, a=field(ours.field), b=field(theirs.field)))]
        node, (merged,) = as_fields(node, values, binder.translation)
        columns[columns.index(theirs)] = theirs._replace(is_merged=True)
        at = columns.index(ours)
        columns[at : at + 1] = ours._replace(field=merged, table=""), ours._replace(is_merged=True)
    return Rows(node, columns)


def _on(binder: QueryBinder, join: exp.Join, columns: Sequence[Column]) -> list[exp.Expr]:
    """Resolve a join's ON clause, and return the conditions that it combines with AND."""
    if not join.args.get("on"):
        return []
    condition = Names(binder, Scope(columns)).resolved(join.args["on"])
    reject_calls(condition, "ON")
    return [as_condition(part, binder.translation) for part in conjuncts(condition)]


def _using(join: exp.Join, left: Scope, right: Scope) -> list[tuple[Column, Column]]:
    """Return the (left, right) column pairs of a USING or NATURAL join."""
    names = [column.name for column in join.args.get("using") or ()]
    if join.method == "NATURAL":
        names = [
            column.name for column in left.of_table("") if not column.is_hidden and right.find("", column.name, join)
        ]
        if not names:
            raise SqlError("the tables have no column in common: write the condition with ON", join)
    pairs = []
    for name in names:
        ours = left.find("", name, join)
        theirs = right.find("", name, join)
        if ours is None or theirs is None:
            raise unknown("column", name, (column.name for column in (right if ours else left).columns), join)
        pairs.append((ours, theirs))
    return list(dict.fromkeys(pairs))


def _join_items(binder: QueryBinder, left: Rows, join: exp.Join, unnest: exp.Unnest) -> Rows:
    """Resolve a join with `unnest(...)`, which repeats each left row for each item of its list."""
    if join.side or join.method or join.kind in ("SEMI", "ANTI") or join.args.get("using"):
        raise unsupported("this join with unnest", join, "write FROM t, unnest(if(len(items) > 0, items, [NULL]))")
    if unnest.args.get("offset") or join.this.args.get("ordinality"):
        raise unsupported("WITH ORDINALITY", unnest, "unnest generate_series(1, len(items)), and index the list")
    arguments = list(map(Names(binder, Scope(left.columns)).resolved, unnest.expressions))
    step = unnested(left.node, arguments, "item", unnest, binder.translation)
    named = join.this if join.this.alias else unnest
    added = [Column(named.alias or "unnest", step.item)]
    if added[0].name.lower() != "unnest" and not named.alias_column_names:
        added.append(Column("unnest", step.item, is_hidden=True))
    columns = [*left.columns, *_aliased(added, named)]
    node: Node = step
    for condition in _on(binder, join, columns):
        node = filtered(node, condition)
    return Rows(node, columns)
