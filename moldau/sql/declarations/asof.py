"""Rewrites an ASOF JOIN on a table with a primary key, so that the join sees all versions of each row.

The result matches a stream-table join in a stream program. The deletion of a row is a version too, and needs special
care. It must take part in the join, so that it hides the row's previous version. But a left row that is joined with a
deletion must look unmatched. A deletion therefore has NULL in all visible columns. The join condition reads hidden
columns instead, which have the real values.
"""

from __future__ import annotations

from collections.abc import Sequence

from sqlglot import exp

from moldau.sql.declarations.projections import VERSIONS, Projection
from moldau.sql.declarations.tables import IS_ROW, POSITION
from moldau.sql.filters import TIMESTAMP
from moldau.sql.tables import quoted
from moldau.streams.sql.binding.trees import conjuncts
from moldau.streams.sql.syntax.dialect import parse, sql_of
from moldau.streams.sql.syntax.errors import SqlError
from moldau.streams.sql.topics.tables import DeclaredTable

_AS_STREAM = "or declare the table without PRIMARY KEY, so that each record is a row"


class VersionJoin:
    """Rewrites one ASOF JOIN to read the history of a keyed table instead of its current rows."""

    def __init__(self, join: exp.Join, alias: str, table: DeclaredTable, right: Projection) -> None:
        """Analyze an ASOF JOIN's conditions, so that the join can be rewritten to read a table's history."""
        self._right = right
        self._values = right.values
        self._join = join
        self._table = table
        self._alias = alias
        self._using = [name.name.lower() for name in join.args.get("using") or ()]
        shared = list(map(self._origin, self._using))
        self._equal = set(shared[:-1])
        self._ordered = set(shared[-1:])
        self._other = {column.name for condition in right.conditions for column in condition.find_all(exp.Column)}
        self._references: list[exp.Column] = []
        for condition in conjuncts(join.args["on"]) if join.args.get("on") else ():
            self._classify(condition)

    @property
    def needs_versions(self) -> bool:
        """Whether the join needs old versions of rows. False if the ASOF inequality is on the primary key."""
        return not self._ordered or not self._ordered <= set(self._table.primary_key)

    def rewrite(self, versions: str, hidden: Sequence[str]) -> tuple[str, list[str]]:
        """Rewrite the join in place. Return the SQL for its right side, and the helper columns that it adds."""
        self._check()
        join = self._join
        table = self._table
        columns = {
            name: value if name.lower() in self._using else f"CASE WHEN {quoted(IS_ROW)} THEN {value} END"
            for name in (*self._right.columns, *hidden)
            for value in [sql_of(self._values[name.lower()])]
        }
        added = {IS_ROW: quoted(IS_ROW)}
        for reference in self._references:
            name = f"moldau:version:{reference.name.lower()}"
            added[name] = sql_of(self._values[reference.name.lower()])
            reference.replace(exp.column(name, self._alias, quoted=True))
        if not join.side and join.parent is not None:
            alias = quoted(self._alias)
            only_rows = parse(f"SELECT 1 FROM t SEMI JOIN (SELECT 1) ON {alias}.{quoted(IS_ROW)}").args["joins"][0]
            join.parent.set("joins", [join, only_rows], join.index)
        listed = ", ".join(f"{value} AS {quoted(name)}" for name, value in (columns | added).items())
        same = ", ".join(f"{VERSIONS}.{quoted(name)}" for name in (*table.primary_key, *self._ordered))
        is_last = f"row_number() OVER (PARTITION BY {same} ORDER BY {quoted(POSITION)} DESC) = 1"
        where = " AND ".join(["true", *(f"({sql_of(condition)})" for condition in self._right.conditions)])
        return f"(SELECT {listed} FROM {versions} AS {VERSIONS} WHERE {where} QUALIFY {is_last})", list(added)

    def _origin(self, name: str) -> str:
        """Trace a column of the join's right side back to its table column. Return "" for a computed column."""
        value = self._values.get(name.lower(), exp.null()).unnest()
        return value.name if isinstance(value, exp.Column) else ""

    def _classify(self, condition: exp.Expr) -> None:
        """Record which table columns a join condition uses in an equality, an inequality or otherwise."""
        columns = list(condition.find_all(exp.Column))
        right_columns = [
            column
            for column in columns
            if column.table.lower() in ("", self._alias.lower()) and column.name.lower() in self._values
        ]
        self._references += right_columns
        names = {self._origin(column.name) for column in right_columns}
        if isinstance(condition, exp.EQ | exp.NullSafeEQ):
            self._equal |= names
        elif isinstance(condition, exp.GT | exp.GTE | exp.LT | exp.LTE) and len(right_columns) < len(columns):
            self._ordered |= names
        else:
            self._other |= names

    def _check(self) -> None:
        """Raise SqlError unless this is an inner or left ASOF join on the table's key and time."""
        join = self._join
        key = self._table.primary_key
        time = self._table.time_column or TIMESTAMP
        if join.side not in ("", "LEFT") or join.kind in ("SEMI", "ANTI"):
            raise SqlError(f"with a keyed table, write ASOF [LEFT] JOIN, {_AS_STREAM}", join)
        if self._ordered != {time} or self._equal != set(key) or self._other - set(key):
            raise SqlError(
                f"an ASOF JOIN with this keyed table needs equalities for {', '.join(key)} and an inequality for "
                f"{time}: move other conditions to WHERE, {_AS_STREAM}",
                join,
            )
        for column in join.parent.find_all(exp.Column) if join.side and self._using and join.parent else ():
            is_shared = column.is_star or column.name.lower() in self._using
            # A deleted row should appear as NULL. But a USING column must keep its real value, because the join
            # compares it. A query that reads this column would therefore see a value of the deleted row.
            if is_shared and column.table.lower() == self._alias.lower():
                raise SqlError("this column of the keyed table cannot be read with USING: join with ON", column)
