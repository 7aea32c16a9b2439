"""Flattens simple subqueries and views into expressions over the columns of the underlying table.

A query is simple if it only filters rows and computes columns.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

from sqlglot import exp

from moldau.streams.sql.syntax.errors import SqlError
from moldau.streams.sql.syntax.window_calls import function_name
from moldau.streams.sql.topics.tables import DeclaredTable

VERSIONS = "versions"  # the alias by which the expressions refer to the table

_TOO_COMPLEX = "this expression is too complex for an ASOF JOIN with a keyed table: compute it after the join"


class Projection(NamedTuple):
    """The columns and filters of a simple query, as expressions over one table's columns.

    `SELECT *` includes `columns`, but not `hidden`.
    """

    columns: Mapping[str, exp.Expr]
    hidden: Mapping[str, exp.Expr]
    conditions: Sequence[exp.Expr] = ()

    @classmethod
    def of(cls, table: DeclaredTable) -> Projection:
        """Return the projection that selects all columns of a table unchanged."""
        columns, hidden = (
            {name: exp.column(name, VERSIONS, quoted=True) for name in names}
            for names in (table.columns, table.hidden_columns)
        )
        return cls(columns, hidden)

    @property
    def values(self) -> dict[str, exp.Expr]:
        """The expressions of all columns, including hidden ones, by lower-case name."""
        return {name.lower(): value for name, value in {**self.hidden, **self.columns}.items()}

    def renamed(self, names: Sequence[str]) -> Projection:
        """Return a copy in which the leading columns have these names."""
        names = [*names, *list(self.columns)[len(names) :]]
        return self._replace(columns=dict(zip(names, self.columns.values(), strict=False)))

    def selected(self, select: exp.Select) -> Projection:
        """Apply a SELECT to this projection, and return the result. Raise SqlError if the SELECT is too complex."""
        table = select.args["from_"].this.alias_or_name.lower()
        scope = self.values
        columns = dict[str, exp.Expr]()
        for item in select.expressions:
            for name, value in self._expanded(item):
                if not name or name.lower() in map(str.lower, columns):
                    raise SqlError("give each column a name of its own, with AS", item)
                columns[name] = _inlined(value, table, scope)
                scope.setdefault(name.lower(), columns[name])
        conditions = [_inlined(where.this, table, scope)] if (where := select.args.get("where")) else []
        return Projection(columns, {}, [*self.conditions, *conditions])

    def _expanded(self, item: exp.Expr) -> Iterator[tuple[str, exp.Expr]]:
        """Yield (name, expression) for an item of a SELECT list, expanding `*` and its modifiers."""
        if not item.is_star or (star := item.find(exp.Star)) is None:
            yield item.alias_or_name if isinstance(item, exp.Alias | exp.Column) else "", item.unalias()
            return
        if item.text("table").lower() in self.values:
            raise SqlError(_TOO_COMPLEX, item)
        excluded = {column.name.lower() for column in star.args.get("except_") or ()}
        replaced = {alias.alias.lower(): alias.this for alias in star.args.get("replace") or ()}
        renamed = {alias.this.name.lower(): alias.alias for alias in star.args.get("rename") or ()}
        for name in self.columns:
            if name.lower() not in excluded:
                yield renamed.get(name.lower(), name), replaced.get(name.lower()) or exp.column(name)


def _inlined(value: exp.Expr, table: str, scope: Mapping[str, exp.Expr]) -> exp.Expr:
    """Return an expression with each column replaced by its definition in `scope`."""

    def inline(node: exp.Expr) -> exp.Expr:
        if isinstance(node, exp.Query | exp.Star) or function_name(node) == "columns":
            raise SqlError(_TOO_COMPLEX, value)
        if not isinstance(node, exp.Column):
            return node
        parts = node.parts
        name, *fields = parts[1:] if len(parts) > 1 and parts[0].name.lower() == table else parts
        if name.name.lower() not in scope:
            raise SqlError(f"there is no column {name.name}", value)
        column = exp.paren(scope[name.name.lower()])
        return exp.Dot.build([column, *fields]) if fields else column

    return value.transform(inline)
