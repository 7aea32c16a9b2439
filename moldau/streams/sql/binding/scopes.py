"""Tracks the column names that an expression can use. As in DuckDB, names are case-insensitive."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from difflib import get_close_matches
from itertools import count
from typing import NamedTuple, Protocol

from sqlglot import exp

from moldau.streams.sql.nodes import Node
from moldau.streams.sql.syntax.errors import SqlError
from moldau.streams.sql.translation import Translation

_NAMES_SHOWN = 30


class Column(NamedTuple):
    """A column that is available to a query, and the field with its value.

    A hidden column is not part of `*`. A merged column is one of the two columns that a USING join has combined. It can
    still be used, but only with its table name.
    """

    name: str
    field: str
    table: str = ""
    is_hidden: bool = False
    is_merged: bool = False


@dataclass(frozen=True)
class Scope:
    """The columns that a query can name. In a subquery, `outer` is the scope of the enclosing query."""

    columns: Sequence[Column]
    outer: Scope | None = None

    def find(self, table: str, name: str, at: exp.Expr) -> Column | None:
        matches = [column for column in self.of_table(table) if column.name.lower() == name.lower()]
        if len(matches) > 1:
            choices = " or ".join(f"{column.table}.{column.name}" for column in matches if column.table)
            raise SqlError(f"the column {name} is ambiguous: write {choices or 'an alias for each table'}", at)
        return matches[0] if matches else None

    def of_table(self, table: str) -> list[Column]:
        """Return the columns of a table. If `table` is empty, return all columns that need no qualifier."""
        if table:
            return [column for column in self.columns if column.table.lower() == table.lower()]
        return [column for column in self.columns if not column.is_merged]


@dataclass(frozen=True)
class BoundQuery:
    """A query whose names are resolved. `columns` maps each result column to its field.

    The other attributes are for subqueries. `correlations` holds the conditions that refer to the outer query; `node`
    does not apply them. `is_single` means that there is at most one row for each outer row.

    `when_empty` is the value of a correlated aggregate without GROUP BY if no row matches, such as 0 for `count`. It is
    needed because `node` has no row in that case.
    """

    node: Node
    columns: dict[str, str]
    correlations: Sequence[exp.Expr] = ()
    is_single: bool = False
    when_empty: exp.Expr | None = None


class Rows(NamedTuple):
    """A node of the query plan, with the SQL columns for its fields."""

    node: Node
    columns: list[Column]


class QueryBinder(Protocol):
    """The interface through which a clause resolves the queries and tables inside it."""

    @property
    def translation(self) -> Translation: ...

    @property
    def clock_columns(self) -> set[str]: ...

    def with_versions(self) -> QueryBinder:
        """Return a binder for the right side of an ASOF JOIN, which needs earlier versions of rows.

        If a materialized view reads a table with a primary key, this binder replaces the view with the view's query.
        """

    def query(self, query: exp.Expr, outer: Scope | None = None) -> BoundQuery:
        """Translate a query. For a subquery, `outer` is the enclosing query's scope."""

    def derived_table(self, query: exp.Expr) -> Rows:
        """Return the rows of a query that is used as a table."""

    def table(self, name: str, at: exp.Expr) -> Rows:
        """Return the rows of the table, view or WITH query with this name. `at` is the position for errors."""


def named(names: Iterable[str], fields: Iterable[str]) -> dict[str, str]:
    """Map column names to their fields. A repeated name gets a numeric suffix, as in DuckDB's views."""
    columns: dict[str, str] = {}
    taken: set[str] = set()
    for name, field in zip(names, fields, strict=True):
        choices = (f"{name}_{number}" if number else name for number in count())
        free = next(choice for choice in choices if choice.lower() not in taken)
        columns[free] = field
        taken.add(free.lower())
    return columns


def renamed(columns: dict[str, str], names: Sequence[str], at: exp.Expr) -> dict[str, str]:
    """Return the columns with the first ones renamed to `names`."""
    if len(names) > len(columns):
        raise SqlError(f"{len(names)} names are given for {len(columns)} columns", at)
    return named([*names, *list(columns)[len(names) :]], columns.values())


def unknown(what: str, name: str, known: Iterable[str], at: exp.Expr, advice: str = "") -> SqlError:
    """Return the error for an unknown name, with a suggestion for what to write instead."""
    names = list(dict.fromkeys(known))
    close = get_close_matches(name, names, 1)
    shown = ", ".join(names[:_NAMES_SHOWN]) + ", ..." * (len(names) > _NAMES_SHOWN)
    hint = f"did you mean {close[0]}?" if close else advice or f"the {what}s are {shown}"
    return SqlError(f"there is no {what} {name}: {hint}", at)
