"""The names that an expression can use. As in DuckDB, their case does not matter."""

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
    """`is_hidden`: not part of `*`. `is_merged`: USING has replaced it, so it is found only with its table's name."""

    name: str
    field: str
    table: str = ""
    is_hidden: bool = False
    is_merged: bool = False


@dataclass(frozen=True)
class Scope:
    """`outer` is that of the query around a subquery."""

    columns: Sequence[Column]
    outer: Scope | None = None

    def find(self, table: str, name: str, at: exp.Expr) -> Column | None:
        found = [each for each in self.of_table(table) if each.name.lower() == name.lower()]
        if len(found) > 1:
            choices = " or ".join(f"{each.table}.{each.name}" for each in found if each.table)
            raise SqlError(f"the column {name} is ambiguous: write {choices or 'an alias for each table'}", at)
        return found[0] if found else None

    def of_table(self, table: str) -> list[Column]:
        """Without a table, the columns that need none."""
        return [each for each in self.columns if (each.table.lower() == table.lower() if table else not each.is_merged)]


@dataclass(frozen=True)
class BoundQuery:
    """`columns` has the field of each result column.

    A subquery's `correlations` are the conditions that use the query around it; `node` does not apply them. It
    `is_single` if it has at most one row for each outer row. A correlated aggregate without GROUP BY has no row where
    SQL has one, whose value is `when_empty`.
    """

    node: Node
    columns: dict[str, str]
    correlations: Sequence[exp.Expr] = ()
    is_single: bool = False
    when_empty: exp.Expr | None = None


class Rows(NamedTuple):
    node: Node
    columns: list[Column]


class QueryBinder(Protocol):
    """What a clause needs for the queries and tables inside it."""

    @property
    def translation(self) -> Translation: ...

    def with_versions(self) -> QueryBinder:
        """Return the binder for the right side of ASOF JOIN, which sees through materialized views of keyed tables."""

    def query(self, query: exp.Expr, outer: Scope | None = None) -> BoundQuery: ...

    def derived_table(self, query: exp.Expr) -> Rows: ...

    def table(self, name: str, at: exp.Expr) -> Rows: ...


def named(names: Iterable[str], fields: Iterable[str]) -> dict[str, str]:
    """A repeated name gets a number, as in DuckDB's views."""
    columns: dict[str, str] = {}
    taken: set[str] = set()
    for name, field in zip(names, fields, strict=True):
        choices = (f"{name}_{number}" if number else name for number in count())
        free = next(each for each in choices if each.lower() not in taken)
        columns[free] = field
        taken.add(free.lower())
    return columns


def renamed(columns: dict[str, str], names: Sequence[str], at: exp.Expr) -> dict[str, str]:
    """Give the first columns other names."""
    if len(names) > len(columns):
        raise SqlError(f"{len(names)} names are given for {len(columns)} columns", at)
    return named([*names, *list(columns)[len(names) :]], columns.values())


def unknown(what: str, name: str, known: Iterable[str], at: exp.Expr, advice: str = "") -> SqlError:
    names = list(dict.fromkeys(known))
    close = get_close_matches(name, names, 1)
    shown = ", ".join(names[:_NAMES_SHOWN]) + ", ..." * (len(names) > _NAMES_SHOWN)
    hint = f"did you mean {close[0]}?" if close else advice or f"the {what}s are {shown}"
    return SqlError(f"there is no {what} {name}: {hint}", at)
